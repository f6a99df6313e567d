//! Group commit: a leader proposes its staged commands, or a clock entry, at the end of each turn.
//!
//! All staged commands of a shard become one entry. No command waits for later ones: under load the
//! turns get longer, and so do the entries.

use std::collections::VecDeque;

use flotilla_kv::Machine;
use flotilla_raft::{Index, Input, Time};
use flotilla_shard::ShardId;

use crate::Durations;
use crate::context::Context;
use crate::event::Now;
use crate::shards::Shards;
use crate::shards::disk_full::Shortage;
use crate::shards::leader::LeaderState;
use crate::shards::replica::{Replica, State};
use crate::shards::replicas::Summary;

/// The minimum interval between clock entries for expiries, microseconds.
const CLOCK_ENTRY_MICROS: u64 = 5_000;

/// The entries that a leader has proposed and not applied yet.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    /// The index of each entry, and the time of its proposal.
    entries: VecDeque<(Index, Time)>,
    /// The commands of all entries in this term.
    total: u64,
}

impl InFlight {
    /// Records an entry with `commands` commands that was appended to the log.
    pub(crate) fn add(&mut self, index: Index, commands: usize, at: Time) {
        self.entries.push_back((index, at));
        self.total += commands as u64;
    }

    /// Removes the entries up to `applied`, and records their commit times in `times`.
    pub(crate) fn complete(&mut self, applied: Index, now: Time, times: &mut Durations) {
        while let Some((_, at)) = self.entries.pop_front_if(|(index, _)| *index <= applied) {
            times.record(now.since(at), 1);
        }
    }

    /// The number of commands that were proposed in this term.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }
}

impl Shards {
    /// Proposes one entry per shard for its staged batches, or a clock entry if one is due. Then
    /// confirms the reads of this turn.
    pub(crate) fn propose(&mut self, cx: &mut Context, now: Now) {
        let is_busy = |it: &Summary| it.has_work || it.has_staged || it.expires;
        if !is_busy(&self.replicas.summary()) {
            return;
        }
        if self.replicas.summary().has_staged {
            self.follow_growth(cx);
        }
        for shard in self.replicas.shards_of(is_busy) {
            if self.may_propose(shard) {
                self.propose_entry(cx, shard, now);
            }
            self.confirm_reads(cx, shard, now);
        }
    }

    /// The time at which staged commands are proposed: now, if there are any.
    pub(crate) fn next_entry_at(&self, cx: &Context) -> Time {
        if self.replicas.summary().has_staged { cx.last_now.time } else { Time::NEVER }
    }

    /// Whether a shard needs an entry now, or may need one for an expiry.
    fn may_propose(&self, shard: ShardId) -> bool {
        let Some(replica) = self.replicas.get(shard) else { return false };
        let expires = replica.machine().and_then(Machine::next_expiry_ms).is_some();
        let wanted = |lead: &LeaderState| lead.has_staged() || lead.wants_clock_entry();
        expires || replica.lead.as_ref().is_some_and(wanted)
    }

    fn propose_entry(&mut self, cx: &mut Context, shard: ShardId, now: Now) {
        let (clock, level) = (self.shard_clock(cx, shard, now), cx.level);
        let needs_clock_entry =
            self.clock_entry_is_due(shard, clock.map(|clock| clock.clock_ms), now);
        let room = self.growth.room_of_batches(cx, shard);
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let Some(lead) = &mut replica.lead else { return };
        let State::Serving(machine) = &replica.state else { return };
        let proposes = needs_clock_entry || lead.has_staged();
        if proposes {
            let (id, payload) = lead.entry(clock, machine, level, room);
            let before = replica.raft.last_index();
            let early = (replica.saves_round_trips || replica.raft.configuration().lease > 0)
                .then(|| replica.early_followers(cx, now.time));
            self.step(cx, shard, Input::Propose { id, payload }, now);
            self.after_propose(shard, before, early.as_deref().unwrap_or_default());
        }
    }

    fn after_propose(&mut self, shard: ShardId, before: Index, early: &[flotilla_raft::ReplicaId]) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let last = replica.raft.last_index();
        if last > before
            && let Some(lead) = &mut replica.lead
        {
            lead.on_clock_entry(last);
            for follower in early {
                replica.raft.commit_early_at(*follower);
            }
        }
    }

    /// Whether a shard led here needs a clock entry: a read waits for an expiry, or the earliest
    /// expiry has come and no other entry is in flight (P9).
    fn clock_entry_is_due(&mut self, shard: ShardId, clock_ms: Option<u64>, now: Now) -> bool {
        let Some(replica) = self.replicas.get_mut(shard) else { return false };
        let quiet = replica.applied == replica.raft.last_index();
        let expiry_ms = replica.machine().and_then(Machine::next_expiry_ms);
        let Some(lead) = &mut replica.lead else { return false };
        let expired = expiry_ms.zip(clock_ms).is_some_and(|(expiry, clock)| expiry <= clock);
        // No client waits for this entry, so skip it on a full disk.
        let due = quiet
            && expired
            && !lead.trials.blocks_proposals()
            && lead.shortage == Shortage::None
            && now.time.since(lead.clock_entry_at) >= CLOCK_ENTRY_MICROS;
        if due {
            lead.clock_entry_at = now.time;
        }
        due || lead.wants_clock_entry()
    }

    /// The time at which the next expiry may need a clock entry.
    pub(crate) fn next_clock_entry_at(&self, cx: &Context) -> Time {
        if !self.replicas.summary().expires {
            return Time::NEVER;
        }
        let now = cx.last_now;
        let at = |replica: &Replica| {
            let lead = replica.lead.as_ref().filter(|_| replica.is_open())?;
            let expiry_ms = replica.machine()?.next_expiry_ms()?;
            let clock_ms = self.shard_clock(cx, replica.shard, now)?.clock_ms;
            let quiet =
                replica.applied == replica.raft.last_index() && lead.shortage == Shortage::None;
            let ahead_ms = expiry_ms.saturating_sub(clock_ms).max(1);
            let at = now.time + ahead_ms.saturating_mul(1_000);
            quiet.then_some(at.max(lead.clock_entry_at + CLOCK_ENTRY_MICROS))
        };
        self.replicas.values().filter_map(at).min().unwrap_or(Time::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::event::Event;
    use crate::testing::{CLIENT, Host};

    #[test]
    fn commands_of_a_turn_share_an_entry_and_wait_for_no_earlier_one() {
        let mut host = Host::start(None, BTreeMap::new());
        // The node learns that its client's replies are short, and so pipelines deeply.
        (0..40).for_each(|_| host.ask("SET k 0"));
        let mut last_after = |commands| {
            let bytes = &b"INCR k\r\n".repeat(commands);
            host.node.handle(host.now, Event::Received { conn: CLIENT, bytes });
            let _never_durable = host.node.end_turn(host.now, &mut Vec::new());
            host.node.core(ShardId(1)).expect("the replica exists").last_index().0
        };
        let first = last_after(9);
        assert_eq!([1, 20].map(last_after), [first + 1, first + 2]);
    }
}
