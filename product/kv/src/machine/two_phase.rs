//! A participant's steps in two-phase commit: prepare, then commit or abort (P16).
//!
//! The client's node coordinates (`node-coordinator/src`). The primary shard decides by an entry in
//! its own log (`commands/transactions/two_phase.rs`). Each other shard gets two requests through
//! its log, so all its replicas take these steps alike. The primary also gets a `HOLD` if the
//! coordinator must read its keys first.
//!
//! | request | the shard |
//! |---|---|
//! | `HOLD`, with the shard's commands joined to it | computes their replies, stores the commands, and locks their keys |
//! | `FINISH` | executes the stored commands if the transaction is committed, and unlocks |
//!
//! The client gets the replies of the prepare, often before the shard has executed its part. So the
//! commit must do what the prepare has reported, and can't refuse. Three things ensure that:
//!
//! - The prepare is a dry run: the shard executes the commands, and restores their keys.
//! - Until the decision, no command changes a locked key, and no purge or eviction removes one.
//! - The commit runs with the clock and the random seed of the prepare, its `ReplayContext`, and
//!   at the prepare's feature level.
//!
//! [`super::groups`] calls `hold` only when the request's command group has no lock conflict, and
//! has no place in the lock queue. The stream of changes gets each step as a unit of its own, so
//! that a reader can merge the shards' parts ([`crate::feed`]).
//!
//! A transaction is in one of these states in a shard:
//!
//! | state | `HOLD` | `FINISH` |
//! |---|---|---|
//! | no place | prepares, waits for locked keys, or is refused | does nothing |
//! | waits | a resent copy is ignored | removes the place, and executes nothing |
//! | prepared | a further one replaces the stored commands | commits or aborts, and removes the place |
//!
//! A *loan* is a request for copies of values, for a call that runs in another shard (`home.rs`).
//!
//! # Invariants
//! - A prepare changes no key.
//! - If `hold` refuses a prepare, the transaction has no locks in this shard.
//! - A prepared group begins with its `HOLD`, which the commit skips.
//! - A decision takes effect once: a transaction without a place ignores further ones.

use std::collections::BTreeSet;

use flotilla_resp::encode;
use flotilla_shard::{META, Slot};
use smallvec::SmallVec;

use super::answers::AnswerSink;
use super::batch::{COMMAND_ELEMENTS, Execution, scope_of};
use super::groups::{Group, LockRequest, NO_SENDER, bytes_of, prefetch};
use super::moves::is_of_move;
use super::pause::Step;
use crate::args::Args;
use crate::command::{Role, Spec, entry_of};
use crate::commands::search::is_outdated_drop;
use crate::commands::transactions::two_phase::ABORTED;
use crate::entry::{Chunk, ChunkCommand};
use crate::execute::ELEMENT_BYTES;
use crate::execute::event_loop::{
    FRESH_BYTES_PER_ELEMENT, is_paused, reserve_arguments, reserve_work, without_limit,
};
use crate::execute::home_call::{HomeReply, RESULT_NOT_STORED, is_home_call};
use crate::execute::lending::is_too_large;
use crate::execute::transaction_commands::{Finish, Hold};
use crate::feed::Tag;
use crate::index_catalog::OUTDATED_DROP;
use crate::internal::Internal;
use crate::level::Gate;
use crate::limits::DRY_RUN_BYTES_MAX;
use crate::publications::{Publication, Recorded, is_publish, is_report, write_report};
use crate::transactions::{Prepared, QueuedGroup, State};

/// The error of a prepare whose dry run would copy more than [`DRY_RUN_BYTES_MAX`].
const TOO_LONG: &[u8] =
    b"ERR the command was not executed: the strings that it would change in one \
    shard have more than 256 MiB";

/// A committed transaction that has left the lock queue, and whose commands are being executed.
#[derive(Debug)]
pub(super) struct Decided {
    /// The prepare, with the random seed of the next command.
    held: Prepared,
    /// The stored group.
    group: Vec<u8>,
    /// The number of executed commands.
    executed: usize,
}

