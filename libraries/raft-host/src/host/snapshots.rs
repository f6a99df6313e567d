//! The host's part in taking and restoring snapshots, and in replacing damaged files.
//!
//! `compaction.rs` decides when a snapshot is due. A task captures the state (`state.rs`), and a
//! job writes the file on another thread (`jobs.rs`). The log of [`flotilla_storage`] owns the
//! snapshot files, and may remove one that is not *held*.
//!
//! Invariants: the core hears of a snapshot only once its file is durable and known to the log; a
//! file is held from the core's `Restore` until its task has ended.

use flotilla_raft::{Index, Input, SnapshotMeta};
use flotilla_storage::{Damage, SnapshotFile, StoredSnapshot};

use super::compaction::Capture;
use super::journal::GROUP;
use super::snapshot_file::{Content, RestoreError, UnwrittenSnapshot};
use super::{Host, Job, Output};
use crate::Failure;

/// A machine on disk keeps a snapshot for this many election timeouts after its last use, in which
/// a failed transfer is repeated.
const KEEP_TIMEOUTS: u64 = 10;

impl<M: Send + 'static> Host<M> {
    /// Returns the capture that must begin now, if a snapshot or a checkpoint is due.
    pub(super) fn due_capture(&mut self) -> Option<Capture> {
        if !self.applier.is_in_step() {
            return None;
        }
        self.compaction.begins(self.applier.applied(), self.settings.snapshot_after_bytes, self.now)
    }

    /// Starts the job that writes a captured state.
    pub(super) fn on_captured(&mut self, result: Result<(Index, Content), Failure>) {
        let (index, content) = match result {
            Ok(captured) => captured,
            Err(failure) => return self.on_saved(Err(failure)),
        };
        // A received snapshot has overtaken this one, or the machine has turned out to be ahead.
        if !self.applier.is_in_step() {
            return self.compaction.on_finished(true, self.now);
        }
        let meta = self.raft.snapshot_meta(index);
        let (writer, temporary) = self.journal.log.snapshot_writer(GROUP, meta);
        let draft = UnwrittenSnapshot { writer, temporary, content };
        self.outputs.push(Output::Run(Job::Save(Box::new(draft))));
    }

    /// Handles the end of a snapshot's job. Only a full disk is worth another attempt; any other
    /// error stops the replica.
    pub(super) fn on_saved(&mut self, result: Result<Box<StoredSnapshot>, Failure>) {
        self.compaction.on_finished(result.is_ok(), self.now);
        match result {
            Ok(stored) => {
                let meta = Box::new(stored.file.meta.clone());
                let capture = self.compaction.on_saved(&stored.file);
                self.counters.snapshots_taken += u64::from(capture == Capture::Snapshot);
                self.keep_snapshot();
                self.journal.log.snapshot_durable(*stored);
                self.step(Input::Compact { meta });
            }
            Err(Failure::DiskFull(reason)) => {
                log::warn!("{}: no room for a snapshot: {reason}", self.identity.address);
                // The log frees the files that it only keeps for reuse.
                self.journal.log.give_back();
            }
            Err(failure) => self.fail(failure),
        }
    }

    /// Postpones the time at which a machine on disk gives up its newest snapshot.
    pub(super) fn keep_snapshot(&mut self) {
        self.compaction.keep_until(self.now + KEEP_TIMEOUTS * self.settings.election_micros);
    }

    /// Schedules the restore of a snapshot. The file stays until its task has ended.
    pub(super) fn restore(&mut self, meta: &SnapshotMeta) {
        let file = self.journal.log.snapshot_at(GROUP, meta.index);
        let file = file.expect("the core restores only a snapshot that is durable").clone();
        self.journal.log.hold_snapshot(&file.name);
        self.compaction.on_received(&file);
        if let Some(superseded) = self.applier.on_snapshot(file) {
            self.journal.log.release_snapshot(&superseded.name);
        }
    }

    /// Handles the end of a restore. After a damaged file, the core fetches another snapshot.
    pub(super) fn on_restored(
        &mut self,
        file: Box<SnapshotFile>,
        result: Result<(), RestoreError>,
    ) {
        match result {
            Ok(()) => {
                self.journal.log.release_snapshot(&file.name);
                self.applier.on_passed(file.meta.index);
                // The snapshot may cover waiting batches. Their next entries find the recorded
                // replies.
                self.proposals.repeat_all();
            }
            Err(RestoreError::Damaged(damage)) if self.is_alone() => {
                return self.fail(Failure::Damaged(damage));
            }
            Err(RestoreError::Damaged(damage)) => {
                log::warn!("{}: fetching another snapshot: {damage}", self.identity.address);
                self.journal.log.release_snapshot(&file.name);
                if self.applier.on_damaged_snapshot() {
                    self.step(Input::StateLost);
                }
            }
            Err(RestoreError::Failed(Failure::DiskFull(reason))) => {
                log::warn!("{}: waiting for room: {reason}", self.identity.address);
                if let Some(superseded) = self.applier.retry_snapshot(file, self.now) {
                    self.journal.log.release_snapshot(&superseded.name);
                }
            }
            Err(RestoreError::Failed(failure)) => return self.fail(failure),
        }
        self.is_starting = false;
    }

    /// Replaces the files in which the log has found damage.
    pub(super) fn repair_damage(&mut self) {
        for damage in self.journal.log.take_damage() {
            log::warn!("{}: repairing: {damage}", self.identity.address);
            let text = damage.to_string();
            match damage {
                Damage::Frame { mut entries, .. } => {
                    let indexes = entries.remove(&GROUP).unwrap_or_default();
                    // The core rewrites only entries in memory, and a snapshot replaces the others.
                    if !indexes.is_empty() {
                        self.compaction.want();
                    }
                    self.step(Input::Damaged { indexes });
                    if self.raft.damaged() > 0 && self.is_alone() {
                        return self.fail(Failure::Damaged(text));
                    }
                }
                Damage::Snapshot { file, .. } => self.compaction.on_damaged(file.meta.index),
            }
        }
    }

    /// Proposes an empty batch if the newest snapshot must be replaced. The replacement needs a
    /// higher index, and an idle group has no new entry.
    pub(super) fn make_entry_for_snapshot(&mut self) {
        if self.applier.has_state() && self.compaction.needs_entry(self.applier.applied(), self.now)
        {
            self.proposals.force_entry(self.now);
        }
    }

    /// Whether no other member could supply the copy of a damaged file.
    pub(super) fn is_alone(&self) -> bool {
        self.raft.configuration().members() == [self.raft.id()]
    }
}
