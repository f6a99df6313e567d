//! The pub/sub commands, answered by the nodes.

use super::{NODE, Spec};

const EVENTS: &str = "`notify-keyspace-events` selects the events of keys for the whole cluster; \
                      `keymiss` is never sent. While the setting is empty, all events are sent if \
                      any client subscribes to a channel or pattern that begins with `__key`, or \
                      to a pattern such as `__*` (not `*`). A user gets events only of keys that \
                      match its key patterns. The cluster port has the events of the shards that \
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
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "psubscribe",
        summary: "Listens to all channels whose names match patterns.",
        syntax: "pattern [pattern ...]",
        since: "2.0.0",
        difference: EVENTS,
        ..LISTEN
    },
    Spec {
        name: "publish",
        summary: "Sends a message to all clients that listen to a channel, on all nodes.",
        syntax: "channel message",
        since: "2.0.0",
        difference: "Answers with the clients of all nodes, as this node knows them.",
        ..PUBLISH
    },
    Spec {
        name: "pubsub",
        arity: -2,
        flags: &[],
        acl_categories: &["@slow"],
        summary: "Tells which channels are listened to.",
        since: "2.8.0",
        complexity: "Depends on subcommand.",
        subcommands: STATE_COMMANDS,
        ..PUBSUB
    },
    Spec {
        name: "punsubscribe",
        summary: "Listens no more to these patterns, or to none.",
        syntax: "[pattern [pattern ...]]",
        since: "2.0.0",
        ..LEAVE
    },
    Spec {
        name: "spublish",
        summary: "Sends a message to all clients that listen to a shard channel, on all nodes.",
        syntax: "shardchannel message",
        since: "7.0.0",
        difference: "As PUBLISH: any node takes it.",
        ..PUBLISH
    },
    Spec {
        name: "ssubscribe",
        summary: "Listens to shard channels.",
        syntax: "shardchannel [shardchannel ...]",
        since: "7.0.0",
        difference: "On any node, for channels of any slot.",
        ..LISTEN
    },
    Spec {
        name: "subscribe",
        summary: "Listens to channels.",
        syntax: "channel [channel ...]",
        since: "2.0.0",
        difference: EVENTS,
        ..LISTEN
    },
    Spec {
        name: "sunsubscribe",
        summary: "Listens no more to these shard channels, or to none.",
        syntax: "[shardchannel [shardchannel ...]]",
        since: "7.0.0",
        ..LEAVE
    },
    Spec {
        name: "unsubscribe",
        summary: "Listens no more to these channels, or to none.",
        syntax: "[channel [channel ...]]",
        since: "2.0.0",
        ..LEAVE
    },
];

const STATE_COMMANDS: &[Spec] = &[
    Spec {
        name: "pubsub|channels",
        summary: "Lists the channels that somebody listens to.",
        syntax: "[pattern]",
        since: "2.8.0",
        ..STATE
    },
    Spec {
        name: "pubsub|help",
        arity: 2,
        flags: &["loading", "stale"],
        acl_categories: &["@slow"],
        summary: "Lists these subcommands.",
        since: "6.2.0",
        ..PUBSUB
    },
    Spec {
        name: "pubsub|numpat",
        arity: 2,
        summary: "Counts the patterns that somebody listens to.",
        since: "2.8.0",
        ..STATE
    },
    Spec {
        name: "pubsub|numsub",
        summary: "Counts the clients that listen to channels.",
        syntax: "[channel [channel ...]]",
        since: "2.8.0",
        ..STATE
    },
    Spec {
        name: "pubsub|shardchannels",
        summary: "Lists the shard channels that somebody listens to.",
        syntax: "[pattern]",
        since: "7.0.0",
        ..STATE
    },
    Spec {
        name: "pubsub|shardnumsub",
        summary: "Counts the clients that listen to shard channels.",
        syntax: "[shardchannel [shardchannel ...]]",
        since: "7.0.0",
        ..STATE
    },
];
