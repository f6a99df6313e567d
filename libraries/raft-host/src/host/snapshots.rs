//! The host's part in taking and restoring snapshots, and in replacing damaged files.
//!
//! `compaction.rs` decides when a snapshot is due, jobs do the file work on another thread
//! (`jobs.rs`), and `applier.rs` owns the state machine. The log of [`flotilla_storage`] owns the
//! snapshot files, and may remove one that is not *held*.
//!
//! Invariants: the core hears of a snapshot only once its file is durable and known to the log; a
//! file is held from the core's `Restore` until its job has ended.

use flotilla_raft::{Input, SnapshotMeta};
use flotilla_storage::{Damage, SnapshotFile, StoredSnapshot};

use super::journal::GROUP;
use super::sessions::Sessions;
use super::snapshot_file::{RestoreError, UnwrittenSnapshot};
use super::{Host, Job, Output};
use crate::{Failure, StateMachine};

impl<M: StateMachine> Host<M> {
    /// Captures the machine and the table of sessions at the same applied index, and starts the job
    /// that writes them.
    pub(super) fn take_snapshot_if_due(&mut self) {
        let Some((machine, sessions)) = self.applier.state() else { return };
        let applied = self.applier.applied();
        if !self.compaction.begins(applied, self.settings.snapshot_after_bytes, self.now) {
            return;
        }
        let meta = self.raft.snapshot_meta(applied);
        let (writer, temporary) = self.journal.log.snapshot_writer(GROUP, meta);
        let draft = UnwrittenSnapshot {
            writer,
            temporary,
            sessions: sessions.encode(),
            state: machine.snapshot(),
        };
        self.outputs.push(Output::Run(Job::Save(Box::new(draft))));
    }

    /// Handles the end of a snapshot's job. Only a full disk is worth another attempt; any other
    /// error stops the replica.
    pub(super) fn on_saved(&mut self, result: Result<Box<StoredSnapshot>, Failure>) {
        self.compaction.on_finished(result.is_ok(), self.now);
        match result {
            Ok(stored) => {
                let meta = Box::new(stored.file.meta.clone());
                self.compaction.on_saved(&stored.file);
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

    /// Schedules the restore of a received snapshot. The file stays until its job has ended.
    pub(super) fn restore(&mut self, meta: &SnapshotMeta) {
        let file = self.journal.log.snapshot_at(GROUP, meta.index);
        let file = file.expect("the core restores only a snapshot that is durable").clone();
        self.journal.log.hold_snapshot(&file.name);
        self.compaction.on_received(&file);
        if let Some(superseded) = self.applier.on_snapshot(file) {
            self.journal.log.release_snapshot(&superseded.name);
        }
    }

    /// Takes the machine back from a restore. After a damaged file, the core fetches another
    /// snapshot.
    pub(super) fn on_restored(
        &mut self,
        file: &SnapshotFile,
        machine: M,
        result: Result<Sessions, RestoreError>,
    ) {
        self.journal.log.release_snapshot(&file.name);
        let sessions = match result {
            Ok(sessions) => Some(sessions),
            Err(RestoreError::Damaged(error)) => {
                log::warn!("{}: fetching another snapshot: {error}", self.identity.address);
                None
            }
            Err(RestoreError::Fatal(failure)) => return self.fail(failure),
        };
        let is_state_lost = self.applier.on_restored(machine, sessions, file.meta.index);
        if is_state_lost {
            self.step(Input::StateLost);
        }
        // The snapshot may cover waiting batches. Their next entries find the recorded replies.
        self.proposals.repeat_all();
    }

    /// Replaces the files in which the log has found damage, from memory.
    pub(super) fn repair_damage(&mut self) {
        for damage in self.journal.log.take_damage() {
            log::warn!("{}: repairing: {damage}", self.identity.address);
            match damage {
                Damage::Frame { mut entries, .. } => {
                    let indexes = entries.remove(&GROUP).unwrap_or_default();
                    self.step(Input::Damaged { indexes });
                }
                Damage::Snapshot { file, .. } => self.compaction.on_damaged(file.meta.index),
            }
        }
        // A damaged snapshot's replacement needs a higher index, and an idle group has no new
        // entry.
        if self.applier.state().is_some() && self.compaction.needs_entry(self.applier.applied()) {
            self.proposals.force_entry(self.now);
        }
    }
}
