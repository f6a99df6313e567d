//! The first phase of two-phase commit: the shards lock their keys, and the primary shard decides
//! (P16).
//!
//! The primary shard's log entry is the commit point. `HOLD` is the prepare: a shard locks keys and
//! computes replies, but changes no data. `RUN` makes the primary shard execute its part and record
//! the commit. An attempt has one or more rounds of `HOLD`:
//!
//! | attempt | first round | later rounds | commit |
//! |---|---|---|---|
//! | split by key | secondary shards | none | `RUN` |
//! | on [borrowed](super::at_origin) values | all shards | secondary shards with writes | `RUN` |
//! | at [home](super::home) | shards that lend values | shards with further keys | the call |
//!
//! The first attempt asks the shards in parallel. That can't deadlock: an attempt that is split by
//! key has a timestamp, and waits only for older such attempts (wait-die); any other does not wait.
//! If the shards keep refusing, the coordinator releases all locks, and the next attempt asks one
//! shard at a time, ascending. That attempt waits only in a shard above all those where it holds
//! locks.
//!
//! Invariants: `locked <= asked <= to_lock.len()`; the primary shard is asked to commit only while
//! all locks are held; a decision never changes.
//!
//! [`FirstPhase`] does no IO. Its owner sends the requests that each [`Step`] names, and passes in
//! the replies. However the attempt ends, the owner must begin its [second
//! phase](FirstPhase::second_phase), which releases the locks.

use flotilla_kv::execute::home_call::ShardDumps;
use flotilla_kv::index_catalog::OUTDATED_DROP;
use flotilla_kv::rare::Branch;
use flotilla_kv::{ArgsBuf, TransactionId, WatchCheck};
use flotilla_node_requests::commands::{Hold, Locking, Run, with_timestamp};
use flotilla_node_requests::shard_reply::KEYS_MOVED;
use flotilla_node_requests::{ReplyKind, ShardReply};
use flotilla_shard::ShardId;

use super::second_phase::{Decision, SecondPhase};

/// One attempt of a transaction, up to its decision.
#[derive(Debug)]
pub(super) struct FirstPhase {
    id: TransactionId,
    /// The shard whose log decides.
    primary: ShardId,
    /// The other participants, ascending.
    secondaries: Vec<ShardId>,
    /// The shards that must grant locks in this round, ascending.
    to_lock: Vec<ShardId>,
    /// The number of shards of `to_lock` that were asked, and the number that have granted.
    asked: usize,
    locked: usize,
    /// Shards that certainly did not get the request, and so hold no locks.
    refused: Vec<ShardId>,
    /// Shards that may wait for locked keys are asked one at a time.
    locking: Locking,
    /// The age by which the shards decide whether a parallel attempt may wait.
    timestamp: Option<u64>,
    /// Whether all participants may hold locks, also those that this round has not asked.
    all_may_hold_locks: bool,
    /// The decision if the attempt ended now.
    decision: Decision,
    /// The lent values that a committed call has changed.
    results: ShardDumps,
}

/// The coordinator's next action. After each of the last three steps the attempt is over.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    /// Wait for further replies.
    Wait,
    /// Send [`FirstPhase::hold`] to these shards.
    Lock(Vec<ShardId>),
    /// All locks are held: compute the writes, or send [`FirstPhase::run`] to the primary shard.
    Locked,
    /// The primary shard has committed.
    Committed,
    /// Begin a sequential attempt: another transaction holds a key, or recovery has aborted this
    /// one.
    Retry,
    /// Tell the client that this shard has not locked its keys in time.
    TimedOut(ShardId),
    /// Pass this reply of a shard to the client: an error, or null for a broken watch.
    Failed(&'a [u8]),
}

impl FirstPhase {
    /// An attempt in which each of `shards`, ascending, executes its own commands. The last shard
    /// is the primary shard.
    pub(super) fn split(id: TransactionId, shards: &[ShardId], is_sequential: bool) -> Self {
        let (&primary, secondaries) = shards.split_last().expect("a transaction has a shard");
        // With a single secondary shard the attempt holds no lock while it waits, and can't
        // deadlock.
        let may_wait = is_sequential || secondaries.len() == 1;
        Self::new(id, primary, secondaries.to_vec(), may_wait)
    }

