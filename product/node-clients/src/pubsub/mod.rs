//! Pub/sub: delivers each message to the subscribers on all nodes (P18).
//!
//! Messages and keyspace events follow the order of all commands, and a subscriber gets each of
//! them once, or its connection is closed (R3). For that, no reply shows a command before every
//! node with a subscriber has acknowledged the command's messages, or has lost its subscribers. As
//! in Redis, nothing is stored for absent clients.
//!
//! | file | job |
//! |---|---|
//! | [`commands`] | the replies of `PUBLISH`, `SUBSCRIBE`, `UNSUBSCRIBE` and `PUBSUB` |
//! | [`waiters`] | the clients whose replies wait for other nodes |
//! | [`pipelined`] | announces the subscriptions behind a waiting one |
//! | [`sending`] | sends the messages of clients and of entries, and holds back replies |
//! | [`delivery`] | passes received messages to the subscribers, once and without a gap |
//! | [`session`] | the reliable stream between two nodes |
//! | [`absence`] | gives up a silent node |
//! | [`fan_out`] | closes the subscribers that a dying node may have left out |
//! | [`peers`] | packets from other nodes, and the exchange of subscriber counts |
//! | [`notifications`] | keyspace notifications |
//! | [`subscribers`], [`patterns`] | the tables of subscribers |
//! | [`unordered`] | feature level 5 |
//!
//! A *subscription* is a name and its *topic*: channel, pattern or shard channel. All state is in
//! the memory of the nodes. `turn.rs` calls this part on the event loop.

mod absence;
mod commands;
pub mod delivery;
mod fan_out;
pub mod notifications;
mod patterns;
mod peers;
mod pipelined;
mod sending;
mod session;
mod subscribers;
mod unordered;
mod waiters;

use std::collections::BTreeSet;
use std::iter;

use flotilla_kv::Recorded;
use flotilla_kv::scripts::Message;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Topic;
use flotilla_node_shards::Shards;
use flotilla_node_shards::held_replies::Ticket;
use flotilla_raft::{Index, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::connection::{Connections, Subscription, Subscriptions};
use crate::metadata::MetadataState;
use crate::settings::Settings;
use absence::Notices;
pub(crate) use commands::{SubscriptionChanges, listed_topic, message_of};
pub(crate) use delivery::encode_push;
use delivery::{Interrupted, channel_topic};
use notifications::EventClasses;
use pipelined::Pipelines;
use sending::tell_positions;
use session::{Phase, Session};
use subscribers::Subscribers;
use unordered::Unordered;
use waiters::Waiters;

/// The most subscriptions of closed clients that a turn removes, and the most counts that it sends.
pub const NAMES_PER_TURN: usize = 4_096;

/// All subscriptions, local and remote, and the messages on their way.
#[derive(Debug, Default)]
pub struct PubSub {
    subscribers: Subscribers,
    /// The subscribers that get no messages yet (`waiters.rs`).
    joining: Subscribers,
    /// Whether the peers are told of the local ones. Their publishers must not wait for a node that
    /// can't add subscribers.
    announces_joining: bool,
    pipelines: Pipelines,
    /// The subscriptions of closed clients that are not removed yet.
    abandoned: Vec<(ConnId, BTreeSet<Subscription>)>,
    /// The subscriptions whose changed counts have not been sent yet.
    changed: BTreeSet<Subscription>,
    /// See [`PubSub::version`].
    version: u64,
    /// Whether the tables have changed since the replicas were told what to record.
    has_new_counts: bool,
    /// The setting `notify-keyspace-events`.
    classes: EventClasses,
    /// Whether any subscriber may get a keyspace notification.
    wants_key_events: bool,

    /// Whether the cluster has the feature level for sessions.
    is_ordered: bool,
    unordered: Unordered,
    /// The sessions with all nodes, this one included.
    sessions: SmallMap<NodeId, Session>,
    notices: Notices,
    waiters: Waiters,
    last_ticket: Ticket,
    /// Whether a `PUBLISH` waits for its start: for a joining subscriber, or for a peer.
    awaits_joining: bool,
    has_delayed: bool,
    /// Whether a `PUBLISH` has had subscribers on several nodes since the last tick.
    has_fanned_out: bool,
    /// The peers that have announced such messages, each with the nonce of its start.
    fanning_out: SmallMap<NodeId, u64>,
    /// The last entry of each shard whose messages the subscribers have got.
    positions: SmallMap<ShardId, Index>,
    interrupted: Option<Interrupted>,
    /// The node whose batch was delivered last.
    last_served: Option<NodeId>,
    /// The cost of this turn's messages, bytes.
    spent_bytes: usize,
    /// The clients that must be closed before they get another byte.
    to_close: BTreeSet<ConnId>,

    /// Until this time, no node has given this one up.
    subscriber_lease: Time,
    had_metadata_lease: bool,
    /// The next tick of the metadata lease.
    tick_at: Time,
    /// Whether anything has happened that [`Self::exchange`] must see. An idle pass costs no more.
    is_busy: bool,
}

/// The other parts of the node that pub/sub needs, borrowed for one call.
pub(crate) struct Env<'a> {
    pub(crate) io: &'a mut Io,
    pub(crate) shards: &'a mut Shards,
    pub(crate) connections: &'a mut Connections,
    pub(crate) metadata: &'a MetadataState,
    pub(crate) settings: &'a mut Settings,
}

