//! Group commit: a leader proposes its staged commands, or a clock entry, at the end of each turn.
//!
//! All staged commands of a shard become one entry. No command waits for later ones: under load the
//! turns get longer, and so do the entries. Commands are left for a later entry only if the entry
//! has reached its size limit, or if the leader holds writes back (`LeaderState::is_held`).
//!
//! Keys expire only by the timestamps of entries, so a shard without writes needs a clock entry
//! (P9). `root/requests.rs` passes each entry to the Raft core.
//!
//! Invariant: a leader proposes only once its term's first entry is applied. Only then does it know
//! the last timestamp, which the next one must not fall below.

use std::collections::VecDeque;

use flotilla_kv::Machine;
use flotilla_node_base::Durations;
use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Index, Payload, ReplicaId, RequestId, Time};
use smallvec::SmallVec;

use crate::disk_full::Shortage;
use crate::growth::Growth;
use crate::leader::LeaderState;
use crate::leader::clock::Clock;
use crate::replica::{Replica, State};
use crate::replicas::{Flags, Replicas};

/// The minimum interval between clock entries for expiries, microseconds. Keys that expire one
/// after the other thus share entries.
const CLOCK_ENTRY_MICROS: u64 = 5_000;
/// The same while the last entry has left expired keys, so that memory returns as fast as clients
/// can fill it.
const PURGING_ENTRY_MICROS: u64 = 1_000;

/// The entries that a leader has proposed and not applied yet.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    /// The index of each entry, the time of its proposal, and whether it has commands.
    entries: VecDeque<(Index, Time, bool)>,
    /// The commands of all entries in this term.
    total: u64,
}

impl InFlight {
    /// Records an entry with `commands` commands that was appended to the log.
    pub(crate) fn add(&mut self, index: Index, commands: usize, at: Time) {
        self.entries.push_back((index, at, commands > 0));
        self.total += commands as u64;
    }

    /// Removes the entries up to `applied`, and records their commit times in `times`.
    pub(crate) fn complete(&mut self, applied: Index, now: Time, times: &mut Durations) {
        while let Some((_, at, _)) = self.entries.pop_front_if(|(index, ..)| *index <= applied) {
            times.record(now.since(at), 1);
        }
    }

    /// The time at which the oldest commands above the index `committed` were proposed.
    pub(crate) fn uncommitted_since(&self, committed: Index) -> Option<Time> {
        let mut entries = self.entries.iter();
        let oldest = entries.find(|(index, _, has_commands)| *has_commands && *index > committed);
        oldest.map(|(_, at, _)| *at)
    }

    /// The number of commands that were proposed in this term.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }
}

/// An entry for the Raft core.
pub(crate) struct Proposal {
    pub(crate) id: RequestId,
    pub(crate) payload: Payload,
    /// The log's last index before the entry.
    pub(crate) before: Index,
    /// The followers that may commit the entry without waiting for the leader's commit index (P36,
    /// `early_replies.rs`).
    pub(crate) early: SmallVec<ReplicaId, 2>,
}

impl Replica {
    /// Builds an entry from the staged batches, or a clock entry; `None` if neither is due. The
    /// caller proposes the entry, and follows with [`Replica::after_propose`].
    #[inline]
    pub(crate) fn next_entry(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        clock: &Clock,
        growth: &Growth,
        now: Now,
    ) -> Option<Proposal> {
        let clock = clock.of_shard(facts, self, now);
        let State::Serving(machine) = &self.state else { return None };
        let grant = self.lead.as_mut()?.grants.next(facts, io, self.shard, machine, now.time);
        let needs_clock_entry = self.clock_entry_is_due(clock.map(|clock| clock.clock_ms), now);
        let room = growth.room_of_batches(self.shard);
        let lead = self.lead.as_mut()?;
        let State::Serving(machine) = &self.state else { return None };
        let proposes = needs_clock_entry || lead.has_staged();
        if !proposes {
            return None;
        }
        assert!(lead.open, "a leader proposes only once its term's first entry is applied");
        let (id, payload) = lead.entry(clock, machine, facts.level, room, grant);
        let before = self.raft.last_index();
        // With read leases, this call also warns the holders of an entry that may wake a client.
        let early = if self.saves_round_trips() || self.raft.configuration().lease > 0 {
            self.early_followers(facts, io, now.time)
        } else {
            SmallVec::new()
        };
        Some(Proposal { id, payload, before, early })
    }

