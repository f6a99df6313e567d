//! A leader's view of one follower, and the flow control for that follower.
//!
//! | state | sends | transition |
//! |---|---|---|
//! | `Probe` | one append at a time, to find where the logs match | `Matched` up to the probe → `Replicate` |
//! | `Replicate` | pipelined appends, within a window | `Conflict` or a broken link → `Probe` |
//! | `Snapshot` | heartbeats only | the snapshot was delivered → `Probe` |
//!
//! Invariants: `matched < next`; `matched` never decreases within a term, except for a replica that
//! is declared dead. The window and its byte total are part of `Replicate`, so neither can outlive
//! that state.
//!
//! `replication.rs` reports the replies of the leader's term here, and `sending.rs` the appends.
//! Replies may be late, repeated or reordered. The *window* limits the appends that are sent and
//! not yet acknowledged.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use crate::digest::Ages;
use crate::log::Log;
use crate::{Index, ReplicaId, Term, Time};

/// One follower or learner, within one term of one leader.
#[derive(Clone)]
pub(crate) struct Progress {
    pub(crate) id: ReplicaId,
    /// The follower's durable log matches the leader's up to this index
    /// [Raft Figure 2, matchIndex].
    pub(crate) matched: Index,
    /// The next entry to send [Raft Figure 2, nextIndex].
    pub(crate) next: Index,
    /// The newest read round that the follower has answered ([`crate::read`]).
    pub(crate) round: u64,
    /// The time of the last contact in this term, or the start of the term if there was none.
    pub(crate) heard_at: Time,
    /// The time of the last reply from the follower's core, or the start of the term if there was
    /// none. Contact with its host may continue for much longer.
    pub(crate) answered_at: Time,
    /// Whether the follower has replied in this term.
    pub(crate) heard: bool,
    /// Whether the follower has replied, and has rejected no coalesced heartbeat since. Only then
    /// may such a heartbeat replace the leader's own ([`crate::claim`]).
    pub(crate) upholds: bool,
    /// The follower's smoothed append latency, µs; 0 before the first reply.
    pub(crate) pace: u64,
    /// Whether the last send to the follower reached the end of the log.
    pub(crate) had_all: bool,
    /// The latest time at which the follower is sent its deferred entries; `None` if none are
    /// deferred ([`crate::deferred_replication`]).
    pub(crate) owed_at: Option<Time>,
    pub(crate) flow: Flow,
}

/// The state of replication to a follower.
#[derive(Clone)]
pub(crate) enum Flow {
    Probe {
        /// Whether a probe is in flight. Heartbeats repeat the probe.
        paused: bool,
    },
    Replicate {
        /// The unacknowledged appends.
        in_flight: VecDeque<Sent>,
        /// The total bytes of those appends.
        bytes: u64,
    },
    Snapshot {
        /// The index of the newest snapshot at the time of the request. The follower will need the
        /// entries after this index.
        pending: Index,
        /// The follower must reach this index before the log can serve it.
        at_least: Index,
        /// The time of the next attempt; [`Time::NEVER`] while the host is still sending.
        retry_at: Time,
    },
}

/// An append in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sent {
    /// The index of the append's last entry.
    pub(crate) last: Index,
    pub(crate) bytes: u64,
    pub(crate) at: Time,
}

/// The newest latency sample has a weight of one in this number.
const SMOOTHING: u64 = 8;

impl Progress {
    /// Creates the progress of a follower whose log is unknown. The leader's log ends before
    /// `next`.
    pub(crate) fn new(id: ReplicaId, next: Index, now: Time) -> Self {
        Self {
            id,
            matched: Index(0),
            next,
            round: 0,
            heard_at: now,
            answered_at: now,
            heard: false,
            upholds: false,
            pace: 0,
            had_all: false,
            owed_at: None,
            flow: Flow::Probe { paused: false },
        }
    }

    /// Records a reply in this term.
    pub(crate) fn on_heard(&mut self, now: Time, round: u64) {
        self.heard_at = self.heard_at.max(now);
        self.answered_at = now;
        self.heard = true;
        self.upholds = true;
        self.round = self.round.max(round);
    }

    /// Whether the follower has replied in this term and had contact in the last `silence` µs.
    pub(crate) fn is_active(&self, now: Time, silence: u64) -> bool {
        self.heard && now.since(self.heard_at) < silence
    }

