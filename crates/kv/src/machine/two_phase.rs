//! A participant's steps in two-phase commit: prepare, then commit or abort (P16).

use std::collections::BTreeSet;

use flotilla_resp::encode;
use flotilla_shard::{Gate, META, Slot};

use super::answers::AnswerSink;
use super::batch::{Execution, scope_of};
use super::groups::{Group, LockRequest, bytes_of, prefetch};
use super::moves::is_of_move;
use crate::args::Args;
use crate::command::{Role, Spec, entry_of};
use crate::commands::transactions::two_phase::ABORTED;
use crate::entry::Chunk;
use crate::execute::home_call::{HomeReply, is_home_call};
use crate::execute::lending::is_too_large;
use crate::execute::transaction_commands::{Finish, Hold};
use crate::feed::Tag;
use crate::limits::DRY_RUN_BYTES_MAX;
use crate::transactions::{Prepared, QueuedGroup, State};

const TOO_LONG: &[u8] =
    b"ERR the command was not executed: the strings that it would change in one \
    shard have more than 256 MiB";

impl Execution<'_> {
    /// Prepares a transaction: locks the group's keys and computes its replies, but changes no
    /// data.
    pub(super) fn hold(
        &mut self,
        group: &Group<'_>,
        hold: Hold,
        request: LockRequest,
        sink: &mut AnswerSink<'_>,
    ) {
        let now_ms = self.clock_ms;
        let is_broken = |watcher| self.state.keyspace.untouched(watcher, now_ms).is_none();
        if hold.watcher().is_some_and(is_broken) {
            return self.refuse(group, encode::null, sink);
        }
        if group.iter().any(|command| is_too_large(&self.state.keyspace, command.args, now_ms)) {
            // The call will run in another home, and a lock would only delay others.
            return self.execute_all(group, sink);
        }
        // The client has its reply before this shard commits, and must then have no stale value.
        self.state.keyspace.note_prepared(group.iter().flat_map(|it| keys_to_change(it.args)));
        let context = self.state.replay_context(now_ms);
        let prepared = Prepared { id: hold.id, primary: hold.primary.0, context };
        let all = |is: fn(Args<'_>) -> bool| group[1..].iter().all(|command| is(command.args));
        let deletes = all(is_delete);
        if deletes || all(is_blind_set) {
            self.predict_replies(group, deletes, sink);
            return self.hold_locks(group, prepared, request, sink);
        }
        if self.state.keyspace.dry_run_bytes(request.locks.keys()) > DRY_RUN_BYTES_MAX {
            return self.refuse(group, |out| encode::error(out, TOO_LONG), sink);
        }
        let specs = group[1..].iter().filter_map(|command| entry_of(command.args));
        let changes = specs.clone().any(Spec::is_write);
        let empties = specs.filter(|spec| !spec.has_keys()).any(Spec::is_write);
        let before = changes.then(|| self.state.begin_dry_run(&request.locks, empties));
        let mut done = Group::new();
        let is_loan = |args| entry_of(args).is_some_and(|spec| spec.role == Role::Lend);
        for command in group {
            if !self.is_reply_cache_full(command) && !is_loan(command.args) {
                done.push(*command);
            }
            let outcome = self.execute(command, None, &mut sink.answers.bytes);
            sink.report(command.seq, outcome);
        }
        if let Some(before) = before {
            self.state.end_dry_run(&request.locks, before);
        }
        self.hold_locks(&done, prepared, request, sink);
    }

    /// Locks the group's keys until its transaction ends.
    fn hold_locks(
        &mut self,
        group: &Group<'_>,
        prepared: Prepared,
        request: LockRequest,
        sink: &AnswerSink<'_>,
    ) {
        self.state.keyspace.end_unit();
        self.state.keyspace.mark_unit(Tag::Prepared, || prepared.id.feed_words(&[]));
        let (LockRequest { place, locks }, state) = (request, State::Holds(prepared));
        let group = bytes_of(sink.head, 0, group);
        self.state.transactions.lock_queue_mut().add(place, QueuedGroup { locks, state, group });
    }

    /// Computes the replies of a group that only deletes keys, or only sets them, without a dry
    /// run. So value sizes don't matter.
    fn predict_replies(&mut self, group: &Group<'_>, deletes: bool, sink: &mut AnswerSink<'_>) {
        let mut deleted = BTreeSet::new();
        for (number, command) in group.iter().enumerate() {
            if deletes {
                prefetch(&self.state.keyspace, group, number);
            }
            let (counts, mut count) = (deletes && number > 0, 0);
            for key in command.args.iter().skip(1).take_while(|_| counts) {
                let at = self.state.keyspace.table(Slot(command.slot), command.args.database());
                let exists = self.state.keyspace.find(at, key, self.clock_ms).is_some();
                count += i64::from(exists && deleted.insert((at, key)));
            }
            let reply = |out: &mut Vec<u8>| {
                if counts { encode::integer(out, count) } else { encode::ok(out) }
            };
            let outcome = self.reply_without_executing(command, reply, &mut sink.answers.bytes);
            sink.report(command.seq, outcome);
        }
    }

    /// Answers the waiting request of a transaction that its own node aborts. Without a reply the
    /// node would resend the request, and lock the keys for a transaction that has ended.
    pub(super) fn refuse_waiting(&mut self, finish: &Finish<'_>, sink: &mut AnswerSink<'_>) {
        if finish.is_committed || !Gate::OrderedLocks.is_open(self.state.context.level) {
            return;
        }
        let waiting = self.state.lock_queue().and_then(|queue| queue.waiting_group(finish.id));
        let Some(bytes) = waiting.map(<[u8]>::to_vec) else { return };
        let chunk = Chunk::validated(&bytes);
        if chunk.head().origin != sink.head.origin {
            return;
        }
        self.refuse_aborted(&chunk.commands().collect(), sink);
    }

    pub(super) fn refuse_aborted(&mut self, group: &Group<'_>, sink: &mut AnswerSink<'_>) {
        if is_home_call(group[0].args) {
            self.refuse(group, |out| HomeReply::Aborted.write_to(out), sink);
        } else {
            self.refuse(group, |out| encode::error(out, ABORTED), sink);
        }
    }

    /// Ends a transaction that holds or awaits locks; on commit, applies its prepared commands.
    /// Returns false if a result of a call can't be stored.
    pub(super) fn finish(&mut self, finish: Finish<'_>) -> bool {
        let Some(number) =
            self.state.lock_queue().and_then(|lock_queue| lock_queue.place_of(finish.id))
        else {
            return true;
        };
        let Some(QueuedGroup { state: State::Holds(held), group, .. }) =
            self.state.transactions.lock_queue_mut().remove(number)
        else {
            return true;
        };
        if !finish.is_committed {
            return true;
        }
        self.state.keyspace.end_unit();
        // Shard 0 has no feed in which its commit could appear.
        if held.primary != META.0 {
            self.state.keyspace.mark_unit(Tag::Finished, || finish.id.feed_words(&[]));
        }
        let present = self.state.switch_to(held.context);
        let mut replies = Vec::new();
        let commands: Group<'_> = Chunk::validated(&group).commands().skip(1).collect();
        for (at, command) in commands.iter().enumerate() {
            prefetch(&self.state.keyspace, &commands, at);
            let (slot, generation) = (command.slot, command.generation);
            if let Some(scope) = scope_of(self.ownership, slot, generation, held.context.now_ms) {
                self.state.write(&scope, command.args, &mut replies);
                replies.clear();
            }
        }
        if is_of_move(&commands) {
            self.commit_move();
        }
        let is_stored = finish.results.is_none_or(|it| self.store_results(it, held.context.now_ms));
        self.state.switch_to(present);
        self.state.keyspace.end_unit();
        is_stored
    }
}

/// The keys of a write, or of a loan to a call that may write.
fn keys_to_change(args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    let spec = entry_of(args).filter(|spec| spec.is_write() || spec.role == Role::Lend);
    spec.and_then(|spec| spec.keys(args).ok()).into_iter().flatten().map(|(_, key)| key)
}

/// Whether a command only sets strings and always replies `OK`, so that it needs no dry run.
fn is_blind_set(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(|spec| match spec.role {
        Role::MultiSet => spec.allows(args.len()),
        role => role == Role::Set && args.len() == 3,
    })
}

fn is_delete(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(|spec| spec.role == Role::Delete)
}
