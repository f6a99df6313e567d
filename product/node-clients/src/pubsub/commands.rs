//! The pub/sub commands of clients: `PUBLISH`, `SUBSCRIBE`, `UNSUBSCRIBE`, their variants, and
//! `PUBSUB`.
//!
//! Each function runs on the client's node, and makes the reply in RESP3. Except for `PUBSUB`, a
//! command starts only after its client's earlier replies (`runs_alone` in `dispatch.rs`).
//! The counts in the replies include the subscribers of other nodes.
//!
//! Invariant: a client's own set of subscriptions and the node's tables change together. The
//! exception is a client of the Sentinel port, which is in no table.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::Args;
use flotilla_kv::command::{Local, PubSubVerb, Route, Spec, SubscriptionKind};
use flotilla_kv::execute::Glob;
use flotilla_kv::scripts::Message;
use flotilla_node_base::event::{ConnId, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::limits::SUBSCRIPTIONS_MAX;
use flotilla_node_io::transport::codec::Topic;
use flotilla_resp::encode;

use super::PubSub;
use crate::connection::{Caller, Subscription};

const TOO_MANY: &[u8] = b"ERR a client can subscribe to at most 1048576 channels and patterns";

/// Matching a name with a pattern takes about as long as replying with this many bytes.
const MATCHED_NAME_BYTES: usize = 8;

/// The net effect of a client's run of `SUBSCRIBE`, `UNSUBSCRIBE` and their variants. Celery, for
/// one, ends and renews a subscription whose message is on its way.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionChanges {
    added: BTreeSet<Subscription>,
    removed: BTreeSet<Subscription>,
}

impl SubscriptionChanges {
    /// Executes a client's `SUBSCRIBE`, `PSUBSCRIBE` or `SSUBSCRIBE`, and returns the reply.
    pub(crate) fn subscribe(&mut self, caller: &mut Caller, kind: SubscriptionKind) -> Vec<u8> {
        let mut reply = Vec::new();
        for subscription in subscriptions_in(kind, caller.client.args()) {
            if caller.subscriptions.all().len() >= SUBSCRIPTIONS_MAX {
                encode::error(&mut reply, TOO_MANY);
                break;
            }
            let is_new = caller.subscriptions.insert(&subscription) && is_in_tables(caller);
            reply.extend(confirm(caller, subscription.0, "subscribe", Some(&subscription.1)));
            if is_new && !self.removed.remove(&subscription) {
                self.added.insert(subscription);
            }
        }
        reply
    }

    /// Whether a client's `UNSUBSCRIBE` may join the run. An older subscription must not end before
    /// the added ones have begun.
    pub(crate) fn admit_removal(&self, caller: &Caller, kind: SubscriptionKind) -> bool {
        let is_older = |it| caller.subscriptions.all().contains(it) && !self.added.contains(it);
        self.added.is_empty() || !ended_by(caller, kind).iter().any(is_older)
    }

    /// Executes a client's `UNSUBSCRIBE` or one of its variants, and returns the reply.
    pub(crate) fn unsubscribe(&mut self, caller: &mut Caller, kind: SubscriptionKind) -> Vec<u8> {
        let ended = ended_by(caller, kind);
        // As in Redis, a client without such subscriptions gets one confirmation with a null name.
        if ended.is_empty() {
            return confirm(caller, topic_of(kind), "unsubscribe", None);
        }
        let mut reply = Vec::new();
        for subscription in ended {
            let has_ended = caller.subscriptions.remove(&subscription) && is_in_tables(caller);
            reply.extend(confirm(caller, subscription.0, "unsubscribe", Some(&subscription.1)));
            if has_ended && !self.added.remove(&subscription) {
                self.removed.insert(subscription);
            }
        }
        reply
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }
}

/// The subscriptions that a client's `UNSUBSCRIBE` names. No names mean all of its topic.
fn ended_by(caller: &Caller, kind: SubscriptionKind) -> Vec<Subscription> {
    let mut named = subscriptions_in(kind, caller.client.args());
    if named.is_empty() {
        let all = caller.subscriptions.all().iter();
        named.extend(all.filter(|(topic, _)| *topic == topic_of(kind)).cloned());
    }
    named
}

/// The Sentinel port has its own events, and no messages of applications.
fn is_in_tables(caller: &Caller) -> bool {
    caller.client.port_kind() != PortKind::Sentinel
}

impl PubSub {
    /// The reply to a `PUBLISH` or `SPUBLISH` to this channel: the number of receivers.
    pub(crate) fn publish_reply(&self, is_sharded: bool, channel: &[u8]) -> Vec<u8> {
        let receivers = self.receiver_count(is_sharded, channel);
        let mut reply = Vec::new();
        encode::integer(&mut reply, receivers as i64);
        reply
    }

    /// Applies the changes of a run. Returns whether the client joins, and so waits already.
    pub(crate) fn change_subscriptions(
        &mut self,
        facts: &Facts,
        conn: ConnId,
        SubscriptionChanges { added, removed }: SubscriptionChanges,
    ) -> bool {
        for subscription in &removed {
            self.remove(conn, subscription);
        }
        let joins = !added.is_empty();
        if joins {
            self.join(facts, conn, added.into_iter().collect());
        }
        joins
    }

