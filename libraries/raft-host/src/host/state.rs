//! The replicated state, and the tasks that run on it, off the replica's task.
//!
//! The *state* is the user's machine and the library's [`Ledger`]. The state moves into a job
//! together with one [`Task`], and returns with that task's [`Outcome`]. So the machine needs no
//! lock, and nothing that it does delays the host. `applier.rs` chooses the tasks.
//!
//! Invariants:
//! - The machine has the state after the ledger's last entry, unless a task has failed.
//! - After a task has found the disk full, the ledger is read again from the machine's records.
//! - The machine gets no entry that its state includes, and none of a version above its own.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicBool;

use flotilla_raft::{Entry, Index, Payload};
use flotilla_storage::{Disk, SnapshotFile};

use super::any_machine::AnyMachine;
use super::batch::BatchId;
use super::compaction::Capture;
use super::control::{Control, Versions};
use super::identity::DiskId;
use super::ledger::{Application, Ledger, Progress};
use super::records::Recorder;
use super::snapshot_file::{Content, RestoreError, restore};
use super::{Query, View};
use crate::Failure;
use crate::error::panic_text;

pub(crate) struct State<M> {
    machine: AnyMachine<M>,
    pub(super) ledger: Ledger,
    /// `None` for a machine in memory.
    recorder: Option<Recorder>,
    /// The highest versions that this replica can apply.
    supported: Versions,
    /// Whether a task has failed since the ledger was read, so that the two parts may differ.
    must_reopen: bool,
}

/// Work for the state.
pub(crate) enum Task<M> {
    /// Run these queries, and then apply these entries. A control entry comes alone.
    Apply { queries: Vec<Query<M>>, group: u64, entries: Vec<Entry> },
    /// Prepare the content of a file at which the log may begin.
    Capture(Capture),
    /// Replace the state with a snapshot.
    Restore(Box<SnapshotFile>),
}

/// The result of the [`Task`] of the same name. Only [`Failure::DiskFull`] is worth a retry.
pub(crate) enum Outcome {
    Apply { entries: Vec<Entry>, result: Result<Applied, Failure> },
    Capture(Result<(Index, Content), Failure>),
    Restore { file: Box<SnapshotFile>, result: Result<(), RestoreError> },
}

/// The results of applied entries.
#[derive(Default)]
pub(crate) struct Applied {
    /// As in [`Progress::replies`].
    pub(super) replies: Vec<(BatchId, Option<Payload>)>,
    /// Whether the state already included some of the entries, whose replies are thus missing.
    pub(super) has_skipped: bool,
    /// The machine's answer to an entry that asks for its digest.
    pub(super) digest: Option<Digest>,
}

/// The digest of a machine's state after the entry at `index`, if the machine offers one.
pub(super) struct Digest {
    pub(super) index: Index,
    pub(super) value: Option<u64>,
}

impl<M> State<M> {
    /// Reads the ledger from the machine's records, which must be those of the directory `disk`.
    pub(super) fn open(
        machine: AnyMachine<M>,
        disk: DiskId,
        supported: Versions,
    ) -> Result<Self, Failure> {
        let recorder = machine.is_on_disk.then(|| Recorder::new(disk));
        let ledger = Ledger::default();
        let mut state = Self { machine, ledger, recorder, supported, must_reopen: true };
        state.reopen()?;
        Ok(state)
    }

    /// Runs a task. Once `is_stopping` is set, a long task ends early with an error.
    pub(super) fn run(
        &mut self,
        task: Task<M>,
        disk: &mut dyn Disk,
        is_stopping: &AtomicBool,
    ) -> Outcome {
        match task {
            Task::Apply { queries, group, entries } => {
                for query in queries {
                    query(Ok(self.view(group)));
                }
                let result = self.apply(&entries, is_stopping);
                Outcome::Apply { entries, result }
            }
            Task::Capture(capture) => Outcome::Capture(self.capture(capture)),
            Task::Restore(file) => {
                let result = self.restore(disk, &file, is_stopping);
                Outcome::Restore { file, result }
            }
        }
    }

    /// Reads the ledger again, if it may differ from the machine's records.
    fn reopen(&mut self) -> Result<(), Failure> {
        let Some(recorder) = self.recorder.as_mut().filter(|_| self.must_reopen) else {
            return Ok(());
        };
        let records = self.machine.methods.open();
        let records = records.map_err(|error| Failure::of_machine("can't open", &error))?;
        let ledger = recorder.read(&records)?;
        self.supported.require(ledger.versions)?;
        if ledger.index < self.ledger.index {
            let lost = self.ledger.index;
            return Err(Failure::StateMachine(format!("has lost entry {lost}: start it again")));
        }
        self.ledger = ledger;
        self.must_reopen = false;
        Ok(())
    }

