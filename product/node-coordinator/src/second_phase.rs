//! The second phase of two-phase commit: sends the decision to the participants (P16).
//!
//! The primary shard's entry has committed the transaction or never will. The protocol presumes
//! abort: a primary shard without a commit record answers "aborted". The phase has up to three
//! rounds, and repeats each round until all asked shards have answered.
//!
//! | round | to | needed if |
//! |---|---|---|
//! | `RESOLVE`: report the outcome | the primary shard | this node does not know the outcome |
//! | `FINISH`: commit or abort, and unlock | the participants | any of them may hold locks |
//! | `CLOSE`: drop the commit record | the primary shard | all participants have the commit |
//!
//! Invariants: no participant gets a decision that the primary shard could contradict; the primary
//! shard keeps its commit record until every participant has acknowledged the commit.
//!
//! The coordinator runs this phase after each attempt, and [recovery](super::recovery) runs it for
//! a coordinator that has failed. Both may run at once, since each request can be repeated.

use flotilla_kv::execute::home_call::{ShardDumps, read_decision};
use flotilla_kv::rare::Branch;
use flotilla_kv::{ArgsBuf, TransactionId};
use flotilla_node_base::event::Notice;
use flotilla_node_requests::commands::Finish;
use flotilla_node_requests::{CoordinatorRequest, RequestKind, ShardReply, commands};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::first_phase::FirstPhase;
use super::work::Class;
use super::{Coordinator, CoordinatorEnv, Outgoing};

/// The delay before a retry to a shard that has not answered, microseconds.
const RETRY_MICROS: u64 = 50_000;

/// The delay of a decision that the simulator holds back.
const FORCED_DELAY_MICROS: u64 = 12_500;

/// Above this many pending decisions, the node stops retrying undelivered aborts. The shards'
/// leaders resolve those transactions themselves.
const PENDING_MAX: usize = 1_000;

/// The outcome of a transaction, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Commit,
    Abort,
    /// Only the primary shard knows.
    Unknown,
}

/// A transaction whose decision must still reach some shards.
#[derive(Debug)]
pub struct SecondPhase {
    id: TransactionId,
    primary: ShardId,
    decision: Decision,
    /// The lent values that a committed call has changed.
    results: ShardDumps,
    /// The shards that have not acknowledged the decision.
    shards: Vec<ShardId>,
    /// Whether a participant resolves the transaction for its own shard only. Other shards
    /// may then still need the primary shard's commit record.
    is_for_participant: bool,
    /// Whether the primary shard has dropped its commit record.
    is_closed: bool,
    /// The shards with a request in flight.
    asked: Vec<ShardId>,
    /// The time of the next retry.
    next_at: Time,
}

impl SecondPhase {
    /// Sends a decision to `shards`, which are all participants that may hold locks.
    pub(super) fn new(
        id: TransactionId,
        primary: ShardId,
        decision: Decision,
        shards: Vec<ShardId>,
    ) -> Self {
        Self {
            id,
            primary,
            decision,
            results: ShardDumps::new(),
            shards,
            is_for_participant: false,
            is_closed: false,
            asked: Vec::new(),
            next_at: Time(0),
        }
    }

    /// Makes a commit carry the values that its call has changed.
    pub(super) fn with_results(self, results: ShardDumps) -> Self {
        assert!(
            results.is_empty() || self.decision == Decision::Commit,
            "only a commit has results"
        );
        Self { results, ..self }
    }

    /// Leaves the first round to the timer, at this time.
    pub(super) fn not_before(self, next_at: Time) -> Self {
        Self { next_at, ..self }
    }

    /// Resolves a transaction for a single participant, whose coordinator has left it prepared.
    pub(super) fn for_participant(id: TransactionId, primary: ShardId, shard: ShardId) -> Self {
        Self { is_for_participant: true, ..Self::new(id, primary, Decision::Unknown, vec![shard]) }
    }

    /// Begins a round: returns its command and the shards to ask, or `None` at the phase's end.
    pub(super) fn next_round(&mut self) -> Option<(ArgsBuf, Vec<ShardId>)> {
        assert!(self.asked.is_empty(), "a round ends before the next one begins");
        let is_committed = self.decision == Decision::Commit;
        let (args, shards) = if self.decision == Decision::Unknown {
            // The primary shard aborts an undecided transaction for good, so its answer is final.
            (commands::resolve(self.id), vec![self.primary])
        } else if !self.shards.is_empty() {
            (Finish { id: self.id, is_committed, results: None }.encode(), self.shards.clone())
        } else if is_committed && !self.is_for_participant && !self.is_closed {
            // All participants have the commit. Any earlier, one of them could still ask the
            // primary shard, find no record, and abort its part.
            (commands::close(self.id), vec![self.primary])
        } else {
            return None;
        };
        self.asked.clone_from(&shards);
        Some((args, shards))
    }

