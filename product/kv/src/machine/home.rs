//! The home's part in a call over several shards (P16).
//!
//! A script, or a command such as `SUNIONSTORE`, needs all its values in one place. The call runs
//! in its home. The other shards lock their keys, and lend their values, which the request carries
//! as dumps. The coordinator's half is `node-coordinator/src/home.rs`.
//!
//! The home stores the lent values beside its own keys, runs the commands in one attempt under an
//! undo log, and removes the lent values again, all in one entry. That entry is the commit of the
//! two-phase commit. The home keeps the changed lent values, the *results*, with its decision until
//! their shards have them.
//!
//! An attempt that fails is rolled back, and [`HomeReply`] tells the coordinator why. A call that
//! needs too much work for the event loop runs again in the next entry, marked as long. The caller
//! has taken the call out of the lock queue, so the call holds locks afterwards only where this
//! table says so:
//!
//! | reply | the call | locks in the home afterwards |
//! |---|---|---|
//! | `Committed` | has run | none |
//! | `Aborted` | was aborted by recovery before it began | none |
//! | `Failed` | has a broken watch, or has reached a limit | none |
//! | `NeedsAllKeys` | needs the whole keyspace | none |
//! | `Busy` | has met a locked key, or an expired lent key under a watch | none |
//! | `Lacks` | needs keys that were not lent | held, on all own keys that it has read |
//! | `Asks` | needs a reply of the client's node, as to `INFO` | none |
//! | none yet | runs again as a long one, or with more memory | a waiting place, deferred to the next entry |
//!
//! `transactions/lock_queue.rs` explains the lock queue and its places.
//!
//! # Invariants
//! - No lent value stays in the table after the call. None reaches this shard's stream of changes:
//!   `execute/effects.rs` records only keys that the shard owns.
//! - A call either commits with all its changes, or changes no key.
//! - A call never commits after recovery has recorded its abort.
//! - A committed result is one that its lender can store.

use std::collections::BTreeSet;

use flotilla_resp::encode;
use flotilla_shard::slot_of;

use super::answers::AnswerSink;
use super::batch::{Execution, REPLY_CACHE_FULL};
use super::groups::{Group, LockRequest, NO_SENDER, bytes_of};
use super::scripts::marked_as_long;
use crate::args::{Args, ArgsBuf};
use crate::entry::ChunkCommand;
use crate::exclusive::scope_of;
use crate::execute::event_loop::without_limit;
use crate::execute::home_call::{HomeCall, HomeReply, ShardDumps, TOO_MUCH};
use crate::execute::lending::{self, LentValue, Loan};
use crate::execute::transaction_commands::watcher_in;
use crate::execute::{MAX_REPLY_BYTES, Verdict, is_paused, require_job, take_work};
use crate::feed::Tag;
use crate::keyspace::{BEFORE_ANY_EXPIRY_MS, TableId};
use crate::level::Gate;
use crate::limits::SHORT_ELEMENTS_MAX;
use crate::scope::Scope;
use crate::scripts::{
    Attempt, ELEMENT_WORK, SHORT_INSTRUCTIONS_MAX, Stop, TOO_MANY_PATTERN_KEYS, is_script,
    pattern_keys,
};
use crate::transactions::{Prepared, QueuedGroup, State};

