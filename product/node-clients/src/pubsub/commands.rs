//! The pub/sub commands of clients: `PUBLISH`, `SUBSCRIBE`, `UNSUBSCRIBE`, their variants, and
//! `PUBSUB`.
//!
//! Each function runs on the client's node, and makes the reply in RESP3. Except for `PUBSUB`, a
//! command starts only after its client's earlier replies (`runs_alone` in `dispatch.rs`).
//! The counts in the replies include the subscribers of other nodes.
//!
//! Invariant: a client's own set of subscriptions and the node's tables change together. The
//! exception is a client of the Sentinel port, which is in no table.

use std::collections::BTreeMap;

use flotilla_kv::Args;
use flotilla_kv::command::{Local, PubSubVerb, Route, Spec, SubscriptionKind};
use flotilla_kv::execute::Glob;
use flotilla_kv::scripts::Message;
use flotilla_node_base::event::{ConnId, PortKind};
use flotilla_node_base::limits::SUBSCRIPTIONS_MAX;
use flotilla_node_io::transport::codec::Topic;
use flotilla_resp::encode;

use super::PubSub;
use crate::connection::{Caller, Subscription};

const TOO_MANY: &[u8] = b"ERR a client can subscribe to at most 1048576 channels and patterns";

/// Matching a name with a pattern takes about as long as replying with this many bytes.
const MATCHED_NAME_BYTES: usize = 8;

impl PubSub {
    /// The reply to a `PUBLISH` or `SPUBLISH` to this channel: the number of receivers.
    pub(crate) fn publish_reply(&self, is_sharded: bool, channel: &[u8]) -> Vec<u8> {
        let receivers = self.receiver_count(is_sharded, channel);
        let mut reply = Vec::new();
        encode::integer(&mut reply, receivers as i64);
        reply
    }

    /// Executes a client's `SUBSCRIBE`, `PSUBSCRIBE` or `SSUBSCRIBE`, and returns the reply.
    ///
    /// Adds the new subscriptions to `joining`. The caller must pass these to [`Self::join`].
    pub(crate) fn subscribe(
        caller: &mut Caller,
        kind: SubscriptionKind,
        joining: &mut Vec<Subscription>,
    ) -> Vec<u8> {
        let topic = topic_of(kind);
        let mut reply = Vec::new();
        for subscription in subscriptions_in(kind, caller.client.args()) {
            if caller.subscriptions.all().len() >= SUBSCRIPTIONS_MAX {
                encode::error(&mut reply, TOO_MANY);
                break;
            }
            // The Sentinel port has its own events, and no messages of applications.
            if caller.subscriptions.insert(&subscription)
                && caller.client.port_kind() != PortKind::Sentinel
            {
                joining.push(subscription.clone());
            }
            reply.extend(confirm(caller, topic, "subscribe", Some(&subscription.1)));
        }
        reply
    }

    /// Executes a client's `UNSUBSCRIBE` or one of its variants, and returns the reply.
    pub(crate) fn unsubscribe(&mut self, caller: &mut Caller, kind: SubscriptionKind) -> Vec<u8> {
        let conn = ConnId(caller.client.id());
        let topic = topic_of(kind);
        let mut reply = Vec::new();
        let mut names = subscriptions_in(kind, caller.client.args());
        // A command without names means all subscriptions of its topic.
        if names.is_empty() {
            let of_topic = caller.subscriptions.all().iter().filter(|(of, _)| *of == topic);
            names.extend(of_topic.cloned());
        }
        // As in Redis, a client without such subscriptions gets one confirmation with a null name.
        if names.is_empty() {
            return confirm(caller, topic, "unsubscribe", None);
        }
        for subscription in names {
            if caller.subscriptions.remove(&subscription) {
                self.remove(conn, &subscription);
                self.version += u64::from(caller.client.port_kind() != PortKind::Sentinel);
            }
            reply.extend(confirm(caller, topic, "unsubscribe", Some(&subscription.1)));
        }
        reply
    }

    /// Cancels all subscriptions of a client, for `RESET`.
    pub(crate) fn unsubscribe_all(&mut self, caller: &mut Caller) {
        let is_counted = caller.client.port_kind() != PortKind::Sentinel;
        self.version += u64::from(is_counted && caller.subscriptions.has_any());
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
