//! Decides when the replica takes a snapshot [Thesis §5.1.2].
//!
//! A snapshot is due when the log has outgrown the last snapshot, when that snapshot is damaged, or
//! when the host wants one: for a peer, or to free a full disk. `snapshots.rs` asks in each
//! iteration of the host's event loop, and does the work.
//!
//! Invariants: one snapshot is written at a time; each has a higher index than the newest one.

use flotilla_raft::{Index, Time};
use flotilla_storage::SnapshotFile;

/// The pause after a snapshot has found the disk full. Each attempt encodes the whole state.
const RETRY_MICROS: u64 = 2_000_000;

/// The newest snapshot of a state that this replica has had, and the need for another.
#[derive(Default)]
pub(super) struct Compaction {
    /// The index of that snapshot; 0 without one.
    newest: Index,
    /// The size of its file.
    newest_bytes: u64,
    /// The bytes written to the log since that snapshot began, with their padding. Entries that
    /// were written but not applied by then don't count. Otherwise a replica with a long backlog
    /// would take one snapshot after the other.
    log_bytes: u64,
    /// The part of `log_bytes` that was written before the running snapshot began.
    covered_bytes: u64,
    /// Whether the newest snapshot's file is damaged.
    is_damaged: bool,
    /// Whether the next snapshot is due regardless of the log's size.
    is_wanted: bool,
    /// The earliest start of the next snapshot; [`Time::NEVER`] while one is being written.
    not_before: Time,
}

impl Compaction {
    /// Starts from the snapshot at which the recovered log begins, readable or not.
    pub(super) fn new(newest: Index, newest_bytes: u64, log_bytes: u64) -> Self {
        Self { newest, newest_bytes, log_bytes, ..Self::default() }
    }

    /// Counts a write to the log.
    pub(super) fn on_frame(&mut self, bytes: usize) {
        self.log_bytes += bytes as u64;
    }

    /// Records a durable snapshot that this replica has taken.
    pub(super) fn on_saved(&mut self, file: &SnapshotFile) {
        self.replace_newest(file, self.log_bytes - self.covered_bytes);
    }

    /// Records a received snapshot that this replica is going to restore.
    pub(super) fn on_received(&mut self, file: &SnapshotFile) {
        self.replace_newest(file, 0);
    }

    fn replace_newest(&mut self, file: &SnapshotFile, log_bytes: u64) {
        // A received snapshot may have overtaken this replica's own. A newer snapshot ends all
        // reasons for another, but a running job must still block the next.
        if file.meta.index > self.newest {
            let fresh = Self::new(file.meta.index, file.bytes, log_bytes);
            *self = Self { not_before: self.not_before, ..fresh };
        }
    }

    /// Records damage in the snapshot at `index`. Only the newest snapshot is replaced.
    pub(super) fn on_damaged(&mut self, index: Index) {
        self.is_damaged |= index == self.newest;
    }

    /// Asks for a snapshot as soon as an entry above the newest one is applied.
    pub(super) fn want(&mut self) {
        self.is_wanted = true;
    }

    /// Returns whether a snapshot of the state at `applied` begins now. If so, the caller must
    /// write it and then call [`Compaction::on_finished`]. `after_bytes` is the least size of a log
    /// that is worth a snapshot.
    pub(super) fn begins(&mut self, applied: Index, after_bytes: u64, now: Time) -> bool {
        // A log that is shorter than the snapshot is cheaper to keep than to compact.
        let is_log_long = self.log_bytes > after_bytes.max(self.newest_bytes);
        let is_due = is_log_long || self.is_wanted || self.is_damaged;
        if !is_due || applied <= self.newest || now < self.not_before {
            return false;
        }
        self.not_before = Time::NEVER;
        self.covered_bytes = self.log_bytes;
        true
    }

    /// Lets the next snapshot begin: at once, or after a pause if this one found the disk full.
    pub(super) fn on_finished(&mut self, has_found_room: bool, now: Time) {
        self.not_before = if has_found_room { now } else { now + RETRY_MICROS };
    }

    /// Whether the newest snapshot is damaged, and no later entry is applied. Its replacement needs
    /// a higher index, so the caller must propose an entry.
    pub(super) fn needs_entry(&self, applied: Index) -> bool {
        self.is_damaged && applied == self.newest
    }

    /// The index of an intact snapshot that covers `at_least`, if there is one.
    pub(super) fn covering(&self, at_least: Index) -> Option<Index> {
        (self.newest >= at_least && !self.is_damaged).then_some(self.newest)
    }

    pub(super) fn newest(&self) -> Index {
        self.newest
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft::SnapshotMeta;

    use super::super::journal::GROUP;
    use super::*;

    #[test]
    fn writes_during_a_snapshot_count_towards_the_next() {
        let mut compaction = Compaction::new(Index(0), 0, 101);
        assert!(compaction.begins(Index(1), 100, Time(0)));
        compaction.on_frame(100);
        compaction.on_finished(true, Time(0));
        compaction.on_saved(&SnapshotFile {
            shard: GROUP,
            meta: SnapshotMeta { index: Index(1), ..SnapshotMeta::default() },
            name: String::new(),
            bytes: 1,
            digest: 0,
            bases: Vec::new(),
        });
        assert!(!compaction.begins(Index(2), 100, Time(0)));
        compaction.on_frame(1);
        assert!(compaction.begins(Index(2), 100, Time(0)));
    }
}
