//! The rows of the hidden subcommands of `FLOTILLA`, which only nodes send to shards.
//!
//! These rows are in no family, so neither a client nor a script can name them, and `COMMAND` does
//! not list them. A shard finds them by their [`Internal`] verb, whose comment gives the arguments.
//! `flotilla.rs` has the subcommands that clients can name.
//!
//! | rows | purpose |
//! |---|---|
//! | [compounds](compound) | many commands of a transaction as one request |
//! | [read batches](read_batch) | many clients' parts of cross-shard reads |
//! | [calls at home](home_call) | a call over several shards, which runs in one of them on values that the others lend |
//! | [feeds] and [backlog] | copies and changes of the keys, for Redis replicas and archivers |
//! | [moves](crate::moves) | the steps by which keys move between shards |
//! | [publications] | the messages and keyspace events of a transaction |
//! | [search] | a shard's part of a search, and checked changes of indexes |
//!
//! The sending node chooses the shard, so here a `route` mostly says how the shard locks. A request
//! with `Route::EveryShard` covers the whole shard, and waits for earlier locks. `Route::Meta`
//! stands for any other request without keys. `level` is the feature level from which nodes send
//! the command.
//!
//! Invariant: every verb of [`Internal`] has a row, here or in `flotilla.rs`.

use std::sync::LazyLock;

use flotilla_resp::encode;

use super::generic::whole;
use super::transactions::two_phase;
use super::{NODE, backlog, feeds, metadata, search};
use crate::command::{Combine, Flag, Merge, Role, Route, Run, Spec, find};
use crate::execute::{Failure, compound, home_call, lending, read_batch};
use crate::internal::Internal;
use crate::publications;

/// The template of a request whose arguments are pairs of a key and an encoded command.
const COMPOUND: Spec = Spec {
    arity: -4,
    route: Route::Keyed,
    role: Role::Pack,
    first_key: 2,
    last_key: -1,
    key_step: 2,
    level: 2,
    has_long_reply: Some(compound::has_long_reply),
    ..NODE
};

const READ_BATCH: Spec = Spec {
    name: "flotilla|reads",
    level: 4,
    role: Role::ReadBatch,
    has_long_reply: Some(|_| true),
    run: Run::Read(read_batch::serve),
    ..COMPOUND
};

const LEND: Spec = Spec {
    name: "flotilla|lend",
    role: Role::Lend,
    first_key: lending::KEYS_AT as _,
    key_step: 1,
    has_long_reply: Some(|_| true),
    run: Run::Read(lending::lend),
    ..COMPOUND
};

const COMPUTE_READ_ONLY: Spec = Spec {
    name: "flotilla|compute_ro",
    role: Role::Plain,
    run: Run::Read(lending::compute_read_only),
    ..LEND
};

/// The machine itself runs a call at home (`machine/home.rs`), so the row's function only refuses.
const COMPUTE: Spec = Spec {
    name: "flotilla|compute",
    arity: -10,
    route: Route::Meta,
    role: Role::Compute,
    level: 2,
    has_long_reply: Some(|_| true),
    run: Run::Write(home_call::refuse),
    ..NODE
};

/// Like `FINISH`, with changed values. The machine stores them, and the row's function only
/// replies.
const DELIVER: Spec = Spec {
    name: "flotilla|deliver",
    arity: 6,
    role: Role::Plain,
    has_long_reply: None,
    run: Run::Write(two_phase::done),
    ..COMPUTE
};

const PUBLISH: Spec = Spec {
    name: "flotilla|publish",
    level: 6,
    run: Run::Write(publications::run_publish),
    ..FEED_CLOSE
};

/// A prepare answers this request itself, so the row's function runs only at the commit.
const REPORT_EVENTS: Spec =
    Spec { name: "flotilla|report_events", arity: 2, run: MOVE.run, ..PUBLISH };

const FEED_CLOSE: Spec = Spec {
    name: "flotilla|feed_close",
    arity: -3,
    route: Route::Meta,
    level: 2,
    run: Run::Write(feeds::close),
    ..NODE
};

