//! Drives the Raft cores: passes inputs, executes effects, and applies committed entries.
//!
//! A core does no IO. Its effects become the node's outputs here, in the order in which the core
//! has emitted them. The effects of reporting an applied entry run after all earlier effects.
//!
//! Invariant: a diverged replica gets no input, and its remaining effects are dropped (P13).

use flotilla_node_base::event::{Now, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Effect, Index, Input, Note, Refusal};
use flotilla_shard::{META, ShardId};

use crate::Shards;
use crate::apply_budget::APPLIED_PER_TURN;
use crate::disk_full::Shortage;
use crate::leader::LeaderState;
use crate::replica::Failure;
use crate::replicas::Flags;

impl Shards {
    /// Passes one input to a Raft core and executes all resulting effects.
    pub fn step(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, input: Input, now: Now) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if replica.has_diverged() {
            return;
        }
        let mut effects = self.effect_pool.pop().unwrap_or_default();
        replica.step(io, input, &mut effects, now.time);
        self.execute_effects(facts, io, shard, effects, now);
    }

    /// Executes effects, and the effects that these cause.
    pub(super) fn execute_effects(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        mut effects: Vec<Effect>,
        now: Now,
    ) {
        let mut more = self.effect_pool.pop().unwrap_or_default();
        while !effects.is_empty() {
            for effect in effects.drain(..) {
                self.execute_effect(facts, io, shard, effect, &mut more, now);
            }
            std::mem::swap(&mut effects, &mut more);
        }
        self.effect_pool.push(effects);
        self.effect_pool.push(more);
    }

    /// Executes one effect, and appends the effects that it causes to `more`.
    fn execute_effect(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        effect: Effect,
        more: &mut Vec<Effect>,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if replica.has_diverged() {
            return;
        }
        match effect {
            Effect::Write(write) => self.log_writes.waiting.push((shard, write)),
            // Raft tolerates lost messages, so one for a node without a link is dropped.
            Effect::Send(message) => {
                if let Some(node) = replica.node_of(message.to)
                    && let Some(outbox) = io.peers.outbox(node)
                {
                    outbox.push_raft(shard, message);
                }
            }
            Effect::Apply { entries } => {
                let behind = replica.has_backlog();
                replica.on_committed(entries);
                // A replica with a backlog waits for `apply_backlog`, where the shards take turns.
                // Entries beyond this turn's budget join that backlog.
                if !behind {
                    let applied = self.apply_budget.apply(facts, io, replica, &mut self.replies);
                    self.on_applied(facts, io, shard, applied, more, now);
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
                    self.send_snapshot(facts, io, shard, to, term, now);
                } else {
                    self.schedule_snapshot_for(facts, io, shard, to, now);
                }
            }
            Effect::Repair { entries } => self.repair(io, shard, entries),
            // A loss of leadership has its own note, which rejects all queued requests. All other
            // refusals answer leadership transfers and membership changes, which are retried.
            Effect::Refuse { id, .. } => {
                if let Some(lead) = &mut replica.lead {
                    lead.shortage.on_request_refused(id);
                }
            }
            Effect::Completed { .. } => {}
            // A follower that needs entries from the disk lags far. The leader keeps its log for
            // that follower, as for one that gets a snapshot (P24, `snapshots/catch_up.rs`).
            Effect::Load { from, .. } => {
                for follower in replica.raft.status().followers.iter().filter(|it| it.next == from)
                {
                    self.snapshots.catch_up.begin_from_disk((shard, follower.id), now.time);
                }
                let bytes = facts.budget.log_read().min(facts.options.max_entry_bytes as u64);
                io.outputs.push(Output::ReadEntries { shard, from, bytes });
            }
            Effect::Restore(meta) => {
                replica.restore(facts, io, *meta, &mut self.replies);
                self.halt_at_obstacle(facts, io, shard, more, now);
                self.loading.load_next(facts, io, &mut self.replicas);
            }
            Effect::Note(note) => self.on_note(facts, io, shard, note, now),
        }
    }

    /// Applies a slice of the backlog of earlier turns, shard by shard. The first shard that gets
    /// no budget now goes first next time.
    pub fn apply_backlog(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        if !self.replicas.summary().has(Flags::BACKLOG) {
            return;
        }
        let mut budget = APPLIED_PER_TURN;
        for shard in self.apply_budget.backlog_order(&self.replicas) {
            self.apply_budget.resume_backlog_at(shard);
            if budget == 0 {
                return;
            }
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            let mut effects = self.effect_pool.pop().unwrap_or_default();
            let applied = replica.apply_some(facts, io, &mut budget, &mut self.replies);
            self.on_applied(facts, io, shard, applied, &mut effects, now);
            self.execute_effects(facts, io, shard, effects, now);
        }
    }

    /// Reports the last `applied` index to the Raft core, which appends its effects to `more`.
    pub(super) fn on_applied(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        applied: Result<Option<Index>, Failure>,
        more: &mut Vec<Effect>,
        now: Now,
    ) {
        match applied {
            Ok(Some(index)) => {
                if let Some(replica) = self.replicas.get_mut(shard) {
                    if let Some(lead) = &mut replica.lead {
                        // Applied entries make room for proposals.
                        lead.unblock();
                        lead.in_flight.complete(index, now.time, &mut self.commit_times);
                    }
                    replica.raft.step(now.time, Input::Applied(index), more);
                }
                // The meta shard holds the cluster map.
                if shard == META {
                    io.notifications.map_may_change = true;
                }
            }
            Ok(None) => {}
            Err(failure) => self.on_failure(facts, io, shard, failure, more, now),
        }
    }

    /// Follows a change of leadership.
    fn on_note(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, note: Note, now: Now) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        self.election_log.on_note(facts, io, replica, &note, now.time);
        match note {
            Note::BecameLeader { term, was_handed } => {
                let mut lead = LeaderState::new(term, facts.options.max_entry_bytes);
                if self.full_disk.is_full() {
                    lead.shortage = Shortage::Refuses;
                }
                replica.become_leader(lead);
                self.leaders.learn(shard, term.0, facts.me);
                self.handbacks.on_elected(
                    facts,
                    io,
                    replica,
                    self.indexing.catalog(),
                    was_handed,
                    now.time,
                );
            }
            Note::SteppedDown { .. } => {
                if let Some(mut lead) = replica.lead.take() {
                    // The nodes of blocked clients register again at the next leader.
                    lead.wakeups.end(&mut replica.state);
                    lead.give_up(shard, &mut self.replies);
                }
                self.leaders.forget(shard, facts.me);
            }
            // The core transfers the leadership by itself.
            Note::Stalled { .. } => {}
            Note::LeaderChanged { term, leader } => {
                let leader = leader.and_then(|id| replica.node_of(id));
                // This node's own leadership counts only from `BecameLeader` on.
                if let Some(node) = leader.filter(|node| *node != facts.me) {
                    self.leaders.learn(shard, term.0, node);
                }
            }
        }
    }
}
