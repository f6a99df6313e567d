//! The rows of the commands that a Redis replica sends to its master. This file has no behaviour:
//! the connected node acts as the master, for the keys of all shards
//! (`node-clients/redis_replicas`).
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use super::NODE;
use crate::command::{Category, Flag, ReplicaVerb, Route, Spec};

const SYNC: Spec = Spec {
    name: "sync",
    flag_list: &[Flag::Admin, Flag::NoScript],
    categories: &[Category::Admin, Category::Slow, Category::Dangerous],
    summary: "Sends an RDB file of the whole cluster, and then all later writes.",
    since: "1.0.0",
    level: 2,
    complexity: "O(N) in the size of the data",
    difference: "See [Back to Redis](migrate.md#back-to-redis).",
    route: Route::Replica(ReplicaVerb::Sync),
    ..NODE
};

pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "psync",
        arity: -3,
        syntax: "replicationid offset",
        since: "2.8.0",
        difference: "Like `SYNC`. A replica continues at any node, also after a split.",
        route: Route::Replica(ReplicaVerb::PartialSync),
        ..SYNC
    },
    Spec {
        name: "replconf",
        arity: -1,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        summary: "Tells the node a replica's abilities or its offset.",
        syntax: "[option value [option value ...]]",
        since: "3.0.0",
        complexity: "O(1)",
        difference: "",
        route: Route::Replica(ReplicaVerb::Configure),
        ..SYNC
    },
    SYNC,
];
