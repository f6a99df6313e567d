//! Queues the work for the replicated state, which runs one task at a time (`state.rs`).
//!
//! Committed entries wait in the *backlog* while a task runs, and then share the next one. The core
//! keeps the backlog short, and leaves further entries on disk. `applying.rs` passes the tasks and
//! their outcomes between this queue and the rest of the host.
//!
//! Invariants:
//! - A query or a capture runs only while the machine has the state at `applied`.
//! - A machine on disk gets only entries and snapshots that are durable in this replica's log. So
//!   no crash leaves its files ahead of the log.

use std::collections::VecDeque;

use flotilla_raft::{Entry, Index, Time};
use flotilla_storage::SnapshotFile;

use super::Job;
use super::control::{Control, Versions};
use super::state::{State, Task};

/// A task takes no further entry once it has this many, or this many bytes. Its callers get their
/// replies only at its end, and queries wait for it.
const TASK_ENTRIES_MAX: usize = 64;
const TASK_BYTES_MAX: usize = 256 << 10;
/// While no caller waits, tasks begin at most this often. Waking the machine's thread costs more
/// than a hundred simple commands, and a machine on disk commits a transaction for each task.
const PERIOD_MICROS: u64 = 10_000;
/// The pause after the machine has found its disk full.
const RETRY_MICROS: u64 = 1_000_000;

/// The replicated state, and the work that waits for it.
pub(super) struct Applier<M> {
    /// `None` while a task runs.
    state: Option<Box<State<M>>>,
    is_on_disk: bool,
    /// False while the machine's state is lost or being replaced.
    has_state: bool,
    /// The last entry in the machine's state, and the group's versions there, as of the last task.
    applied: Index,
    versions: Versions,
    /// The last entry that the machine has got from the core. Below `applied` only while a machine
    /// on disk skips entries that it had applied before.
    passed: Index,
    /// The snapshot to restore next. The backlog follows that snapshot.
    next_snapshot: Option<Box<SnapshotFile>>,
    /// The committed entries that wait for a task, without gaps.
    backlog: VecDeque<Entry>,
    /// Until this time, entries for which no caller waits collect in the backlog.
    collects_until: Time,
    /// The time of the next attempt, from a task that has found the disk full until one succeeds.
    retry_at: Option<Time>,
}

impl<M> Applier<M> {
    /// Takes a state for which the core emits the entries after `passed`. A state that ends before
    /// `passed` counts as lost, until a snapshot replaces it.
    pub(super) fn new(state: State<M>, passed: Index) -> Self {
        Self {
            is_on_disk: state.is_on_disk(),
            has_state: state.ledger.index >= passed,
            applied: state.ledger.index,
            versions: state.ledger.versions,
            state: Some(Box::new(state)),
            passed,
            next_snapshot: None,
            backlog: VecDeque::new(),
            collects_until: Time(0),
            retry_at: None,
        }
    }

    /// Queues committed entries. They must follow the earlier ones, or else the scheduled snapshot,
    /// without a gap.
    pub(super) fn on_committed(&mut self, entries: Vec<Entry>) {
        self.backlog.extend(entries);
    }

    /// Schedules a snapshot that covers all waiting entries. Returns a snapshot that was scheduled
    /// earlier and is not needed any more, whose file the caller must release.
    pub(super) fn on_snapshot(&mut self, file: SnapshotFile) -> Option<Box<SnapshotFile>> {
        self.backlog.clear();
        self.has_state = false;
        self.next_snapshot.replace(Box::new(file))
    }

    /// Takes the scheduled snapshot, if it may be restored now. The log is durable up to `durable`.
    pub(super) fn take_snapshot(&mut self, durable: Index, now: Time) -> Option<Box<SnapshotFile>> {
        let limit = self.limit(durable, now);
        self.next_snapshot.take_if(|file| file.meta.index <= limit)
    }

