//! Drives the Raft cores: passes inputs, executes effects, and serves the turn's reads.

use flotilla_raft::{Effect, Index, Input, Note, Refusal, Stall};
use flotilla_shard::{Gate, META, ShardId};
use smallvec::SmallVec;

use crate::context::Context;
use crate::event::{Notice, Now, Output};
use crate::shards::Shards;
use crate::shards::disk_full::Shortage;
use crate::shards::leader::LeaderState;
use crate::shards::leader::clock::Reading;
use crate::shards::leader::wakeups::send_wakeups;
use crate::shards::replica::{Halt, Replica, State};
use crate::transport::codec::Control;

/// The bytes of entries applied per turn as they are committed. The same amount again is applied
/// from the backlog of earlier turns.
pub(crate) const APPLIED_PER_TURN: usize = 1 << 20;

/// The minimum interval between notices of stalls, microseconds.
const STALL_NOTICE_MICROS: u64 = 5_000_000;

/// An entry may hold the event loop this many times as long as a read.
pub(crate) const ENTRY_PER_READ: usize = 5;

impl Shards {
    /// Passes one input to a Raft core and executes all resulting effects.
    pub(crate) fn step(&mut self, cx: &mut Context, shard: ShardId, input: Input, now: Now) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if replica.is_halted() {
            return;
        }
        let mut effects = self.effect_pool.pop().unwrap_or_default();
        if let (Input::Written(_) | Input::Wake, Some(lead)) = (&input, &mut replica.lead) {
            lead.unblock();
        }
        replica.deferred_until.take_if(|until| *until <= now.time);
        if replica.is_offloaded() {
            replica.raft.report_applying(now.time);
        }
        replica.raft.step(now.time, input, &mut effects);
        if replica.raft.has_signals() {
            replica.send_signals(cx);
        }
        self.execute_effects(cx, shard, effects, now);
    }

    /// Executes effects, and the effects that these cause.
    pub(crate) fn execute_effects(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        mut effects: Vec<Effect>,
        now: Now,
    ) {
        let mut more = self.effect_pool.pop().unwrap_or_default();
        while !effects.is_empty() {
            for effect in effects.drain(..) {
                self.execute_effect(cx, shard, effect, &mut more, now);
            }
            std::mem::swap(&mut effects, &mut more);
        }
        self.effect_pool.extend([effects, more]);
    }

    fn execute_effect(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        effect: Effect,
        more: &mut Vec<Effect>,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if replica.is_halted() {
            return;
        }
        match effect {
            Effect::Write(write) => cx.log_writes.waiting.push((shard, write)),
            Effect::Send(message) => {
                if let Some(node) = replica.node_of(message.to)
                    && let Some(outbox) = cx.peers.outbox(node)
                {
                    outbox.push_raft(shard, message);
                }
            }
            Effect::Apply { entries } => {
                let behind = replica.has_backlog();
                replica.on_committed(entries);
                // Entries beyond this turn's budget are applied first in the next turn.
                if !behind {
                    let mut budget = self.apply_budget;
                    self.apply_some(cx, shard, &mut budget, more, now);
                    self.apply_budget = budget;
                }
            }
            Effect::Proposed { id, index, .. } => {
                if let Some(lead) = &mut replica.lead {
                    lead.on_proposed(id, index, now.time);
                }
            }
            Effect::ReadReady { id, index, .. } => {
                if let Some(lead) = &mut replica.lead {
                    lead.on_read_ready(id, index);
                }
            }
            Effect::Refuse { reason: Refusal::Busy, .. } => {
                if let Some(lead) = &mut replica.lead {
                    lead.on_busy();
                }
            }
            Effect::SendSnapshot { to, at_least, term } => {
                if replica.snapshot.index >= at_least {
                    self.send_snapshot(cx, shard, to, term, now);
                } else {
                    self.schedule_snapshot_for(cx, shard, to, now);
                }
            }
            Effect::Repair { entries } => self.repair(cx, shard, entries),
            // A loss of leadership has its own note, which rejects all queued requests. All other
            // refusals answer leadership transfers and membership changes, which are retried.
            Effect::Refuse { id, .. } => self.on_request_refused(shard, id),
            Effect::Completed { .. } => {}
            Effect::Load { from, .. } => {
                for follower in replica.raft.status().followers.iter().filter(|it| it.next == from)
                {
                    self.catch_up.begin_from_disk((shard, follower.id), now.time);
                }
                let bytes = cx.budget.log_read().min(cx.options.max_entry_bytes as u64);
                cx.outputs.push(Output::ReadEntries { shard, from, bytes });
            }
            Effect::Restore(meta) => {
                let waiting =
                    replica.lead.as_mut().map(|lead| lead.wakeups.end(&mut replica.state));
                if let Some(lead) = &mut replica.lead
                    && (lead.heavy_reads.is_some() || !lead.heavy_queue.is_empty())
                {
                    // Their checks were made on the table that goes.
                    lead.refuse_waiting(shard, &mut self.replies);
                }
                if let Some(lead) = &replica.lead {
                    lead.trackers.on_new_table(shard, &mut self.replies.invalidations);
                }
                replica.restore(*meta);
                send_wakeups(cx, shard, waiting.unwrap_or_default());
                self.load_next(cx);
            }
            Effect::Note(note) => self.on_note(cx, shard, note, now),
        }
    }

    /// Applies a slice of the backlog of earlier turns, shard by shard. The first shard that gets
    /// no budget now goes first next time.
    pub(crate) fn apply_backlog(&mut self, cx: &mut Context, now: Now) {
        if !self.replicas.summary().has_backlog {
            return;
        }
        let behind = self.replicas.values().filter(|replica| replica.has_backlog());
        let mut shards: SmallVec<[ShardId; 16]> = behind.map(|replica| replica.shard).collect();
        let first = shards.partition_point(|shard| *shard < self.next_backlog);
        shards.rotate_left(first);
        let mut budget = APPLIED_PER_TURN;
        for shard in shards {
            self.next_backlog = shard;
            if budget == 0 {
                return;
            }
            let mut effects = self.effect_pool.pop().unwrap_or_default();
            self.apply_some(cx, shard, &mut budget, &mut effects, now);
            self.execute_effects(cx, shard, effects, now);
        }
    }

    fn apply_some(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        budget: &mut usize,
        more: &mut Vec<Effect>,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let applied = replica.apply_some(cx, budget, &mut self.replies);
        self.on_applied(cx, shard, applied, more, now);
    }

    /// Reports the applied index to Raft, or halts the shard on this node (P13).
    pub(super) fn on_applied(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        applied: Result<Option<Index>, Halt>,
        more: &mut Vec<Effect>,
        now: Now,
    ) {
        match applied {
            Ok(Some(index)) => {
                if let Some(replica) = self.replicas.get_mut(shard) {
                    if let Some(lead) = &mut replica.lead {
                        lead.unblock();
                        lead.in_flight.complete(index, now.time, &mut self.commit_times);
                    }
                    replica.raft.step(now.time, Input::Applied(index), more);
                }
                if shard == META {
                    cx.notifications.map_may_change = true;
                }
            }
            Ok(None) => {}
            Err(Halt { index, reason }) => {
                if let Some(replica) = self.replicas.get_mut(shard)
                    && let Some(lead) = replica.lead.take()
                {
                    lead.give_up(shard, &mut self.replies);
                }
                self.leaders.forget(shard, cx.me);
                cx.notice(Notice::Halted { shard, index, reason });
            }
        }
    }

    fn on_note(&mut self, cx: &mut Context, shard: ShardId, note: Note, now: Now) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        self.election_log.on_note(cx, replica, &note);
        match note {
            Note::BecameLeader { term, was_handed } => {
                let mut lead = LeaderState::new(term, cx.options.max_entry_bytes);
                if self.is_disk_full {
                    lead.shortage = Shortage::Refuses;
                }
                replica.lead = Some(lead);
                replica.deferred_until = None;
                replica.ready_learners.clear();
                replica.ready_at.clear();
                replica.raft.set_promotable(Some(Vec::new()));
                self.elections_won += 1;
                self.leaders.learn(shard, term.0, cx.me);
                self.schedule_handback(cx, shard, was_handed, now);
            }
            Note::SteppedDown { .. } => {
                if let Some(mut lead) = replica.lead.take() {
                    lead.wakeups.end(&mut replica.state);
                    lead.give_up(shard, &mut self.replies);
                }
                self.leaders.forget(shard, cx.me);
            }
            Note::Stalled { what } if now.time >= self.next_stall_notice_at => {
                self.next_stall_notice_at = now.time + STALL_NOTICE_MICROS;
                let cause = match what {
                    Stall::Log => "a write to the disk takes over a second",
                    Stall::Apply => "a replica is slow to apply committed log entries",
                };
                cx.notice(Notice::Warning(format!("{cause}; transferring leaderships")));
            }
            Note::Stalled { .. } => {}
            Note::LeaderChanged { term, leader } => {
                let leader = leader.and_then(|id| replica.node_of(id));
                if let Some(node) = leader.filter(|node| *node != cx.me) {
                    self.leaders.learn(shard, term.0, node);
                }
            }
        }
    }

    /// The clock of a shard that this node leads, if enough of its voters' clocks are known (P9).
    pub(crate) fn shard_clock(&self, cx: &Context, shard: ShardId, now: Now) -> Option<Reading> {
        let replica = self.replicas.get(shard).filter(|replica| replica.is_open())?;
        let median = self.clock.median(replica.voters(), cx.me, now)?;
        Some(replica.lead.as_ref()?.clock.read(replica.machine()?, median, now))
    }

    /// Confirms this turn's unblocked reads, by their confirming terms or a new quorum round.
    pub(crate) fn confirm_reads(&mut self, cx: &mut Context, shard: ShardId, now: Now) {
        let lead = self.replicas.get(shard).and_then(|replica| replica.lead.as_ref());
        if !lead.is_some_and(LeaderState::has_reads_to_confirm) {
            return;
        }
        let Some(Replica { raft, lead: Some(lead), .. }) = self.replicas.get_mut(shard) else {
            return;
        };
        let last = raft.last_index();
        lead.confirm_by_terms(last, |word| raft.confirmed_by(word.replica, word.term));
        if let Some(index) = raft.leased_index(now.time) {
            lead.confirm_by_lease(last, index);
        }
        if lead.has_reads_to_confirm() {
            let id = lead.begin_round(last);
            self.step(cx, shard, Input::Read { id }, now);
        }
    }

    /// Serves the reads whose index is applied. This node's clients take long replies if it
    /// `has_room`.
    pub(crate) fn serve_reads(
        &mut self,
        cx: &mut Context,
        now: Now,
        has_room: impl Fn(&Context) -> bool,
    ) {
        if !self.replicas.summary().has_work {
            return;
        }
        for shard in self.replicas.shards_of(|it| it.has_work) {
            let servable = |replica: &Replica| {
                replica.lead.as_ref().is_some_and(|lead| lead.has_servable(replica.applied))
            };
            if !self.replicas.get(shard).is_some_and(servable) {
                continue;
            }
            let clock_ms = self.shard_clock(cx, shard, now).map(|clock| clock.clock_ms);
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            let State::Serving(machine) = &mut replica.state else { continue };
            machine.set_read_level(cx.level);
            let elements_max = cx.options.inline_elements_max(shard) / ENTRY_PER_READ;
            if let Some(lead) = &mut replica.lead {
                if replica.raft.configuration().lease > 0 {
                    lead.forget_access_times();
                }
                machine.set_led_since(lead.catalog_version);
                let limits = (clock_ms, elements_max);
                lead.serve(shard, replica.applied, machine, limits, &mut self.replies);
                if let Some(heavy) = &mut lead.heavy_reads {
                    let origin = heavy.origin();
                    heavy.bytes_max = cx.reply_max();
                    heavy.scan_work_max = cx.inline_search_work();
                    let is_full =
                        if origin == cx.me { !has_room(cx) } else { cx.is_saturated(origin) };
                    if is_full {
                        lead.postpone_heavy_reads(shard, &mut self.replies);
                    }
                }
                if let Some(heavy) =
                    lead.heavy_reads.as_ref().filter(|_| cx.has(Gate::LongCommands))
                {
                    cx.queue_control(heavy.origin(), &Control::LongRead(shard));
                }
                if !lead.lagging_readers.is_empty() {
                    let mut effects = self.effect_pool.pop().unwrap_or_default();
                    for follower in lead.lagging_readers.drain(..) {
                        replica.raft.update_follower(follower, &mut effects);
                    }
                    self.execute_effects(cx, shard, effects, now);
                }
            }
        }
    }
}
