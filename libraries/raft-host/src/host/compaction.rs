//! Decides when the replica shortens its log, and by which kind of file [Thesis §5.1.2, §5.2].
//!
//! The log begins at a file of `snapshot_file.rs`. For a machine in memory that is a snapshot. One
//! is due when the log has outgrown the last, when the last is damaged, for a peer, or to free a
//! full disk.
//!
//! A machine on disk syncs its own files instead, and gets a *checkpoint*: a file that names an
//! index and has no state. A checkpoint normally leaves the last `after_bytes` of the log, so that
//! a member needs no snapshot after a short absence. Such a machine writes a snapshot only for a
//! peer, and soon replaces it with a checkpoint again.
//!
//! `snapshots.rs` asks before each task of the machine, and does the work.
//!
//! Invariants:
//! - One file is written at a time, and each has a higher index than the newest one.
//! - A checkpoint lies below the last applied entry. So a snapshot can follow without a new commit,
//!   which might need the very peer that waits for that snapshot.

use flotilla_raft::{Index, Time};
use flotilla_storage::SnapshotFile;

/// The pause after a snapshot has found the disk full. Each attempt encodes the whole state.
const RETRY_MICROS: u64 = 2_000_000;

/// The kind of the next file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    /// The state at the last applied entry.
    Snapshot,
    /// A note that the machine's files include this entry.
    Checkpoint(Index),
}

/// The file at which the log begins, or will begin once no follower needs the earlier entries.
#[derive(Default)]
pub(super) struct Newest {
    /// 0 without a file.
    pub(super) index: Index,
    pub(super) bytes: u64,
    /// False for a checkpoint.
    pub(super) has_state: bool,
    pub(super) is_damaged: bool,
}

/// The newest file, and the need for another.
#[derive(Default)]
pub(super) struct Compaction {
    is_on_disk: bool,
    newest: Newest,
    /// The bytes written to the log since that file's entry was applied, with their padding.
    /// Entries that were written but not applied by then don't count. Otherwise a replica with a
    /// long backlog would take one snapshot after the other.
    log_bytes: u64,
    /// The index of the next regular checkpoint, and the part of `log_bytes` that it covers.
    planned: Option<(Index, u64)>,
    /// The last capture that has begun, and the part of `log_bytes` that it covers.
    running: Option<(Capture, u64)>,
    /// Whether the whole log should go, regardless of its size.
    is_wanted: bool,
    /// Whether a peer waits for a newer snapshot.
    is_requested: bool,
    /// Whether the last file has found the disk full.
    lacks_room: bool,
    /// A machine on disk keeps its snapshot until this time.
    kept_until: Time,
    /// The earliest start of the next file; [`Time::NEVER`] while one is being written.
    not_before: Time,
}

impl Compaction {
    /// Starts from the file at which the recovered log begins, readable or not.
    pub(super) fn new(is_on_disk: bool, newest: Newest, log_bytes: u64) -> Self {
        Self { is_on_disk, newest, log_bytes, ..Self::default() }
    }

    /// Counts a write to the log.
    pub(super) fn on_frame(&mut self, bytes: usize) {
        self.log_bytes += bytes as u64;
    }

    /// Records the durable file of the last capture, and returns that capture.
    pub(super) fn on_saved(&mut self, file: &SnapshotFile) -> Capture {
        let (capture, covered_bytes) = self.running.take().expect("a file follows its capture");
        let log_bytes = self.log_bytes.saturating_sub(covered_bytes);
        self.replace_newest(file, capture == Capture::Snapshot, log_bytes);
        capture
    }

    /// Records a received snapshot that this replica is going to restore.
    pub(super) fn on_received(&mut self, file: &SnapshotFile) {
        self.replace_newest(file, true, 0);
    }

    fn replace_newest(&mut self, file: &SnapshotFile, has_state: bool, log_bytes: u64) {
        // A received snapshot may have overtaken this replica's own file.
        if file.meta.index <= self.newest.index {
            return;
        }
        self.newest =
            Newest { index: file.meta.index, bytes: file.bytes, has_state, is_damaged: false };
        self.log_bytes = log_bytes;
        self.planned = None;
        self.is_wanted = false;
        self.is_requested &= !has_state;
    }

    /// Records damage in the file at `index`. Only the newest file is replaced.
    pub(super) fn on_damaged(&mut self, index: Index) {
        self.newest.is_damaged |= index == self.newest.index;
    }

    /// Asks to drop all applied entries, as soon as one above the newest file is applied.
    pub(super) fn want(&mut self) {
        self.is_wanted = true;
    }

    /// Asks for a snapshot for a peer.
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Lets a machine on disk keep its newest snapshot until this time.
    pub(super) fn keep_until(&mut self, time: Time) {
        self.kept_until = time;
    }

