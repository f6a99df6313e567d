//! The host's part in applying entries: starts the state's tasks, and passes on their outcomes.
//!
//! `applier.rs` has the queue, and `state.rs` runs the tasks on the machine's thread. The host
//! never waits for that thread. A leader needs its machine only for its own callers, since every
//! replica answers its callers from its own state.

use flotilla_raft::{Entry, Input, Payload};

use super::state::{Applied, Outcome, State, Task};
use super::{Host, Output};
use crate::Failure;

/// A replica with more committed bytes in memory or waiting takes no more commands into its log.
/// That bounds its disk if the group commits faster than this replica applies.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;

impl<M: Send + 'static> Host<M> {
    /// Starts the state's next task, unless one is running: a restore, else a capture for a
    /// snapshot, else the queries and entries that wait.
    pub(super) fn start_task(&mut self) {
        if !self.applier.is_idle() {
            return;
        }
        let durable = self.raft.durable_index();
        let task = if let Some(file) = self.applier.take_snapshot(durable, self.now) {
            Task::Restore(file)
        } else if !self.applier.has_state() {
            return;
        } else if let Some(capture) = self.due_capture() {
            Task::Capture(capture)
        } else {
            let queries = self.reads.take_ready(self.applier.applied());
            let has_callers = !self.proposals.is_empty() || !self.reads.is_empty();
            let is_urgent = has_callers || self.raft.has_backlog();
            let entries = self.applier.take_entries(durable, is_urgent, self.now);
            if queries.is_empty() && entries.is_empty() {
                return;
            }
            let group = self.identity.group.as_ref().map_or(0, |group| group.id);
            Task::Apply { queries, group, entries }
        };
        self.outputs.push(Output::Run(self.applier.start(task)));
    }

    pub(super) fn on_task_done(&mut self, state: Box<State<M>>, outcome: Outcome) {
        self.applier.on_returned(state);
        match outcome {
            Outcome::Apply { entries, result } => self.on_applied(entries, result),
            Outcome::Capture(result) => self.on_captured(result),
            Outcome::Restore { file, result } => self.on_restored(file, result),
        }
    }

    fn on_applied(&mut self, entries: Vec<Entry>, result: Result<Applied, Failure>) {
        let Applied { replies, has_skipped, digest } = match result {
            Ok(applied) => applied,
            Err(Failure::DiskFull(reason)) => {
                log::warn!("{}: waiting for room: {reason}", self.identity.address);
                return self.applier.retry_entries(entries, self.now);
            }
            Err(failure) => return self.fail(failure),
        };
        for (id, replies) in replies {
            self.proposals.on_applied(id, replies.as_ref().map(Payload::bytes));
        }
        // A task that has failed may have stored its changes all the same. The next entries of its
        // batches find the recorded replies.
        if has_skipped {
            self.proposals.repeat_all();
        }
        if let Some(last) = entries.last()
            && self.applier.on_passed(last.index)
        {
            self.step(Input::Applied(last.index));
        }
        if let Some(digest) = digest {
            self.on_own_digest(&digest);
        }
    }

    /// Keeps the core from transferring the leadership because of a slow machine, as long as that
    /// machine holds up no other replica.
    pub(super) fn excuse_slow_machine(&mut self) {
        if !self.is_overloaded() {
            self.raft.report_applying(self.now);
        }
    }

    /// Whether the replica must take no more commands until it has applied some. Never true during
    /// a restore: the leader might compact the refused entries, and send one snapshot after the
    /// other.
    pub(super) fn is_overloaded(&self) -> bool {
        self.raft.committed_log_bytes() > BACKLOG_BYTES_MAX && self.applier.has_state()
    }

    /// Whether the log or the machine waits for room on its disk.
    pub(super) fn is_disk_full(&self) -> bool {
        self.journal.is_full() || self.applier.is_full()
    }

    /// The machine, unless a task has it, or its state is lost or being replaced.
    #[cfg(test)]
    pub(crate) fn machine(&self) -> Option<&M> {
        self.applier.machine()
    }
}
