//! The outcomes and replies of applied commands.
//!
//! [`Machine::apply`](super::Machine::apply) adds to an [`Answers`] of its host, which sends each
//! reply to the command's origin. Answers are no replicated state. A replica collects them only for
//! the origins that it answers, while the session of every replica records the reply.
//!
//! A command that waits for a lock gets its answer from a later entry, so the answers of an entry
//! need not be those of its own commands.

use std::ops::Range;

use crate::entry::{ChunkHead, KEPT_COMMANDS, Origin};

/// The outcomes and replies of the commands of applied entries.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    list: Vec<Answer>,
    pub(super) bytes: Vec<u8>,
    closed_epochs: Vec<(Origin, u64)>,
}

/// The outcome of one command, with the command's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The origin that sent the command.
    pub origin: Origin,
    /// The epoch of the batch that has carried the command. An origin begins a new epoch whenever
    /// it resends its commands.
    pub epoch: u64,
    /// The command's sequence number.
    pub seq: u64,
    /// The command's outcome.
    pub outcome: Outcome,
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Executed, now or by an earlier attempt; [`Answers::reply`] has the RESP3 bytes.
    Reply(Range<usize>),
    /// This copy of the command was not executed, and never will be. The origin may resend the
    /// command in a later epoch.
    Void,
    /// Not executed: the shard does not own the slot at the generation that the command names.
    NotOwner,
    /// Not executed: the origin's node must take an incarnation above this one.
    Refused {
        /// The lowest incarnation that is not fenced off.
        min_incarnation: u64,
    },
}

impl Answers {
    /// The answers, in the order of the commands.
    pub fn iter(&self) -> std::slice::Iter<'_, Answer> {
        self.list.iter()
    }

    /// The reply of one of these answers, as RESP3 bytes; empty if its command has none.
    pub fn reply(&self, answer: &Answer) -> &[u8] {
        match &answer.outcome {
            Outcome::Reply(range) => &self.bytes[range.clone()],
            Outcome::Void | Outcome::NotOwner | Outcome::Refused { .. } => &[],
        }
    }

    /// The bytes of all replies; each outcome names the range of its reply.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The epochs that the shard has closed, since their replies or their new values pile up. Each
    /// origin must resend its unanswered commands in a new epoch.
    pub fn closed_epochs(&self) -> &[(Origin, u64)] {
        &self.closed_epochs
    }

    /// Number of answers.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Whether there are no answers.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Removes all answers and keeps the allocation, up to a limit.
    pub fn clear(&mut self) {
        const KEPT_BYTES: usize = 1 << 20;
        self.list.clear();
        self.list.shrink_to(KEPT_COMMANDS);
        self.closed_epochs.clear();
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
    }
}

impl<'a> IntoIterator for &'a Answers {
    type Item = &'a Answer;
    type IntoIter = std::slice::Iter<'a, Answer>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// Collects the outcomes of a batch's commands, if this replica answers the batch's origin.
/// Commands write their replies into `answers.bytes` in either case, for the session to record.
pub(super) struct AnswerSink<'a> {
    pub(super) answers: &'a mut Answers,
    pub(super) head: &'a ChunkHead,
    is_answered: bool,
    /// The length of `answers.bytes` before this batch.
    start: usize,
}

impl<'a> AnswerSink<'a> {
    pub(super) fn new(answers: &'a mut Answers, head: &'a ChunkHead, is_answered: bool) -> Self {
        let start = answers.bytes.len();
        Self { answers, head, is_answered, start }
    }

    /// Adds a command's outcome. If this replica does not answer the origin, discards all replies
    /// that the batch has written; so the caller must record them first.
    #[inline]
    pub(super) fn report(&mut self, seq: u64, outcome: Outcome) {
        if self.is_answered {
            let ChunkHead { origin, epoch, .. } = *self.head;
            self.answers.list.push(Answer { origin, epoch, seq, outcome });
        } else {
            self.answers.bytes.truncate(self.start);
        }
    }

    /// The lengths of the outcomes and of the replies, for `rewind`.
    pub(super) fn mark(&self) -> (usize, usize) {
        (self.answers.list.len(), self.answers.bytes.len())
    }

    /// Takes back all that was added after a mark.
    pub(super) fn rewind(&mut self, (outcomes, bytes): (usize, usize)) {
        self.answers.list.truncate(outcomes);
        self.answers.bytes.truncate(bytes);
    }

    /// Tells the origin to resend its unanswered commands in a new epoch.
    pub(super) fn report_closed(&mut self, epoch: u64) {
        if self.is_answered {
            self.answers.closed_epochs.push((self.head.origin, epoch));
        }
    }
}
