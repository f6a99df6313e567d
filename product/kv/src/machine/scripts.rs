//! Client scripts that run in one shard: they are log commands, and every replica runs them (P16).
//!
//! [`super::groups`] calls this for a command group with a script, one call or a whole `MULTI`,
//! once the declared keys are unlocked. A script may use further keys, so the group runs in an
//! attempt under an undo log ([`Attempt`]). An attempt that fails is rolled back:
//!
//! | the group | and then |
//! |---|---|
//! | uses a locked key | waits for that key in the lock queue, if it has not waited before |
//! | uses a locked key, and has had a place before | gets a reply that lists the keys, so that its node locks them first |
//! | needs keys of other shards, or a source that the shard lacks | gets a reply that lists the missing input |
//! | needs a reply of the client's node, as to `INFO` | gets a reply that lists the questions |
//! | is long: too much work for the event loop | is deferred to the next entry, and marked so that the host applies that entry as a job |
//! | needs more memory than its entry grants | is deferred as a long one, or gets `OOM` ([`super::metered`]) |
//! | reaches another limit | gets the error, or is suspended for a [trial](super::trial) |
//!
//! Below feature level 2 no script counts as long, and a limit undoes nothing. Entries of those
//! levels must replay as they ran.
//!
//! The scripts of an entry share a budget of instructions. Scripts beyond the budget are deferred,
//! and so are the commands queued behind them. All limits count instructions and elements, never
//! time, so the replicas agree.
//!
//! Invariant: the session records a group's replies only once the attempt's outcome is known. A
//! deferred or waiting group has none, and so can run again.

use super::metered::argument_bytes;
use crate::execute::{Verdict, is_paused, require_job};
use flotilla_resp::encode;
use smallvec::SmallVec;

use super::answers::{AnswerSink, Outcome};
use super::batch::{Execution, REPLY_CACHE_FULL, scope_of};
use super::groups::{Group, LockRequest, NO_SENDER, bytes_of};
use crate::args::{Args, ArgsBuf};
use crate::entry::ChunkCommand;
use crate::execute::home_call::is_home_call;
use crate::level::Gate;
use crate::limits::SHORT_ELEMENTS_MAX;
use crate::scripts::{
    Attempt, INSTRUCTIONS_MAX, Named, SHORT_INSTRUCTIONS_MAX, ScriptCall, ScriptSetting, Stop,
    is_long, is_script, level_of_call,
};
use crate::session::Position;
use crate::transactions::{LockSet, QueuedGroup, State};

