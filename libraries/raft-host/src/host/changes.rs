//! The callers' requests for other members or another leader, until a leader has answered them.
//!
//! A change names its goal and not the steps, so repeating it is harmless.
//!
//! This is the asking side, at any member. The host sends each due change to the leader, whose side
//! is `leading.rs`. A *tick* is the host's timer, once in each heartbeat interval.
//!
//! Invariant: a caller gets [`Error::NotApplied`] only if no leader has begun its change.

use std::collections::BTreeMap;

use flotilla_raft::Time;

use super::Reply;
use crate::config::check_addresses;
use crate::{Cause, Error};

/// A change of members fails after this long without progress. The leader reports the progress of
/// new voters, which must copy the state (`catch_up.rs`).
pub(super) const CHANGE_TIMEOUT_MICROS: u64 = 60_000_000;
/// A leader that has not refused an attempt within this time is working on it.
const REFUSAL_MICROS_MAX: u64 = 5_000_000;
/// Changes beyond this number are refused. A leader runs one at a time.
const WAITING_MAX: usize = 16;

/// The goal of a change, by the members' addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Members {
        voters: Vec<String>,
        learners: Vec<String>,
    },
    AddVoter(String),
    /// Never demotes a voter, since a repetition could otherwise undo a later promotion.
    AddLearner(String),
    Remove(String),
    Leader(String),
}

impl Change {
    pub(super) fn addresses(&self) -> Vec<&String> {
        match self {
            Self::Members { voters, learners } => voters.iter().chain(learners).collect(),
            Self::AddVoter(address)
            | Self::AddLearner(address)
            | Self::Remove(address)
            | Self::Leader(address) => vec![address],
        }
    }

    /// Checks the addresses, without a look at the group.
    pub(super) fn check(&self) -> Result<(), Cause> {
        if matches!(self, Self::Members { voters, .. } if voters.is_empty()) {
            return Err(Cause::Invalid("a group needs at least one voter".to_owned()));
        }
        check_addresses(self.addresses()).map_err(Cause::Invalid)
    }
}

/// All waiting changes, by their random ids. A leader recognizes a repeated change by its id.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<u64, Waiting>);

struct Waiting {
    change: Change,
    caller: Reply<()>,
    deadline: Time,
    /// The number of times that the change was sent.
    attempts: u32,
    /// The last refusal after which the change was postponed.
    last_cause: Option<Cause>,
    stage: Stage,
}

#[derive(PartialEq, Eq)]
enum Stage {
    /// The change waits for a reachable leader.
    Due,
    /// The change has waited for the leader's reply since this time.
    Sent(Time),
    /// The next tick repeats the change.
    Postponed,
}

impl Changes {
    /// Queues a change, or refuses it at once. A change of members gets a longer deadline at its
    /// first attempt.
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
        if waiting.attempts == 0 && !matches!(waiting.change, Change::Leader(_)) {
            waiting.deadline = now + CHANGE_TIMEOUT_MICROS;
        }
        waiting.attempts += 1;
        waiting.stage = Stage::Sent(now);
        Some((id, waiting.change.clone()))
    }

    /// Extends the deadline of a change whose new voters have made progress.
    pub(super) fn on_progress(&mut self, id: u64, now: Time) {
        if let Some(waiting) = self.0.get_mut(&id) {
            waiting.deadline = now + CHANGE_TIMEOUT_MICROS;
        }
    }

    /// Handles a leader's reply: answers the caller, or postpones the change if a later attempt may
    /// succeed.
    pub(super) fn on_answer(&mut self, id: u64, result: Result<(), Cause>) {
        let Some(mut waiting) = self.0.remove(&id) else { return };
        let is_temporary = match &result {
            Err(Cause::NoLeader | Cause::Overloaded) => true,
            // A leader gives a new member many rounds to catch up, so that refusal is final. The
            // target of a leadership transfer gets about an election timeout at most.
            Err(Cause::Lagging) => matches!(waiting.change, Change::Leader(_)),
            _ => false,
        };
        let result = match result {
            Err(cause) if is_temporary => {
                waiting.stage = Stage::Postponed;
                waiting.last_cause = Some(cause);
                self.0.insert(id, waiting);
                return;
            }
            // A leader finds a change invalid before its first step. But an earlier attempt may
            // have taken effect.
            Err(cause @ Cause::Invalid(_)) => Err(Error::new(waiting.attempts > 1, cause)),
            // After any other refusal, the change may be half done, as with new learners.
            result => result.map_err(Error::Unknown),
        };
        let _ = waiting.caller.send(result);
    }

    /// Repeats all changes, because their attempts or their answers may have been lost.
    pub(super) fn repeat_all(&mut self) {
        self.0.values_mut().for_each(|waiting| waiting.stage = Stage::Due);
    }

    /// Fails the changes whose deadline is at or before `time`, and repeats the postponed ones.
    /// `obstacle` is the replica's own guess at the cause; [`Cause::Timeout`] if it has none.
    pub(super) fn on_tick(&mut self, time: Time, obstacle: &Cause) {
        for (_, waiting) in self.0.extract_if(.., |_, waiting| waiting.deadline <= time) {
            let cause = match obstacle {
                Cause::Timeout => waiting.cause_of_timeout(),
                obstacle => obstacle.clone(),
            };
            let _ = waiting.caller.send(Err(Error::new(waiting.attempts > 0, cause)));
        }
        for waiting in self.0.values_mut().filter(|waiting| waiting.stage == Stage::Postponed) {
            waiting.stage = Stage::Due;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Waiting {
    /// The reason why a reachable leader has not finished the change by its deadline.
    fn cause_of_timeout(&self) -> Cause {
        let is_accepted =
            matches!(self.stage, Stage::Sent(at) if self.deadline.since(at) > REFUSAL_MICROS_MAX);
        // The refusals of earlier attempts say nothing about one that a leader has accepted.
        if !is_accepted {
            return self.last_cause.clone().unwrap_or(Cause::Timeout);
        }
        match self.change {
            Change::Members { .. } | Change::AddVoter(_) | Change::Leader(_) => Cause::Lagging,
            Change::AddLearner(_) | Change::Remove(_) => Cause::Timeout,
        }
    }
}
