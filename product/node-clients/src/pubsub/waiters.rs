//! The clients whose `PUBLISH`, `SUBSCRIBE` or `UNSUBSCRIBE` waits for other nodes (P18).
//!
//! The replies are written at once, behind a barrier that holds back the client's output and its
//! next command. A publisher waits for its ticket (`sending.rs`). A subscriber waits for two
//! rounds, in each of which every node acknowledges this node's counts:
//!
//! 1. The subscriber is *joining*: the nodes learn to send its messages, but it gets none yet.
//!    Otherwise it could get one node's message, and miss a later one of another node.
//! 2. The subscriber gets messages, and the nodes learn to count it. Otherwise a `PUBLISH` could
//!    count a subscriber that misses the message.
//!
//! Meanwhile a `PUBLISH` on any node waits for a joining subscriber, unless that subscriber's node
//! has the subscription already. Such a subscriber needs no first round, and neither does
//! `UNSUBSCRIBE`.
//!
//! One round serves all clients that have come since the last one. A client that waits for longer
//! than the request timeout is closed.

use std::collections::VecDeque;

use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::transport::codec::ChannelUpdate;
use flotilla_node_shards::held_replies::Ticket;
use flotilla_raft::Time;

use super::session::Phase;
use super::{Env, PubSub};
use crate::connection::{Connections, Subscription};

/// A subscriber whose first round takes longer is closed if a message has passed it meanwhile. Its
/// program may have relied on the subscription without the reply, and must learn of the gap.
const SLOW_ROUND_MICROS: u64 = 500_000;

/// The waiting clients, each queue oldest first. A client is in at most one queue.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    publishers: VecDeque<Waiter<Ticket>>,
    /// The subscribers in their first round, with their new subscriptions.
    joining: VecDeque<(Waiter<u64>, Vec<Subscription>)>,
    /// The subscribers in their second round.
    counted: VecDeque<Waiter<u64>>,
    /// The last round that this node has begun.
    pub(super) round: u64,
    /// Whether a client waits for the next one.
    needs_round: bool,
}

#[derive(Debug)]
struct Waiter<T> {
    conn: ConnId,
    awaits: T,
    deadline: Time,
}

impl Waiters {
    /// Asks for another round, and returns its number.
    pub(super) fn next_round(&mut self) -> u64 {
        self.needs_round = true;
        self.round + 1
    }

    /// Whether a round has yet to begin.
    pub(super) fn needs_round(&self) -> bool {
        self.needs_round
    }

    /// Removes and returns the clients that have waited for too long.
    pub(super) fn take_late(&mut self, now: Time) -> Vec<ConnId> {
        let mut late = Vec::new();
        let mut stays = |conn, deadline| {
            late.extend((deadline <= now).then_some(conn));
            deadline > now
        };
        self.publishers.retain(|it| stays(it.conn, it.deadline));
        self.joining.retain(|(it, _)| stays(it.conn, it.deadline));
        self.counted.retain(|it| stays(it.conn, it.deadline));
        late
    }
}

impl PubSub {
    /// Makes a client behind a barrier wait until the nodes have the messages with this ticket.
    pub(crate) fn await_ticket(&mut self, facts: &Facts, conn: ConnId, ticket: Ticket) {
        let waiter = Waiter { conn, awaits: ticket, deadline: facts.request_deadline() };
        self.waiters.publishers.push_back(waiter);
    }

    /// Adds a client's new subscriptions. If [`Self::is_ordered`], the client must be behind a
    /// barrier.
    pub(super) fn join(&mut self, facts: &Facts, conn: ConnId, subscriptions: Vec<Subscription>) {
        let is_known =
            subscriptions.iter().all(|it| self.subscribers.local(it.0).contains_key(&it.1));
        let table = if self.is_ordered { &mut self.joining } else { &mut self.subscribers };
        for subscription in &subscriptions {
            table.add(subscription.0, &subscription.1, conn);
            self.changed.insert(subscription.clone());
        }
        self.has_new_counts = true;
        self.is_busy = true;
        if !self.is_ordered {
            return;
        }
        self.pipelines.entry(conn).or_default();
        let waiter = Waiter { conn, awaits: 0, deadline: facts.request_deadline() };
        if is_known {
            self.waiters.joining.push_front((waiter, subscriptions));
        } else {
            let awaits = self.waiters.next_round();
            self.waiters.joining.push_back((Waiter { awaits, ..waiter }, subscriptions));
        }
    }

