//! The entries of packs ([`crate::execute::pack`]). They are in no family, so neither a client nor
//! a script can name them.

use flotilla_shard::LEVEL_2;

use super::NODE;
use crate::command::{Cost, Role, Route, Run, Spec};
use crate::compat::{Names, with_released_fields};
use crate::execute::pack;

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

pub(crate) static PACKS: [Spec; 2] = [
    with_released_fields(
        &Spec { name: "flotilla|pack", run: Run::Write(pack::write), ..PACK },
        &Names::NONE,
    ),
    with_released_fields(
        &Spec { name: "flotilla|pack_ro", run: Run::Read(pack::read), ..PACK },
        &Names::NONE,
    ),
];