    /// Takes the entries for the next task, perhaps none. The log is durable up to `durable`.
    pub(super) fn take_entries(
        &mut self,
        durable: Index,
        is_urgent: bool,
        now: Time,
    ) -> Vec<Entry> {
        if !is_urgent && now < self.collects_until {
            return Vec::new();
        }
        let limit = self.limit(durable, now);
        let mut count = 0;
        let mut bytes = 0;
        for entry in self.backlog.iter().take(TASK_ENTRIES_MAX) {
            let is_control = Control::of(entry).is_some();
            if entry.index > limit || bytes >= TASK_BYTES_MAX || (is_control && count > 0) {
                break;
            }
            count += 1;
            bytes += entry.payload.len();
            if is_control {
                break;
            }
        }
        if count > 0 && count == self.backlog.len() {
            self.collects_until = now + PERIOD_MICROS;
        }
        self.backlog.drain(..count).collect()
    }

    /// Moves the state into a job. Panics unless the applier is idle.
    pub(super) fn start(&mut self, task: Task<M>) -> Job<M> {
        Job::Machine(self.state.take().expect("one task runs at a time"), task)
    }

    /// Takes the state back from its job.
    pub(super) fn on_returned(&mut self, state: Box<State<M>>) {
        self.applied = state.ledger.index;
        self.versions = state.ledger.versions;
        self.state = Some(state);
    }

    /// Records that the machine has the entry or the snapshot at `index`. Returns false if a later
    /// snapshot has been scheduled meanwhile.
    pub(super) fn on_passed(&mut self, index: Index) -> bool {
        self.retry_at = None;
        if self.next_snapshot.is_some() {
            return false;
        }
        assert!(index <= self.applied, "the state includes all that it has got");
        self.passed = index;
        self.has_state = true;
        true
    }

    /// Puts back the entries of a task that has found the disk full.
    pub(super) fn retry_entries(&mut self, entries: Vec<Entry>, now: Time) {
        self.retry_at = Some(now + RETRY_MICROS);
        if self.next_snapshot.is_none() {
            entries.into_iter().rev().for_each(|entry| self.backlog.push_front(entry));
        }
    }

    /// Schedules a snapshot again whose restore has found the disk full. Returns the snapshot if a
    /// later one has been scheduled meanwhile; the caller must then release its file.
    pub(super) fn retry_snapshot(
        &mut self,
        file: Box<SnapshotFile>,
        now: Time,
    ) -> Option<Box<SnapshotFile>> {
        self.retry_at = Some(now + RETRY_MICROS);
        if self.next_snapshot.is_some() {
            return Some(file);
        }
        self.next_snapshot.replace(file)
    }

    /// Records that a restore has met damage. Returns whether the core must fetch another snapshot.
    pub(super) fn on_damaged_snapshot(&mut self) -> bool {
        // A replica that reports a full disk would get no snapshot.
        self.retry_at = None;
        if self.next_snapshot.is_some() {
            return false;
        }
        // The core emits these entries again, after the next snapshot.
        self.backlog.clear();
        true
    }

    /// The highest index that the machine may get now.
    fn limit(&self, durable: Index, now: Time) -> Index {
        if self.retry_at.is_some_and(|retry_at| now < retry_at) {
            Index(0)
        } else if self.is_on_disk {
            durable
        } else {
            Index(u64::MAX)
        }
    }

    /// The machine, unless a task has it, or its state is lost or being replaced.
    #[cfg(test)]
    pub(super) fn machine(&self) -> Option<&M> {
        self.state.as_ref().filter(|_| self.has_state).map(|state| state.machine())
    }

    /// The time at which collected entries are due.
    pub(super) fn deadline(&self, now: Time) -> Time {
        let collects = !self.backlog.is_empty() && now < self.collects_until;
        if collects { self.collects_until } else { Time::NEVER }
    }

    /// Whether no task runs.
    pub(super) fn is_idle(&self) -> bool {
        self.state.is_some()
    }

    /// Whether the machine has the state at [`Applier::applied`], or at a later entry.
    pub(super) fn has_state(&self) -> bool {
        self.has_state
    }

    /// Whether the core knows all entries in the machine's state, and so can describe a snapshot.
    pub(super) fn is_in_step(&self) -> bool {
        self.has_state && self.passed == self.applied
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    pub(super) fn versions(&self) -> Versions {
        self.versions
    }

    /// Whether the machine waits for room on its disk.
    pub(super) fn is_full(&self) -> bool {
        self.retry_at.is_some()
    }
}
