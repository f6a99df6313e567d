//! A node that is told to stop transfers its leaderships, and checks whether it may exit (P23).
//!
//! A node may exit if every shard that has a majority now keeps one without this node and without
//! the nodes that began to stop earlier. If all linked nodes stop, all may exit. The order comes
//! from tickets [Lamport 1974, the bakery algorithm]: a node draws a ticket above all that it has
//! seen, sends the ticket to its peers, and decides only after all peers have answered. So of two
//! nodes that stop at the same moment at least one knows of the other, and both agree which is
//! first.
//!
//! Three cases don't wait for that rule, since no wait could help: a node that is not in a cluster
//! yet, a shard with fewer than three voters, and a shard that has no majority even with this node.
//! A peer without a link is not asked, and counts for no majority. Peers that have reported a dead
//! link between them form no majority either.
//!
//! The driver asks [`Cluster::stop_blocker`] until the node may exit. The check protects
//! availability only: a node that is killed loses no acknowledged write.

use std::collections::BTreeSet;

use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Control;
use flotilla_node_io::transport::peers::Peer;
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::Replica;
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, Placement, ShardId};

use crate::Cluster;

/// The state of this node's graceful stop.
#[derive(Debug)]
pub(crate) struct Stopping {
    /// The node's place in the order of stops. Of two equal tickets, the lower node goes first.
    ticket: u64,
    /// The shards in which the map gave this node a voter when the node drew the ticket.
    voter_in: BTreeSet<ShardId>,
    /// The peers that have seen the ticket.
    seen_by: BTreeSet<NodeId>,
    /// The time of the next attempt to transfer leaderships.
    transfer_at: Time,
    /// Whether the last attempt has begun a transfer.
    is_transferring: bool,
    /// The node waits for its successors' first commits until this time at most.
    successors_until: Time,
}

impl Cluster {
    /// Begins a graceful stop. Further calls change nothing.
    pub fn begin_stop(&mut self, facts: &mut Facts, io: &mut Io, shards: &mut Shards, now: Now) {
        if std::mem::replace(&mut facts.run_state.is_stopping, true) {
            return;
        }
        let ticket = io.peers.map.values().filter_map(|peer| peer.stop_ticket).max().unwrap_or(0);
        let voter_in = facts.members.placements().filter(|(_, it)| it.voters.contains(&facts.me));
        self.stopping = Some(Stopping {
            ticket: ticket.saturating_add(1),
            voter_in: voter_in.map(|(shard, _)| shard).collect(),
            seen_by: BTreeSet::new(),
            transfer_at: now.time,
            is_transferring: false,
            successors_until: now.time,
        });
        io.linked_nodes().into_iter().for_each(|node| self.send_stop_ticket(io, node));
        shards.tune_replicas(facts, io, now);
        self.transfer_leaderships(facts, io, shards, now);
    }

    /// Sends a peer this node's ticket, if this node is stopping.
    pub fn send_stop_ticket(&mut self, io: &mut Io, node: NodeId) {
        if let Some(stopping) = &mut self.stopping {
            // On a new link, the peer may be a new process that knows no ticket.
            stopping.seen_by.remove(&node);
            io.queue_control(node, &Control::Stopping(stopping.ticket));
        }
    }

    /// Sends a linked peer this node's ticket again, unless the peer has answered.
    pub(crate) fn repeat_stop_ticket(&mut self, io: &mut Io, node: NodeId) {
        let is_unanswered = self.stopping.as_ref().is_some_and(|it| !it.seen_by.contains(&node));
        if is_unanswered && io.peers.is_linked(node) {
            self.send_stop_ticket(io, node);
        }
    }

    /// Records that a peer has seen this node's ticket.
    pub fn on_stop_seen(&mut self, node: NodeId) {
        if let Some(stopping) = &mut self.stopping {
            stopping.seen_by.insert(node);
        }
    }

    /// Returns the time of the next attempt to transfer leaderships.
    pub fn next_transfer_at(&self) -> Time {
        self.stopping.as_ref().map_or(Time::NEVER, |stopping| stopping.transfer_at)
    }

    /// Offers every leadership to a voter that is fit; again each heartbeat, since a transfer may
    /// fail and the node may win an election meanwhile.
    pub fn transfer_leaderships(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        now: Now,
    ) {
        let Some(stopping) = self.stopping.as_mut().filter(|it| it.transfer_at <= now.time) else {
            return;
        };
        stopping.transfer_at = now.time + facts.options.heartbeat_ms * 1_000;
        stopping.is_transferring = false;
        for shard in shards.shards_with_lead() {
            stopping.is_transferring |= shards.transfer_leadership(facts, io, shard, |_| true, now);
        }
        if stopping.is_transferring {
            stopping.successors_until = now.time + facts.options.election_timeout_ms * 1_000;
        }
    }

