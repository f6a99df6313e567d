//! The leaders that this node knows, and the transfers of its own leaderships.
//!
//! | a leader leaves because | decided in |
//! |---|---|
//! | the shard prefers another node | `leader/preferred.rs` |
//! | its log rejects writes | `disk_full.rs` |
//! | the shard grows without its nearly full disk | `growth.rs` |
//! | it lacks search indexes | `readiness.rs` |
//! | it is slow | `slow_leader.rs` |
//!
//! Each transfer is Raft's own, and goes to a node that is linked and has announced that it is fit
//! to lead. So a wrong decision costs only time.
//!
//! The file also passes on the questions about *primaries*, the nodes to which cluster clients send
//! a slot (`primaries.rs`).

use flotilla_kv::SlotSet;
use flotilla_node_base::event::{Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Capacity;
use flotilla_raft::{Input, ReplicaId, Time};
use flotilla_shard::{Membership, NodeId, ShardId, Slot};

use crate::disk_full::Shortage;
use crate::primaries::{Primaries, Roles, SlotRange};
use crate::slow_leader::Handover;
use crate::{Shards, disk_full, slow_leader};

impl Shards {
    /// Begins to transfer the leadership of a shard to the best of the `wanted` voters whose node
    /// is fit. Returns false if there is none, or this node does not lead.
    pub fn transfer_leadership(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        wanted: impl Fn(ReplicaId) -> bool,
        now: Now,
    ) -> bool {
        let Some(replica) = self.replicas.get_mut(shard) else { return false };
        let to = replica.best_successor(io, wanted);
        let (Some(to), Some(lead)) = (to, &mut replica.lead) else { return false };
        let id = lead.next_id();
        self.step(facts, io, shard, Input::TransferLeadership { id, to }, now);
        true
    }

    /// After a map change, schedules early transfers for the shards with a new placement.
    pub fn follow_preferred_leaders(&mut self, facts: &Facts, before: &Membership, now: Time) {
        self.handbacks.follow_placements(facts, &self.replicas, before, now);
    }

    /// Starts the due transfers to preferred leaders that are fit to lead, and postpones the rest.
    pub fn transfer_to_preferred(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        if now.time < self.handbacks.deadline() {
            return;
        }
        for shard in self.handbacks.take_due(now.time) {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            let is_copying = self.snapshots.catch_up.keeps_log_of(shard);
            if let Some(input) = self.handbacks.attempt(facts, io, replica, is_copying, now.time) {
                self.step(facts, io, shard, input, now);
            }
        }
    }

    /// Handles the report that the disk is full, or has free space again.
    pub fn on_disk_full(&mut self, facts: &Facts, io: &mut Io, is_full: bool, now: Now) {
        if !self.full_disk.on_report(io, is_full, now.time) {
            return;
        }
        for shard in self.shards_with_lead() {
            if is_full {
                self.leave_full_disk(facts, io, shard, true, now);
            } else if let Some(lead) = self.replicas.lead_mut(shard) {
                lead.shortage = Shortage::None;
            }
        }
    }

    /// Retries the leadership transfers, since a follower may have caught up. Retries are rare,
    /// because a transfer is useless if all disks are full.
    pub fn retry_transfers(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        if !self.full_disk.take_retry(now.time) {
            return;
        }
        for shard in self.shards_with_lead() {
            self.leave_full_disk(facts, io, shard, false, now);
        }
    }

    /// Transfers a leadership from a node whose log rejects writes. With `wait`, the leader rejects
    /// writes only once the transfer has failed.
    fn leave_full_disk(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        wait: bool,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if let Some(input) = disk_full::begin_transfer(io, replica, wait) {
            self.step(facts, io, shard, input, now);
        }
    }

    /// Transfers the leadership of a shard that keeps growing without this node.
    pub(super) fn transfer_from_full_disk(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get(shard) else { return };
        let has_room = |id: &ReplicaId| {
            let peer = replica.node_of(*id).and_then(|node| io.peers.map.get(&node));
            peer.is_some_and(|peer| peer.capacities.disk == Capacity::Ample)
        };
        let mut wanted = replica.raft.configuration().members();
        wanted.retain(has_room);
        self.transfer_leadership(facts, io, shard, |id| wanted.contains(&id), now);
    }

    /// Notes which replicas have rebuilt their search indexes, and hands over the shards of the
    /// others.
    #[inline]
    pub(super) fn watch_recoveries(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        if self.readiness.needs_review(&self.replicas) {
            self.readiness.review(facts, &mut self.replicas, self.indexing.catalog(), now.time);
            self.hand_over_without_indexes(facts, io, now);
        }
    }

    /// Offers the shards that can't be searched here to fit voters; again each heartbeat, since a
    /// transfer may fail. Without such a voter the leader stays, and serves the keys.
    fn hand_over_without_indexes(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        for shard in self.readiness.shards_to_hand_over(now.time) {
            // A long script would fail with its leader (P34).
            let may_go = self.replicas.get(shard).is_some_and(|it| !it.leads_long_script());
            if may_go && self.transfer_leadership(facts, io, shard, |_| true, now) {
                self.readiness.on_transfer(facts, now.time);
            }
        }
    }

    /// Hands over the shards for which this node has been a slow leader for some seconds. Runs once
    /// in each period of measurements.
    pub fn hand_over_if_slow(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        let Some(Handover { transfers, reason, was_busy }) =
            slow_leader::end_period(facts, io, &self.replicas, now.time)
        else {
            return;
        };
        for (shard, successors) in transfers {
            if self.transfer_leadership(facts, io, shard, |id| successors.contains(&id), now) {
                io.health.handover.begin_cooldown(was_busy, now.time);
                io.notice(Notice::HandsOver { shard, reason: reason.clone() });
            }
        }
    }

    /// The shards that this node leads, the meta shard included.
    pub fn shards_with_lead(&self) -> Vec<ShardId> {
        self.replicas.shards_with_lead()
    }

    /// The term and node of the shard's leader, if that leader is reachable now.
    pub fn target_of(&self, facts: &Facts, io: &Io, shard: ShardId) -> Option<(u64, NodeId)> {
        self.leaders.reachable(facts, io, &self.replicas, shard)
    }

    /// The primary of a slot; `None` if this node reaches no leader of the slot's shard.
    pub fn primary_of(&self, facts: &Facts, io: &Io, slot: Slot) -> Option<NodeId> {
        self.primary_view().primary_of(facts, io, slot)
    }

    /// All ranges of slots, ascending, each with the primary that this node announces.
    pub fn primaries(&self, facts: &Facts, io: &Io) -> Vec<SlotRange> {
        self.primary_view().primaries(facts, io)
    }

    /// The primaries and replicas that this node announces.
    pub fn roles(&self, facts: &Facts, io: &Io) -> Roles {
        self.primary_view().roles(facts, io)
    }

    /// The primary as whose replica cluster clients see this node; `None` if it is no replica.
    pub fn own_primary(&self, facts: &Facts, io: &Io) -> Option<NodeId> {
        self.primary_view().own_primary(facts, io)
    }

    /// The shards whose keys this node lists for cluster clients, ascending.
    pub fn listed_shards(&self, facts: &Facts, io: &Io) -> Vec<ShardId> {
        self.primary_view().listed_shards(facts, io)
    }

    /// The slots of this node or, if the node is a replica, of its primary.
    pub fn listed_slots(&self, facts: &Facts, io: &Io) -> SlotSet {
        self.primary_view().listed_slots(facts, io)
    }

    /// Records this node's ranges, for clients with an older map.
    pub fn note_led_slots(&self, facts: &Facts, io: &mut Io) {
        self.primary_view().note_led_slots(facts, io);
    }

    fn primary_view(&self) -> Primaries<'_> {
        Primaries { replicas: &self.replicas, leaders: &self.leaders }
    }
}