    /// The command that replaces a round's `FINISH` in a shard with changed values. The primary
    /// shard lends no values, so this command never replaces `RESOLVE` or `CLOSE`.
    fn delivery(&self, shard: ShardId) -> Option<ArgsBuf> {
        let (_, dump) = self.results.iter().find(|(owner, _)| *owner == shard.0)?;
        Some(Finish { id: self.id, is_committed: true, results: Some(dump) }.encode())
    }

    /// Handles a shard's acknowledgement, or an error if the shard was unreachable.
    pub(super) fn on_reply(&mut self, reply: ShardReply<'_>, now: Time) {
        assert!(self.asked.contains(&reply.shard), "each reply answers a request of this round");
        self.asked.retain(|shard| *shard != reply.shard);
        if Branch::DecisionRepeated.or(reply.is_error()) {
            // The state stays, so the next round asks this shard again.
            self.next_at = now + RETRY_MICROS;
        } else if self.decision == Decision::Unknown {
            // The primary shard has answered `RESOLVE`.
            let results = read_decision(reply.bytes);
            self.decision = if results.is_some() { Decision::Commit } else { Decision::Abort };
            self.results = results.unwrap_or_default();
        } else if self.shards.is_empty() {
            // The primary shard has answered `CLOSE`.
            self.is_closed = true;
        } else {
            // A participant has answered `FINISH`.
            self.shards.retain(|shard| *shard != reply.shard);
        }
    }

    /// The time of the next round; never while requests are in flight.
    pub(super) fn deadline(&self) -> Time {
        if self.asked.is_empty() { self.next_at } else { Time::NEVER }
    }

    pub(super) fn id(&self) -> TransactionId {
        self.id
    }

    /// Whether a participant resolves the transaction for its own shard.
    pub(super) fn is_for_participant(&self) -> bool {
        self.is_for_participant
    }
}

impl Coordinator {
    /// Ends an attempt: sends its decision, which releases its locks.
    pub(super) fn send_decision(&mut self, env: &mut CoordinatorEnv<'_>, attempt: &FirstPhase) {
        self.begin_second_phase(env, attempt.number(), attempt.second_phase());
    }

    /// Begins the second phase under `number`: the attempt's number or a new one.
    pub(super) fn begin_second_phase(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        second_phase: SecondPhase,
    ) {
        assert!(!self.knows(number), "an attempt ends before its decision leaves, and only once");
        if Branch::DecisionWaits.is_forced() {
            let late = second_phase.not_before(env.facts.last_now.time + FORCED_DELAY_MICROS);
            self.work.insert(number, late);
            return;
        }
        self.work.insert(number, second_phase);
        self.advance_second_phase(env, number);
    }

    /// Begins a second phase's next round, unless one is in progress.
    pub(super) fn advance_second_phase(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) {
        let Some(second_phase) = self.work.get_mut::<SecondPhase>(number) else { return };
        if !second_phase.asked.is_empty() {
            return;
        }
        let Some((args, shards)) = second_phase.next_round() else {
            self.work.remove::<SecondPhase>(number);
            return;
        };
        let deadline = env.facts.request_deadline();
        for shard in shards {
            let args = second_phase.delivery(shard).unwrap_or_else(|| args.clone());
            let bytes = args.as_args().bytes().len();
            // A shard with a full disk accepts only the requests of recovery. These use the log's
            // reserved disk space, which long results must not exhaust.
            let purpose = if second_phase.is_for_participant && self.recovery.try_use_reserve(bytes)
            {
                CoordinatorRequest::Recovery
            } else {
                CoordinatorRequest::Decision
            };
            let requests = [Outgoing::without_slot(purpose, args)];
            env.submit(RequestKind::Write, shard, number, requests, deadline);
        }
    }

    /// Handles a shard's reply in the second phase.
    pub(super) fn on_decision_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let now = env.facts.last_now.time;
        let has_too_many = self.work.numbers(Class::SecondPhase).len() > PENDING_MAX;
        let Some(second_phase) = self.work.get_mut::<SecondPhase>(number) else { return };
        // The shard could not store a value that the committed call has changed.
        if let Some(text) = reply.lost_result() {
            env.io.notice(Notice::Warning(format!("shard {}: {text}", reply.shard)));
        }
        second_phase.on_reply(reply, now);
        // Only an abort may be forgotten. A shard that misses it asks the primary shard, which
        // answers "aborted" without a record.
        if reply.is_error() && second_phase.decision == Decision::Abort && has_too_many {
            self.work.remove::<SecondPhase>(number);
        } else if second_phase.deadline() <= now {
            self.advance_second_phase(env, number);
        }
    }

    /// Retries the shards that were unreachable.
    pub fn retry_second_phases(&mut self, env: &mut CoordinatorEnv<'_>, now: Time) {
        let due = self.work.iter::<SecondPhase>().filter(|(_, phase)| phase.deadline() <= now);
        for number in due.map(|(number, _)| number).collect::<Vec<_>>() {
            self.advance_second_phase(env, number);
        }
    }

    /// When [`Coordinator::retry_second_phases`] next has work to do.
    pub fn next_second_phase_at(&self) -> Time {
        self.work.values::<SecondPhase>().map(SecondPhase::deadline).min().unwrap_or(Time::NEVER)
    }
}
