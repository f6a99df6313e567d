//! Groups of joined commands, and their execution while keys are locked (P16).
//!
//! Nearly all commands stand alone and come here only while a cross-shard transaction holds locks.
//! Each command then checks for a lock conflict first. On a conflict, the command waits in the lock
//! queue together with the commands joined to it.

use std::collections::BTreeSet;

use smallvec::{SmallVec, smallvec};

use super::scripts::has_scripts;
use super::{Answer, Answers, Execution, LOOKED_AT, Machine, Outcome, PREFETCH_MIN, scope_of};
use crate::args::Args;
use crate::command::{Role, Spec, entry_of};
use crate::commands::transactions::two_phase::{self, Finish, Hold};
use crate::entry::{Chunk, ChunkCommand, ChunkHead, ChunkWriter, Origin, WHOLE_SHARD};
use crate::keyspace::{Keyspace, Watcher};
use crate::limits::DRY_RUN_BYTES_MAX;
use crate::scripts::{ScriptCall, is_script};
use crate::session::Position;
use crate::state::ShardState;
use crate::transactions::{LockSet, Place, Prepared, ReplayContext, State};
use flotilla_resp::encode;
use flotilla_shard::{LEVEL_2, Slot, slot_of};

/// Joined commands, which are executed together.
pub(super) type Group<'a> = SmallVec<[ChunkCommand<'a>; 4]>;

/// A pseudo slot without keys: with a sender number, it names a connection in the lock queue.
const SENDERS: u16 = WHOLE_SHARD;

/// Collects the outcomes of a batch's commands, if this replica answers the batch's origin.
pub(super) struct AnswerSink<'a> {
    pub(super) answers: &'a mut Answers,
    pub(super) head: &'a ChunkHead,
    is_answered: bool,
    start: usize,
}

impl<'a> AnswerSink<'a> {
    pub(super) fn new(answers: &'a mut Answers, head: &'a ChunkHead, is_answered: bool) -> Self {
        let start = answers.bytes.len();
        Self { answers, head, is_answered, start }
    }

    #[inline]
    pub(super) fn report(&mut self, seq: u64, outcome: Outcome) {
        if self.is_answered {
            let ChunkHead { origin, epoch, .. } = *self.head;
            self.answers.answers.push(Answer { origin, epoch, seq, outcome });
        } else {
            self.answers.bytes.truncate(self.start);
        }
    }
}