const FEED_ACK: Spec =
    Spec { name: "flotilla|feed_ack", run: Run::Write(feeds::acknowledge), ..FEED_CLOSE };

const FEED_EFFECTS: Spec =
    Spec { name: "flotilla|feed_effects", run: Run::Read(feeds::effects), ..FEED_CLOSE };

/// Locks whole shards, so that no transaction straddles the start of a feed.
const FEED_OPEN: Spec = Spec {
    name: "flotilla|feed_open",
    route: Route::EveryShard(Merge::Combine(Combine::AllOk)),
    run: Run::Write(feeds::open),
    ..FEED_CLOSE
};

/// Has the route of `FEED_OPEN` in order to wait for that lock: a secondary shard opens its feed
/// only at the transaction's decision.
const FEED_COPY: Spec =
    Spec { name: "flotilla|feed_copy", run: Run::Read(feeds::copy), ..FEED_OPEN };

impl Spec {
    /// Whether the sender counts on reaching all keys by asking all shards of its slot map. A shard
    /// refuses such a command after a move of keys. The copy of a feed is frozen, and so goes on
    /// after a move.
    pub(crate) fn covers_map(&self) -> bool {
        self.merge_of_shards().is_some() && self.name != FEED_COPY.name
    }
}

/// The machine itself executes the [requests of moves](crate::moves).
const MOVE: Spec = Spec {
    name: "flotilla|move",
    role: Role::Transfer,
    run: Run::Read(|_, out| {
        encode::ok(out);
        Ok(())
    }),
    has_long_reply: Some(|_| false),
    ..FEED_CLOSE
};

const MOVE_READ: Spec = Spec { name: "flotilla|move_read", ..MOVE };

const MOVE_LOCK: Spec = Spec { name: "flotilla|move_lock", route: FEED_OPEN.route, ..MOVE };

const STORE_SHARDING: Spec = Spec {
    name: "flotilla|store_sharding",
    arity: 4,
    run: Run::Write(metadata::store_sharding),
    ..FEED_CLOSE
};

const STORE_CONTROL: Spec = Spec {
    name: "flotilla|store_control",
    level: 6,
    run: Run::Write(metadata::store_control),
    ..STORE_SHARDING
};

/// A read by the transaction that has locked the shard. As for a move, `Role::Transfer` lets the
/// read pass the reads that wait for that lock; behind them, the read would wait for ever.
const READ_LOCKED: Spec = Spec {
    name: "flotilla|read_locked",
    level: 3,
    role: Role::Transfer,
    run: Run::Read(crate::exclusive::reads::read_locked),
    ..FEED_CLOSE
};

/// `DBSIZE` for some slots. Only logs and nodes of levels 4 and 5 have this row and the next two.
const DBSIZE_IN: Spec = Spec {
    name: "flotilla|dbsize_in",
    arity: 3,
    level: 4,
    route: Route::EveryShard(Merge::Combine(Combine::Sum)),
    run: Run::Read(whole::dbsize_in),
    ..NODE
};

const RANDOMKEY_IN: Spec = Spec {
    name: "flotilla|randomkey_in",
    route: Route::EveryShard(Merge::Choose),
    has_long_reply: Some(|_| true),
    run: Run::Read(whole::randomkey_in),
    ..DBSIZE_IN
};

const KEYS_IN: Spec = Spec {
    name: "flotilla|keys_in",
    arity: 4,
    route: Route::EveryShard(Merge::Combine(Combine::Concat)),
    role: Role::ListKeys,
    run: Run::Read(whole::keys_in),
    ..RANDOMKEY_IN
};

/// Builds a row of the stream of changes. With the route of `FEED_OPEN`, a request waits for locks.
const fn of_backlog(name: &'static str, route: Route, run: Run) -> Spec {
    Spec { name, arity: -2, level: 3, route, run, ..NODE }
}