    /// Records that the follower matches up to `index`. `start` is the start of the leader's log.
    /// Returns whether `matched` advanced.
    pub(crate) fn on_matched(&mut self, index: Index, start: Index, now: Time) -> bool {
        let has_advanced = index > self.matched;
        self.matched = self.matched.max(index);
        let may_replicate = match &mut self.flow {
            Flow::Replicate { in_flight, bytes } => {
                let mut newest = None;
                while let Some(answered) = in_flight.pop_front_if(|sent| sent.last <= index) {
                    *bytes -= answered.bytes;
                    newest = Some(answered.at);
                }
                if let Some(at) = newest {
                    self.pace = smoothed(self.pace, now.since(at));
                }
                false
            }
            // A late reply to an earlier append does not answer the probe.
            Flow::Probe { .. } => self.matched.next() >= self.next,
            // The log can serve the follower again, whatever happened to the snapshot.
            Flow::Snapshot { at_least, .. } => {
                self.matched > Index(0) && self.matched >= start.max(*at_least)
            }
        };
        if may_replicate {
            self.next = self.matched.next();
            self.flow = Flow::Replicate { in_flight: VecDeque::new(), bytes: 0 };
        }
        // A late reply may acknowledge entries beyond a `next` that was lowered meanwhile.
        self.next = self.next.max(self.matched.next());
        has_advanced
    }

    /// Handles a rejected append: the follower lacks the entry at `prev_index`, and the logs may
    /// still match up to the hint. Ignores stale rejections, since replies may be late or
    /// duplicated.
    pub(crate) fn on_conflict(
        &mut self,
        prev_index: Index,
        hint_index: Index,
        hint_term: Term,
        log: &Log,
    ) {
        let current = match &self.flow {
            Flow::Probe { .. } => prev_index.next() == self.next,
            Flow::Replicate { .. } => prev_index < self.next,
            Flow::Snapshot { .. } => false,
        };
        if !current || prev_index <= self.matched {
            return;
        }
        // The search must go back by at least one entry. The follower's entries up to the hint have
        // at most the hint's term, so the leader's entries of later terms can't match.
        let limit = hint_index.min(prev_index.previous());
        // Below the start nothing is known: the next append will turn out to need a snapshot.
        let agree = match log.last_at_most(limit, hint_term) {
            Some(position) => position.index,
            None => log.start().index.previous(),
        };
        self.probe_from(agree.min(limit).next());
    }

    /// Falls back to probing at `next`, but never at or below `matched`.
    pub(crate) fn probe_from(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.flow = Flow::Probe { paused: false };
    }

    /// Handles a broken link. Appends in flight may be lost, so the leader sends only heartbeats
    /// until the follower replies.
    pub(crate) fn on_link_broken(&mut self) {
        if !matches!(self.flow, Flow::Snapshot { .. }) {
            // A probe keeps its `next`, which is the state of the search.
            if matches!(self.flow, Flow::Replicate { .. }) {
                self.next = self.matched.next();
            }
            self.flow = Flow::Probe { paused: true };
        }
    }

    /// Handles a reconnect. Appends in flight on the old link are lost, and a probe may be sent.
    pub(crate) fn on_link_restored(&mut self) {
        self.on_link_broken();
        if let Flow::Probe { paused } = &mut self.flow {
            *paused = false;
        }
    }

    /// Clears the deferred send if the follower was already sent all entries up to `last`. Returns
    /// whether nothing is left to send.
    pub(crate) fn settle_if_told(&mut self, last: Index) -> bool {
        let is_told = matches!(self.flow, Flow::Replicate { .. }) && self.next > last;
        if is_told {
            self.owed_at = None;
            self.had_all = true;
        }
        is_told
    }

    /// Whether another append may be sent, given the limits. An empty window always takes one
    /// append, so no limit can stop replication.
    pub(crate) fn has_room(&self, messages_max: usize, bytes_max: usize) -> bool {
        match &self.flow {
            Flow::Probe { paused } => !paused,
            Flow::Replicate { in_flight, bytes } => {
                in_flight.is_empty()
                    || (in_flight.len() < messages_max && *bytes < bytes_max as u64)
            }
            Flow::Snapshot { .. } => false,
        }
    }

    /// Records that entries up to `last`, totalling `sent_bytes`, were sent.
    pub(crate) fn on_sent(&mut self, last: Index, sent_bytes: u64, now: Time) {
        match &mut self.flow {
            Flow::Probe { paused } => *paused = true,
            Flow::Replicate { in_flight, bytes } => {
                in_flight.push_back(Sent { last, bytes: sent_bytes, at: now });
                *bytes += sent_bytes;
                self.next = last.next();
            }
            Flow::Snapshot { .. } => {}
        }
    }