impl Execution<'_> {
    /// Prepares a transaction: locks the group's keys and computes its replies, but changes no
    /// data. The group's first command is `hold`.
    pub(super) fn hold(
        &mut self,
        group: &Group<'_>,
        hold: Hold,
        request: LockRequest,
        sink: &mut AnswerSink<'_>,
    ) {
        // A rollback of scripts could not take back the locks and the recorded replies.
        assert!(self.state.context.attempt.is_none(), "no prepare runs within an attempt");
        let now_ms = self.clock_ms;
        let is_broken = |watcher| self.state.keyspace.untouched(watcher, now_ms).is_none();
        // A broken watch fails the client's `EXEC`. The locks include the keys of an intact watch,
        // so no write can break that watch before the decision.
        if hold.watcher().is_some_and(is_broken) {
            return self.reply_to_group(group, encode::null, sink);
        }
        if group.iter().any(|command| is_outdated_drop(self.state, command.args)) {
            return self.reply_to_group(group, |out| out.extend_from_slice(OUTDATED_DROP), sink);
        }
        if group.iter().any(|command| is_too_large(&self.state.keyspace, command.args, now_ms)) {
            // The shard refuses to lend such large values to a call in another shard, and only
            // reports their sizes. The call will begin again elsewhere, so a lock would only delay
            // others. The group runs for real, and still changes no key: the coordinator joins only
            // loans to such a `HOLD`, and a loan only reads.
            return self.execute_all(group, sink);
        }
        // The client has its reply before this shard commits. So clients that cache these keys must
        // drop them at the prepare.
        self.state.keyspace.note_prepared(group.iter().flat_map(|it| keys_to_change(it.args)));
        // This precedes the dry run's random draws, so the commit makes the same draws.
        let context = self.state.replay_context(now_ms);
        let entry_level = self.state.context.level;
        let level = Gate::PreparedLevels.is_open(entry_level).then_some(entry_level);
        let prepared = Prepared { id: hold.id, primary: hold.primary.0, context, level };
        let commands = &group[1..];
        let only_deletes = commands.iter().all(|command| is_delete(command.args));
        // A dry run would copy the old values, on which these replies don't depend.
        if only_deletes || commands.iter().all(|command| is_blind_set(command.args)) {
            self.predict_replies(group, only_deletes, sink);
            return self.hold_locks(group, prepared, request, sink);
        }
        // A dry run copies each locked string, on every replica.
        let copied_bytes = self.state.keyspace.dry_run_bytes(request.locks.keys());
        if copied_bytes > DRY_RUN_BYTES_MAX {
            return self.reply_to_group(group, |out| encode::error(out, TOO_LONG), sink);
        }
        if reserve_work(2 * copied_bytes / FRESH_BYTES_PER_ELEMENT).is_err() {
            return self.pause_before(request, None);
        }
        let on_data = commands.iter().filter(|command| !is_publish(command.args));
        let specs = on_data.filter_map(|command| entry_of(command.args));
        let has_writes = specs.clone().any(Spec::is_write);
        // Copies of the locked keys can't undo a write without keys, such as `FLUSHDB`.
        let has_keyless_write = specs.filter(|spec| !spec.has_keys()).any(Spec::is_write);
        // A group without writes leaves nothing to restore, and needs no copies.
        let backup = if has_writes {
            Some(self.state.begin_dry_run(&request.locks, has_keyless_write))
        } else {
            None
        };
        let records_events = backup.is_some() && reports_events(commands);
        if records_events {
            self.state.keyspace.record_events(Recorded::All);
        }
        let mut events = Vec::new();
        let mut to_commit = Group::new();
        let is_loan = |args| entry_of(args).is_some_and(|spec| spec.role == Role::Lend);
        let mark = sink.mark();
        let mut recorded = SmallVec::<u64, 4>::new();
        for command in group {
            recorded.extend((!self.session.has_record(command.seq)).then_some(command.seq));
            // If the session has no room for a command's reply, `execute` answers with an error, so
            // the command must not run at the commit. A loan only reports values.
            if !self.is_reply_cache_full(command) && !is_loan(command.args) {
                to_commit.push(*command);
            }
            let out = &mut sink.answers.bytes;
            let outcome = if is_report(command.args) {
                // The first list is that of the `HOLD`.
                let events = events.get(1..).unwrap_or_default();
                self.reply_without_executing(command, |out| write_report(events, out), out)
            } else if let Some(outcome) = self.execute(command, out) {
                outcome
            } else {
                break;
            };
            sink.report(command.seq, outcome);
            if records_events {
                let mut recorded = self.state.keyspace.take_publications();
                recorded.retain(|it| matches!(it, Publication::Event(_)));
                events.push(recorded);
            }
        }
        if let Some(backup) = backup {
            self.state.end_dry_run(&request.locks, backup);
        }
        if is_paused() {
            sink.rewind(mark);
            recorded.sort_unstable();
            self.session.drop_records(|seq| recorded.binary_search(&seq).is_ok());
            return self.pause_before(request, None);
        }
        // The loop has kept the `HOLD`, which is no loan and has a short reply.
        let begins_with_hold = to_commit.first().is_some_and(|first| first.seq == group[0].seq);
        assert!(begins_with_hold, "the commit skips only the `HOLD`");
        self.hold_locks(&to_commit, prepared, request, sink);
    }

    /// Stores the group in the lock queue, where it holds its locks until its transaction ends.
    fn hold_locks(
        &mut self,
        group: &Group<'_>,
        prepared: Prepared,
        request: LockRequest,
        sink: &AnswerSink<'_>,
    ) {
        // A reader of changes passes the transaction on only after each shard's prepare.
        self.state.keyspace.end_unit();
        self.state.keyspace.end_unit_with(Tag::Prepared, || prepared.id.feed_words(&[]));
        let LockRequest { place, locks } = request;
        let state = State::Holds(prepared);
        let group = bytes_of(sink.head, NO_SENDER, group);
        self.state.transactions.lock_queue_mut().add(place, QueuedGroup { locks, state, group });
    }

    /// Records the replies of a group without a dry run, so the sizes of values don't matter. All
    /// commands after the `HOLD` are deletions (`only_deletes`), or else all are blind sets.
    ///
    /// The replies must equal those of an execution: `OK` for the `HOLD` and for each set, and the
    /// number of existing keys for a deletion.
    fn predict_replies(
        &mut self,
        group: &Group<'_>,
        only_deletes: bool,
        sink: &mut AnswerSink<'_>,
    ) {
        // Nothing is removed yet, so a key that the group names twice must be counted once.
        let mut deleted = BTreeSet::new();
        for (number, command) in group.iter().enumerate() {
            // A set looks at no key.
            if only_deletes {
                prefetch(&self.state.keyspace, group, number);
            }
            let is_hold = number == 0;
            let is_deletion = only_deletes && !is_hold;
            let mut count = 0;
            if is_deletion {
                for key in command.args.iter().skip(1) {
                    let at = self.state.keyspace.table(Slot(command.slot), command.args.database());
                    // While expiry is paused, the commit finds the expired keys too.
                    let now_ms = if Gate::PausedDeletes.is_open(self.state.context.level) {
                        self.state.expiry_clock_of(command.args.database(), key, self.clock_ms)
                    } else {
                        self.clock_ms
                    };
                    let exists = self.state.keyspace.find(at, key, now_ms).is_some();
                    count += i64::from(exists && deleted.insert((at, key)));
                }
            }
            let reply = |out: &mut Vec<u8>| {
                if is_deletion { encode::integer(out, count) } else { encode::ok(out) }
            };
            let outcome = self.reply_without_executing(command, reply, &mut sink.answers.bytes);
            sink.report(command.seq, outcome);
        }
    }

    /// Answers the waiting request of a transaction that its own node aborts. Without a reply the
    /// node would resend the request, and lock the keys for a transaction that has ended.
    pub(super) fn refuse_waiting(&mut self, finish: &Finish<'_>, sink: &mut AnswerSink<'_>) {
        // Below this feature level the request got no reply, and old entries must replay as they
        // ran.
        if finish.is_committed || !Gate::OrderedLocks.is_open(self.state.context.level) {
            return;
        }
        let waiting = self.state.lock_queue().and_then(|queue| queue.waiting_group(finish.id));
        let Some(bytes) = waiting.map(<[u8]>::to_vec) else { return };
        let chunk = Chunk::validated(&bytes);
        // Recovery on another node has sent the abort. This batch's session and sink are not those
        // of the waiting request.
        if chunk.head().origin != sink.head.origin {
            return;
        }
        self.refuse_aborted(&chunk.commands().collect(), sink);
    }

    /// Answers a request of an aborted transaction, in the format that its coordinator expects.
    pub(super) fn refuse_aborted(&mut self, group: &Group<'_>, sink: &mut AnswerSink<'_>) {
        if is_home_call(group[0].args) {
            self.reply_to_group(group, |out| HomeReply::Aborted.write_to(out), sink);
        } else {
            self.reply_to_group(group, |out| encode::error(out, ABORTED), sink);
        }
    }

    /// Ends a transaction that holds or awaits locks. Returns the transaction if the caller must
    /// commit it. The groups that have waited for its locks run after the batch.
    pub(super) fn decide(&mut self, finish: &Finish<'_>) -> Option<Decided> {
        // Both the coordinator and recovery send decisions, so the transaction may have ended.
        let number = self.state.lock_queue()?.place_of(finish.id)?;
        // A request that still waits has prepared nothing, and only loses its place. The decision
        // is then an abort, since a commit needs this shard's reply to the prepare.
        let QueuedGroup { state: State::Holds(held), group, .. } =
            self.state.transactions.lock_queue_mut().remove(number)?
        else {
            return None;
        };
        assert_eq!(held.id, finish.id, "a decision ends only its own transaction");
        // The prepare has changed no key, so an abort has nothing to undo.
        if !finish.is_committed {
            return None;
        }
        self.state.keyspace.end_unit();
        // A reader of changes joins this unit to the primary's commit. The meta shard has no feed
        // in which that commit could appear, so the unit then stands alone.
        if held.primary != META.0 {
            self.state.keyspace.end_unit_with(Tag::Finished, || finish.id.feed_words(&[]));
        }
        Some(Decided { held, group, executed: 0 })
    }

    /// Commits a transaction, and answers the `decision`.
    pub(super) fn commit_and_reply(
        &mut self,
        decision: &Group<'_>,
        decided: Decided,
        sink: &mut AnswerSink<'_>,
    ) {
        let results = Finish::of(decision[0].args).and_then(|finish| finish.results);
        if self.commit(decided, results) {
            // The command's own function only replies.
            self.execute_all(decision, sink);
        } else if self.paused.is_none() {
            self.reply_to_group(decision, |out| out.extend_from_slice(RESULT_NOT_STORED), sink);
        }
    }

    /// Executes the stored commands of a transaction, and stores the lent values that its call has
    /// changed. Returns false if the entry has paused, or if such a value can't be stored. In the
    /// second case, the transaction has ended all the same.
    pub(super) fn commit(&mut self, decided: Decided, results: Option<&[u8]>) -> bool {
        let Decided { mut held, group, executed } = decided;
        let commands: Group<'_> = Chunk::validated(&group).commands().skip(1).collect();
        let is_switch = is_of_move(&commands);
        let move_work = if is_switch { self.moves.commit_work(&self.state.keyspace) } else { 0 };
        // The commands run with the prepare's clock and random seed. `present` keeps those of this
        // entry, which return below.
        let present = self.state.switch_to(held.context);
        let is_reserved = reserve_arguments(commands.len() * COMMAND_ELEMENTS, 0).is_ok()
            && reserve_work(move_work + results.map_or(0, <[u8]>::len) / ELEMENT_BYTES).is_ok();
        let executed = if is_reserved { self.run_stored(&commands, executed, &held) } else { 0 };
        if is_paused() {
            held.context = self.state.switch_to(present);
            drop(commands);
            self.paused = Some(Step::Commit(Decided { held, group, executed }));
            return false;
        }
        // The commands take as long as in an entry of their own, and the commit's entry is short.
        self.state.context.computed_bytes += group.len();
        // The switch of a move is such a transaction. Here the sender gives up its keys.
        if is_switch {
            self.commit_move();
        }
        let store = |results| without_limit(|| self.store_results(results, held.context.now_ms));
        let is_stored = results.is_none_or(store);
        self.state.switch_to(present);
        self.state.keyspace.end_unit();
        is_stored
    }

    /// Executes a transaction's commands from the position `first` on. Returns the position of the
    /// command at which the entry has paused, or else the end.
    fn run_stored(&mut self, commands: &Group<'_>, first: usize, held: &Prepared) -> usize {
        let entry_level = self.state.context.level;
        self.state.set_level(commit_level(held.level, entry_level));
        // The client has the replies of the prepare, so these are dropped.
        let mut replies = Vec::new();
        let recorded = self.state.keyspace.recorded_events();
        // The primary shard has published the events of the prepare.
        let is_quiet = recorded != Recorded::Nothing
            && reports_events(commands)
            // The dry run of this command has seen no keys.
            && !commands.iter().any(|it| Internal::DeleteDocuments.matches_exactly(it.args));
        if is_quiet {
            self.state.keyspace.record_events(Recorded::Nothing);
        }
        let mut at = first;
        while let Some(&ChunkCommand { slot, generation, args, .. }) = commands.get(at) {
            prefetch(&self.state.keyspace, commands, at);
            // The time is that of the prepare: a key that has expired since must still be found. A
            // command without a scope had none at the prepare either, since no move commits while
            // another transaction holds locks.
            if let Some(scope) = scope_of(self.ownership, slot, generation, held.context.now_ms)
                && !self.state.try_write(&scope, args, &mut replies)
            {
                break;
            }
            replies.clear();
            at += 1;
        }
        if is_quiet {
            self.state.keyspace.record_events(recorded);
        }
        // The results of a call come from another shard, which may have been at a higher level.
        self.state.set_level(entry_level);
        at
    }
}