impl Execution<'_> {
    /// Executes a command and the commands joined to it, unless they have to wait for locks.
    #[inline(never)]
    pub(super) fn execute_joined<'a>(
        &mut self,
        (first, sender): (ChunkCommand<'a>, u8),
        others: &mut impl Iterator<Item = (ChunkCommand<'a>, u8)>,
        sink: &mut AnswerSink<'_>,
    ) {
        let mut group: Group<'a> = smallvec![first];
        while group.last().is_some_and(|last| last.joined)
            && let Some((next, _)) = others.next()
        {
            group.push(next);
        }
        self.execute_group(&group, sender, sink);
    }

    /// Executes a group, or queues it if it has to wait for locks.
    fn execute_group(&mut self, group: &Group<'_>, sender: u8, sink: &mut AnswerSink<'_>) {
        let last = group.last().map_or(0, |last| last.seq);
        if !matches!(self.session.position(last), Position::New(_)) {
            return self.execute_all(group, sink);
        }
        let origin = sink.head.origin;
        if self.state.lock_queue().is_none()
            && Hold::of(group[0].args).is_none()
            && !has_scripts(group)
        {
            // Nothing is locked here, and the group locks nothing.
            return self.execute_all(group, sink);
        }
        if self.state.lock_queue().is_some_and(|lock_queue| lock_queue.has_waiting(origin, last)) {
            return;
        }
        let from = (origin.node, sender);
        let locks = locks_of(self.state, from, group, self.clock_ms);
        let has_lock_conflict = |state: &ShardState| {
            state
                .lock_queue()
                .is_some_and(|lock_queue| lock_queue.has_lock_conflict(&locks, u64::MAX))
        };
        let id = two_phase::begun_by(group[0].args);
        if let Some(place) = id.and_then(|id| self.state.lock_queue()?.place_of(id)) {
            // The transaction already holds its locks here and sends more commands for these keys.
            let held = self.state.transactions.lock_queue_mut().remove(place);
            let locks = held.map_or(locks, |held| held.locks);
            return self.run_group(group, (place, locks), None, sink);
        }
        let place = self.state.next_place();
        if !has_lock_conflict(self.state) {
            if self.is_deferred(group) {
                let (state, group) = (State::Waits(id), bytes_of(sink.head, sender, group));
                return self
                    .state
                    .transactions
                    .lock_queue_mut()
                    .defer(place, Place { locks, state, group });
            }
            self.run_group(group, (place, locks), Some(sender), sink);
        } else if Hold::of(group[0].args).is_some_and(|hold| !hold.waits) {
            self.refuse(group, |out| encode::error(out, BUSY), sink);
        } else {
            let state = State::Waits(id);
            let group = bytes_of(sink.head, sender, group);
            self.state.transactions.lock_queue_mut().add(place, Place { locks, state, group });
        }
    }

    /// Executes a group that has no lock conflict. A group that takes locks holds them at `place`
    /// in the lock queue. `sender` is set only for a group that has not waited.
    fn run_group(
        &mut self,
        group: &Group<'_>,
        (place, locks): (u64, LockSet),
        sender: Option<u8>,
        sink: &mut AnswerSink<'_>,
    ) {
        if has_scripts(group) {
            if two_phase::begun_by(group[0].args).is_some() {
                return self.refuse(group, |out| encode::error(out, NO_SCRIPTS), sink);
            }
            self.try_scripts(group, (place, locks), sender, sink);
        } else if let Some(hold) = Hold::of(group[0].args) {
            self.hold(group, hold, (place, locks), sink);
        } else if let Some(finish) = Finish::of(group[0].args) {
            self.finish(finish);
            self.execute_all(group, sink);
        } else {
            self.execute_all(group, sink);
        }
    }

    /// Executes a group; once a command aborts the transaction, the rest get null replies.
    fn execute_all(&mut self, group: &Group<'_>, sink: &mut AnswerSink<'_>) {
        let mut is_aborted = false;
        for (at, command) in group.iter().enumerate() {
            prefetch(&self.state.keyspace, group, at);
            let out = &mut sink.answers.bytes;
            let outcome = if is_aborted {
                self.reply_without_executing(command, encode::null, out)
            } else {
                self.execute(command, None, out)
            };
            is_aborted |= std::mem::take(&mut self.state.context.is_aborted);
            sink.report(command.seq, outcome);
        }
    }

    /// Rejects a group: the first command gets `reply`, the others null.
    pub(super) fn refuse(
        &mut self,
        group: &Group<'_>,
        reply: impl Fn(&mut Vec<u8>),
        sink: &mut AnswerSink<'_>,
    ) {
        let first = self.reply_without_executing(&group[0], reply, &mut sink.answers.bytes);
        sink.report(group[0].seq, first);
        for command in &group[1..] {
            let outcome =
                self.reply_without_executing(command, encode::null, &mut sink.answers.bytes);
            sink.report(command.seq, outcome);
        }
    }

    /// Prepares a transaction: locks the group's keys and computes its replies, but changes no
    /// data.
    fn hold(
        &mut self,
        group: &Group<'_>,
        hold: Hold,
        (place, locks): (u64, LockSet),
        sink: &mut AnswerSink<'_>,
    ) {
        let now_ms = self.clock_ms;
        let is_broken = |watcher| self.state.keyspace.untouched(watcher, now_ms).is_none();
        if hold.watcher.is_some_and(is_broken) {
            return self.refuse(group, encode::null, sink);
        }
        let all = |is: fn(Args<'_>) -> bool| group[1..].iter().all(|command| is(command.args));
        let deletes = all(is_delete);
        if deletes || all(is_blind_set) {
            self.predict_replies(group, deletes, sink);
            let context = self.state.replay_context(now_ms);
            return self.hold_locks(group, (hold, context), (place, locks), sink);
        }
        if self.state.keyspace.dry_run_bytes(locks.keys()) > DRY_RUN_BYTES_MAX {
            return self.refuse(group, |out| encode::error(out, TOO_LONG), sink);
        }
        let specs = group[1..].iter().filter_map(|command| entry_of(command.args));
        let changes = specs.clone().any(Spec::is_write);
        let empties = specs.filter(|spec| !spec.has_keys()).any(Spec::is_write);
        let context = self.state.replay_context(now_ms);
        let before = changes.then(|| self.state.begin_dry_run(&locks, empties));
        let mut done = Group::new();
        for command in group {
            if !self.is_reply_cache_full(command) {
                done.push(*command);
            }
            let outcome = self.execute(command, None, &mut sink.answers.bytes);
            sink.report(command.seq, outcome);
        }
        if let Some(before) = before {
            self.state.end_dry_run(&locks, before);
        }
        self.hold_locks(&done, (hold, context), (place, locks), sink);
    }

    /// Locks the group's keys until its transaction ends.
    fn hold_locks(
        &mut self,
        group: &Group<'_>,
        (hold, context): (Hold, ReplayContext),
        (place, locks): (u64, LockSet),
        sink: &AnswerSink<'_>,
    ) {
        let state = State::Holds(Prepared { id: hold.id, primary: hold.primary, context });
        let group = bytes_of(sink.head, 0, group);
        self.state.transactions.lock_queue_mut().add(place, Place { locks, state, group });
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

    /// Ends a transaction that holds or awaits locks; on commit, applies its prepared commands.
    fn finish(&mut self, finish: Finish) {
        let Some(number) =
            self.state.lock_queue().and_then(|lock_queue| lock_queue.place_of(finish.id))
        else {
            return;
        };
        let Some(Place { state: State::Holds(held), group, .. }) =
            self.state.transactions.lock_queue_mut().remove(number)
        else {
            return;
        };
        if !finish.is_committed {
            return;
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
        self.state.switch_to(present);
    }
}

impl Machine {
    /// Resumes all groups that waited for keys that are now unlocked.
    pub(super) fn resume_unlocked(
        &mut self,
        is_answered: &impl Fn(Origin) -> bool,
        answers: &mut Answers,
    ) {
        while let Some((number, place)) = self.state.transactions.pop_runnable() {
            let chunk = Chunk::validated(&place.group);
            let head = chunk.head();
            let group: Group<'_> = chunk.commands().collect();
            let last = group.last().map_or(0, |last| last.seq);
            let Some(session) = self.sessions.session_mut(&head.origin) else { continue };
            if matches!(session.position(last), Position::New(_)) {
                let mut sink = AnswerSink::new(answers, &head, is_answered(head.origin));
                let (ownership, clock_ms) = (&self.ownership, self.clock_ms);
                let mut at = Execution { state: &mut self.state, ownership, clock_ms, session };
                if at.is_deferred(&group) {
                    drop(group);
                    self.state.transactions.lock_queue_mut().defer(number, place);
                } else {
                    at.run_group(&group, (number, place.locks), None, &mut sink);
                }
            }
        }
        self.state.transactions.drop_empty_lock_queue();
    }

    /// Whether a read from this sender (a node and one of its connections) conflicts with an entry
    /// of the lock queue ahead of position `before`.
    pub fn has_lock_conflict(
        &self,
        from: (u32, u8),
        args: Args<'_>,
        slot: u16,
        before: u64,
    ) -> bool {
        let Some(lock_queue) = self.state.lock_queue() else { return false };
        let read = ChunkCommand { seq: 0, slot, generation: 0, joined: false, args };
        let locks = locks_of(&self.state, from, &smallvec![read], self.clock_ms);
        lock_queue.has_lock_conflict(&locks, before)
    }

    /// Whether joined reads of several keys could see a write and miss an earlier transaction: the
    /// transaction holds one of the keys, and one of the keys has changed since it was prepared.
    /// Reads with a mark are validated later, and never count.
    pub fn may_miss_transaction<'a>(&self, reads: impl Iterator<Item = Args<'a>>) -> bool {
        let keyspace = &self.state.keyspace;
        let Some(lock_queue) = self.state.lock_queue() else { return false };
        let (mut keys, mut prepared, mut changed) = (0, u64::MAX, 0);
        for args in reads {
            let Some(spec) = entry_of(args) else { continue };
            if spec.role == Role::Mark {
                return false;
            }
            for (_, key) in spec.keys(args).into_iter().flatten() {
                let slot = slot_of(key);
                let held_since = lock_queue.held_since(keyspace.locked_key(slot.0, key));
                prepared = prepared.min(held_since.unwrap_or(u64::MAX));
                changed = changed.max(keyspace.changed_at(keyspace.table(slot, args.database())));
                keys += 1;
            }
        }
        keys > 1 && prepared < changed
    }

    /// The position at the end of the lock queue; `None` if the queue is empty.
    pub fn lock_queue_end(&self) -> Option<u64> {
        self.state.lock_queue().map(|_| self.state.next_place())
    }
}

/// The reply to a transaction that would have to wait for locks but asked not to wait.
const BUSY: &[u8] = b"BUSY its keys are locked";

/// Nodes never send such a request: a node runs the scripts of a cross-shard transaction itself.
const NO_SCRIPTS: &[u8] = b"ERR a transaction over several shards has no scripts in a shard";

const TOO_LONG: &[u8] =
    b"ERR the command was not executed: the strings that it would change in one \
    shard have more than 256 MiB";

/// Prefetches the keys of a group's next commands, once for each [`LOOKED_AT`] commands.
fn prefetch(keyspace: &Keyspace, group: &Group<'_>, at: usize) {
    if at.is_multiple_of(LOOKED_AT) && group.len() - at >= PREFETCH_MIN {
        _ = keyspace.prefetch_keys(group[at..].iter().map(|command| (command.slot, command.args)));
    }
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

/// The locks that a group needs: its keys, and its connection, so that the group waits behind the
/// connection's earlier commands.
fn locks_of(
    state: &ShardState,
    (node, sender): (u32, u8),
    group: &Group<'_>,
    now_ms: u64,
) -> LockSet {
    let (keyspace, level) = (&state.keyspace, state.context.level);
    let (mut keys, mut whole) = (Vec::with_capacity(group.len() + 1), false);
    let is_of_node = |command: &ChunkCommand<'_>| {
        let spec = entry_of(command.args).filter(|_| command.slot == WHOLE_SHARD);
        spec.is_some_and(Spec::is_own)
    };
    let first = entry_of(group[0].args).filter(|_| level >= LEVEL_2).map(|spec| spec.role);
    if !is_of_node(&group[0]) || is_script(group[0].args) || first == Some(Role::CheckWatch) {
        keys.push((SENDERS, u64::from(node) << 8 | u64::from(sender)));
    }
    // The end of a watch must not overtake a `WATCH` that waits for a locked key.
    if first == Some(Role::ChangeWatch)
        && let Some(watcher) = Watcher::of(group[0].args)
    {
        keys.push((SENDERS, 1 << 63 | u64::from(watcher.node) << 40 ^ watcher.client));
    }
    for ChunkCommand { slot, args, .. } in group {
        if let Some(script) = ScriptCall::of(*args) {
            keys.extend(script.keys.iter().map(|key| keyspace.locked_key(slot_of(key).0, key)));
            continue;
        }
        let Some(spec) = entry_of(*args) else { continue };
        if spec.reads_pattern_keys(*args) {
            whole = true;
        } else if let Some(key) = spec.only_key(*args).filter(|_| *slot != WHOLE_SHARD) {
            keys.push(keyspace.locked_key(*slot, key));
        } else if *slot != WHOLE_SHARD {
            let named = spec.keys(*args).into_iter().flatten();
            keys.extend(named.map(|(_, key)| keyspace.locked_key(slot_of(key).0, key)));
        } else if !spec.is_own() {
            whole = true;
        } else if let Some(watcher) = two_phase::watcher_in(*args) {
            keys.extend(keyspace.untouched(watcher, now_ms).into_iter().flatten());
        }
    }
    LockSet::new(keys, whole)
}

/// Encodes a group as a batch of its own.
pub(super) fn bytes_of(head: &ChunkHead, sender: u8, group: &Group<'_>) -> Vec<u8> {
    let bytes = group.iter().map(|command| command.args.bytes().len()).sum();
    let head = ChunkHead { unsettled: None, ..*head };
    let mut chunk = ChunkWriter::with_room(&head, group.len(), bytes);
    for (at, ChunkCommand { seq, slot, generation, args, .. }) in group.iter().enumerate() {
        chunk.push_from_sender(sender, *seq, *slot, *generation, at + 1 < group.len(), *args);
    }
    chunk.finish()
}
