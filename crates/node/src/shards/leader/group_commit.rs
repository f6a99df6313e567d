//! Group commit: when a leader proposes its staged commands, and when it proposes a clock entry.
//!
//! All staged commands of a shard become one entry. An entry costs the same packets, writes and
//! wakeups on three nodes, whatever its size. So under load, commands wait until the previous
//! entries are applied, and later commands join them. A few commands are proposed at once, and so
//! is a full batch.

use std::collections::VecDeque;

use flotilla_kv::Machine;
use flotilla_raft::{Index, Input, Payload, Time};
use flotilla_shard::ShardId;

use crate::Durations;
use crate::context::Context;
use crate::event::Now;
use crate::shards::Shards;
use crate::shards::disk_full::Shortage;
use crate::shards::leader::LeaderState;
use crate::shards::replica::{Replica, State};
use crate::shards::replicas::Summary;

/// The number of staged commands that are proposed without waiting for more.
const FULL_ENTRY: usize = 64;
/// The same for each shard, if the staged commands are spread over many shards.
const FULL_ENTRY_OF_MANY: usize = 16;
/// The minimum number of staged and in-flight commands for group commit to delay a proposal.
const GROUP_COMMIT_MIN: usize = 8;
/// The group-commit window: the longest wait after the last proposal, microseconds.
const GROUP_COMMIT_MICROS: u64 = 1_000;
/// With staged commands in many shards, the window lasts this long for each, up to a maximum.
const ENTRY_MICROS: u64 = 100;
const GROUP_COMMIT_MICROS_MAX: u64 = 5_000;

/// The minimum interval between clock entries for expiries, microseconds.
const CLOCK_ENTRY_MICROS: u64 = 5_000;

/// The commands that a leader has proposed and not applied yet, entry by entry.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    entries: VecDeque<Proposed>,
    commands: usize,
    /// Group commit no longer waits for the entries up to this index.
    given_up: Index,
    /// The commands of all entries in this term.
    total: u64,
}

/// An entry that is not applied yet.
#[derive(Clone, Copy, Debug)]
struct Proposed {
    index: Index,
    at: Time,
    commands: usize,
}

impl InFlight {
    /// Records an entry with `commands` commands that was appended to the log.
    pub(crate) fn add(&mut self, index: Index, commands: usize, at: Time) {
        self.entries.push_back(Proposed { index, at, commands });
        self.commands += commands;
        self.total += commands as u64;
    }

    /// Removes the entries up to `applied`, and records their commit times in `times`.
    pub(crate) fn complete(&mut self, applied: Index, now: Time, times: &mut Durations) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= applied) {
            if entry.index > self.given_up {
                self.commands -= entry.commands;
            }
            times.record(now.since(entry.at), 1);
        }
    }

    /// Stops group commit from waiting for the current in-flight commands.
    fn give_up(&mut self) {
        self.commands = 0;
        self.given_up = self.entries.back().map_or(self.given_up, |last| last.index);
    }

    /// The number of commands that were proposed in this term.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    /// The number of in-flight commands that group commit waits for.
    pub(crate) fn commands(&self) -> usize {
        self.commands
    }
}

impl Shards {
    /// Proposes one entry per shard for its staged batches, or a clock entry if one is due. Then
    /// confirms the reads of this turn.
    pub(crate) fn propose(&mut self, cx: &mut Context, now: Now) {
        let replicas = self.replicas.summary();
        if !replicas.has_work && replicas.staged == 0 && !replicas.expires {
            return;
        }
        if self.writes_entry_of_lower_node(cx) {
            self.pace.on_entry(now.time);
        }
        let is_batching = replicas.staged > 0 && self.proposal_at(cx, now.time) > now.time;
        if is_batching {
            self.pace.on_delay(replicas.staged, now.time);
        } else if replicas.staged > 0 {
            self.pace.on_proposal(replicas.staged, now.time);
            self.end_group_commit(now.time);
        }
        let is_busy = |it: &Summary| it.has_work || it.staged > 0 || it.expires;
        for shard in self.replicas.shards_of(is_busy) {
            if self.may_propose(shard) {
                self.propose_entry(cx, shard, is_batching, now);
            }
            self.confirm_reads(cx, shard, now);
        }
    }

