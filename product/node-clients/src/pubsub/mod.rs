//! Pub/sub: delivers each message to the subscribers on all nodes (P18).
//!
//! A node sends each message to the connected peers that may have a subscriber, and each peer
//! delivers the message to its own subscribers. While the links stay up, a client misses no message
//! published on any node after the reply to its `SUBSCRIBE`. One client's messages arrive in order
//! and at most once. As in Redis, nothing is stored for absent clients.
//!
//! | file | job |
//! |---|---|
//! | [`commands`] | `PUBLISH`, `SUBSCRIBE`, `UNSUBSCRIBE` and `PUBSUB` |
//! | [`delivery`] | sends messages to subscribers and peers, within a budget per turn |
//! | [`filters`] | the leases under which a node skips the peers without a subscriber |
//! | [`transactions`] | keeps a transaction's messages until its commit |
//! | [`notifications`] | keyspace notifications |
//! | [`peers`] | packets from other nodes, and the exchange of subscriber counts |
//! | [`subscribers`], [`patterns`] | the tables of subscribers |
//!
//! A *subscription* is a name and its *topic*: channel, pattern or shard channel. No shard or log
//! is involved: all state is in the memory of the nodes. `turn.rs` calls this part on the event
//! loop.

mod commands;
pub mod delivery;
pub mod filters;
pub mod notifications;
mod patterns;
pub mod peers;
mod subscribers;
mod transactions;

use std::collections::BTreeSet;
use std::iter;

use flotilla_kv::scripts::Message;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Topic;
use flotilla_raft::Time;

use crate::connection::{Connections, Subscription, Subscriptions};
pub(crate) use commands::{listed_topic, message_of};
use delivery::Inbox;
pub(crate) use delivery::encode_push;
use filters::FilterGrants;
use notifications::EventClasses;
use peers::{CountExchange, signal};
use subscribers::Subscribers;
use transactions::TransactionMessages;

/// The most subscriptions of closed clients that a turn removes, and the most counts that it sends.
pub const NAMES_PER_TURN: usize = 4_096;

/// All subscriptions, local and remote, and the messages on their way.
#[derive(Debug, Default)]
pub struct PubSub {
    subscribers: Subscribers,
    /// The subscriptions of closed clients that are not removed yet.
    abandoned: Vec<(ConnId, BTreeSet<Subscription>)>,
    counts: CountExchange,
    /// The filter leases that this node has granted.
    grants: FilterGrants,
    /// The setting `notify-keyspace-events`.
    classes: EventClasses,
    /// Whether any subscriber may get a keyspace notification.
    wants_key_events: bool,
    /// The peers' messages, until the end of the turn.
    inbox: Inbox,
    transactions: TransactionMessages,
    /// The cost of this turn's messages, bytes.
    spent_bytes: usize,
}

impl PubSub {
    /// Removes the subscriptions of a closed client. Many subscriptions take several turns.
    pub(crate) fn on_closed(&mut self, conn: ConnId, subscriptions: Subscriptions) {
        if subscriptions.all().len() > NAMES_PER_TURN {
            self.abandoned.push((conn, subscriptions.into_all()));
        } else {
            self.remove_all(conn, &subscriptions);
        }
    }

    /// Removes some subscriptions of closed clients, and sends some changed counts to the peers.
    pub(crate) fn end_turn(&mut self, facts: &Facts, io: &mut Io) {
        if let Some((conn, mut rest)) = self.abandoned.pop() {
            for subscription in iter::from_fn(|| rest.pop_first()).take(NAMES_PER_TURN) {
                self.remove(conn, &subscription);
            }
            if !rest.is_empty() {
                self.abandoned.push((conn, rest));
            }
        }
        if self.counts.has_news(facts) {
            self.update_wants_key_events();
            self.counts.send_changes(facts, io, &self.subscribers);
        }
        // A grant or a request for an acknowledgement tells a peer that it has all counts. So
        // neither may leave before the last changed count.
        if self.grants.has_work() && self.counts.are_all_sent() {
            self.grants.send_updates(facts.last_now.time, |node, update| signal(io, node, update));
        }
    }

    /// Releases the replies to `SUBSCRIBE` that need not wait any longer: each peer that filters
    /// its messages knows the subscription, or has lost its filter lease.
    #[inline]
    pub(crate) fn confirm_subscriptions(&mut self, connections: &mut Connections, now: Time) {
        while let Some(conn) = self.grants.next_confirmed(now) {
            if let Some(mut caller) = connections.connection(conn) {
                caller.client.release_output();
                caller.on_reply();
            }
        }
    }

    fn add(&mut self, conn: ConnId, subscription: &Subscription) {
        self.subscribers.add(subscription.0, &subscription.1, conn);
        self.counts.note_change(subscription);
    }

    fn remove(&mut self, conn: ConnId, subscription: &Subscription) {
        self.subscribers.remove(subscription.0, &subscription.1, conn);
        self.counts.note_change(subscription);
    }

    fn remove_all(&mut self, conn: ConnId, subscriptions: &Subscriptions) {
        for subscription in subscriptions.all() {
            self.remove(conn, subscription);
        }
    }

    /// The time of the next work: now, if a turn has left some. Messages from peers count only if
    /// the node `may_deliver` them.
    pub(crate) fn deadline(&self, facts: &Facts, may_deliver: bool) -> Time {
        let is_due = (may_deliver && !self.inbox.is_empty())
            || self.counts.has_news(facts)
            || !self.abandoned.is_empty();
        if is_due { facts.last_now.time } else { self.grants.deadline().max(facts.last_now.time) }
    }

    /// The number of clients on all nodes that receive a message to this channel.
    fn receiver_count(&self, topic: Topic, channel: &[u8]) -> u64 {
        let patterns = self.subscribers.patterns_for(topic, channel).into_iter();
        let by_pattern = patterns.map(|pattern| self.subscribers.count(Topic::Pattern, pattern));
        self.subscribers.count(topic, channel) + by_pattern.sum::<u64>()
    }

    /// Whether a local client has the reply to a subscription that matches a message.
    pub fn has_confirmed_subscriber(&self, message: &Message) -> bool {
        let topic = delivery::channel_topic(message.is_sharded);
        let patterns = self.subscribers.patterns_for(topic, &message.channel).into_iter();
        let by_pattern = patterns.filter_map(|it| self.subscribers.local(Topic::Pattern).get(it));
        let by_name = self.subscribers.local(topic).get(&message.channel);
        by_pattern.chain(by_name).flatten().any(|conn| !self.grants.holds_back(*conn))
    }

    /// The known subscriptions with their subscriber counts.
    pub(crate) fn subscriptions(&self) -> impl Iterator<Item = (Topic, &[u8], u64)> {
        Topic::ALL.into_iter().flat_map(|topic| {
            let totals = self.subscribers.totals(topic).iter();
            totals.map(move |(name, count)| (topic, name.as_slice(), *count))
        })
    }

    /// The number of channels, patterns and shard channels with a local subscriber.
    pub fn local_counts(&self) -> [usize; 3] {
        Topic::ALL.map(|topic| self.subscribers.local(topic).len())
    }
}
