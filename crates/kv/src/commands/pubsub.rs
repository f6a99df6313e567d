//! The pub/sub commands, answered by the nodes.

use super::NODE;
use crate::command::Spec;

const EVENTS: &str = "`notify-keyspace-events` configures keyspace notifications for the whole \
    cluster; `keymiss` is never sent. While the setting is empty, all notifications are sent as \
    soon as any client subscribes to a channel or pattern that begins with `__key`, or to a \
    pattern such as `__*` (but not `*`). A user receives notifications only for keys that match \
    the user's ACL key patterns. The cluster port delivers notifications only for the shards that \
    its node leads.";

const PUBSUB: Spec = Spec {
    flags: &["pubsub", "noscript", "loading", "stale"],
    acl_categories: &["@pubsub", "@slow"],
    group: "pubsub",
    level: 1,
    ..NODE
};

const LISTEN: Spec = Spec { arity: -2, complexity: "O(N) for N channels", ..PUBSUB };
const LEAVE: Spec = Spec { arity: -1, ..LISTEN };

const PUBLISH: Spec = Spec {
    arity: 3,
    flags: &["pubsub", "loading", "stale", "fast"],
    acl_categories: &["@pubsub", "@fast"],
    complexity: "O(N) for N clients that listen",
    ..PUBSUB
};

const STATE: Spec = Spec { arity: -2, flags: &["pubsub", "loading", "stale"], ..PUBSUB };

/// The group, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "psubscribe",
        summary: "Subscribes to all channels whose names match the patterns.",
        syntax: "pattern [pattern ...]",
        since: "2.0.0",
        difference: EVENTS,
        ..LISTEN
    },
    Spec {
        name: "publish",
        summary: "Sends a message to a channel's subscribers on all nodes.",
        syntax: "channel message",
        since: "2.0.0",
        difference: "Returns the number of subscribers on all nodes, as far as this node knows.",
        ..PUBLISH
    },
    Spec {
        name: "pubsub",
        arity: -2,
        flags: &[],
        acl_categories: &["@slow"],
        summary: "Inspects Pub/Sub channels and subscriptions.",
        since: "2.8.0",
        complexity: "Depends on subcommand.",
        subcommands: STATE_COMMANDS,
        ..PUBSUB
    },
    Spec {
        name: "punsubscribe",
        summary: "Unsubscribes from the given patterns, or from all patterns.",
        syntax: "[pattern [pattern ...]]",
        since: "2.0.0",
        ..LEAVE
    },
    Spec {
        name: "spublish",
        summary: "Sends a message to a shard channel's subscribers on all nodes.",
        syntax: "shardchannel message",
        since: "7.0.0",
        difference: "Any node accepts the command, as with `PUBLISH`.",
        ..PUBLISH
    },
    Spec {
        name: "ssubscribe",
        summary: "Subscribes to shard channels.",
        syntax: "shardchannel [shardchannel ...]",
        since: "7.0.0",
        difference: "Works on any node, for channels in any hash slot.",
        ..LISTEN
    },
    Spec {
        name: "subscribe",
        summary: "Subscribes to channels.",
        syntax: "channel [channel ...]",
        since: "2.0.0",
        difference: EVENTS,
        ..LISTEN
    },
    Spec {
        name: "sunsubscribe",
        summary: "Unsubscribes from the given shard channels, or from all shard channels.",
        syntax: "[shardchannel [shardchannel ...]]",
        since: "7.0.0",
        ..LEAVE
    },
    Spec {
        name: "unsubscribe",
        summary: "Unsubscribes from the given channels, or from all channels.",
        syntax: "[channel [channel ...]]",
        since: "2.0.0",
        ..LEAVE
    },
];

const STATE_COMMANDS: &[Spec] = &[
    Spec {
        name: "pubsub|channels",
        summary: "Lists the channels that have subscribers.",
        syntax: "[pattern]",
        since: "2.8.0",
        ..STATE
    },
    Spec {
        name: "pubsub|help",
        arity: 2,
        flags: &["loading", "stale"],
        acl_categories: &["@slow"],
        summary: "Lists the subcommands.",
        since: "6.2.0",
        ..PUBSUB
    },
    Spec {
        name: "pubsub|numpat",
        arity: 2,
        summary: "Counts the patterns that have subscribers.",
        since: "2.8.0",
        ..STATE
    },
    Spec {
        name: "pubsub|numsub",
        summary: "Counts the subscribers of each given channel.",
        syntax: "[channel [channel ...]]",
        since: "2.8.0",
        ..STATE
    },
    Spec {
        name: "pubsub|shardchannels",
        summary: "Lists the shard channels that have subscribers.",
        syntax: "[pattern]",
        since: "7.0.0",
        ..STATE
    },
    Spec {
        name: "pubsub|shardnumsub",
        summary: "Counts the subscribers of each given shard channel.",
        syntax: "[shardchannel [shardchannel ...]]",
        since: "7.0.0",
        ..STATE
    },
];