    /// Whether the next write has an entry of a leader that sets this node's [pace](super::pace).
    fn writes_entry_of_lower_node(&self, cx: &Context) -> bool {
        let leader = |it: &Replica| it.node_of(it.raft.leader()?);
        cx.log_writes.waiting.iter().any(|(shard, write)| {
            !write.entries.is_empty()
                && self.replicas.get(*shard).and_then(leader).is_some_and(|node| node < cx.me)
        })
    }

    /// The latest time at which the staged commands are proposed.
    fn proposal_at(&self, cx: &Context, now: Time) -> Time {
        let Summary { staged, staged_shards, in_flight, has_blocked_reads, .. } =
            self.replicas.summary();
        if has_blocked_reads
            || staged >= FULL_ENTRY.max(staged_shards as usize * FULL_ENTRY_OF_MANY)
        {
            return now;
        }
        if let Some(until) = self.pace.holds_until(staged, now)
            && (in_flight > 0 || !cx.log_writes.is_due())
        {
            until.min(self.proposed_at + GROUP_COMMIT_MICROS_MAX).max(now)
        } else if in_flight > 0 && staged + in_flight >= GROUP_COMMIT_MIN {
            self.group_commit_ends_at().max(now)
        } else {
            now
        }
    }

    /// The end of the group-commit window. The window grows with the number of entries to be made,
    /// as their cost does.
    fn group_commit_ends_at(&self) -> Time {
        let entries = u64::from(self.replicas.summary().staged_shards);
        self.proposed_at
            + (entries * ENTRY_MICROS).clamp(GROUP_COMMIT_MICROS, GROUP_COMMIT_MICROS_MAX)
    }

    /// Ends the group-commit window. If the window timed out, because a majority is slow or gone,
    /// later batches no longer wait for the entries still in flight.
    fn end_group_commit(&mut self, now: Time) {
        if now >= self.group_commit_ends_at() && self.replicas.summary().in_flight > 0 {
            for shard in self.replicas.shards_of(|it| it.in_flight > 0) {
                let replica = self.replicas.get_mut(shard);
                if let Some(lead) = replica.and_then(|replica| replica.lead.as_mut()) {
                    lead.in_flight.give_up();
                }
            }
        }
        self.proposed_at = now;
    }

    /// The time at which the staged commands are proposed: now, unless group commit delays them.
    pub(crate) fn next_entry_at(&self, cx: &Context) -> Time {
        let now = cx.last_now.time;
        match self.replicas.summary().staged {
            0 => Time::NEVER,
            _ => self.proposal_at(cx, now),
        }
    }

    /// Whether a shard needs an entry now, or may need one for an expiry.
    fn may_propose(&self, shard: ShardId) -> bool {
        let Some(replica) = self.replicas.get(shard) else { return false };
        let expires = replica.machine().and_then(Machine::next_expiry_ms).is_some();
        let wanted = |lead: &LeaderState| lead.has_staged() || lead.wants_clock_entry();
        expires || replica.lead.as_ref().is_some_and(wanted)
    }

