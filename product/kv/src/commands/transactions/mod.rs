//! The rows of `MULTI`, `EXEC`, `WATCH` and their relatives.
//!
//! No shard sees these commands. The client's node queues a transaction
//! (`node-clients/connection/queueing.rs`), and plans it at `EXEC` (`node-clients/exec`). The
//! node then sends internal commands to the shards, which [`two_phase`] and [`watch`] execute.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

pub(crate) mod two_phase;
pub(crate) mod watch;

use super::NODE;
use crate::command::{Category, Family, Flag, KeyFlag, Local, Route, Spec};

const TRANSACTION: Spec = Spec {
    flag_list: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::AllowBusy],
    categories: &[Category::Fast, Category::Transaction],
    family: Family::Transactions,
    ..NODE
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "discard",
        summary: "Cancels the transaction and drops the commands queued since MULTI.",
        since: "2.0.0",
        complexity: "O(1)",
        route: Route::Local(Local::Discard),
        ..TRANSACTION
    },
    Spec {
        name: "exec",
        flag_list: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::SkipSlowLog],
        categories: &[Category::Slow, Category::Transaction],
        summary: "Atomically runs the commands queued since MULTI.",
        since: "1.2.0",
        route: Route::Exec,
        ..TRANSACTION
    },
    Spec {
        name: "multi",
        summary: "Begins a transaction: later commands are queued until EXEC.",
        since: "1.2.0",
        difference: "The queued commands may total at most 544 MiB, with 128 bytes more for \
                     each. If a node's open transactions exceed both 64 MiB and about a quarter \
                     of its free memory, the node closes the client with the largest one.",
        route: Route::Local(Local::Multi),
        ..TRANSACTION
    },
    Spec {
        name: "unwatch",
        summary: "Stops watching all keys.",
        since: "2.2.0",
        complexity: "O(1)",
        level: 1,
        route: Route::Local(Local::Unwatch),
        ..TRANSACTION
    },
    Spec {
        name: "watch",
        arity: -2,
        first_key: 1,
        last_key: -1,
        key_step: 1,
        key_flag_list: &[KeyFlag::ReadOnly],
        summary: "Makes the next EXEC fail if any of the keys is modified first.",
        syntax: "key [key ...]",
        since: "2.2.0",
        complexity: "O(N) in the number of keys",
        difference: "Writes to the Raft log. `EXEC` fails as if a key had been modified once the \
                     watch is more than 50 minutes old. A shard watches at most 100,000 keys; \
                     beyond that, the oldest watch fails in the same way. `XACKDEL`, and a \
                     cross-shard script, also count as a modification if they change only a \
                     stream's consumer groups.",
        level: 1,
        route: Route::Watch,
        ..TRANSACTION
    },
];
