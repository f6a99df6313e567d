//! The clients whose `PUBLISH` or `SUBSCRIBE` waits for other nodes (P18).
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
//! Many programs publish without waiting for the reply to their `SUBSCRIBE`. So the first round
//! does not wait for a peer whose link has just ended, and which has probably died. The client
//! may then change its subscriptions again, while its output stays behind the barrier. If that peer
//! answers the second round after all, the subscriber may have missed a message, and is closed.
//!
//! One round serves all clients that have come since the last one. A client that waits for longer
//! than the request timeout is closed.

use std::collections::VecDeque;

use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::transport::codec::ChannelUpdate;
use flotilla_node_shards::held_replies::Ticket;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use super::session::{Phase, Session};
use super::{Env, PubSub};
use crate::connection::{Connections, Subscription};

/// A peer without a link counts as dead until it is silent for this many election timeouts. By then
/// the node has given it up, or reaches it through other nodes.
const PRESUMED_DEAD_TIMEOUTS: u64 = 8;

/// The waiting clients, each queue oldest first. A client waits once for each run of commands.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    publishers: VecDeque<Waiter<Ticket>>,
    /// The subscribers in their first round, with their new subscriptions.
    joining: VecDeque<(Waiter<u64>, Vec<Subscription>)>,
    /// The subscribers in their second round.
    counted: VecDeque<Counted>,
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

/// A subscriber in its second round.
#[derive(Debug)]
struct Counted {
    waiter: Waiter<u64>,
    /// The peers that have not answered its first round.
    silent: Vec<NodeId>,
    /// Whether its next commands may start.
    is_resumed: bool,
}

impl Waiters {
    fn next_round(&mut self) -> u64 {
        self.needs_round = true;
        self.round + 1
    }

    /// Whether a subscriber waits.
    pub(super) fn has_subscribers(&self) -> bool {
        !self.joining.is_empty() || !self.counted.is_empty()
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
        self.counted.retain(|it| stays(it.waiter.conn, it.waiter.deadline));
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
    pub(crate) fn join(&mut self, facts: &Facts, conn: ConnId, subscriptions: Vec<Subscription>) {
        let table = if self.is_ordered { &mut self.joining } else { &mut self.subscribers };
        for subscription in &subscriptions {
            table.add(subscription.0, &subscription.1, conn);
            self.changed.insert(subscription.clone());
        }
        self.has_new_counts = true;
        self.is_busy = true;
        if self.is_ordered {
            let awaits = self.waiters.next_round();
            let waiter = Waiter { conn, awaits, deadline: facts.request_deadline() };
            self.waiters.joining.push_back((waiter, subscriptions));
        }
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
        if !self.waiters.has_subscribers() {
            return;
        }
        self.confirm_subscribers(env);
        let is_presumed_dead = |node: &NodeId| {
            let silence_max = facts.election_timeouts_micros(PRESUMED_DEAD_TIMEOUTS);
            env.io.peers.map.get(node).is_some_and(|peer| {
                peer.link.is_none() && facts.last_now.time.since(peer.heard_at) < silence_max
            })
        };
        let awaited = self.sessions.values().filter(|session| !is_presumed_dead(&session.peer));
        let round = awaited.map(acked_round).min().unwrap_or_default();
        let awaits_dead_peer =
            self.sessions.values().any(|it| is_presumed_dead(&it.peer) && acked_round(it) < round);
        self.add_subscribers(facts, env, round);
        if awaits_dead_peer {
            self.resume_subscribers(env.connections);
        }
    }

    /// Begins the second round of the subscribers whose first has ended with `round`.
    fn add_subscribers(&mut self, facts: &Facts, env: &Env<'_>, round: u64) {
        let is_due = |(waiter, _): &(Waiter<u64>, _)| waiter.awaits <= round;
        if !self.waiters.joining.front().is_some_and(is_due)
            || !self.may_add_subscribers(facts, env)
        {
            return;
        }
        while let Some((waiter, subscriptions)) = self.waiters.joining.pop_front_if(|it| is_due(it))
        {
            if env.connections.get(waiter.conn).is_none() {
                continue;
            }
            for subscription in subscriptions {
                self.joining.remove(subscription.0, &subscription.1, waiter.conn);
                self.subscribers.add(subscription.0, &subscription.1, waiter.conn);
                self.changed.insert(subscription);
            }
            self.has_new_counts = true;
            let silent = self.sessions.values().filter(|it| acked_round(it) < waiter.awaits);
            let silent = silent.map(|session| session.peer).collect();
            let awaits = self.waiters.next_round();
            let waiter = Waiter { awaits, ..waiter };
            self.waiters.counted.push_back(Counted { waiter, silent, is_resumed: false });
        }
    }

    /// Lets the subscribers in their second round start their next commands. Not done otherwise,
    /// since a client that subscribes without a pause would never get its output.
    fn resume_subscribers(&mut self, connections: &mut Connections) {
        for counted in self.waiters.counted.iter_mut().rev().take_while(|it| !it.is_resumed) {
            counted.is_resumed = true;
            if let Some(mut caller) = connections.connection(counted.waiter.conn) {
                caller.client.resume_behind_barrier();
                caller.on_reply();
            }
        }
    }

    /// Answers the subscribers whose second round has ended.
    fn confirm_subscribers(&mut self, env: &mut Env<'_>) {
        let round = self.sessions.values().map(acked_round).min().unwrap_or_default();
        let is_due = |it: &mut Counted| it.waiter.awaits <= round;
        while let Some(Counted { waiter, silent, .. }) = self.waiters.counted.pop_front_if(is_due) {
            let is_alive = |node| self.sessions.get(node).is_some_and(|it| !it.is_absent());
            if silent.iter().any(is_alive) {
                self.to_close.extend([waiter.conn]);
            } else {
                release(env.connections, waiter.conn);
            }
        }
    }

    /// Whether a subscriber that begins now misses no message.
    fn may_add_subscribers(&mut self, facts: &Facts, env: &Env<'_>) -> bool {
        // A shard without a position is still replaying its log, and would begin with a gap.
        let has_positions = facts.data_shards.iter().all(|it| self.positions.contains_key(it));
        // An interrupted batch may be in the middle of a transaction's messages.
        has_positions && self.interrupted.is_none() && self.has_subscriber_lease(facts, env)
    }
}

/// The last round for which this node need not wait at a session.
fn acked_round(session: &Session) -> u64 {
    match session.phase {
        Phase::Absent { is_fenced: true } => u64::MAX,
        _ => session.acked_round,
    }
}

/// Lifts a client's barrier.
fn release(connections: &mut Connections, conn: ConnId) {
    if let Some(mut caller) = connections.connection(conn) {
        caller.client.release_output();
        caller.on_reply();
    }
}