impl PubSub {
    /// Removes the subscriptions of a closed client. Many subscriptions take several turns.
    pub(crate) fn on_closed(&mut self, conn: ConnId, subscriptions: Subscriptions) {
        if subscriptions.all().len() > NAMES_PER_TURN {
            self.abandoned.push((conn, subscriptions.into_all()));
            self.is_busy = true;
        } else {
            self.remove_all(conn, &subscriptions);
        }
    }

    /// Whether [`Self::exchange`] has anything to do.
    #[inline]
    pub(crate) fn needs_exchange(
        &self,
        facts: &Facts,
        shards: &Shards,
        metadata: &MetadataState,
    ) -> bool {
        self.is_busy
            || !shards.replies.published.is_empty()
            || self.tick_at != metadata.lease.next_tick_at()
            || self.had_metadata_lease != metadata.lease.is_valid(facts.last_now.time)
            || self.is_ordered != facts.has(Gate::OrderedMessages)
    }

    /// Sends the messages of applied entries, delivers those that have arrived, and releases the
    /// replies that need not wait any longer. The replicas' replies may leave only after this call.
    pub(crate) fn exchange(&mut self, facts: &Facts, env: &mut Env<'_>) {
        // `end_turn` must follow.
        self.is_busy = true;
        self.update_sessions(facts, env.io);
        self.send_published(facts, env.io, env.shards, env.connections);
        self.watch_leases(facts, env);
        self.greet_peers(facts);
        if let Some(own) = self.sessions.get_mut(&facts.me) {
            own.flush(facts, env.io);
        }
        self.deliver_batches(facts, env);
        self.give_up_absent(facts, env.shards, env.metadata, facts.last_now.time);
        self.advance_subscribers(facts, env);
        if std::mem::take(&mut self.has_new_counts) {
            self.update_wants_key_events();
            if std::mem::take(&mut self.awaits_joining) {
                env.connections.release_throttled();
            }
        }
        let recorded = self.recorded();
        env.io.notifications.recorded = recorded;
        env.shards.held_replies.has_subscribers = recorded != Recorded::Nothing;
        let first_held = self.sessions.values().filter_map(Session::first_ticket).min();
        let first_held = first_held.unwrap_or(Ticket::NONE);
        env.shards.held_replies.release_below(first_held);
        self.release_publishers(env.connections, first_held);
        let delays = |session: &Session| session.delays_publishers() || session.awaits_fan_out();
        if self.has_delayed && !self.sessions.values().any(delays) {
            self.has_delayed = false;
            env.connections.release_throttled();
        }
    }