    fn propose_entry(&mut self, cx: &mut Context, shard: ShardId, is_batching: bool, now: Now) {
        let (clock, level) = (self.shard_clock(cx, shard, now), cx.level);
        let needs_clock_entry =
            self.clock_entry_is_due(shard, clock.map(|clock| clock.clock_ms), now);
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let Some(lead) = &mut replica.lead else { return };
        let State::Serving(machine) = &replica.state else { return };
        let proposes = needs_clock_entry || (lead.has_staged() && !is_batching);
        if proposes {
            let (id, entry) = lead.entry(clock, machine, level);
            let payload = Payload::new(entry);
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
            && !lead.trials.holds_entries()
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

    const SHARD: ShardId = ShardId(1);

    /// Starts a node that has learned that its client's replies are short, so it pipelines deeply.
    fn host() -> Host {
        let mut host = Host::start(None, BTreeMap::new());
        (0..40).for_each(|_| host.ask("SET k 0"));
        host
    }

    #[test]
    fn commands_that_are_given_up_count_no_more() {
        let (mut in_flight, mut times) = (InFlight::default(), Durations::default());
        // The second entry is a clock entry.
        for (index, commands) in [(1, 3), (2, 0), (3, 4)] {
            in_flight.add(Index(index), commands, Time(0));
        }
        in_flight.give_up();
        in_flight.add(Index(4), 5, Time(0));
        let mut left = |applied| {
            in_flight.complete(Index(applied), Time(9), &mut times);
            in_flight.commands()
        };
        assert_eq!([left(1), left(3), left(4)], [5, 5, 0]);
    }

    /// Sends `commands` commands and ends the turn. Returns the last log index and the sequence
    /// number of the turn's write.
    fn after(host: &mut Host, commands: usize) -> (u64, Option<u64>) {
        after_bytes(host, &b"INCR k\r\n".repeat(commands))
    }

    fn after_bytes(host: &mut Host, bytes: &[u8]) -> (u64, Option<u64>) {
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes });
        let write = host.node.end_turn(host.now, &mut Vec::new());
        let replica = host.node.shards.replicas.get(SHARD).expect("the replica exists");
        (replica.raft.last_index().0, write.map(|batch| batch.sequence))
    }

    #[test]
    fn commands_wait_for_the_entry_before_theirs_and_not_for_long() {
        let mut host = host();
        let (first, write) = after(&mut host, 7);
        assert_eq!(after(&mut host, 1).0, first, "the command waits for more");
        assert_eq!(host.node.deadline(), host.now.time + GROUP_COMMIT_MICROS);
        host.now.time = host.now.time + GROUP_COMMIT_MICROS;
        assert_eq!(after(&mut host, 0).0, first + 1);
        assert_eq!(after(&mut host, FULL_ENTRY - 1).0, first + 1);
        assert_eq!(after(&mut host, 1).0, first + 2, "the batch is full");
        assert_eq!(after(&mut host, 1).0, first + 2);
        let written = |sequence| Event::Written { sequence, durable_through: sequence };
        host.node.handle(host.now, written(write.expect("an entry is to be written")));
        let (last, write) = after(&mut host, 0);
        assert_eq!(last, first + 2, "later entries are in flight");
        host.node.handle(host.now, written(write.expect("more entries are to be written")));
        assert_eq!(after(&mut host, 0).0, first + 3, "no entry is in flight");
    }

    /// Regression: one shard without a majority delayed all others by a millisecond per command.
    #[test]
    fn what_was_waited_for_in_vain_is_not_waited_for_again() {
        let mut host = host();
        let (first, _) = after(&mut host, 7);
        assert_eq!(after(&mut host, 1).0, first);
        host.now.time = host.now.time + GROUP_COMMIT_MICROS;
        assert_eq!(after(&mut host, 0).0, first + 1);
        assert_eq!(after(&mut host, 1).0, first + 2);
    }

    /// Regression: a pipelined write and whole-table read delayed the reads of all other clients.
    #[test]
    fn reads_wait_for_no_others_to_come() {
        let mut host = host();
        let (first, _) = after(&mut host, 7);
        assert_eq!(after_bytes(&mut host, b"INCR k\r\nDBSIZE\r\n").0, first + 1);
    }

    #[test]
    fn few_commands_wait_for_nobody() {
        let mut host = host();
        let (first, _) = after(&mut host, 3);
        assert_eq!(after(&mut host, 4).0, first + 1);
        assert_eq!(after(&mut host, 1).0, first + 1);
    }
}
