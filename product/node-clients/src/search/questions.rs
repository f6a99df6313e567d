//! The `FT.CURSOR` commands of this node's clients that wait for the holder of their cursor
//! (`cursors.rs`).
//!
//! A *question* is one message to another holder: a peek at the next page, an advance past that
//! page, or a deletion. `node-clients/cursors.rs` sends the question under its number, and
//! continues the command with the answer. Nothing is resent, so a question without an answer ends
//! at its deadline.
//!
//! Invariant: each question is taken exactly once, by its answer or by its deadline.

use std::collections::BTreeMap;

use flotilla_kv::index_catalog::NamedIndex;
use flotilla_node_coordinator::WaitingClient;
use flotilla_raft::Time;

/// The questions without an answer.
#[derive(Debug, Default)]
pub(crate) struct Questions {
    /// The questions with their deadlines, by number. All have the same timeout, so the first one
    /// ends first.
    open: BTreeMap<u64, (Time, Question)>,
    last_number: u64,
}

/// A client's command that waits for an answer.
#[derive(Debug)]
pub(crate) struct Question {
    pub(crate) client: WaitingClient,
    pub(crate) cursor: CursorRef,
    /// The client's reply once the holder has advanced or deleted the cursor; `None` for a peek.
    pub(crate) reply: Option<Vec<u8>>,
}

/// The cursor that a command names.
#[derive(Clone, Debug)]
pub(crate) struct CursorRef {
    pub(crate) id: u64,
    /// The index for which the client has the permissions.
    pub(crate) index: NamedIndex,
}

impl Questions {
    /// Keeps a question until its answer or its deadline. Returns the question's number.
    pub(crate) fn add(&mut self, question: Question, deadline: Time) -> u64 {
        self.last_number += 1;
        self.open.insert(self.last_number, (deadline, question));
        self.last_number
    }

    /// Takes the question with this number; `None` if it has been given up.
    pub(crate) fn take(&mut self, number: u64) -> Option<Question> {
        self.open.remove(&number).map(|(_, question)| question)
    }

    /// Takes a question whose deadline has passed.
    pub(crate) fn take_overdue(&mut self, now: Time) -> Option<Question> {
        if now < self.deadline() {
            return None;
        }
        self.open.pop_first().map(|(_, (_, question))| question)
    }

    #[inline]
    pub(super) fn deadline(&self) -> Time {
        self.open.first_key_value().map_or(Time::NEVER, |(_, (deadline, _))| *deadline)
    }
}