    /// Ends the turn: sends the changed counts and the batches. Returns the clients that must be
    /// closed before their output leaves.
    pub(crate) fn end_turn(&mut self, facts: &Facts, env: &mut Env<'_>) -> Vec<ConnId> {
        self.remove_abandoned();
        self.announce_pipelined(env.connections);
        self.exchange(facts, env);
        if env.metadata.may_deliver_messages() {
            self.deliver_unordered(env.connections);
        }
        // Before the founding the node keeps the changes: a peer may have asked already.
        if facts.is_founded() {
            self.send_changed_counts(facts, env.io);
        }
        self.begin_round();
        for session in self.sessions.values_mut() {
            session.flush(facts, env.io);
        }
        // A subscriber's lease may end at any time.
        self.is_busy = self.subscribers.has_local()
            || !self.pipelines.is_empty()
            || self.sessions.values().any(|session| !session.inbox.is_empty())
            || self.has_work(facts, true);
        std::mem::take(&mut self.to_close).into_iter().collect()
    }

    /// Begins the sessions at their feature level, and adds those of new members.
    fn update_sessions(&mut self, facts: &Facts, io: &Io) {
        if !facts.has(Gate::OrderedMessages) {
            return;
        }
        // A node that joins later has no subscriber before it has a session with this one.
        let mut phase = Phase::Absent { is_fenced: true };
        if !std::mem::replace(&mut self.is_ordered, true) {
            phase = Phase::Opening { may_listen: true };
            self.sessions.insert(facts.me, Session::new(facts, facts.me, Phase::Open));
            // These subscribers may have missed messages.
            self.close_subscribers();
        }
        for node in io.peers.map.keys() {
            self.sessions.get_or_insert(*node, || Session::new(facts, *node, phase));
        }
    }

    /// Acts on the end of a lease, and runs the timers at each tick.
    fn watch_leases(&mut self, facts: &Facts, env: &mut Env<'_>) {
        let now = facts.last_now.time;
        let lease = &env.metadata.lease;
        let has_lease = lease.is_valid(now);
        // The peers may have given this node up, and a witness that restarts forgets its notice.
        if std::mem::replace(&mut self.had_metadata_lease, has_lease) && !has_lease {
            for session in self.sessions.values_mut().filter(|it| it.peer != facts.me) {
                session.restart(true);
            }
        }
        if self.is_ordered && self.subscribers.has_local() && !self.has_subscriber_lease(facts, env)
        {
            self.close_subscribers();
        }
        if std::mem::replace(&mut self.tick_at, lease.next_tick_at()) == self.tick_at {
            return;
        }
        self.probe_peers(facts, env.io, env.metadata);
        self.withdraw_fan_out();
        self.to_close.extend(self.waiters.take_late(now));
        // The answers bring the positions that this node may lack.
        if !self.announces_joining && self.joining.has_local() {
            self.waiters.next_round();
        }
        // A publisher that waits for a node without a lease must get its error.
        if self.has_delayed || self.awaits_joining {
            env.connections.release_throttled();
        }
        let tables = [&self.subscribers, &self.joining];
        for session in self.sessions.values_mut().filter(|it| it.phase == Phase::Open) {
            if tables.iter().any(|table| table.has_any_of(facts.me, session.peer)) {
                tell_positions(session, env.shards);
            }
        }
    }

    /// Whether this node may have subscribers (`absence.rs`).
    fn has_subscriber_lease(&mut self, facts: &Facts, env: &Env<'_>) -> bool {
        let now = facts.last_now.time;
        if now >= self.subscriber_lease {
            self.subscriber_lease = env.metadata.granted_by_each_shard_until(facts, now);
        }
        now < self.subscriber_lease
    }

    /// Closes all subscribers at the end of the turn, since they may have missed a message.
    fn close_subscribers(&mut self) {
        self.to_close.extend(self.subscribers.local_conns());
    }

    /// Whether a `PUBLISH` must wait. [`Connections::release_throttled`] then follows.
    pub(crate) fn delays(&mut self, facts: &Facts, message: &Message) -> bool {
        let must_wait = self.sessions.values().any(Session::delays_publishers)
            || !self.announce_fan_out(facts, message);
        self.has_delayed |= must_wait;
        must_wait || self.awaits_subscriber(facts, message)
    }