    /// Lets a parallel attempt wait for older ones.
    pub(super) fn with_timestamp(self, timestamp: u64) -> Self {
        Self { timestamp: (self.locking == Locking::Try).then_some(timestamp), ..self }
    }

    /// An attempt that first locks the keys in all of `shards`, ascending.
    pub(super) fn new(
        id: TransactionId,
        primary: ShardId,
        shards: Vec<ShardId>,
        is_sequential: bool,
    ) -> Self {
        assert!(shards.is_sorted_by(|a, b| a < b), "shards are locked in ascending order");
        Self {
            id,
            primary,
            secondaries: shards.iter().copied().filter(|shard| *shard != primary).collect(),
            to_lock: shards,
            asked: 0,
            locked: 0,
            refused: Vec::new(),
            locking: if is_sequential { Locking::Wait } else { Locking::Try },
            timestamp: None,
            all_may_hold_locks: false,
            decision: Decision::Abort,
            results: ShardDumps::new(),
        }
    }

    /// Continues an attempt that has borrowed its values. Only secondary shards with writes
    /// prepare. `adds_keys` says that the writes have keys which the first round has not named.
    pub(super) fn write_back(self, adds_keys: bool, has_writes: impl Fn(ShardId) -> bool) -> Self {
        assert!(self.is_locked(), "writes are computed only from locked values");
        // Otherwise the commit could wait for locks, against the order of shards.
        assert!(self.to_lock.contains(&self.primary), "the primary has granted its locks too");
        let to_lock = self.secondaries.iter().copied().filter(|shard| has_writes(*shard)).collect();
        // A prepare executes the writes, and then restores only the keys that its lock names. So
        // new keys must join the lock. Neither mode waits: if recovery has released the first
        // round's lock, a wait would break the order of shards.
        let locking = if adds_keys { Locking::More } else { Locking::Try };
        Self { to_lock, asked: 0, locked: 0, locking, all_may_hold_locks: true, ..self }
    }

    /// Records that the primary shard gets a request in which it may take locks too. An abort then
    /// goes to all participants.
    pub(super) fn expect_locks_in_primary(&mut self) {
        self.all_may_hold_locks = true;
    }

    /// Whether the primary shard may wait for locked keys: the attempt holds none in a higher
    /// shard.
    pub(super) fn may_primary_wait(&self) -> bool {
        self.secondaries.iter().all(|shard| *shard < self.primary)
    }