/// The machine itself answers from its indexes, and only outside the log. By its route, the read
/// waits for all earlier locks, and is refused after a move of keys.
const SEARCH: Spec = Spec {
    name: "flotilla|search",
    arity: -7,
    route: Route::EveryShard(Merge::Combine(Combine::Concat)),
    role: Role::Search,
    level: 4,
    run: Run::Read(|_, _| Err(Failure::NotExecutableHere)),
    ..NODE
};

const DROP_INDEXES: Spec = Spec {
    name: "flotilla|drop_indexes",
    arity: 2,
    route: Route::Meta,
    level: 4,
    run: Run::Write(search::drop_all),
    ..NODE
};

const DROP_INDEX: Spec = Spec {
    name: "flotilla|drop_index",
    arity: -3,
    level: 5,
    run: Run::Write(search::drop_with_prefixes),
    ..DROP_INDEXES
};

const CHANGE_INDEX: Spec = Spec {
    name: "flotilla|change_index",
    arity: 4,
    run: Run::Write(search::change_as_user),
    ..DROP_INDEX
};

const DROP_WITH_KEYS: Spec = Spec {
    name: "flotilla|drop_with_keys",
    arity: -2,
    flag_list: &[Flag::Write],
    route: Route::EveryShard(Merge::Combine(Combine::AllOk)),
    level: 6,
    run: Run::Write(search::drop_with_keys),
    ..NODE
};

const DELETE_DOCUMENTS: Spec = Spec {
    name: "flotilla|delete_documents",
    arity: -3,
    run: Run::Write(search::delete_documents),
    ..DROP_WITH_KEYS
};

/// All rows of this file.
static HIDDEN: [Spec; 38] = [
    PUBLISH,
    REPORT_EVENTS,
    SEARCH,
    DROP_INDEXES,
    DROP_INDEX,
    DROP_WITH_KEYS,
    DELETE_DOCUMENTS,
    CHANGE_INDEX,
    of_backlog("flotilla|backlog_open", FEED_OPEN.route, Run::Write(backlog::open)),
    of_backlog("flotilla|backlog_tick", FEED_OPEN.route, Run::Write(backlog::tick)),
    of_backlog("flotilla|reader_get", FEED_OPEN.route, Run::Read(backlog::reader)),
    of_backlog("flotilla|backlog_page", Route::Meta, Run::Read(backlog::page)),
    of_backlog("flotilla|backlog_span", Route::Meta, Run::Read(backlog::span)),
    of_backlog("flotilla|backlog_trim", Route::Meta, Run::Write(backlog::trim)),
    of_backlog("flotilla|backlog_stop", Route::Meta, Run::Write(backlog::stop)),
    of_backlog("flotilla|reader_ack", Route::Meta, Run::Write(backlog::acknowledge)),
    of_backlog("flotilla|reader_drop", Route::Meta, Run::Write(backlog::drop_reader)),
    READ_LOCKED,
    READ_BATCH,
    LEND,
    COMPUTE_READ_ONLY,
    COMPUTE,
    DELIVER,
    FEED_OPEN,
    FEED_COPY,
    FEED_EFFECTS,
    FEED_ACK,
    FEED_CLOSE,
    Spec { name: "flotilla|pack", run: Run::Write(compound::write), ..COMPOUND },
    Spec { name: "flotilla|pack_ro", run: Run::Read(compound::read), ..COMPOUND },
    DBSIZE_IN,
    KEYS_IN,
    RANDOMKEY_IN,
    MOVE,
    MOVE_READ,
    MOVE_LOCK,
    STORE_SHARDING,
    STORE_CONTROL,
];

impl Internal {
    /// The command's row: a hidden one, or else that of the subcommand that clients can name.
    pub(crate) fn row(self) -> &'static Spec {
        static ROWS: LazyLock<Vec<&Spec>> = LazyLock::new(|| {
            let row = |verb: &[u8]| {
                let hidden = HIDDEN.iter().find(|row| row.verb().as_bytes() == verb);
                hidden.or_else(|| find(b"flotilla")?.subcommand(verb))
            };
            Internal::VERBS.iter().map(|verb| row(verb).expect("each verb has a row")).collect()
        });
        ROWS[self as usize]
    }
}