impl Execution<'_> {
    /// Whether a group must wait for the next entry: the group is a call over several shards or
    /// contains a script, and this entry has used up its script budget.
    pub(super) fn is_deferred(&self, group: &Group<'_>) -> bool {
        let budget = if Gate::ScriptBudgets.is_open(self.state.context.level) {
            SHORT_INSTRUCTIONS_MAX
        } else {
            INSTRUCTIONS_MAX
        };
        self.state.context.script_work >= budget
            && (has_scripts(group) || is_home_call(group[0].args))
    }

    /// Executes a group with scripts atomically. A newly arrived group that needs locked keys waits
    /// for them; `sender` is the connection of such a group. Without a `request`, every key is
    /// available.
    pub(super) fn try_scripts(
        &mut self,
        group: &Group<'_>,
        request: Option<LockRequest>,
        sender: Option<u8>,
        sink: &mut AnswerSink<'_>,
    ) {
        let is_here = |command: &ChunkCommand<'_>| {
            scope_of(self.ownership, command.slot, command.generation, self.clock_ms).is_some()
        };
        // The origin routes the group again, so no part of it may have run.
        if !group.iter().all(is_here) {
            return group.iter().for_each(|command| sink.report(command.seq, Outcome::NotOwner));
        }
        // In a shard that owns all keys and has no locks, no key can be unavailable.
        let checks_keys = self.state.lock_queue().is_some() || !self.ownership.owned.is_full();
        // The entry has its leader's feature level. A call may need a higher one, which the cluster
        // has reached although the leader does not know that yet. The calls are in the log, so
        // every replica raises the level alike.
        let level = calls(group).map(level_of_call).fold(self.state.context.level, u8::max);
        if Gate::ScriptSettings.is_open(level) {
            self.state.context.level = level;
        }
        let has_locks = request.is_some();
        let without_locks =
            || LockRequest { place: self.state.next_place(), locks: LockSet::default() };
        let LockRequest { place, mut locks } = request.unwrap_or_else(without_locks);
        let complete = |this: &Self, locks: &mut LockSet, sink: &AnswerSink<'_>| {
            if !has_locks {
                *locks = this.locks_of(group, sender.unwrap_or(NO_SENDER), sink);
            }
        };
        // Such a script has no low limit, and may have no undo log.
        if !Gate::ScriptBudgets.is_open(level) && require_job().is_err() {
            complete(self, &mut locks, sink);
            return self.pause_before(LockRequest { place, locks }, sender);
        }
        // The attempt adds the locked keys that it meets.
        let declared = self.state.lock_queue().map(|_| locks.clone());
        // There is one undo log, so a second attempt would lose the first one's rollback.
        assert!(self.state.context.attempt.is_none(), "attempts don't nest");
        self.state.context.attempt = Some(Box::new(Attempt::new(level, checks_keys, place, locks)));
        // Without checks of keys, and below the level of budgets, nothing can fail the attempt
        // after its first command. Such an attempt needs no undo log.
        if checks_keys || Gate::ScriptBudgets.is_open(level) {
            self.state.keyspace.begin_attempt(Gate::ScriptBudgets.is_open(level));
        }
        let start = sink.answers.bytes.len();
        self.state.begin_request(argument_bytes(group));
        let ends = self.execute_unrecorded(group, level, sink);
        let mut attempt = self.state.take_attempt();
        if let Some(ends) = ends {
            self.state.keyspace.keep_attempt();
            self.state.end_request();
            return self.record_all(group, start, &ends, sink);
        }
        self.state.keyspace.undo_attempt();
        sink.answers.bytes.truncate(start);
        complete(self, &mut attempt.locks, sink);
        if is_paused() {
            self.state.end_request();
            self.state.context.has_checked_scripts = true;
            let locks = declared.unwrap_or(attempt.locks);
            return self.pause_before(LockRequest { place, locks }, sender);
        }
        self.postpone_or_refuse(group, *attempt, sender, sink);
    }

    /// Queues a group whose attempt was rolled back, or tells its origin why it did not run.
    fn postpone_or_refuse(
        &mut self,
        group: &Group<'_>,
        attempt: Attempt,
        sender: Option<u8>,
        sink: &mut AnswerSink<'_>,
    ) {
        let awaits_memory = self.state.end_request() == Verdict::Waits;
        let lacks_input = attempt.lacks_input();
        let needs_trial = attempt.needs_trial;
        let Attempt { place, locks, must_wait, mut needs, others, questions, stop, .. } = attempt;
        let state = State::Waits(None);
        // `locks` has gained the locked keys that the scripts have met. Only a new group, which has
        // a `sender`, may wait for them. Its place in the lock queue is the last one. An older
        // place waits only for earlier ones, and a later place may hold such a key.
        if let Some(sender) = sender.filter(|_| must_wait && !lacks_input) {
            let group = bytes_of(sink.head, sender, group);
            self.state
                .transactions
                .lock_queue_mut()
                .add(place, QueuedGroup { locks, state, group });
        } else if lacks_input || must_wait {
            // The origin's coordinator repeats the call, and locks these keys first.
            needs.all |= locks.whole && must_wait;
            needs.keys.extend(others);
            self.reply_to_group(group, |out| needs.write_to(out), sink);
        } else if let Some(notes) = questions {
            // The notes carry the questions, around a null in place of the script's reply.
            self.reply_to_group(group, |out| notes.write_around(b"_\r\n", out), sink);
        } else if let Some((Stop::AtLimit, error)) = stop.filter(|_| !needs_trial && !awaits_memory)
        {
            self.reply_to_group(group, |out| out.extend_from_slice(&error), sink);
        } else {
            if awaits_memory {
                self.note_memory_wait();
            }
            // The group is long, or needs a trial or more memory. The group keeps its place, so no
            // command on its keys or from its connection overtakes it.
            let marked: Vec<Option<ArgsBuf>> =
                group.iter().map(|it| marked_as_long(it.args, needs_trial)).collect();
            let long = group.iter().zip(&marked).map(|(command, marked)| ChunkCommand {
                args: marked.as_ref().map_or(command.args, ArgsBuf::as_args),
                ..*command
            });
            let group = bytes_of(sink.head, sender.unwrap_or(NO_SENDER), &long.collect());
            self.state
                .transactions
                .lock_queue_mut()
                .defer(place, QueuedGroup { locks, state, group });
            // This spends the entry's budget. So later scripts wait too, and none meets these
            // locks.
            self.state.context.note_script(SHORT_INSTRUCTIONS_MAX);
        }
    }

    /// Executes a group without recording the replies in the session. Returns the end offset of
    /// each reply, or `None` if the attempt has failed.
    ///
    /// The caller has begun an attempt. A short group has lower limits. At one of those, the group
    /// fails its attempt, and runs again as a long one.
    pub(super) fn execute_unrecorded(
        &mut self,
        group: &Group<'_>,
        level: u8,
        sink: &mut AnswerSink<'_>,
    ) -> Option<SmallVec<usize, 4>> {
        let is_checked = std::mem::take(&mut self.state.context.has_checked_scripts);
        let is_known = |it: Named<'_>| it.text.is_some() || self.state.scripts.has(&it.sha1);
        let has_texts = |call| {
            ScriptCall::named_by(call).is_none_or(is_known)
                && ScriptSetting::permissions_of(call).is_none_or(is_known)
        };
        // A call may name its script and its permissions by SHA-1 alone, and the shard may lack
        // those texts. This check precedes all commands, since the attempt may have no undo log.
        if !is_checked && !calls(group).all(has_texts) {
            self.state.context.attempt.as_mut()?.needs.text = true;
            return None;
        }
        let is_short = Gate::ScriptBudgets.is_open(level) && !calls(group).any(is_long);
        let work_max = self.state.context.script_work + SHORT_INSTRUCTIONS_MAX;
        let mut ends = SmallVec::new();
        let mut is_aborted = false;
        for command in group {
            let ChunkCommand { slot, generation, args, .. } = *command;
            let out = &mut sink.answers.bytes;
            let mut fits = !is_short || self.state.context.script_work <= work_max;
            // A broken watch skips the rest of its transaction.
            if is_aborted {
                encode::null(out);
            } else if self.is_reply_cache_full(command) {
                encode::error(out, REPLY_CACHE_FULL);
            } else if let Some(scope) = scope_of(self.ownership, slot, generation, self.clock_ms) {
                // A script applies the lower limit to each of its own commands.
                if is_short && !is_script(args) {
                    fits &= self.state.write_within(&scope, args, SHORT_ELEMENTS_MAX, out);
                } else if fits {
                    self.state.write(&scope, args, out);
                }
            }
            is_aborted |= std::mem::take(&mut self.state.context.is_aborted);
            ends.push(sink.answers.bytes.len());
            let attempt = self.state.context.attempt.as_mut()?;
            if self.state.context.meter.is_exceeded() {
                attempt.stop = Some(Stop::for_memory());
            } else if !fits {
                attempt.stop = Some((Stop::IsLong, Vec::new()));
            }
            if attempt.has_failed() {
                return None;
            }
        }
        Some(ends)
    }

    /// Records the replies of executed commands in the session, and reports them. The replies lie
    /// in the sink's buffer, from `start` to each of `ends`.
    pub(super) fn record_all(
        &mut self,
        group: &Group<'_>,
        start: usize,
        ends: &[usize],
        sink: &mut AnswerSink<'_>,
    ) {
        let starts = [start].into_iter().chain(ends.iter().copied());
        let replies = starts.zip(ends).map(|(start, end)| start..*end);
        for (command, reply) in group.iter().zip(replies.clone()) {
            if let Position::New(place) = self.session.position(command.seq) {
                let bytes = &sink.answers.bytes[reply];
                self.session.record_at(place, command.seq, command.slot, bytes);
            }
        }
        // All replies are recorded first, since a report may discard the buffer.
        for (command, reply) in group.iter().zip(replies) {
            sink.report(command.seq, Outcome::Reply(reply));
        }
    }
}

/// Whether a group contains a script.
pub(super) fn has_scripts(group: &Group<'_>) -> bool {
    calls(group).next().is_some()
}

/// The calls of scripts in a group.
fn calls<'a>(group: &Group<'a>) -> impl Iterator<Item = Args<'a>> {
    group.iter().map(|command| command.args).filter(|args| is_script(*args))
}

/// A call of a script that is marked as long, and perhaps as suspended; `None` for another command.
pub(super) fn marked_as_long(args: Args<'_>, is_suspended: bool) -> Option<ArgsBuf> {
    let setting = ScriptSetting { is_long: true, is_suspended, ..ScriptSetting::of(args) };
    Some(ScriptCall::of(args)?.to_args_with(&setting).with_context_of(args))
}