    /// Cancels all subscriptions of a client, for `RESET`.
    pub(crate) fn unsubscribe_all(&mut self, caller: &mut Caller) {
        self.version += u64::from(is_in_tables(caller) && caller.subscriptions.has_any());
        caller.client.set_subscription_counts([0; 3]);
        self.remove_all(ConnId(caller.client.id()), &std::mem::take(&mut caller.subscriptions));
    }

    /// Appends the reply to a subcommand of `PUBSUB`. A cluster client adds up the replies of all
    /// nodes, so the cluster port tells only of this node's subscribers.
    pub(crate) fn introspect(
        &self,
        verb: PubSubVerb,
        args: Args<'_>,
        port: PortKind,
        out: &mut Vec<u8>,
    ) {
        let topic = match verb {
            PubSubVerb::Channels | PubSubVerb::NumSub => Topic::Channel,
            PubSubVerb::ShardChannels | PubSubVerb::ShardNumSub => Topic::ShardChannel,
            PubSubVerb::NumPat => Topic::Pattern,
        };
        if port == PortKind::Cluster {
            describe(verb, args, self.subscribers.local(topic), |it| it.len() as u64, out);
        } else {
            describe(verb, args, self.subscribers.totals(topic), |count| *count, out);
        }
    }

    /// The work of a node-local command on the names of channels, in bytes of a reply.
    pub(crate) fn listing_bytes(&self, spec: &Spec) -> usize {
        let names = listed_topic(spec).map_or(0, |topic| self.subscribers.totals(topic).len());
        names * MATCHED_NAME_BYTES
    }
}

/// The topic whose names a command goes through, as `PUBSUB CHANNELS` does.
pub(crate) fn listed_topic(spec: &Spec) -> Option<Topic> {
    match spec.route {
        Route::Local(Local::PubSub(PubSubVerb::Channels)) => Some(Topic::Channel),
        Route::Local(Local::PubSub(PubSubVerb::ShardChannels)) => Some(Topic::ShardChannel),
        _ => None,
    }
}

/// Answers a subcommand of `PUBSUB` from the subscribers of each name.
fn describe<T>(
    verb: PubSubVerb,
    args: Args<'_>,
    subscribers: &BTreeMap<Vec<u8>, T>,
    count: impl Fn(&T) -> u64,
    out: &mut Vec<u8>,
) {
    match verb {
        PubSubVerb::Channels | PubSubVerb::ShardChannels => {
            let glob = args.get(2).map(|pattern| Glob::new(pattern, usize::MAX));
            let is_wanted = |name: &&Vec<u8>| {
                glob.as_ref().is_none_or(|it| it.as_ref().is_some_and(|it| it.matches(name)))
            };
            let names: Vec<_> = subscribers.keys().filter(is_wanted).collect();
            encode::array_header(out, names.len());
            for name in names {
                encode::bulk(out, name);
            }
        }
        PubSubVerb::NumSub | PubSubVerb::ShardNumSub => {
            // The names follow the command and the subcommand.
            encode::array_header(out, 2 * (args.len() - 2));
            for name in args.iter().skip(2) {
                encode::bulk(out, name);
                encode::integer(out, subscribers.get(name).map_or(0, &count) as i64);
            }
        }
        PubSubVerb::NumPat => encode::integer(out, subscribers.len() as i64),
    }
}

/// The message of a `PUBLISH` or `SPUBLISH`.
pub(crate) fn message_of(kind: SubscriptionKind, args: Args<'_>) -> Message {
    let [channel, message] = [1, 2].map(|at| args.get(at).unwrap_or_default().to_vec());
    Message { is_sharded: kind == SubscriptionKind::ShardChannel, channel, message }
}

fn topic_of(kind: SubscriptionKind) -> Topic {
    match kind {
        SubscriptionKind::Channel => Topic::Channel,
        SubscriptionKind::Pattern => Topic::Pattern,
        SubscriptionKind::ShardChannel => Topic::ShardChannel,
    }
}

/// The subscriptions that a `SUBSCRIBE`, an `UNSUBSCRIBE` or a variant names.
pub(super) fn subscriptions_in(kind: SubscriptionKind, args: Args<'_>) -> Vec<Subscription> {
    args.iter().skip(1).map(|name| (topic_of(kind), name.to_vec())).collect()
}

/// Tells a connection its new subscription counts, and returns the confirmation for the client.
fn confirm(caller: &mut Caller, topic: Topic, verb: &str, name: Option<&[u8]>) -> Vec<u8> {
    let counts @ [channels, patterns, shard_channels] = caller.subscriptions.counts();
    caller.client.set_subscription_counts(counts);
    // As in Redis, channels and patterns share one count, and shard channels have their own.
    let (prefix, count) = match topic {
        Topic::Channel => ("", channels + patterns),
        Topic::Pattern => ("p", channels + patterns),
        Topic::ShardChannel => ("s", shard_channels),
    };
    let mut push = Vec::new();
    encode::push_header(&mut push, 3);
    encode::bulk(&mut push, format!("{prefix}{verb}"));
    match name {
        Some(name) => encode::bulk(&mut push, name),
        None => encode::null(&mut push),
    }
    encode::integer(&mut push, count as i64);
    push
}