    /// Returns the capture that begins now, if one is due. The caller must then write its file, and
    /// call [`Compaction::on_finished`]. `after_bytes` is the least size of a log that is worth it.
    pub(super) fn begins(
        &mut self,
        applied: Index,
        after_bytes: u64,
        now: Time,
    ) -> Option<Capture> {
        if applied <= self.newest.index || now < self.not_before {
            return None;
        }
        // A log that is shorter than the snapshot is cheaper to keep than to compact.
        let is_log_long = self.log_bytes > after_bytes.max(self.newest.bytes);
        let snapshot = (Capture::Snapshot, self.log_bytes);
        let (capture, covered_bytes) = if self.is_on_disk {
            if is_log_long {
                self.planned.get_or_insert((applied, self.log_bytes));
            }
            // The checkpoints come first, since a snapshot that does not fit must not block them.
            let checkpoint = self.due_checkpoint(applied.previous(), after_bytes, now);
            checkpoint.or(self.is_requested.then_some(snapshot))?
        } else {
            (is_log_long || self.is_urgent() || self.is_requested).then_some(snapshot)?
        };
        self.not_before = Time::NEVER;
        self.running = Some((capture, covered_bytes));
        Some(capture)
    }

    /// The checkpoint that is due, at `highest` at most, and the part of `log_bytes` that it
    /// covers.
    fn due_checkpoint(
        &self,
        highest: Index,
        after_bytes: u64,
        now: Time,
    ) -> Option<(Capture, u64)> {
        let (index, covered_bytes) = if self.is_urgent() {
            (highest, self.log_bytes)
        } else if let Some((index, bytes)) = self.planned
            && self.log_bytes - bytes > after_bytes
        {
            (index.min(highest), bytes)
        } else if self.has_surplus_snapshot(now) && !self.is_requested {
            (self.newest.index.next().min(highest), 0)
        } else {
            return None;
        };
        (index > self.newest.index).then_some((Capture::Checkpoint(index), covered_bytes))
    }

    /// Lets the next file begin: at once, or after a pause if this one found the disk full.
    pub(super) fn on_finished(&mut self, has_found_room: bool, now: Time) {
        self.not_before = if has_found_room { now } else { now + RETRY_MICROS };
        // A peer that still waits asks again.
        self.is_requested &= has_found_room;
        self.lacks_room = !has_found_room;
    }

    /// Whether a peer waits for a snapshot, and the disk has had room so far.
    pub(super) fn is_preparing(&self) -> bool {
        self.is_requested && !self.lacks_room
    }

    /// Whether the newest file must be replaced, and too few later entries are applied. The caller
    /// must then propose an entry.
    pub(super) fn needs_entry(&self, applied: Index, now: Time) -> bool {
        let is_due = self.newest.is_damaged || self.has_surplus_snapshot(now);
        let entries_needed = if self.is_on_disk { 2 } else { 1 };
        is_due && applied.0 < self.newest.index.0 + entries_needed
    }

    /// Whether all applied entries should leave the log at once.
    fn is_urgent(&self) -> bool {
        self.is_wanted || self.newest.is_damaged
    }

    /// Whether the newest file only repeats the files of a machine on disk.
    fn has_surplus_snapshot(&self, now: Time) -> bool {
        self.is_on_disk && self.newest.has_state && now >= self.kept_until
    }

    /// The index of an intact snapshot that covers `at_least`, if there is one.
    pub(super) fn covering(&self, at_least: Index) -> Option<Index> {
        let Newest { index, has_state, is_damaged, .. } = self.newest;
        (index >= at_least && has_state && !is_damaged).then_some(index)
    }

    pub(super) fn newest(&self) -> Index {
        self.newest.index
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft::SnapshotMeta;

    use super::super::journal::GROUP;
    use super::*;

    fn save(compaction: &mut Compaction, index: u64) {
        compaction.on_finished(true, Time(0));
        compaction.on_saved(&SnapshotFile {
            shard: GROUP,
            meta: SnapshotMeta { index: Index(index), ..SnapshotMeta::default() },
            name: String::new(),
            bytes: 1,
            digest: 0,
            bases: Vec::new(),
        });
    }

    #[test]
    fn writes_during_a_snapshot_count_towards_the_next() {
        let mut compaction = Compaction::new(false, Newest::default(), 101);
        assert_eq!(compaction.begins(Index(1), 100, Time(0)), Some(Capture::Snapshot));
        compaction.on_frame(100);
        save(&mut compaction, 1);
        assert_eq!(compaction.begins(Index(2), 100, Time(0)), None);
        compaction.on_frame(1);
        assert_eq!(compaction.begins(Index(2), 100, Time(0)), Some(Capture::Snapshot));
    }

    #[test]
    fn snapshot_can_follow_a_checkpoint_without_another_commit() {
        let mut compaction = Compaction::new(true, Newest::default(), 0);
        compaction.want();
        let Some(Capture::Checkpoint(index)) = compaction.begins(Index(5), 100, Time(0)) else {
            panic!("a checkpoint is wanted")
        };
        save(&mut compaction, index.0);
        compaction.want();
        compaction.request();
        assert_eq!(compaction.begins(Index(5), 100, Time(0)), Some(Capture::Snapshot));
    }

    #[test]
    fn checkpoint_leaves_the_recent_log_and_serves_no_peer() {
        let mut compaction = Compaction::new(true, Newest::default(), 101);
        assert_eq!(compaction.begins(Index(5), 100, Time(0)), None);
        compaction.on_frame(101);
        assert_eq!(compaction.begins(Index(9), 100, Time(0)), Some(Capture::Checkpoint(Index(5))));
        save(&mut compaction, 5);
        assert_eq!(compaction.covering(Index(5)), None);
    }
}