    /// Hashes the state that determines what the leader sends and counts.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self {
            id,
            matched,
            next,
            round,
            heard_at,
            answered_at: _,
            heard,
            upholds,
            pace,
            had_all,
            owed_at,
            flow,
        } = self;
        (ages.if_deferring(*pace), had_all, owed_at.map(|at| ages.until(at))).hash(hasher);
        (id, matched, next, round, heard, upholds, ages.since(*heard_at)).hash(hasher);
        match flow {
            Flow::Probe { paused } => (0, paused).hash(hasher),
            Flow::Replicate { in_flight, bytes: _ } => {
                (1, in_flight.len()).hash(hasher);
                for Sent { last, bytes, at } in in_flight {
                    (last, bytes, ages.if_deferring(ages.exactly(*at))).hash(hasher);
                }
            }
            Flow::Snapshot { pending, at_least, retry_at } => {
                (2, pending, at_least, ages.until(*retry_at)).hash(hasher);
            }
        }
    }

    /// Panics unless the invariants of this module hold for a leader whose log ends at `last`.
    pub(crate) fn check(&self, last: Index, messages_max: usize) {
        assert!(self.matched < self.next, "matched entries are not sent again");
        assert!(self.matched <= last, "no follower matches beyond the leader's log");
        assert!(self.next <= last.next(), "only entries of the log are sent");
        let Flow::Replicate { in_flight, bytes } = &self.flow else { return };
        assert!(in_flight.len() <= messages_max, "the window has a limit");
        let mut before = self.matched;
        for sent in in_flight {
            assert!(sent.last > before, "appends in flight ascend above the matched index");
            before = sent.last;
        }
        assert!(before < self.next, "appends in flight end before the next index");
        let sum = in_flight.iter().map(|sent| sent.bytes).sum::<u64>();
        assert!(sum == *bytes, "the bytes in flight are those of the messages");
    }

    /// The follower needs no entry up to this index.
    pub(crate) fn floor(&self) -> Index {
        match self.flow {
            Flow::Snapshot { pending, .. } => pending,
            Flow::Probe { .. } | Flow::Replicate { .. } => self.matched,
        }
    }
}

/// An exponential moving average. A `usual` of 0 means that there is no sample yet.
fn smoothed(usual: u64, newest: u64) -> u64 {
    if usual == 0 { newest } else { (usual * (SMOOTHING - 1) + newest) / SMOOTHING }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Position;
    use crate::{Entry, EntryKind, HardState, Payload};

    fn snapshot(at_least: u64) -> Progress {
        let mut progress = Progress::new(ReplicaId(7), Index(1), Time(0));
        let (pending, at_least) = (Index(9), Index(at_least));
        progress.flow = Flow::Snapshot { pending, at_least, retry_at: Time::NEVER };
        progress
    }

    /// A follower that needs a snapshot may get the missing entries another way. The log then
    /// suffices.
    #[test]
    fn a_snapshot_is_not_waited_for_once_the_log_suffices() {
        let replicates = |at_least, matched, start| {
            let mut progress = snapshot(at_least);
            progress.on_matched(Index(matched), Index(start), Time(0));
            matches!(progress.flow, Flow::Replicate { .. })
        };
        assert!(replicates(3, 3, 1) && replicates(3, 4, 4));
        assert!(!replicates(3, 2, 1) && !replicates(3, 3, 4));
        assert!(!replicates(0, 0, 0), "an answer of nothing is none");
        assert!(replicates(0, 1, 0));
    }

    /// A conflict counts only if it answers a current append above the index known to match.
    #[test]
    fn late_conflicts_are_ignored() {
        let start = Position { index: Index(0), term: Term(0) };
        let mut log = Log::new(HardState::default(), start, alloc::vec::Vec::new());
        for index in 1..=9 {
            let (index, term, kind) = (Index(index), Term(1), EntryKind::Normal);
            log.append(Entry { index, term, kind, payload: Payload::default() });
        }
        let next_after = |replicates: bool, matched, next, prev: u64| {
            let mut progress = Progress::new(ReplicaId(7), Index(next), Time(0));
            progress.on_matched(Index(matched), Index(0), Time(0));
            progress.next = Index(next);
            if replicates {
                let in_flight = VecDeque::new();
                progress.flow = Flow::Replicate { in_flight, bytes: 0 };
            }
            progress.on_conflict(Index(prev), Index(0), Term(0), &log);
            progress.next.0
        };
        assert_eq!(next_after(false, 0, 6, 5), 1, "of the probe");
        assert_eq!(next_after(false, 0, 6, 4), 6, "of an earlier probe");
        assert_eq!(next_after(true, 0, 6, 5), 1);
        assert_eq!(next_after(true, 0, 6, 6), 6, "of what was never sent");
        assert_eq!(next_after(true, 3, 6, 3), 6, "of what agrees");
        assert_eq!(next_after(true, 3, 6, 4), 4);
    }
}