    /// Makes a client behind a barrier wait until all nodes have this node's counts and setting.
    pub(crate) fn await_round(&mut self, facts: &Facts, conn: ConnId) {
        self.pipelines.entry(conn).or_default();
        let awaits = self.waiters.next_round();
        self.waiters.counted.push_back(Waiter { conn, awaits, deadline: facts.request_deadline() });
        self.is_busy = true;
    }

    /// Begins a round if a client waits for one. The request must follow all changed counts.
    pub(super) fn begin_round(&mut self) {
        if self.changed.is_empty() && std::mem::take(&mut self.waiters.needs_round) {
            self.waiters.round += 1;
            for session in self.sessions.values_mut() {
                session.signal(ChannelUpdate::RequestAck(self.waiters.round));
            }
        }
    }

    /// Releases the publishers whose tickets are below `first_held`.
    pub(super) fn release_publishers(&mut self, connections: &mut Connections, first_held: Ticket) {
        while let Some(waiter) = self.waiters.publishers.pop_front_if(|it| it.awaits < first_held) {
            release(connections, waiter.conn);
        }
    }

    /// Moves on the subscribers whose rounds have ended.
    pub(super) fn advance_subscribers(&mut self, facts: &Facts, env: &mut Env<'_>) {
        if self.pipelines.is_empty() {
            return;
        }
        self.update_announcement(facts, env);
        let acked_rounds = self.sessions.values().map(|session| match session.phase {
            Phase::Absent { is_fenced: true } => u64::MAX,
            _ => session.acked_round,
        });
        let round = acked_rounds.min().unwrap_or_default();
        while let Some(waiter) = self.waiters.counted.pop_front_if(|it| it.awaits <= round) {
            release(env.connections, waiter.conn);
        }
        // An interrupted batch may be in the middle of a transaction's messages.
        if !self.announces_joining || self.interrupted.is_some() {
            return;
        }
        let is_due = |(waiter, _): &mut (Waiter<u64>, _)| waiter.awaits <= round;
        while let Some((waiter, subscriptions)) = self.waiters.joining.pop_front_if(is_due) {
            if env.connections.get(waiter.conn).is_none() {
                continue;
            }
            let pipeline = self.pipelines.entry(waiter.conn).or_default();
            let is_slow = facts.request_deadline().since(waiter.deadline) > SLOW_ROUND_MICROS;
            if std::mem::take(&mut pipeline.is_passed_over) && is_slow {
                self.to_close.insert(waiter.conn);
                continue;
            }
            for subscription in subscriptions {
                self.joining.remove(subscription.0, &subscription.1, waiter.conn);
                self.subscribers.add(subscription.0, &subscription.1, waiter.conn);
                self.changed.insert(subscription);
            }
            self.has_new_counts = true;
            let awaits = self.waiters.next_round();
            self.waiters.counted.push_back(Waiter { awaits, ..waiter });
        }
    }

    /// Announces the joining subscribers only while one that begins would miss no message.
    fn update_announcement(&mut self, facts: &Facts, env: &Env<'_>) {
        // A shard without a position is still replaying its log, and would begin with a gap.
        let has_positions = facts.data_shards.iter().all(|it| self.positions.contains_key(it));
        let may_add = has_positions && self.has_subscriber_lease(facts, env);
        if std::mem::replace(&mut self.announces_joining, may_add) == may_add {
            return;
        }
        self.changed.extend(self.joining.local_counts().map(|it| (it.0, it.1.to_vec())));
        // The rounds so far have lacked these counts.
        let awaits = self.waiters.next_round();
        for (waiter, _) in &mut self.waiters.joining {
            waiter.awaits = awaits;
        }
    }
}

/// Lifts a client's barrier.
fn release(connections: &mut Connections, conn: ConnId) {
    if let Some(mut caller) = connections.connection(conn) {
        caller.client.release_output();
        caller.on_reply();
    }
}
