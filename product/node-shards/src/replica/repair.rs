//! Repairs damaged data on this node's disk from its peers (P3).
//!
//! The Raft core knows which payloads are lost and requests them from peers. This module keeps the
//! replica's record of its lost entries and of an unreadable snapshot. `root/lifecycle.rs` tells
//! the core of both, and `snapshots/` replaces both with an early snapshot.
//!
//! An unreadable file may become readable later, and the peers may have the same fault. So a
//! replica without a state also keeps retrying its own file.

use flotilla_kv::snapshot::Restorer;
use flotilla_raft::{Index, Time};

use crate::replica::{NO_CHUNK, Replica, State};

/// The delay before the first retry, microseconds. Each further delay doubles.
pub const FIRST_PAUSE_MICROS: u64 = 1_000_000;
/// The longest delay between retries, microseconds.
const LONGEST_PAUSE_MICROS: u64 = 8_000_000;

/// The time of the next retry, with exponential backoff.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    /// The time of the next retry; never while none is planned.
    at: Time,
    /// The delay after the next failure, microseconds.
    pause: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { at: Time::NEVER, pause: FIRST_PAUSE_MICROS }
    }
}

impl Backoff {
    /// Schedules the next retry after a failure.
    fn postpone(&mut self, now: Time) {
        self.at = now + self.pause;
        self.pause = LONGEST_PAUSE_MICROS.min(self.pause * 2);
    }
}

impl Replica {
    /// Records the committed entries among those whose payloads the log has lost.
    pub(crate) fn note_lost_entries(&mut self, indexes: &[Index]) {
        let Self { raft, lost_entries, .. } = self;
        // Peers repair the entries that are still to be applied. A snapshot replaces the others.
        lost_entries.extend(indexes.iter().filter(|index| **index <= raft.commit_index()));
        lost_entries.retain(|index| raft.is_only_on_disk(*index));
        lost_entries.sort_unstable();
    }

    /// Handles a snapshot that has become unreadable while its state is in memory. A new snapshot
    /// replaces it as soon as the applied index is higher. A leader proposes an entry for that; a
    /// follower gets one eventually ([`crate::leader::idle_entry`]).
    pub fn on_snapshot_damaged(&mut self, index: Index) {
        if self.snapshot.index != index {
            return;
        }
        self.snapshot_damaged = true;
        // A new snapshot needs a higher index than the damaged one.
        if let Some(lead) = self.lead.as_mut().filter(|_| self.applied == index) {
            lead.request_entry();
        }
    }

    /// Handles an unreadable snapshot: loading stops until another snapshot arrives or the next
    /// retry is due.
    pub(crate) fn lose_state(&mut self, now: Time) {
        // Replace the snapshot even if a retry can read it.
        self.snapshot_damaged = true;
        self.next_attempt.postpone(now);
        // The core hands out the committed entries again, from the snapshot that loads.
        self.queue.clear();
        self.applied = self.snapshot.index;
        // The replica ignores the answers to the reads under way, until a retry begins.
        if let State::Loading { restorer, next, requested, .. } = &mut self.state {
            **restorer = Restorer::new(self.hash_seed);
            *next = NO_CHUNK;
            *requested = 0;
        }
    }

    /// Restarts loading the snapshot that was unreadable, if a retry is due. Returns whether it is.
    pub(crate) fn retry_load_if_due(&mut self, now: Time) -> bool {
        if !self.raft.lacks_state() || now < self.next_attempt.at {
            return false;
        }
        self.next_attempt.at = Time::NEVER;
        if let State::Loading { next, requested, .. } = &mut self.state {
            *next = 0;
            *requested = 0;
        }
        true
    }

    /// The committed entries that were only on disk when they were damaged, ascending.
    pub(crate) fn lost_entries(&self) -> &[Index] {
        &self.lost_entries
    }

    /// The least index of a snapshot that would replace the damaged snapshot or, if that is intact,
    /// cover all lost entries. `None` if neither needs a snapshot.
    pub(crate) fn mending_snapshot(&self) -> Option<Index> {
        let lost = self.lost_entries.last().copied().filter(|last| *last > self.snapshot.index);
        self.snapshot_damaged.then(|| self.snapshot.index.next()).or(lost)
    }
}
