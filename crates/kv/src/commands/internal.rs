//! The rows of [packs](pack), [peeks](peek) and [calls at home](home_call). They are in no family,
//! so neither a client nor a script can name them.

use flotilla_shard::LEVEL_2;

use super::NODE;
use super::transactions::two_phase;
use crate::command::{Cost, Role, Route, Run, Spec};
use crate::compat::{Names, with_released_fields};
use crate::execute::{home_call, lending, pack, peek};

const PACK: Spec = Spec {
    arity: -4,
    route: Route::Keyed,
    role: Role::Pack,
    first_key: 2,
    last_key: -1,
    key_step: 2,
    level: LEVEL_2,
    cost: Cost::Values,
    has_long_reply: Some(pack::has_long_reply),
    ..NODE
};

const PEEK: Spec = Spec {
    name: "flotilla|peek",
    role: Role::Peek,
    has_long_reply: Some(|_| true),
    run: Run::Read(peek::peek),
    ..PACK
};

const LEND: Spec = Spec {
    name: "flotilla|lend",
    role: Role::Lend,
    first_key: lending::KEYS_AT as _,
    key_step: 1,
    has_long_reply: Some(|_| true),
    run: Run::Read(lending::lend),
    ..PACK
};

const COMPUTE_READ_ONLY: Spec = Spec {
    name: "flotilla|compute_ro",
    role: Role::Plain,
    run: Run::Read(lending::compute_read_only),
    ..LEND
};

const COMPUTE: Spec = Spec {
    name: "flotilla|compute",
    arity: -10,
    route: Route::Meta,
    role: Role::Compute,
    level: LEVEL_2,
    cost: Cost::Script,
    has_long_reply: Some(|_| true),
    run: Run::Write(home_call::refuse),
    ..NODE
};

const DELIVER: Spec = Spec {
    name: "flotilla|deliver",
    arity: 6,
    role: Role::Plain,
    cost: Cost::Payload,
    has_long_reply: None,
    run: Run::Write(two_phase::done),
    ..COMPUTE
};

pub(crate) static INTERNAL: [Spec; 7] = [
    with_released_fields(&PEEK, &Names::NONE),
    with_released_fields(&LEND, &Names::NONE),
    with_released_fields(&COMPUTE_READ_ONLY, &Names::NONE),
    with_released_fields(&COMPUTE, &Names::NONE),
    with_released_fields(&DELIVER, &Names::NONE),
    with_released_fields(
        &Spec { name: "flotilla|pack", run: Run::Write(pack::write), ..PACK },
        &Names::NONE,
    ),
    with_released_fields(
        &Spec { name: "flotilla|pack_ro", run: Run::Read(pack::read), ..PACK },
        &Names::NONE,
    ),
];
