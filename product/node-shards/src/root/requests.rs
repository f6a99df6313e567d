//! The requests that the local leaders serve: writes, reads, blocked clients and long scripts.
//!
//! Requests are queued at a leader during a turn's events. Each pass at the end of the turn then
//! proposes the staged writes, confirms the reads, and serves the reads whose index is applied.
//! The answers collect in `Shards::replies`, from where the node delivers them.
//!
//! The rules are in `leader`; this file passes the calls on, and steps the Raft cores.

use std::collections::BTreeSet;

use flotilla_kv::changes::Readers;
use flotilla_kv::command::Spec;
use flotilla_kv::{Args, Origin};
use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    BusyReport, ConfirmingTerm, LinkError, PacketKind, TrackingItem, WakeupItem, WakeupItems,
    put_wakeup,
};
use flotilla_raft::{Input, Time};
use flotilla_shard::{META, NodeId, ShardId};

use crate::leader::group_commit::Proposal;
use crate::leader::trial::VerdictProposal;
use crate::leader::{LeaderState, group_commit, trackers, wakeups};
use crate::leased_reads::LeasedReader;
use crate::read_guard::NeedsLeader;
use crate::replica::Replica;
use crate::replicas::{Flags, Summary};
use crate::replies::ShardAnswer;
use crate::{Shards, forwarded, left_nodes};

impl Shards {
    /// Handles the requests that a peer has forwarded. Returns an error if they are malformed.
    pub fn on_requests(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        from: NodeId,
        body: &[u8],
        now: Time,
    ) -> Result<(), LinkError> {
        forwarded::on_requests(facts, io, &mut self.replicas, &mut self.replies, from, body, now)
    }

    /// Queues a replica's answer for the node that has forwarded the request.
    pub fn send_answer(
        &mut self,
        io: &mut Io,
        shard: ShardId,
        (node, is_saturated): (NodeId, bool),
        answer: &ShardAnswer,
        bytes: &[u8],
    ) {
        forwarded::send_answer(io, &self.leaders, shard, (node, is_saturated), answer, bytes);
    }

    /// Proposes one entry per shard for its staged batches, or a clock entry if one is due. Then
    /// confirms the reads of this turn.
    pub fn propose(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        let is_busy = |it: &Summary| it.has(Flags::WORK | Flags::STAGED | Flags::EXPIRIES);
        if !is_busy(&self.replicas.summary()) {
            return;
        }
        if self.replicas.summary().has(Flags::STAGED) {
            self.follow_growth(facts, io);
        }
        for shard in self.replicas.shards_of(is_busy) {
            if self.replicas.get(shard).is_some_and(Replica::may_propose) {
                self.propose_entry(facts, io, shard, now);
            }
            // After the proposal, so that a read need not wait a turn for the write before it.
            self.confirm_reads(facts, io, shard, now);
        }
    }

