//! The rows of the commands of Redis Cluster. This file has no behaviour: the client's node answers
//! from its copy of the slot map (`node-clients/local/cluster.rs`).
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! A node acts as a standalone Redis on its plain port, and redirects on its cluster port.

use super::NODE;
use crate::command::{Category, ClusterVerb, Family, Flag, Local, Route, Spec};

/// The template of `CLUSTER` and its subcommands.
const CLUSTER: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::Stale],
    categories: &[Category::Slow],
    family: Family::Cluster,
    ..NODE
};

/// A command that sets a connection's mode.
const MODE: Spec = Spec {
    flag_list: &[Flag::Loading, Flag::Stale, Flag::Fast],
    categories: &[Category::Fast, Category::Connection],
    since: "3.0.0",
    family: Family::Cluster,
    ..NODE
};

const PER_NODE: &str = "O(N) in the number of nodes";

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "asking",
        flag_list: &[Flag::Fast],
        summary: "Marks the next command as following an ASK redirection.",
        difference: "Has no effect: all keys of a slot move at once, so Flotilla never \
                     replies with `ASK`.",
        route: Route::Local(Local::Asking),
        ..MODE
    },
    Spec {
        name: "cluster",
        arity: -2,
        flag_list: &[],
        summary: "Reports nodes and hash slots in the format of Redis Cluster.",
        syntax: "subcommand [argument ...]",
        since: "3.0.0",
        complexity: "Depends on the subcommand",
        difference: "Only the read-only subcommands exist. Use the `flotilla` command line to add \
                     or remove nodes.",
        subcommands: CLUSTER_COMMANDS,
        ..CLUSTER
    },
    Spec {
        name: "readonly",
        summary: "Allows the connection to read from replicas.",
        difference: "Reads stay linearizable, because the replica checks with the leader first, \
                     or holds a lease.",
        route: Route::Local(Local::ReadOnly),
        ..MODE
    },
    Spec {
        name: "readwrite",
        summary: "Cancels READONLY.",
        route: Route::Local(Local::ReadWrite),
        ..MODE
    },
];

const CLUSTER_COMMANDS: &[Spec] = &[
    Spec {
        name: "cluster|countkeysinslot",
        arity: 3,
        summary: "Counts the keys in a hash slot.",
        syntax: "slot",
        since: "3.0.0",
        difference: "Counts the keys in this node's replica, which may lag. Returns 0 if the node \
                     has no replica of the slot's shard.",
        route: Route::Local(Local::Cluster(ClusterVerb::CountKeysInSlot)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|getkeysinslot",
        arity: 4,
        tips: &["nondeterministic_output"],
        summary: "Lists keys of a hash slot.",
        syntax: "slot count",
        since: "3.0.0",
        level: 2,
        complexity: "O(N) in the number of keys given",
        difference: "Lists keys of this node's replica, which may lag, and none if the node has no \
                     replica of the slot's shard. Fails instead of listing over a million keys.",
        route: Route::Local(Local::Cluster(ClusterVerb::GetKeysInSlot)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|help",
        flag_list: &[Flag::Loading, Flag::Stale],
        summary: "Lists the subcommands.",
        since: "5.0.0",
        route: Route::Local(Local::Help),
        ..CLUSTER
    },
    Spec {
        name: "cluster|info",
        difference: "On the plain port, go-redis and RESP3 clients without a library name get the \
                     error that a standalone Redis returns.",
        tips: &["nondeterministic_output"],
        summary: "Describes the state of the cluster.",
        since: "3.0.0",
        route: Route::Local(Local::Cluster(ClusterVerb::Info)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|keyslot",
        arity: 3,
        summary: "Returns the hash slot of a key.",
        syntax: "key",
        since: "3.0.0",
        complexity: "O(N) in the length of the key",
        route: Route::Local(Local::Cluster(ClusterVerb::KeySlot)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|links",
        tips: &["nondeterministic_output"],
        summary: "Describes the links to the other nodes.",
        since: "7.0.0",
        complexity: PER_NODE,
        route: Route::Local(Local::Cluster(ClusterVerb::Links)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|myid",
        summary: "Returns this node's ID.",
        since: "3.0.0",
        route: Route::Local(Local::Cluster(ClusterVerb::MyId)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|myshardid",
        tips: &["nondeterministic_output"],
        summary: "Returns the ID of this node's shard.",
        since: "7.2.0",
        difference: "A node may hold replicas of several shards; the reply identifies the first \
                     shard whose slots the node has.",
        route: Route::Local(Local::Cluster(ClusterVerb::MyShardId)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|nodes",
        tips: &["nondeterministic_output"],
        summary: "Describes the nodes, one per line.",
        since: "3.0.0",
        complexity: PER_NODE,
        difference: "Every node that has slots is listed as a master. On the plain port, the \
                     reply is the same as from a standalone Redis.",
        route: Route::Local(Local::Cluster(ClusterVerb::Nodes)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|replicas",
        arity: 3,
        flag_list: &[Flag::Admin, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        tips: &["nondeterministic_output"],
        summary: "Describes the replicas of a master.",
        syntax: "node-id",
        since: "5.0.0",
        route: Route::Local(Local::Cluster(ClusterVerb::Replicas)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|shards",
        tips: &["nondeterministic_output"],
        summary: "Describes the shards with their hash slots and nodes.",
        since: "7.0.0",
        complexity: PER_NODE,
        route: Route::Local(Local::Cluster(ClusterVerb::Shards)),
        ..CLUSTER
    },
    Spec {
        name: "cluster|slots",
        tips: &["nondeterministic_output"],
        summary: "Lists hash slot ranges with the nodes that serve them.",
        since: "3.0.0",
        complexity: PER_NODE,
        difference: "Lists each node's cluster port, or its plain port if the node has no cluster \
                     port. On the plain port, rueidis gets the error that a standalone Redis \
                     returns.",
        route: Route::Local(Local::Cluster(ClusterVerb::Slots)),
        ..CLUSTER
    },
];
