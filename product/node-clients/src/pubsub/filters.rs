//! Filter leases: a node sends a peer only the messages that the peer has subscribers for (P18).
//!
//! A publishing node knows its peers' subscriptions, but late. So it may *filter* by them only
//! under a lease from the subscribers' node, and that node delays each reply to `SUBSCRIBE` until
//! all holders know the subscription, or their leases have ended. A node asks for a lease only
//! while it publishes, so an idle cluster sends nothing, and its `SUBSCRIBE`s wait for nobody.
//!
//! | update | from | means |
//! |---|---|---|
//! | `RequestFilter` | holder | the lease counts from now |
//! | `GrantFilter` | grantor | all subscriptions so far precede this update on the link |
//! | `RequestAck(round)` | grantor | the same, and clients wait for the answer |
//! | `Ack(round)` | holder | the holder knows those subscriptions |
//!
//! # Invariants
//! - A lease ends before its grant, even if the clocks differ in rate by a fifth.
//! - A lease belongs to one link, which keeps its updates in order. At most one request is open.
//! - A client waits for at most [`GRANT_MICROS`]: any later grant follows its subscription.
//!
//! The publishing node holds the lease ([`FilterLease`]), and the subscribers' node grants it
//! ([`FilterGrants`]). Both types are pure; `peers.rs` carries their updates. One round of
//! `RequestAck` to all holders serves all clients that have subscribed since the last round.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::ChannelUpdate;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

/// A holder filters for this long after its request.
pub const LEASE_MICROS: u64 = 750_000;
/// A grantor counts a grant for this long. A hung holder delays `SUBSCRIBE` by no more.
pub const GRANT_MICROS: u64 = 1_000_000;
/// A lease costs two packets, so a node asks after this many unwanted messages in a lease's time.
pub const UNWANTED_MIN: u32 = 3;

/// This node's lease from one peer.
#[derive(Debug, Default)]
pub(super) struct FilterLease {
    /// The end of the lease.
    until: Time,
    /// The time of the open request.
    requested_at: Option<Time>,
    /// The number of messages without a subscriber at the peer, since `counted_from`.
    unwanted: u32,
    counted_from: Time,
}

impl FilterLease {
    /// Counts a message that the peer has no subscriber for. Returns whether to request a lease.
    pub(super) fn on_unwanted(&mut self, now: Time) -> bool {
        if now.since(self.counted_from) > LEASE_MICROS {
            self.counted_from = now;
            self.unwanted = 0;
        }
        self.unwanted = self.unwanted.saturating_add(1);
        // The renewal begins at half of the lease, so that its grant arrives in time.
        let ends_soon = !self.is_valid(now + LEASE_MICROS / 2);
        if !ends_soon || self.requested_at.is_some() || self.unwanted < UNWANTED_MIN {
            return false;
        }
        *self = Self { until: self.until, requested_at: Some(now), unwanted: 0, counted_from: now };
        true
    }

    /// Extends the lease, which counts from the request: the grant may have been long on its way.
    pub(super) fn on_granted(&mut self) {
        if let Some(requested_at) = self.requested_at.take() {
            self.until = requested_at + LEASE_MICROS;
        }
    }

    pub(super) fn is_valid(&self, now: Time) -> bool {
        now < self.until
    }
}

/// The leases that this node has granted, and the clients that wait for their holders.
#[derive(Debug, Default)]
pub(super) struct FilterGrants {
    /// The peers whose requests are not answered yet.
    requests: BTreeSet<NodeId>,
    holders: BTreeMap<NodeId, Holder>,
    /// The last round of acknowledgements that this node has requested.
    round: u64,
    /// The waiting clients, oldest first. A client waits for one command at a time.
    waiters: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Holder {
    /// The end of the last grant.
    until: Time,
    /// The holder filters only with the subscriptions of all rounds up to this one.
    known_round: u64,
}

#[derive(Debug)]
struct Waiter {
    conn: ConnId,
    /// The first round that follows the client's subscriptions.
    round: u64,
    /// The end of all grants that preceded the subscription.
    until: Time,
}

impl FilterGrants {
    /// Records a peer's request for a lease, which `send_updates` grants.
    pub(super) fn on_request(&mut self, node: NodeId) {
        self.requests.insert(node);
    }

    /// Records that a holder knows the subscriptions of this round.
    pub(super) fn on_ack(&mut self, node: NodeId, round: u64) {
        if let Some(holder) = self.holders.get_mut(&node) {
            holder.known_round = round;
        }
    }

    /// Ends a peer's lease with its link: messages for that link are lost anyway.
    pub(super) fn on_peer_lost(&mut self, node: NodeId) {
        self.requests.remove(&node);
        self.holders.remove(&node);
    }

    /// Makes a client that has just subscribed wait, if a peer may filter. Returns whether it does.
    pub(super) fn begin_wait(&mut self, conn: ConnId, now: Time) -> bool {
        self.holders.retain(|_, holder| holder.until > now);
        let Some(until) = self.holders.values().map(|holder| holder.until).max() else {
            return false;
        };
        self.waiters.push_back(Waiter { conn, round: self.round + 1, until });
        true
    }

    /// Returns the next client whose subscriptions no peer can ignore any more.
    pub(super) fn next_confirmed(&mut self, now: Time) -> Option<ConnId> {
        if self.deadline() > now {
            return None;
        }
        self.waiters.pop_front().map(|waiter| waiter.conn)
    }

    /// Requests acknowledgements, and grants leases. The peers' links must have all counts already.
    /// `now` must be read after the requests were received, or a grant could end before its lease.
    pub(super) fn send_updates(
        &mut self,
        now: Time,
        mut send: impl FnMut(NodeId, ChannelUpdate<'static>),
    ) {
        if self.waiters.back().is_some_and(|waiter| waiter.round > self.round) {
            self.round += 1;
            for node in self.holders.keys() {
                send(*node, ChannelUpdate::RequestAck(self.round));
            }
        }
        while let Some(node) = self.requests.pop_first() {
            let until = now + GRANT_MICROS;
            // A holder that renews may still filter under its former lease, so its round stays.
            let new_holder = Holder { until, known_round: self.round };
            self.holders.entry(node).or_insert(new_holder).until = until;
            send(node, ChannelUpdate::GrantFilter);
        }
    }

    /// Whether the reply to a client's `SUBSCRIBE` waits for a holder.
    pub(super) fn holds_back(&self, conn: ConnId) -> bool {
        self.waiters.iter().any(|waiter| waiter.conn == conn)
    }

    /// Whether a peer or a client waits.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.requests.is_empty() || !self.waiters.is_empty()
    }

    /// The time at which the oldest client stops waiting, unless acknowledgements come first.
    #[inline]
    pub(super) fn deadline(&self) -> Time {
        let Some(waiter) = self.waiters.front() else { return Time::NEVER };
        let unaware = self.holders.values().filter(|holder| holder.known_round < waiter.round);
        // Without such a holder, the result is time 0: the client may go on at once.
        unaware.map(|holder| holder.until).max().unwrap_or_default().min(waiter.until)
    }
}