    /// Proposes a shard's staged batches, or a clock entry.
    fn propose_entry(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, now: Now) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let Some(Proposal { id, payload, before, early }) =
            replica.next_entry(facts, io, &self.clock, &self.growth, now)
        else {
            return;
        };
        self.step(facts, io, shard, Input::Propose { id, payload }, now);
        if let Some(replica) = self.replicas.get_mut(shard) {
            replica.after_propose(before, &early);
        }
    }

    /// Confirms this turn's unblocked reads, by their confirming terms or a new quorum round.
    fn confirm_reads(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, now: Now) {
        let lead = self.replicas.get(shard).and_then(|replica| replica.lead.as_ref());
        if !lead.is_some_and(LeaderState::has_reads_to_confirm) {
            return;
        }
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if let Some(id) = replica.confirm_reads(now.time) {
            self.step(facts, io, shard, Input::Read { id }, now);
        }
    }

    /// Serves the reads whose index is applied. `has_room` says whether this node's clients can
    /// take a long reply.
    pub fn serve_reads(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        now: Now,
        has_room: impl Fn(&Facts, &Io) -> bool,
    ) {
        if !self.replicas.summary().has(Flags::WORK) {
            return;
        }
        for shard in self.replicas.shards_of(|it| it.has(Flags::WORK)) {
            let servable = |replica: &Replica| {
                replica.lead.as_ref().is_some_and(|lead| lead.has_servable(replica.applied))
            };
            if !self.replicas.get(shard).is_some_and(servable) {
                continue;
            }
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            let clock_ms = self.clock.of_shard(facts, replica, now).map(|clock| clock.clock_ms);
            replica.serve_reads(facts, io, clock_ms, &mut self.replies, &has_room);
            if replica.lead.as_ref().is_some_and(|lead| !lead.snapshot_reads.is_empty()) {
                self.begin_snapshots_of_cuts(facts, io, shard);
            }
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            // A follower that has got a read index needs the entries up to there at once.
            if let Some(lead) =
                replica.lead.as_mut().filter(|lead| !lead.lagging_readers.is_empty())
            {
                let mut effects = self.effect_pool.pop().unwrap_or_default();
                for follower in lead.lagging_readers.drain(..) {
                    replica.raft.update_follower(follower, &mut effects);
                }
                self.execute_effects(facts, io, shard, effects, now);
            }
        }
    }

    /// Places the barriers of cuts, and answers their requests that need no table (P40). Must
    /// follow [`Self::propose`], so that the writes which one barrier has held precede the next.
    #[inline]
    pub fn advance_barriers(&mut self, now: Now) {
        if !self.replicas.summary().has(Flags::BARRIERS) {
            return;
        }
        for shard in self.replicas.shards_of(|it| it.has(Flags::BARRIERS)) {
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.advance_barriers(now.time, &mut self.replies);
            }
        }
    }

    /// The time at which a barrier next needs [`Self::advance_barriers`].
    #[inline]
    pub fn next_barrier_timer_at(&self) -> Time {
        if !self.replicas.summary().has(Flags::BARRIERS) {
            return Time::NEVER;
        }
        let leads = self.replicas.values().filter_map(|replica| replica.lead.as_ref());
        leads.map(|lead| lead.reads.barriers.deadline()).min().unwrap_or(Time::NEVER)
    }

    /// Handles an origin's notice that the clients of these reads have gone.
    pub fn abandon_reads(&mut self, shard: ShardId, origin: Origin, ids: &BTreeSet<u64>) {
        if let Some(lead) = self.replicas.lead_mut(shard) {
            lead.abandon_reads(shard, origin, ids, &mut self.replies);
        }
    }

    /// Takes the next step for a shard's long script. Returns whether the nodes need a new report.
    pub fn advance_trial(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, now: Now) -> bool {
        let Some(replica) = self.replicas.get_mut(shard) else { return false };
        let has_changed = replica.advance_trial(facts, io, &mut self.replies, now.time);
        if let Some(VerdictProposal { id, payload, index, line }) =
            replica.verdict_to_propose(facts)
        {
            self.step(facts, io, shard, Input::Propose { id, payload }, now);
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.after_verdict_proposal(io, index, line);
            }
        }
        has_changed
    }

    /// Checks the shards led here for jumps of the wall clocks, about once a second.
    pub fn watch_clocks(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        self.clock.watch(facts, io, &mut self.replicas, now);
    }

    /// Requests a no-op entry in every shard led here whose log has not grown since the last check.
    pub fn check_idle_shards(&mut self, facts: &Facts, now: Now) {
        self.idle_check.run_if_due(facts, &mut self.replicas, now.time);
    }

    /// Fences the sessions of nodes that have left, in each shard led here.
    pub fn fence_left_nodes(&mut self, facts: &Facts) {
        left_nodes::fence(facts, &mut self.replicas, &mut self.replies);
    }

    /// Sends the news of a blocked client, such as its registration, to a local or remote leader.
    /// Without a link the news is dropped, and the client registers again later.
    pub fn send_wakeup_item(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        item: WakeupItem<'_>,
    ) {
        if node == facts.me {
            wakeups::on_item(facts, io, &mut self.replicas, node, item);
        } else if let Some(outbox) = io.peers.outbox(node) {
            outbox.add(PacketKind::Wakeups, |out| put_wakeup(out, item));
        }
    }

    /// Handles a peer's packet: its registrations here, and wakeups for this node's clients.
    pub fn on_wakeup_packet(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        for item in WakeupItems::new(body) {
            wakeups::on_item(facts, io, &mut self.replicas, node, item?);
        }
        Ok(())
    }

    /// Wakes the clients whose keys now have data.
    pub fn wake_blocked_clients(&mut self, facts: &Facts, io: &mut Io, now: Time) {
        wakeups::wake_clients(facts, io, &mut self.replicas, now);
    }

    /// Holds back the staged commands that would overtake the attempts of woken clients.
    pub fn await_attempts(&mut self) {
        wakeups::await_attempts(&mut self.replicas);
    }

    /// Handles a message of this node or a peer about its subscription to a shard led here.
    pub fn on_tracking_item(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        item: TrackingItem<'_>,
    ) {
        trackers::on_item(facts, io, &mut self.replicas, node, item);
    }

    /// Drops the registrations of an unreachable node in all shards.
    pub fn forget_registrations_of(&mut self, node: NodeId) {
        for replica in self.replicas.values_mut() {
            if let Replica { lead: Some(lead), state, .. } = replica {
                lead.wakeups.forget_node(state, node);
                lead.trackers.forget(node);
            }
        }
    }

    /// Writes the reply to a read into the empty `out`, if this node's lease allows that.
    pub fn read_by_lease(
        &self,
        facts: &Facts,
        shard: ShardId,
        slot: u16,
        spec: &Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), NeedsLeader> {
        if self.may_show_unpublished(shard) {
            return Err(NeedsLeader::Stale);
        }
        let reader =
            LeasedReader { replicas: &self.replicas, cache: &self.cache, clock: &self.clock };
        reader.read(facts, shard, slot, spec, args, out)
    }

    /// Whether a shard's table may have a change whose messages a subscriber still lacks (P18).
    #[inline]
    fn may_show_unpublished(&self, shard: ShardId) -> bool {
        let is_after_gap = |replica: &Replica| replica.published_through().is_none();
        self.held_replies.holds(shard)
            || (self.held_replies.has_subscribers
                && (!self.replies.published.is_empty()
                    || self.replicas.get(shard).is_some_and(is_after_gap)))
    }

    /// The confirming term that the local replica of a shard sends with forwarded reads (P6).
    pub fn confirming_term_of(&self, shard: ShardId) -> Option<ConfirmingTerm> {
        let raft = &self.replicas.get(shard)?.raft;
        Some(ConfirmingTerm { replica: raft.id(), term: raft.term() })
    }

    /// The Redis replicas and archivers that read the stream of changes, as far as the local
    /// replica of the meta shard knows them.
    pub fn readers(&self) -> Option<&Readers> {
        self.replicas.get(META)?.machine()?.readers()
    }

    /// The report of a busy shard, if this node still leads it.
    pub fn busy_report(&self, shard: ShardId, now: Time) -> Option<BusyReport> {
        self.replicas.get(shard)?.busy_report(now)
    }

    /// The most that the clock of any local data shard is ahead of the median.
    pub fn data_clocks_ahead_ms(&self) -> u64 {
        self.replicas.data_clocks_ahead_ms()
    }

    /// Whether another pass of the turn has work to do.
    pub fn has_local_work(&self) -> bool {
        let replicas = self.replicas.summary();
        replicas.has(Flags::WORK | Flags::WAKEUPS | Flags::STAGED)
            || self.held_replies.has_released()
    }

    /// The time at which staged commands are proposed: now, if there are any.
    pub fn next_entry_at(&self, facts: &Facts) -> Time {
        if self.replicas.summary().has(Flags::STAGED) { facts.last_now.time } else { Time::NEVER }
    }

    /// The time at which the next expiry may need a clock entry.
    pub fn next_clock_entry_at(&self, facts: &Facts) -> Time {
        group_commit::next_clock_entry_at(facts, &self.replicas, &self.clock)
    }
}