    fn apply(&mut self, entries: &[Entry], is_stopping: &AtomicBool) -> Result<Applied, Failure> {
        if entries.is_empty() {
            return Ok(Applied::default());
        }
        self.reopen()?;
        let (skipped, entries) =
            entries.split_at(entries.partition_point(|entry| entry.index <= self.ledger.index));
        let mut applied = Applied { has_skipped: !skipped.is_empty(), ..Applied::default() };
        let Some(first) = entries.first() else { return Ok(applied) };
        let control = Control::of(first);
        if let Some(Control::Versions(versions)) = control {
            self.supported.require(versions)?;
        }
        applied.replies = self.apply_new(entries, is_stopping)?;
        if control == Some(Control::Digest) {
            let value = self.machine.methods.digest();
            let value = value.map_err(|error| Failure::of_machine("has no digest", &error))?;
            applied.digest = Some(Digest { index: first.index, value });
        }
        Ok(applied)
    }

    /// Passes the entries that follow the ledger's last one to the machine. A failure names the
    /// entry, since it may return after each restart.
    fn apply_new(
        &mut self,
        entries: &[Entry],
        is_stopping: &AtomicBool,
    ) -> Result<Vec<(BatchId, Option<Payload>)>, Failure> {
        let Ledger { index, term, versions, .. } = self.ledger;
        let mut progress = Progress::default();
        let application = Application {
            entries,
            ledger: &mut self.ledger,
            recorder: self.recorder.as_mut(),
            progress: &mut progress,
            is_stopping,
        };
        let result = catch_unwind(AssertUnwindSafe(|| self.machine.methods.apply(application)));
        let error = match result {
            Ok(Ok(())) if progress.is_complete => return Ok(progress.replies),
            Ok(Ok(())) => Ok(io::Error::other("it has returned before all commands had run")),
            Ok(Err(error)) => Ok(error),
            Err(panic) => Err(panic_text(&*panic)),
        };
        // Only the entries up to here are known to be in the machine's files.
        self.ledger = Ledger { index, term, versions, ..Ledger::default() };
        self.must_reopen = true;
        let entry = progress.running.unwrap_or(index.next());
        Err(match error {
            Ok(error) => Failure::of_machine(&format!("can't apply entry {entry}"), &error),
            Err(panic) => Failure::Aborted(format!("at entry {entry}, the state machine {panic}")),
        })
    }

    /// Returns the index and the content of the file.
    pub(super) fn capture(&mut self, capture: Capture) -> Result<(Index, Content), Failure> {
        self.reopen()?;
        let machine = &mut self.machine.methods;
        match capture {
            Capture::Checkpoint(index) => {
                assert!(index <= self.ledger.index, "a checkpoint is of applied entries");
                machine.sync().map_err(|error| Failure::of_machine("can't sync", &error))?;
                Ok((index, Content::Checkpoint))
            }
            Capture::Snapshot => {
                let state = machine.snapshot();
                let state = state.map_err(|error| Failure::of_machine("no snapshot", &error))?;
                let mut ledger = Vec::new();
                self.ledger.encode(&mut ledger);
                Ok((self.ledger.index, Content::Snapshot { ledger, state }))
            }
        }
    }

    fn restore(
        &mut self,
        disk: &mut dyn Disk,
        file: &SnapshotFile,
        is_stopping: &AtomicBool,
    ) -> Result<(), RestoreError> {
        self.reopen().map_err(RestoreError::Failed)?;
        // The snapshot may only replace damaged entries that a machine on disk has applied before.
        if file.meta.index <= self.ledger.index {
            return Ok(());
        }
        self.must_reopen = true;
        self.ledger = restore(disk, file, is_stopping, |ledger, content| {
            self.supported.require(ledger.versions)?;
            let recorder = self.recorder.as_ref();
            let record = || recorder.expect("a machine on disk has a recorder").full_record(ledger);
            let restored = self.machine.methods.restore(content, &record);
            let action = format!("can't restore {}", file.name);
            restored.map_err(|error| Failure::of_machine(&action, &error))
        })?;
        // The next task reads the records back, which shows that the machine has stored the new
        // one.
        Ok(())
    }

    fn view(&self, group: u64) -> View<'_, M> {
        let Ledger { index, versions, .. } = self.ledger;
        View { machine: self.machine(), applied: index, version: versions.commands, group }
    }

    pub(super) fn machine(&self) -> &M {
        self.machine.methods.machine()
    }

    pub(super) fn is_on_disk(&self) -> bool {
        self.machine.is_on_disk
    }
}