    /// Tells the waiting reads and the `early` followers of the entry, if the Raft core has
    /// appended it after the index `before`.
    #[inline]
    pub(crate) fn after_propose(&mut self, before: Index, early: &[ReplicaId]) {
        let last = self.raft.last_index();
        if last > before
            && let Some(lead) = &mut self.lead
        {
            lead.on_clock_entry(last);
            for follower in early {
                self.raft.commit_early_at(*follower);
            }
        }
    }

    /// Whether the leader needs a clock entry: a read waits for an expiry, or the earliest
    /// expiry has come and no other entry is in flight (P9).
    ///
    /// Records the time if an expiry is the reason, so the caller must then propose. `clock_ms` is
    /// `None` while the shard's clock stands still.
    fn clock_entry_is_due(&mut self, clock_ms: Option<u64>, now: Now) -> bool {
        // An entry in flight advances the clock anyway.
        let quiet = self.applied == self.raft.last_index();
        let expiry_ms = self.machine().and_then(Machine::next_expiry_ms);
        let interval_micros = self.clock_entry_micros();
        let Some(lead) = &mut self.lead else { return false };
        let expired = expiry_ms.zip(clock_ms).is_some_and(|(expiry, clock)| expiry <= clock);
        // No client waits for this entry, so skip it on a full disk.
        let due = quiet
            && expired
            && !lead.trials.blocks_proposals()
            && !lead.grants.hold_proposals()
            // The entry would run deferred scripts, which add to the snapshot's old values.
            && !lead.awaits_snapshot
            && !lead.reads.barriers.hold_writes()
            && lead.shortage == Shortage::None
            && now.time.since(lead.clock_entry_at) >= interval_micros;
        if due {
            lead.clock_entry_at = now.time;
        }
        due || lead.wants_clock_entry()
    }

    /// The minimum interval before the next clock entry for an expiry.
    #[inline]
    fn clock_entry_micros(&self) -> u64 {
        let lags = |it: &Machine| it.next_expiry_ms().is_some_and(|at_ms| at_ms <= it.clock_ms());
        if self.machine().is_some_and(lags) { PURGING_ENTRY_MICROS } else { CLOCK_ENTRY_MICROS }
    }

    /// Whether the shard needs an entry now, or may need one for an expiry.
    #[inline]
    pub(crate) fn may_propose(&self) -> bool {
        let expires = self.machine().and_then(Machine::next_expiry_ms).is_some();
        let wanted = |lead: &LeaderState| lead.has_staged() || lead.wants_clock_entry();
        expires || self.lead.as_ref().is_some_and(wanted)
    }
}

/// The time at which the next expiry may need a clock entry.
pub(crate) fn next_clock_entry_at(facts: &Facts, replicas: &Replicas, clock: &Clock) -> Time {
    if !replicas.summary().has(Flags::EXPIRIES) {
        return Time::NEVER;
    }
    let now = facts.last_now;
    let at = |replica: &Replica| {
        if !replica.is_open() {
            return None;
        }
        let lead = replica.lead.as_ref()?;
        let expiry_ms = replica.machine()?.next_expiry_ms()?;
        let clock_ms = clock.of_shard(facts, replica, now)?.clock_ms;
        // An entry in flight advances the clock anyway, and a full disk gets no entry for expiries.
        if replica.applied != replica.raft.last_index() || lead.shortage != Shortage::None {
            return None;
        }
        // The timer lies at least a millisecond ahead, so that the node does not spin.
        let ahead_ms = expiry_ms.saturating_sub(clock_ms).max(1);
        let at = now.time + ahead_ms.saturating_mul(1_000);
        Some(at.max(lead.clock_entry_at + replica.clock_entry_micros()))
    };
    replicas.values().filter_map(at).min().unwrap_or(Time::NEVER)
}
