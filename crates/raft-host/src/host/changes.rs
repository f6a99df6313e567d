//! The callers' requests for other members or another leader, until a leader has answered them.
//!
//! A change names its goal and not the steps, so repeating it is harmless.

use std::collections::BTreeMap;

use flotilla_raft::Time;

use super::Reply;
use crate::config::check_addresses;
use crate::{Cause, Error};

/// A leader may take this long for a change of members, since new members must copy the state.
const CHANGE_TIMEOUT_MICROS: u64 = 60_000_000;
/// Changes beyond this number are refused. A leader runs one at a time.
const WAITING_MAX: usize = 16;

/// The goal of a change, by the members' addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Members { voters: Vec<String>, learners: Vec<String> },
    Leader(String),
}

impl Change {
    pub(super) fn addresses(&self) -> Vec<&String> {
        match self {
            Self::Members { voters, learners } => voters.iter().chain(learners).collect(),
            Self::Leader(address) => vec![address],
        }
    }

    pub(super) fn check(&self) -> Result<(), Cause> {
        if matches!(self, Self::Members { voters, .. } if voters.is_empty()) {
            return Err(Cause::Invalid("a group needs at least one voter".to_owned()));
        }
        check_addresses(self.addresses()).map_err(Cause::Invalid)
    }
}

/// All waiting changes, by ids that are unique in the group.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<u64, Waiting>);

struct Waiting {
    change: Change,
    caller: Reply<()>,
    deadline: Time,
    attempts: u32,
    last_cause: Option<Cause>,
    stage: Stage,
}

#[derive(PartialEq, Eq)]
enum Stage {
    Due,
    Sent,
    /// The next tick repeats the change.
    Postponed,
}

impl Changes {
    pub(super) fn add(&mut self, id: u64, change: Change, caller: Reply<()>, deadline: Time) {
        let checked =
            if self.0.len() < WAITING_MAX { change.check() } else { Err(Cause::Overloaded) };
        if let Err(cause) = checked {
            let _ = caller.send(Err(Error::NotApplied(cause)));
            return;
        }
        let waiting =
            Waiting { change, caller, deadline, attempts: 0, last_cause: None, stage: Stage::Due };
        self.0.insert(id, waiting);
    }

    /// Returns the next change to send to the leader.
    pub(super) fn next_attempt(&mut self, now: Time) -> Option<(u64, Change)> {
        let (&id, waiting) = self.0.iter_mut().find(|(_, waiting)| waiting.stage == Stage::Due)?;
        if waiting.attempts == 0 && matches!(waiting.change, Change::Members { .. }) {
            waiting.deadline = now + CHANGE_TIMEOUT_MICROS;
        }
        waiting.attempts += 1;
        waiting.stage = Stage::Sent;
        Some((id, waiting.change.clone()))
    }

    pub(super) fn on_answer(&mut self, id: u64, result: Result<(), Cause>) {
        let Some(mut waiting) = self.0.remove(&id) else { return };
        let may_pass = match &result {
            Err(Cause::NoLeader | Cause::Overloaded) => true,
            // A leader has waited long for a new member, but not at all for its successor.
            Err(Cause::Lagging) => matches!(waiting.change, Change::Leader(_)),
            _ => false,
        };
        let result = match result {
            Err(cause) if may_pass => {
                waiting.stage = Stage::Postponed;
                waiting.last_cause = Some(cause);
                self.0.insert(id, waiting);
                return;
            }
            // A leader finds a change invalid before its first step.
            Err(cause @ Cause::Invalid(_)) => Err(Error::new(waiting.attempts > 1, cause)),
            result => result.map_err(Error::Unknown),
        };
        let _ = waiting.caller.send(result);
    }

    /// Repeats all changes, because their attempts or their answers may have been lost.
    pub(super) fn repeat_all(&mut self) {
        self.0.values_mut().for_each(|waiting| waiting.stage = Stage::Due);
    }

    /// Fails the changes whose deadline is at or before `time`, and repeats the postponed ones.
    pub(super) fn on_tick(&mut self, time: Time, obstacle: &Cause) {
        for (_, waiting) in self.0.extract_if(.., |_, waiting| waiting.deadline <= time) {
            let cause = waiting.last_cause.filter(|_| *obstacle == Cause::Timeout);
            let cause = cause.unwrap_or_else(|| obstacle.clone());
            let _ = waiting.caller.send(Err(Error::new(waiting.attempts > 0, cause)));
        }
        for waiting in self.0.values_mut().filter(|waiting| waiting.stage == Stage::Postponed) {
            waiting.stage = Stage::Due;
        }
    }
}