/// The feature level at which a commit executes its commands. The entry's own level may be above
/// the prepare's after an upgrade, or below it if a new leader has not heard of that upgrade yet.
///
/// A prepare without a stored level ran below [`Gate::PreparedLevels`], so its commit does too.
fn commit_level(prepare_level: Option<u8>, entry_level: u8) -> u8 {
    prepare_level.unwrap_or(entry_level.min(Gate::PreparedLevels.level() - 1))
}

/// Whether a prepare's commands end with the request for their keyspace events.
fn reports_events(commands: &[ChunkCommand<'_>]) -> bool {
    commands.last().is_some_and(|last| is_report(last.args))
}

/// The keys of a write, or of a loan to a call that may write.
fn keys_to_change(args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    let spec = entry_of(args).filter(|spec| spec.is_write() || spec.role == Role::Lend);
    spec.and_then(|spec| spec.keys(args).ok()).into_iter().flatten().map(|(_, key)| key)
}

/// Whether a command only sets strings and always replies `OK`: `MSET`, or `SET` without options.
fn is_blind_set(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(|spec| match spec.role {
        Role::MultiSet => spec.allows(args.len()),
        role => role == Role::Set && args.len() == 3,
    })
}

/// Whether a command is `DEL` or `UNLINK`.
fn is_delete(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(|spec| spec.role == Role::Delete)
}
