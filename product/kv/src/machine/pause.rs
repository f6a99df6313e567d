//! Pauses an entry at the event loop's limit on work, and resumes the entry in a job (P15).
//!
//! Commands [reserve](crate::execute::event_loop) their work before their first change. The first
//! reservation above the limit fails, and the machine keeps its place in the entry:
//!
//! | the entry pauses in | and the job |
//! |---|---|
//! | a lone command, or a transaction without an undo log | goes on with that command |
//! | the commit of a prepared transaction | goes on with that command |
//! | a script, a call over several shards, or a transaction under the undo log | repeats the group, which was rolled back |
//! | a prepare or another dry run | repeats the group, whose replies were taken back |
//!
//! A paused machine may hold half a transaction. The host must not use it before the job.
//!
//! Invariant: state and answers after an entry are the same, wherever the entry has paused.

use std::ops::Range;

use super::Machine;
use super::answers::AnswerSink;
use super::batch::Execution;
use super::groups::{Group, LockRequest};
use super::growth::GrowthLimit;
use super::trial::is_verdict;
use super::two_phase::Decided;
use crate::entry::{Chunk, EntryView, Origin};
use crate::state::Counters;

/// A paused entry.
#[derive(Debug)]
pub(crate) struct Pause {
    pub(super) progress: Progress,
    pub(super) place: Place,
}

/// The part of an entry with batches that is applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) batches: usize,
    /// The commands of those batches.
    pub(super) commands: usize,
    /// The number of expiring keys and the shard's generation before the first command.
    pub(super) expiring_before: u64,
    pub(super) generation_before: u32,
}

/// The place at which an entry has paused.
#[derive(Debug)]
pub(super) enum Place {
    BeforeBatch,
    InBatch(Box<InBatch>),
    /// In a group that has left the lock queue, with the group's stored form.
    InQueue(Vec<u8>, Step),
}

/// A place within a batch.
#[derive(Debug)]
pub(super) struct InBatch {
    /// The positions of the paused group's commands in the batch.
    pub(super) group: Range<usize>,
    pub(super) step: Step,
    pub(super) growth: GrowthLimit,
}

/// The work that is left of a paused group.
#[derive(Debug)]
pub(super) enum Step {
    /// The whole group, with the arguments of `run_group`.
    Run(LockRequest, Option<u8>),
    /// The commands from this position on.
    Execute(usize),
    /// The rest of the transaction that the group commits.
    Commit(Decided),
}

impl Machine {
    /// The origin and the seq of the request in which this entry has paused, or of the script that
    /// the entry repeats. `None` if other work has paused the entry.
    pub fn paused_request(&self, entry: &[u8]) -> Option<(Origin, u64)> {
        let Some(pause) = &self.pause else {
            return is_verdict(entry).then(|| self.long_script())?.map(|script| script.request);
        };
        let (chunk, at) = match &pause.place {
            Place::BeforeBatch => return None,
            Place::InBatch(place) => {
                let view = EntryView::parse_header(entry).ok()?;
                (view.chunks().nth(pause.progress.batches)?, place.group.start)
            }
            Place::InQueue(group, _) => (Chunk::validated(group), 0),
        };
        Some((chunk.head().origin, chunk.commands().nth(at)?.seq))
    }
}

impl Execution<'_> {
    /// Pauses before a group that has changed nothing, or was rolled back.
    pub(super) fn pause_before(&mut self, request: LockRequest, sender: Option<u8>) {
        self.paused = Some(Step::Run(request, sender));
    }

    /// Sets the counters back to those `before` a group, if a job will repeat that group.
    #[inline]
    pub(super) fn rewind_if_repeated(&mut self, before: Counters) {
        if matches!(self.paused, Some(Step::Run(..))) {
            self.state.rewind(before);
        }
    }

    /// Does the rest of a paused group.
    pub(super) fn resume(&mut self, group: &Group<'_>, step: Step, sink: &mut AnswerSink<'_>) {
        match step {
            Step::Run(request, sender) => self.run_group(group, request, sender, sink),
            Step::Execute(first) => self.execute_all(&group[first..].into(), sink),
            Step::Commit(decided) => self.commit_and_reply(group, decided, sink),
        }
        // A group beyond the room of a full shard has kept this flag over the pause.
        self.state.context.is_out_of_memory = false;
        assert!(self.paused.is_none(), "an entry pauses only once");
    }
}

#[cfg(test)]
mod tests;
