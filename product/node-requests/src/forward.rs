//! Sends queued requests to local or remote leaders.
//!
//! In each pass of a turn, `node/replies.rs` takes every queue with pending requests
//! through three steps: [`Requests::follow_leader`], [`Requests::poll`], and then
//! [`Requests::send_local`] or [`Requests::send_remote`]. A leader on this node gets the same
//! batches as a remote one, only without a packet. `node-shards/forwarded.rs` is the receiving
//! side.
//!
//! # Invariants
//! - A queue's writes leave before its reads, so that the leader can serve a read after the earlier
//!   writes of its connection (P8).
//! - The low-water mark never passes a pending write or an undecided transaction. The shards forget
//!   the aborts below that mark.
//! - A packet uses only the fields that the cluster's feature level has, so that a node of an older
//!   release can decode the packet.

use flotilla_kv::rare::Branch;
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Request, RequestEncoder};
use flotilla_node_shards::Shards;
use flotilla_node_shards::leader::LeaderRead;
use flotilla_node_shards::replica::Replica;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use super::Requests;
use super::queue::{RequestQueue, Write};

/// The work that a queue needs now.
pub enum Due {
    /// The queue has no leader, or nothing to send.
    Nothing,
    /// The leader runs a long script on trial, and refuses all requests.
    Busy,
    /// The queue has unsent requests, and this is the leader's node.
    Send(NodeId),
    /// The leader's node has long been silent on this link, so more requests would be lost too.
    Reconnect(ConnId),
}

impl Requests {
    /// The shard at this index among the queues with pending requests; `None` after the last.
    #[inline]
    pub fn active_at(&mut self, index: usize) -> Option<ShardId> {
        self.queues.active_at(index)
    }

    /// Points a shard's queue at the current leader. Returns whether that leader's disk is full.
    #[inline]
    pub fn follow_leader(
        &mut self,
        facts: &Facts,
        io: &Io,
        shards: &Shards,
        shard: ShardId,
        now: Time,
    ) -> bool {
        let Some(queue) = self.queues.get_mut(shard) else { return false };
        queue.set_target(shards.target_of(facts, io, shard), now);
        queue.is_disk_full(now)
    }

    /// Restarts a shard's queue if its resend timeout has expired, and returns the work to do.
    #[inline]
    pub fn poll(
        &mut self,
        facts: &Facts,
        io: &Io,
        shards: &Shards,
        shard: ShardId,
        now: Now,
    ) -> Due {
        let Some(queue) = self.queues.get_mut(shard) else { return Due::Nothing };
        queue.is_metered = facts.has(Gate::MeteredMemory);
        if queue.script(now.time).is_some() {
            return Due::Busy;
        }
        let node = queue.target().map(|(_, node)| node);
        if !queue.is_resend_due(now.time) {
            // Only the simulator forces this branch.
            if Branch::RequestsWait.is_forced() {
                queue.delay(now.time);
            }
            return match node {
                Some(node) if queue.has_unsent() => Due::Send(node),
                _ => Due::Nothing,
            };
        }
        // The leader's replies may be in transit, or wait for a job that runs here too.
        let has_job = shards.replicas.get(shard).is_some_and(Replica::is_offloaded);
        if has_job || node.is_some_and(|node| io.is_receiving_from(facts, node, now)) {
            queue.postpone_resend(now.time);
            return Due::Nothing;
        }
        queue.restart_after_timeout(now.time);
        node.and_then(|node| io.silent_link(facts, node, now)).map_or(Due::Nothing, Due::Reconnect)
    }

    /// The low-water mark: the lowest number that this node may still ask a shard to execute.
    /// `lowest_transaction` is the number of the coordinator's oldest undecided attempt.
    pub fn low_water_mark(&self, lowest_transaction: Option<u64>) -> u64 {
        let lowest = self.queues.active().filter_map(RequestQueue::lowest_pending);
        lowest.chain(lowest_transaction).min().unwrap_or(self.last_seq + 1)
    }

