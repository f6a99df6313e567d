//! Applies committed entries to the state machine, and replaces its state with snapshots.
//!
//! Invariant: a read or a snapshot sees the machine only while it has the state at `applied`.
//!
//! The host calls [`Applier::apply`] in each turn. Entries wait in the *backlog* meanwhile. The
//! replicated state is the user's machine and the table of [`Sessions`], which skips repeated
//! batches of commands. A restore moves the machine into a *job* on another thread, and the backlog
//! waits for its return.

use std::collections::VecDeque;

use flotilla_raft::{Entry, EntryKind, Index};
use flotilla_storage::SnapshotFile;

use super::Job;
use super::batch::Header;
use super::proposals::Proposals;
use super::sessions::Sessions;
use crate::StateMachine;

/// A turn applies about this many bytes at most, so that a long backlog delays no heartbeat.
const TURN_BYTES_MAX: usize = 256 << 10;
/// A replica with a longer backlog takes no more commands into its log, which bounds its memory and
/// its disk if the group commits faster than this replica applies.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The replicated state, and the entries that wait for it.
pub(super) struct Applier<M> {
    /// `None` while a job restores the machine.
    machine: Option<M>,
    /// `None` while the machine has no valid state.
    sessions: Option<Sessions>,
    /// The last entry in the machine's state. Of no meaning while the state is lost or being
    /// replaced.
    applied: Index,
    /// The snapshot to restore next. The backlog follows that snapshot.
    next_snapshot: Option<Box<SnapshotFile>>,
    /// The committed entries that are not applied yet, without gaps.
    backlog: VecDeque<Entry>,
    /// The total length of the backlog's payloads.
    backlog_bytes: usize,
}

impl<M: StateMachine> Applier<M> {
    /// Takes a machine with the state at `applied`, or without `sessions` one whose state is lost.
    pub(super) fn new(machine: M, sessions: Option<Sessions>, applied: Index) -> Self {
        Self {
            machine: Some(machine),
            sessions,
            applied,
            next_snapshot: None,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
        }
    }

    /// Queues committed entries. They must follow the backlog, or else the last applied entry or
    /// scheduled snapshot, without a gap.
    pub(super) fn on_committed(&mut self, entries: Vec<Entry>) {
        self.backlog_bytes += entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
        self.backlog.extend(entries);
    }

    /// Schedules a snapshot that covers all waiting entries. Returns a snapshot that was scheduled
    /// earlier and is not needed any more, whose file the caller must release.
    pub(super) fn on_snapshot(&mut self, file: SnapshotFile) -> Option<Box<SnapshotFile>> {
        self.clear_backlog();
        self.sessions = None;
        self.next_snapshot.replace(Box::new(file))
    }

    /// Returns the job that restores the scheduled snapshot, unless another such job is running.
    pub(super) fn next_job(&mut self) -> Option<Job<M>> {
        // The machine leaves only if a snapshot waits, and the snapshot only with the machine.
        self.next_snapshot.as_ref()?;
        Some(Job::Restore { machine: self.machine.take()?, file: self.next_snapshot.take()? })
    }

    /// Takes the machine back from its job, with `sessions` if it has the state at `index`. Returns
    /// whether the state is lost, so that the core must fetch another snapshot.
    pub(super) fn on_restored(
        &mut self,
        machine: M,
        sessions: Option<Sessions>,
        index: Index,
    ) -> bool {
        self.machine = Some(machine);
        // A later snapshot has arrived meanwhile, and the backlog follows that one.
        if self.next_snapshot.is_some() {
            return false;
        }
        if sessions.is_none() {
            // The core emits these entries again, after the next snapshot.
            self.clear_backlog();
        }
        self.applied = index;
        self.sessions = sessions;
        self.sessions.is_none()
    }

    /// Applies some waiting entries, and answers their callers. Returns the last of their indexes,
    /// or `None` if no entry was applied.
    pub(super) fn apply(&mut self, proposals: &mut Proposals) -> Option<Index> {
        let machine = self.machine.as_mut()?;
        let sessions = self.sessions.as_mut()?;
        let before = self.applied;
        let mut bytes = 0;
        while bytes < TURN_BYTES_MAX
            && let Some(entry) = self.backlog.pop_front()
        {
            assert_eq!(entry.index, self.applied.next(), "entries are applied in order");
            self.applied = entry.index;
            bytes += entry.payload.len();
            // The core's own entries, no-ops and configurations, only advance the index. So does a
            // payload that is too short for a header, alike on every replica.
            if entry.kind == EntryKind::Normal
                && let Some((header, commands)) = Header::split(entry.payload.bytes())
            {
                let apply = |command: &[u8]| machine.apply(command);
                proposals
                    .on_applied(header.id, sessions.apply(entry.index, header, commands, apply));
            }
        }
        self.backlog_bytes -= bytes;
        (self.applied > before).then_some(self.applied)
    }

    fn clear_backlog(&mut self) {
        self.backlog.clear();
        self.backlog_bytes = 0;
    }

    /// The state at [`Applier::applied`]; `None` while that state is lost or being replaced.
    pub(super) fn state(&self) -> Option<(&M, &Sessions)> {
        self.machine.as_ref().zip(self.sessions.as_ref())
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    /// Whether the next turn can apply entries without waiting for an event.
    pub(super) fn has_work(&self) -> bool {
        !self.backlog.is_empty() && self.state().is_some()
    }

    /// Whether the replica must take no more commands until it has applied some. Never true during
    /// a restore: the leader might compact the refused entries, and send one snapshot after the
    /// other.
    pub(super) fn is_overloaded(&self) -> bool {
        self.backlog_bytes > BACKLOG_BYTES_MAX && self.state().is_some()
    }
}
