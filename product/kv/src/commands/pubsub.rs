//! The rows of the pub/sub commands. This file has no behaviour: the nodes keep the subscriptions
//! and pass messages to each other (`node-clients/pubsub`), without a log.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! A *shard channel* is the channel of Redis's `SSUBSCRIBE`, and has nothing to do with our shards:
//! any node serves any channel, so no row declares a key.

use super::NODE;
use crate::command::{Category, Family, Flag, Local, PubSubVerb, Route, Spec, SubscriptionKind};

/// The differences of keyspace notifications, for both commands that can subscribe to them.
const EVENTS: &str = "`notify-keyspace-events` configures keyspace notifications for the whole \
    cluster; `keymiss` is never sent. While the setting is empty, all notifications are sent as \
    soon as any client subscribes to a channel or pattern that begins with `__key`, or to a \
    pattern such as `__*` (but not `*`). A user receives notifications only for keys that match \
    the user's ACL key patterns. The cluster port delivers notifications only for the keys in \
    its node's slots.";

const PUBSUB: Spec = Spec {
    flag_list: &[Flag::PubSub, Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &[Category::PubSub, Category::Slow],
    family: Family::PubSub,
    level: 1,
    ..NODE
};

const LISTEN: Spec = Spec { arity: -2, complexity: "O(N) for N channels", ..PUBSUB };
const LEAVE: Spec = Spec { arity: -1, ..LISTEN };

const PUBLISH: Spec = Spec {
    arity: 3,
    flag_list: &[Flag::PubSub, Flag::Loading, Flag::Stale, Flag::Fast],
    categories: &[Category::PubSub, Category::Fast],
    complexity: "O(N) for N clients that listen",
    ..PUBSUB
};

/// The template of the subcommands of `PUBSUB`.
const STATE: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::PubSub, Flag::Loading, Flag::Stale],
    difference: "Covers the subscribers of all nodes; on the cluster port, those of this node.",
    ..PUBSUB
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "psubscribe",
        summary: "Subscribes to all channels whose names match the patterns.",
        syntax: "pattern [pattern ...]",
        since: "2.0.0",
        difference: EVENTS,
        route: Route::Subscribe(SubscriptionKind::Pattern),
        ..LISTEN
    },
    Spec {
        name: "publish",
        summary: "Sends a message to a channel's subscribers on all nodes.",
        syntax: "channel message",
        since: "2.0.0",
        difference: "Returns the number of subscribers on all nodes, as far as this node knows.",
        route: Route::Publish(SubscriptionKind::Channel),
        ..PUBLISH
    },
    Spec {
        name: "pubsub",
        arity: -2,
        flag_list: &[],
        categories: &[Category::Slow],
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
        route: Route::Unsubscribe(SubscriptionKind::Pattern),
        ..LEAVE
    },
    Spec {
        name: "spublish",
        summary: "Sends a message to a shard channel's subscribers on all nodes.",
        syntax: "shardchannel message",
        since: "7.0.0",
        difference: "Any node accepts the command, as with `PUBLISH`.",
        route: Route::Publish(SubscriptionKind::ShardChannel),
        ..PUBLISH
    },
    Spec {
        name: "ssubscribe",
        summary: "Subscribes to shard channels.",
        syntax: "shardchannel [shardchannel ...]",
        since: "7.0.0",
        difference: "Works on any node, for channels in any hash slot.",
        route: Route::Subscribe(SubscriptionKind::ShardChannel),
        ..LISTEN
    },
    Spec {
        name: "subscribe",
        summary: "Subscribes to channels.",
        syntax: "channel [channel ...]",
        since: "2.0.0",
        difference: EVENTS,
        route: Route::Subscribe(SubscriptionKind::Channel),
        ..LISTEN
    },
    Spec {
        name: "sunsubscribe",
        summary: "Unsubscribes from the given shard channels, or from all shard channels.",
        syntax: "[shardchannel [shardchannel ...]]",
        since: "7.0.0",
        route: Route::Unsubscribe(SubscriptionKind::ShardChannel),
        ..LEAVE
    },
    Spec {
        name: "unsubscribe",
        summary: "Unsubscribes from the given channels, or from all channels.",
        syntax: "[channel [channel ...]]",
        since: "2.0.0",
        route: Route::Unsubscribe(SubscriptionKind::Channel),
        ..LEAVE
    },
];

const STATE_COMMANDS: &[Spec] = &[
    Spec {
        name: "pubsub|channels",
        summary: "Lists the channels that have subscribers.",
        syntax: "[pattern]",
        since: "2.8.0",
        route: Route::Local(Local::PubSub(PubSubVerb::Channels)),
        ..STATE
    },
    Spec {
        name: "pubsub|help",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale],
        categories: &[Category::Slow],
        summary: "Lists the subcommands.",
        since: "6.2.0",
        route: Route::Local(Local::Help),
        ..PUBSUB
    },
    Spec {
        name: "pubsub|numpat",
        arity: 2,
        summary: "Counts the patterns that have subscribers.",
        since: "2.8.0",
        route: Route::Local(Local::PubSub(PubSubVerb::NumPat)),
        ..STATE
    },
    Spec {
        name: "pubsub|numsub",
        summary: "Counts the subscribers of each given channel.",
        syntax: "[channel [channel ...]]",
        since: "2.8.0",
        route: Route::Local(Local::PubSub(PubSubVerb::NumSub)),
        ..STATE
    },
    Spec {
        name: "pubsub|shardchannels",
        summary: "Lists the shard channels that have subscribers.",
        syntax: "[pattern]",
        since: "7.0.0",
        route: Route::Local(Local::PubSub(PubSubVerb::ShardChannels)),
        ..STATE
    },
    Spec {
        name: "pubsub|shardnumsub",
        summary: "Counts the subscribers of each given shard channel.",
        syntax: "[shardchannel [shardchannel ...]]",
        since: "7.0.0",
        route: Route::Local(Local::PubSub(PubSubVerb::ShardNumSub)),
        ..STATE
    },
];