    /// Withdraws those of a shard's unsent writes whose clients have closed (P7).
    #[inline]
    pub fn withdraw(
        &mut self,
        facts: &Facts,
        shard: ShardId,
        now: Time,
        is_withdrawn: impl FnMut(&Write) -> bool,
    ) {
        if Gate::WithdrawnWrites.is_open(facts.level)
            && let Some(queue) = self.queues.get_mut(shard)
        {
            queue.withdraw(now, is_withdrawn);
        }
    }

    /// Passes a shard's unsent requests to its leader on this node.
    pub fn send_local(
        &mut self,
        facts: &Facts,
        shards: &mut Shards,
        shard: ShardId,
        low_water_mark: u64,
        now: Time,
    ) {
        let origin = facts.origin;
        let Some(queue) = self.queues.get_mut(shard) else { return };
        // Without a leader here the requests stay unsent, and the next pass finds the new target.
        let Some(lead) = shards.replicas.get_mut(shard).and_then(|replica| replica.lead.as_mut())
        else {
            return;
        };
        while let Some(chunk) = queue.next_batch(origin, low_water_mark, now) {
            lead.stage_batch(shard, origin, chunk, &mut shards.replies);
        }
        let replies = &mut shards.replies;
        queue.send_reads(now, |epoch, read| {
            let read = LeaderRead {
                origin,
                epoch,
                id: read.id,
                slot: read.slot,
                generation: read.generation,
                after_writes: read.after_writes,
                is_alone: read.is_alone,
                joined: read.joined,
                sender: read.sender,
                args: read.args.into(),
                // The leader fills in the next two fields. Its own node's reads confirm no term.
                before: 0,
                behind: None,
                confirming_term: None,
            };
            lead.queue_read(shard, read, replies);
        });
    }

    /// Encodes a shard's unsent requests for its leader on another node.
    pub fn send_remote(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        shard: ShardId,
        low_water_mark: u64,
        now: Time,
    ) {
        let origin = facts.origin;
        // The local replica's term can save the leader a round of heartbeats (P6). That term must
        // be read after the reads have arrived, which holds here.
        let confirming_term = shards.confirming_term_of(shard);
        let mut is_first_read = true;
        let Some(queue) = self.queues.get_mut(shard) else { return };
        if queue.has_reads() {
            // An idle shard has no entry that would tell its table the present feature level.
            if let Some(machine) = shards.replicas.get_mut(shard).and_then(Replica::machine_mut) {
                machine.set_read_level(facts.level);
            }
            // A leader that evicts keys must see their uses (P27). And a follower read needs a
            // link, for its request for a read index.
            let may_serve = !shards.cache.settings().evicts()
                && queue.target().is_some_and(|(_, node)| io.peers.outbox(node).is_some());
            let replica = if may_serve { shards.replicas.get(shard) } else { None };
            queue.read_at_follower(facts, io, replica, &mut shards.replies);
        }
        let Some(outbox) = queue.target().and_then(|(_, node)| io.peers.outbox(node)) else {
            return;
        };
        while let Some(chunk) = queue.next_batch(origin, low_water_mark, now) {
            RequestEncoder::new(&mut outbox.requests)
                .push(Request::Writes { shard, chunk: &chunk.bytes });
            outbox.close_full_bodies(false);
        }
        queue.send_reads(now, |epoch, read| {
            // A confirming term counts only for the reads behind it in the same packet.
            let needs_term = std::mem::take(&mut is_first_read) || outbox.requests.is_empty();
            if needs_term && let Some(confirming_term) = confirming_term {
                RequestEncoder::new(&mut outbox.requests)
                    .push(Request::ConfirmingTerm { shard, confirming_term });
            }
            RequestEncoder::new(&mut outbox.requests).push(Request::Read {
                shard,
                epoch,
                read_id: read.id,
                slot: read.slot,
                generation: read.generation,
                after_writes: read.after_writes,
                is_alone: read.is_alone,
                joined: read.joined,
                sender: read.sender,
                command: read.args.bytes(),
            });
            // Joined reads should arrive in one packet, since the leader serves them from one
            // state.
            outbox.close_full_bodies(read.joined);
        });
    }
}