    /// Whether this node is stopping and still leads a shard that another node could lead, or waits
    /// for a successor's first commit. The successor may need this node's vote. With read leases
    /// the successor must also hear this node, or else waits until this node's read lease ends
    /// (P37).
    pub fn is_transferring(&self, shards: &Shards, now: Time) -> bool {
        let Some(stopping) = &self.stopping else { return false };
        let is_unsettled = |it: &Replica| !it.raft.has_commit_of_term();
        (stopping.is_transferring && !shards.shards_with_lead().is_empty())
            || (now < stopping.successors_until && shards.replicas.values().any(is_unsettled))
    }

    /// Returns the reason why this node may not exit yet; `None` if it may, or is not stopping.
    pub fn stop_blocker(&self, facts: &Facts, io: &Io, shards: &Shards) -> Option<String> {
        let stopping = self.stopping.as_ref()?;
        // A node outside a founded cluster has no replica that anybody needs. Its peers would also
        // ignore its ticket, so it would wait in vain.
        let is_founded = facts.record.is_some();
        if !is_founded {
            return None;
        }
        let linked = || io.peers.map.iter().filter(|(_, peer)| peer.link.is_some());
        // The whole cluster is being shut down, or this node is alone.
        if linked().all(|(_, peer)| peer.stop_ticket.is_some()) {
            return None;
        }
        // A peer that has not answered may have drawn a lower ticket.
        if let Some((node, _)) = linked().find(|(node, _)| !stopping.seen_by.contains(node)) {
            return Some(format!("node {node} has not answered"));
        }
        // A peer counts for a majority if it is not stopping and is *fit*: it has announced that it
        // could lead more shards. A stopping peer counts if its ticket is later, since that peer
        // then waits for this node.
        let stays = |node: &&NodeId| {
            let is_later = |ticket| (ticket, **node) > (stopping.ticket, facts.me);
            let counts = |peer: &Peer| peer.stop_ticket.map_or(peer.is_fit, is_later);
            io.peers.map.get(node).is_some_and(|peer| peer.link.is_some() && counts(peer))
        };
        // Whether a voter that stays could lead these voters, since it hears a majority that stays.
        let keeps_majority = |voters: &[NodeId]| {
            let staying = || voters.iter().filter(stays);
            staying().any(|leader| {
                let hears = |node| io.peers.map.get(leader).is_some_and(|it| it.may_hear(node));
                staying().filter(|node| *node == leader || hears(**node)).count() > voters.len() / 2
            })
        };
        // Whether these voters have a majority with this node, and none without it.
        let needs_this = |voters: &[NodeId]| {
            let linked = voters.iter().filter(|node| io.peers.is_linked(**node)).count();
            // With fewer than three voters no stop ever leaves a majority.
            // `linked` leaves this node out, so half of the voters, rounded down, make a majority
            // with it.
            voters.len() >= 3
                && voters.contains(&facts.me)
                && linked >= voters.len() / 2
                && !keeps_majority(voters)
        };
        // The map may not show yet that a move has made this node a voter. The peers are only known
        // to have the map with which this node drew its ticket.
        let is_moving_here = |replica: &&Replica| {
            let is_known_voter = stopping.voter_in.contains(&replica.shard)
                && facts.members.voters_of(replica.shard).contains(&facts.me);
            replica.shard != META
                && !is_known_voter
                && replica.raft.configuration().is_member(replica.id)
        };
        if let Some(replica) = shards.replicas.values().find(is_moving_here) {
            return Some(format!("shard {} is being moved", replica.shard));
        }
        // During a move the map, its goal and the shard's log may differ, and any of them may be in
        // force next.
        let is_needed = |(shard, placement): &(ShardId, &Placement)| {
            let in_log: Vec<NodeId> =
                shards.replicas.get(*shard).into_iter().flat_map(Replica::voters).collect();
            [&placement.voters, placement.wanted(), &in_log].into_iter().any(needs_this)
        };
        // If no shard needs this node, it may exit.
        let (shard, _) = facts.members.placements().find(is_needed)?;
        Some(format!("shard {shard} would have no majority without this node"))
    }
}