    /// Begins a round that locks further keys in `shards`, ascending, without waiting.
    pub(super) fn extend(&mut self, shards: Vec<ShardId>) -> Step<'static> {
        assert!(self.is_locked(), "a round of locks ends before the next one begins");
        assert!(!shards.contains(&self.primary), "the primary is no secondary");
        self.secondaries.extend(&shards);
        self.secondaries.sort_unstable();
        self.secondaries.dedup();
        self.to_lock = shards;
        self.asked = 0;
        self.locked = 0;
        // The attempt may hold locks in a higher shard, so a wait could deadlock.
        self.locking = Locking::More;
        self.advance()
    }

    /// Records that the primary shard has committed a call, with the lent values that have changed.
    pub(super) fn record_commit(&mut self, results: ShardDumps) {
        self.decide(Decision::Commit);
        self.results = results;
    }

    /// Records that the primary shard may have committed a call.
    pub(super) fn record_unknown_outcome(&mut self) {
        self.decide(Decision::Unknown);
    }

    /// Records the outcome of the primary shard's entry.
    fn decide(&mut self, decision: Decision) {
        assert!(self.is_locked(), "the primary decides only after all locks are held");
        assert_eq!(self.decision, Decision::Abort, "an attempt is decided once");
        self.decision = decision;
    }

    /// Returns the first step of a round, or the step after all asked shards have granted.
    pub(super) fn advance(&mut self) -> Step<'static> {
        assert_eq!(self.locked, self.asked, "a shard is asked once all before it have granted");
        if self.is_locked() {
            return Step::Locked;
        }
        let from = self.asked;
        // Two attempts that wait in several shards at once could each hold what the other needs.
        self.asked = if self.locking == Locking::Wait { from + 1 } else { self.to_lock.len() };
        Step::Lock(self.to_lock[from..self.asked].to_vec())
    }

    /// Handles a shard's reply to `HOLD` or `RUN`.
    pub(super) fn on_reply<'a>(&mut self, reply: ShardReply<'a>) -> Step<'a> {
        // The primary shard gets `RUN` only after all replies to `HOLD`.
        let is_of_run = self.is_locked();
        match reply.kind {
            ReplyKind::Ok if is_of_run => {
                self.decide(Decision::Commit);
                Step::Committed
            }
            // Only the simulator forces this branch.
            ReplyKind::Ok if Branch::LockRefused.is_forced() => Step::Retry,
            ReplyKind::Ok => {
                assert!(self.locked < self.asked, "each grant answers a request of this round");
                self.locked += 1;
                if self.locked == self.asked { self.advance() } else { Step::Wait }
            }
            // The entry may still commit, so an abort could undo only the secondary shards' parts.
            ReplyKind::Uncertain if is_of_run => {
                self.decide(Decision::Unknown);
                Step::Failed(reply.bytes)
            }
            // The primary shard was not asked, so nothing can commit.
            ReplyKind::Uncertain => Step::TimedOut(reply.shard),
            // Another transaction holds a key, or recovery has aborted this attempt.
            ReplyKind::Busy | ReplyKind::Aborted => Step::Retry,
            // The request has certainly had no effect.
            ReplyKind::Refused => {
                self.refused.push(reply.shard);
                // The node plans the command again, as after a move of keys.
                Step::Failed(if reply.bytes == OUTDATED_DROP { KEYS_MOVED } else { reply.bytes })
            }
            _ => Step::Failed(reply.bytes),
        }
    }

    /// The second phase that ends this attempt: the decision goes to each shard that may hold
    /// locks.
    pub(super) fn second_phase(&self) -> SecondPhase {
        let shards = if self.all_may_hold_locks {
            let mut shards = self.secondaries.clone();
            // A commit has released the primary shard's locks.
            if !self.is_committed() {
                shards.push(self.primary);
            }
            shards
        } else {
            // A shard that has not answered may hold locks too.
            let asked = self.to_lock[..self.asked].iter().copied();
            asked.filter(|shard| !self.refused.contains(shard)).collect()
        };
        SecondPhase::new(self.id, self.primary, self.decision, shards)
            .with_results(self.results.clone())
    }

    /// The `HOLD` command, which also checks a watch.
    pub(super) fn hold(&self, watch: WatchCheck) -> ArgsBuf {
        self.stamp(
            Hold { id: self.id, primary: self.primary, locking: self.locking, watch }.encode(),
        )
    }

    /// The `RUN` command, which also checks a watch.
    pub(super) fn run(&self, watch: WatchCheck) -> ArgsBuf {
        assert!(self.is_locked(), "the primary commits only after all locks are held");
        self.stamp(Run { id: self.id, watch, secondaries: &self.secondaries }.encode())
    }

    fn stamp(&self, request: ArgsBuf) -> ArgsBuf {
        match self.timestamp {
            Some(timestamp) => with_timestamp(request, timestamp),
            None => request,
        }
    }

    pub(super) fn has_timestamp(&self) -> bool {
        self.timestamp.is_some()
    }

    pub(super) fn id(&self) -> TransactionId {
        self.id
    }

    /// The attempt's number on this node.
    pub(super) fn number(&self) -> u64 {
        self.id.number
    }

    pub(super) fn primary(&self) -> ShardId {
        self.primary
    }

    /// The secondary shards, and then the primary shard.
    pub(super) fn participants(&self) -> impl Iterator<Item = ShardId> {
        self.secondaries.iter().copied().chain([self.primary])
    }

    /// Whether all shards of this round have granted their locks.
    pub(super) fn is_locked(&self) -> bool {
        self.locked == self.to_lock.len()
    }

    /// Whether the attempt would certainly have no effect if it ended now.
    pub(super) fn is_aborted(&self) -> bool {
        self.decision == Decision::Abort
    }

    pub(super) fn is_committed(&self) -> bool {
        self.decision == Decision::Commit
    }
}

#[cfg(test)]
mod tests;