    /// Whether a message must wait for a node's first subscriber of a name. A program may subscribe
    /// and publish on two connections, without waiting in between.
    pub(crate) fn awaits_subscriber(&mut self, facts: &Facts, message: &Message) -> bool {
        if !self.joining.has_any() {
            return false;
        }
        let topic = channel_topic(message.is_sharded);
        let must_wait = self.joining.names_for(topic, &message.channel).any(|(topic, name)| {
            let has = |table: &Subscribers, node| table.has(facts.me, node, topic, name);
            self.sessions.keys().any(|it| has(&self.joining, *it) && !has(&self.subscribers, *it))
        });
        self.awaits_joining |= must_wait;
        must_wait
    }

    fn remove_abandoned(&mut self) {
        let Some((conn, mut rest)) = self.abandoned.pop() else { return };
        for subscription in iter::from_fn(|| rest.pop_first()).take(NAMES_PER_TURN) {
            self.remove(conn, &subscription);
        }
        if !rest.is_empty() {
            self.abandoned.push((conn, rest));
        }
    }

    fn remove(&mut self, conn: ConnId, subscription: &Subscription) {
        self.subscribers.remove(subscription.0, &subscription.1, conn);
        self.joining.remove(subscription.0, &subscription.1, conn);
        self.changed.insert(subscription.clone());
        self.has_new_counts = true;
        self.is_busy = true;
    }

    fn remove_all(&mut self, conn: ConnId, subscriptions: &Subscriptions) {
        for subscription in subscriptions.all() {
            self.remove(conn, subscription);
        }
    }

    /// The time of the next work: now, if a turn has left some. Messages count only if the node
    /// `has_current_users`.
    #[inline]
    pub(crate) fn deadline(&self, facts: &Facts, has_current_users: bool) -> Time {
        let is_due = self.is_busy && self.has_work(facts, has_current_users);
        if is_due { facts.last_now.time } else { Time::NEVER }
    }

    fn has_work(&self, facts: &Facts, has_current_users: bool) -> bool {
        let has_batch = |it: &Session| !it.inbox.is_empty() && it.stalled_at.is_none();
        let has_messages =
            !self.unordered.inbox.is_empty() || self.sessions.values().any(has_batch);
        (has_messages && self.may_deliver(has_current_users))
            || self.sessions.values().any(Session::has_work)
            || (!self.changed.is_empty() && facts.is_founded())
            || self.waiters.needs_round()
            || self.has_new_counts
            || !self.abandoned.is_empty()
    }

    /// Whether replies wait for the nodes with subscribers: the cluster has that feature level.
    pub(crate) fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Grows whenever `RESET` ends a subscription, or a command changes `notify-keyspace-events`.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The bytes of the messages on their way.
    pub(crate) fn bytes(&self) -> usize {
        self.unordered.inbox_bytes + self.sessions.values().map(Session::bytes).sum::<usize>()
    }

    /// The number of clients on all nodes that receive a message to this channel.
    pub(crate) fn receiver_count(&self, is_sharded: bool, channel: &[u8]) -> u64 {
        let names = self.subscribers.names_for(channel_topic(is_sharded), channel);
        names.map(|(topic, name)| self.subscribers.count(topic, name)).sum()
    }

    /// Whether a local client gets a message.
    pub fn has_confirmed_subscriber(&self, message: &Message) -> bool {
        self.subscribers.has_local_receiver(channel_topic(message.is_sharded), &message.channel)
    }

    /// The known subscriptions with their subscriber counts.
    pub(crate) fn subscriptions(&self) -> impl Iterator<Item = (Topic, &[u8], u64)> {
        Topic::ALL.into_iter().flat_map(|topic| {
            let totals = self.subscribers.totals(topic).iter();
            totals.map(move |(name, count)| (topic, name.as_slice(), *count))
        })
    }

    /// Whether [`Self::subscriptions`] has any.
    pub(crate) fn has_subscriptions(&self) -> bool {
        Topic::ALL.into_iter().any(|topic| !self.subscribers.totals(topic).is_empty())
    }

    /// The number of channels, patterns and shard channels with a local subscriber.
    pub fn local_counts(&self) -> [usize; 3] {
        Topic::ALL.map(|topic| self.subscribers.local(topic).len())
    }
}