impl Execution<'_> {
    /// Executes a call whose declared keys in this shard are not locked by others. The call gets no
    /// reply yet if it is queued to run as a long one.
    pub(super) fn compute(
        &mut self,
        group: &Group<'_>,
        call: &HomeCall<'_>,
        request: LockRequest,
        sink: &mut AnswerSink<'_>,
    ) {
        // The entry has its leader's feature level. The coordinator sends a call only once the
        // cluster has the level for calls, but the leader may not know that yet. Every replica
        // raises the level alike.
        self.state.context.level = self.state.context.level.max(Gate::HomeCalls.level());
        if call.is_long && require_job().is_err() {
            return self.pause_before(request, None);
        }
        let reply = self.refusal(&group[0], call).or_else(|| {
            let mut attempt = attempt_of(call, request.clone(), self.state.context.level);
            // Even storing the lent values would hold up the event loop, so the call becomes a long
            // one without a first run.
            if call.is_bulky() && !call.is_long {
                return self.end_without_commit(group, call, attempt, Verdict::Fits, sink);
            }
            // The bytes count against the entry's budget for scripts, like instructions.
            self.state.context.note_script(call.bytes() as u64);
            let mut committed = None;
            self.state.begin_request(call.bytes());
            // The call is not bulky, or a job runs it.
            if !without_limit(|| lent_to(call).all(|value| value.store(self.state, self.clock_ms)))
            {
                attempt.stop = Some((Stop::AtLimit, TOO_MUCH.to_vec()));
            } else if call.is_watched && lent_to(call).any(|value| self.has_expired(value)) {
                // The client may watch that key, and only its lender can tell whether the expiry
                // breaks the watch. The coordinator begins again, and the lender then checks.
                attempt.must_wait = true;
            } else {
                (attempt, committed) = self.attempt_call(call, attempt);
            }
            // The lent values leave the table after a commit and after a rollback. They were stored
            // before the undo log began, so a rollback has not removed them.
            for value in lent_to(call) {
                self.state.keyspace.remove(self.table_of(value), value.key, BEFORE_ANY_EXPIRY_MS);
            }
            let verdict = self.state.end_request();
            if is_paused() {
                self.pause_before(request, None);
                return None;
            }
            committed.or_else(|| self.end_without_commit(group, call, attempt, verdict, sink))
        });
        if let Some(reply) = reply {
            self.reply_to_group(group, |out| reply.write_to(out), sink);
        }
    }

    /// Runs a call's commands in the leader's [trial](super::trial), whose rollback also removes
    /// the lent values.
    /// The trial only measures the work, so it skips the refusals and the commit. The real run
    /// after the verdict goes through `compute`, which has both.
    pub(super) fn try_call(&mut self, call: &HomeCall<'_>, request: LockRequest) {
        if lent_to(call).all(|value| value.store(self.state, self.clock_ms)) {
            self.state.context.attempt =
                Some(Box::new(attempt_of(call, request, self.state.context.level)));
            self.run_commands(call);
        }
    }

    /// The reply to a call that must not begin; `None` if it may.
    fn refusal(&self, command: &ChunkCommand<'_>, call: &HomeCall<'_>) -> Option<HomeReply> {
        let is_broken = |watcher| self.state.keyspace.untouched(watcher, self.clock_ms).is_none();
        let mut reply = Vec::new();
        // Recovery has told the lenders to unlock, so the lent values may be stale.
        if self.state.transactions.outcomes.is_aborted(call.id) {
            return Some(HomeReply::Aborted);
        } else if watcher_in(command.args).is_some_and(is_broken) {
            encode::null(&mut reply);
        } else if self.is_reply_cache_full(command) {
            encode::error(&mut reply, REPLY_CACHE_FULL);
        }
        (!reply.is_empty()).then_some(HomeReply::Failed(reply))
    }

    /// Runs the commands, and either commits them or rolls them back. Returns the attempt, and the
    /// reply if the call is committed.
    fn attempt_call(
        &mut self,
        call: &HomeCall<'_>,
        attempt: Attempt,
    ) -> (Attempt, Option<HomeReply>) {
        // There is one undo log, so a second attempt would lose the first one's rollback.
        assert!(self.state.context.attempt.is_none(), "attempts don't nest");
        let expired: Vec<_> = lent_to(call).filter(|value| self.has_expired(*value)).collect();
        // The call's effects form a unit of their own in the stream of changes.
        self.state.keyspace.end_unit();
        let covers_flushes = true;
        self.state.keyspace.begin_attempt(covers_flushes);
        for value in expired {
            // The call finds this key expired by the home's clock. So the lender must not show the
            // key again, even if the lender's clock is behind. The write and the removal put the
            // key among the results.
            let at = self.table_of(value);
            self.state.keyspace.set(at, value.key, b"", None);
            self.state.keyspace.remove(at, value.key, BEFORE_ANY_EXPIRY_MS);
            self.state.keyspace.emit_event(at, value.key, "expired");
        }
        self.state.context.attempt = Some(Box::new(attempt));
        let replies = self.run_commands(call);
        let mut attempt = *self.state.take_attempt();
        let reply_bytes: usize = replies.iter().map(Vec::len).sum();
        // Replies and results travel in one reply, which the session keeps.
        let fits = |results: &ShardDumps| {
            reply_bytes + results.iter().map(|(_, it)| it.len()).sum::<usize>() <= MAX_REPLY_BYTES
        };
        if !attempt.has_failed() {
            let results = self.changed_values(call).filter(fits);
            if let Some(results) = results.filter(|_| !self.state.context.meter.is_exceeded()) {
                self.state.keyspace.keep_attempt();
                let shards: Vec<u32> = call.dumps.iter().map(|(shard, _)| *shard).collect();
                self.state.keyspace.end_unit_with(Tag::Committed, || call.id.feed_words(&shards));
                let outcomes = &mut self.state.transactions.outcomes;
                // `refusal` has checked that no abort is recorded. If the coordinator dies,
                // recovery delivers the results from here.
                outcomes.commit(call.id, shards, self.clock_ms);
                outcomes.keep_results(call.id, results.clone());
                return (attempt, Some(HomeReply::Committed { replies, results }));
            }
            attempt.stop = Some((Stop::AtLimit, TOO_MUCH.to_vec()));
        }
        self.state.keyspace.undo_attempt();
        (attempt, None)
    }

    /// Runs the commands until the attempt fails, and returns their replies.
    fn run_commands(&mut self, call: &HomeCall<'_>) -> Vec<Vec<u8>> {
        let work_max = self.state.context.script_work + SHORT_INSTRUCTIONS_MAX;
        let mut replies = Vec::with_capacity(call.commands.len());
        let mut bytes = 0;
        for args in call.commands.iter().copied() {
            let mut reply = Vec::new();
            let has_budget = call.is_long || self.state.context.script_work <= work_max;
            let fits = has_budget && self.run_command(args, call.is_long, &mut reply);
            bytes += reply.len();
            replies.push(reply);
            let Some(attempt) = &mut self.state.context.attempt else { break };
            // A long call has the full limits, so there the error is the command's ordinary reply.
            if self.state.context.meter.is_exceeded() {
                attempt.stop = Some(Stop::for_memory());
            } else if !fits && !call.is_long {
                attempt.stop = Some((Stop::IsLong, Vec::new()));
            }
            // A call that lacks keys goes on, so that one run finds the keys of all its commands.
            let goes_on = attempt.is_cross_shard() && attempt.stop.is_none();
            if (attempt.has_failed() && !goes_on) || bytes > MAX_REPLY_BYTES {
                break;
            }
        }
        replies
    }

    /// Runs one command. Returns false if the command has failed at a limit.
    fn run_command(&mut self, args: Args<'_>, is_long: bool, out: &mut Vec<u8>) -> bool {
        let now_ms = self.clock_ms;
        // This resets the thread's counter, so that only this command's elements count.
        take_work();
        // A script checks its keys and its limits itself, and reports to the attempt.
        if is_script(args) {
            let owned = &self.ownership.owned;
            self.state.write(&Scope { slot: None, now_ms, ttl_clock_ms: now_ms, owned }, args, out);
            return true;
        }
        let keys = pattern_keys(self.state, args, now_ms, elements_max(is_long));
        // The search for the keys of `SORT` has reached a limit. The command must not run, since it
        // would take the keys of other shards for absent.
        if keys.is_none() && Gate::BoundedPatternKeys.is_open(self.state.context.level) {
            encode::error(out, TOO_MANY_PATTERN_KEYS);
            self.state.context.note_script(take_work() * ELEMENT_WORK);
            return false;
        }
        // Earlier levels have only the limit on work, whose error the command of a long call gives.
        let Some(keys) = keys else { return is_long && self.write_anywhere(args, true, out) };
        // A key that is locked, or belongs to another shard and was not lent, fails the attempt.
        for key in keys {
            self.state.admit_to_attempt(&self.ownership.owned, args.database(), &key);
        }
        let fits = self.write_anywhere(args, is_long, out);
        self.state.context.note_script(take_work() * ELEMENT_WORK);
        fits
    }

    /// Executes a command on own and lent keys. Returns false at a limit.
    fn write_anywhere(&mut self, args: Args<'_>, is_long: bool, out: &mut Vec<u8>) -> bool {
        let scope = scope_of(args, self.clock_ms);
        self.state.write_within(&scope, args, elements_max(is_long), out)
    }

    /// The lent values that the attempt has written, by lender; `None` if they are too large, or a
    /// lender could not store one.
    fn changed_values(&mut self, call: &HomeCall<'_>) -> Option<ShardDumps> {
        let touched: BTreeSet<_> = self.state.keyspace.touched_by_attempt().collect();
        let mut results = ShardDumps::new();
        for (shard, lent) in &call.dumps {
            let mut dump = Vec::new();
            for value in LentValue::all(lent) {
                let hash = self.state.keyspace.hasher().hash(value.key);
                if touched.contains(&(self.table_of(value), hash)) {
                    // A loan without a limit encodes the value as a dump.
                    let lend = lending::request(value.database, u64::MAX, [value.key].into_iter());
                    let mut reply = Vec::new();
                    self.write_anywhere(lend.as_args(), call.is_long, &mut reply);
                    let Loan::Dump(record) = Loan::read(&reply)? else { return None };
                    // After the commit, the lender could no longer refuse the value.
                    if !LentValue::all(&record).all(LentValue::is_readable) {
                        return None;
                    }
                    self.state.context.note_script(record.len() as u64);
                    dump.extend(record);
                }
                if dump.len() > MAX_REPLY_BYTES {
                    return None;
                }
            }
            results.extend((!dump.is_empty()).then_some((*shard, dump)));
        }
        Some(results)
    }

    /// Returns the reply to a call that was rolled back or has not begun. Returns `None` if the
    /// call is queued instead, to run as a long one in the next entry.
    fn end_without_commit(
        &mut self,
        group: &Group<'_>,
        call: &HomeCall<'_>,
        attempt: Attempt,
        verdict: Verdict,
        sink: &AnswerSink<'_>,
    ) -> Option<HomeReply> {
        let is_cross_shard = attempt.is_cross_shard();
        let needs_trial = attempt.needs_trial;
        let Attempt { place, mut locks, must_wait, needs, others, questions, stop, .. } = attempt;
        if needs.all || locks.whole {
            return Some(HomeReply::NeedsAllKeys);
        }
        // The call has met a locked key that it did not declare. The call holds locks in other
        // shards, so a wait here could deadlock.
        if must_wait {
            return Some(HomeReply::Busy(others.into_iter().collect()));
        }
        // A run that has ended early as too long has not found all missing keys yet. Such a call
        // first runs again as a long one, below.
        if is_cross_shard && !matches!(stop, Some((Stop::IsLong, _))) {
            // The coordinator borrows the missing keys, and calls again. That run must ask for the
            // same keys, so the home locks all that this run has read.
            let keyspace = &self.state.keyspace;
            let own =
                others.iter().filter(|(_, key)| self.ownership.owned.has_key(slot_of(key), key));
            locks.extend(own.map(|(_, key)| keyspace.locked_key(slot_of(key).0, key)));
            let context = self.state.replay_context(self.clock_ms);
            let state =
                State::Holds(Prepared { id: call.id, primary: call.home, context, level: None });
            // The place only holds locks: a decision has no commands to execute here.
            let group = bytes_of(sink.head, NO_SENDER, &Group::new());
            self.state
                .transactions
                .lock_queue_mut()
                .add(place, QueuedGroup { locks, state, group });
            return Some(HomeReply::Lacks(others.into_iter().collect()));
        }
        if let Some(notes) = questions {
            return Some(HomeReply::Asks(notes.questions));
        }
        match verdict {
            Verdict::Refused => return Some(HomeReply::Failed(Stop::for_memory().1)),
            Verdict::Waits => self.note_memory_wait(),
            // The call has failed under the full limits.
            Verdict::Fits if call.is_long && !needs_trial => {
                return Some(HomeReply::Failed(stop.map_or(TOO_MUCH.to_vec(), |(_, error)| error)));
            }
            Verdict::Fits => {}
        }
        // The call runs again as a long one. A long call that has spent its budget of instructions
        // too is suspended for a trial (`trial.rs`).
        let suspend = |args: &Args<'_>| needs_trial.then(|| marked_as_long(*args, true)).flatten();
        let marked: Vec<_> = call.commands.iter().map(suspend).collect();
        let commands = call.commands.iter().zip(&marked);
        let commands =
            commands.map(|(args, marked)| marked.as_ref().map_or(*args, ArgsBuf::as_args));
        let long =
            HomeCall { is_long: true, commands: commands.collect(), ..call.clone() }.to_args();
        let group = [ChunkCommand { args: long.as_args(), ..group[0] }].into_iter().collect();
        let state = State::Waits(Some(call.id));
        let group = bytes_of(sink.head, NO_SENDER, &group);
        self.state.transactions.lock_queue_mut().defer(place, QueuedGroup { locks, state, group });
        // This spends the entry's budget. So later scripts wait too, and none meets these locks.
        self.state.context.note_script(SHORT_INSTRUCTIONS_MAX);
        None
    }

    /// In a lender: stores the values that a committed call has changed in its home. `now_ms` is
    /// the time of the lender's prepare. Returns false if a value is malformed; its key then keeps
    /// the old one.
    pub(super) fn store_results(&mut self, dump: &[u8], now_ms: u64) -> bool {
        // The call has committed, even if this shard's leader does not know its level yet.
        self.state.context.level = self.state.context.level.max(Gate::HomeCalls.level());
        let mut are_stored = true;
        for value in LentValue::all(dump) {
            let clock_ms = self.state.expiry_clock_of(value.database, value.key, now_ms);
            let at = self.table_of(value);
            let is_stored = value.store(self.state, now_ms);
            // The call has written this key, so its watches must break, also if the key was absent
            // before and is absent afterwards. The write and the removal only break them.
            if is_stored && self.state.keyspace.find(at, value.key, clock_ms).is_none() {
                self.state.keyspace.set(at, value.key, b"", None);
                self.state.keyspace.remove(at, value.key, now_ms);
            }
            are_stored &= is_stored;
        }
        are_stored
    }

    /// Whether a stored lent value has expired by this shard's clock.
    fn has_expired(&self, value: LentValue<'_>) -> bool {
        let clock_ms = self.state.expiry_clock_of(value.database, value.key, self.clock_ms);
        let found = self.state.keyspace.find(self.table_of(value), value.key, clock_ms);
        value.exists() && found.is_none()
    }

    fn table_of(&self, value: LentValue<'_>) -> TableId {
        self.state.keyspace.table(slot_of(value.key), value.database)
    }
}

/// The record of a run: its place and locks, and the lent keys, which the run may use like its own.
fn attempt_of(call: &HomeCall<'_>, request: LockRequest, level: u8) -> Attempt {
    let keys = lent_to(call).map(|value| (value.database, value.key.to_vec())).collect();
    Attempt::at_home(level, request.place, request.locks, keys, call.is_long)
}

/// The values that all lenders have sent with a call.
fn lent_to<'a>(call: &HomeCall<'a>) -> impl Iterator<Item = LentValue<'a>> {
    call.dumps.iter().flat_map(|(_, dump)| LentValue::all(dump))
}

/// The most elements that one command of a call may process. A long call has no limit of its own
/// here, only the ordinary limits of commands.
fn elements_max(is_long: bool) -> usize {
    if is_long { usize::MAX } else { SHORT_ELEMENTS_MAX }
}
