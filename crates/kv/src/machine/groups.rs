//! Groups of joined commands, and their execution while keys are locked (P16).
//!
//! Nearly all commands stand alone and come here only while a cross-shard transaction holds locks.
//! Each command then checks for a lock conflict first. On a conflict, the command waits in the lock
//! queue together with the commands joined to it.

use flotilla_resp::encode;
use flotilla_shard::Gate;
use smallvec::{SmallVec, smallvec};

use super::Machine;
use super::answers::{AnswerSink, Answers};
use super::batch::{Execution, PREFETCH_MIN};
use super::locks::locks_of;
use super::moves::is_of_move;
use super::scripts::has_scripts;
use super::trial::awaits_verdict;
use crate::entry::{Chunk, ChunkCommand, ChunkHead, ChunkWriter, Origin};
use crate::execute::home_call::{HomeCall, HomeReply, RESULT_NOT_STORED, is_home_call, may_wait};
use crate::execute::transaction_commands::{Finish, Hold, Locking, begun_by};
use crate::keyspace::{Keyspace, LOOKED_AT};
use crate::session::Position;
use crate::transactions::{LockSet, QueuedGroup, State};

/// Joined commands, which are executed together.
pub(super) type Group<'a> = SmallVec<[ChunkCommand<'a>; 4]>;

/// The locks that a group needs, and the group's position in the lock queue.
pub(super) struct LockRequest {
    pub(super) place: u64,
    pub(super) locks: LockSet,
}

impl Execution<'_> {
    /// Executes a command and the commands joined to it, unless they have to wait for locks.
    #[inline(never)]
    pub(super) fn execute_joined<'a>(
        &mut self,
        first: ChunkCommand<'a>,
        sender: u8,
        others: &mut impl Iterator<Item = (ChunkCommand<'a>, u8)>,
        sink: &mut AnswerSink<'_>,
    ) {
        self.execute_group(&group_of(first, others), sender, sink);
    }

    /// Executes a group, or queues it if it has to wait for locks.
    pub(super) fn execute_group(
        &mut self,
        group: &Group<'_>,
        sender: u8,
        sink: &mut AnswerSink<'_>,
    ) {
        self.set_writer(&group[0], false, sink);
        let last = group.last().map_or(0, |last| last.seq);
        if !matches!(self.session.position(last), Position::New(_)) {
            return self.execute_all(group, sink);
        }
        if self.refuses_outdated(group, sink) {
            return;
        }
        let origin = sink.head.origin;
        if self.state.lock_queue().is_none()
            && !has_scripts(group)
            && Hold::of(group[0].args).is_none()
            && !is_home_call(group[0].args)
            && !is_of_move(group)
        {
            // Nothing is locked here, and the group locks nothing.
            return self.execute_all(group, sink);
        }
        if self.state.lock_queue().is_some_and(|lock_queue| lock_queue.has_waiting(origin, last)) {
            return;
        }
        let locks = locks_of(
            self.state,
            &self.ownership.owned,
            (origin.node, sender),
            group,
            self.clock_ms,
        );
        let id = begun_by(group[0].args);
        if let Some(place) = id.and_then(|id| self.state.lock_queue()?.place_of(id)) {
            return self.continue_transaction(group, LockRequest { place, locks }, sink);
        }
        let place = self.state.next_place();
        if self.state.lock_queue().is_none_or(|queue| !queue.has_lock_conflict(&locks, u64::MAX)) {
            if self.is_deferred(group) {
                let (state, group) = (State::Waits(id), bytes_of(sink.head, sender, group));
                let lock_queue = self.state.transactions.lock_queue_mut();
                return lock_queue.defer(place, QueuedGroup { locks, state, group });
            }
            self.run_group(group, LockRequest { place, locks }, Some(sender), sink);
        } else if Hold::of(group[0].args).is_some_and(|hold| hold.locking != Locking::Wait) {
            self.refuse(group, |out| encode::error(out, BUSY), sink);
        } else if is_home_call(group[0].args) && !may_wait(group[0].args) {
            self.refuse(group, |out| HomeReply::Busy(Vec::new()).write_to(out), sink);
        } else if Gate::QuickAborts.is_open(self.state.context.level)
            && id.is_some_and(|id| self.state.transactions.outcomes.is_aborted(id))
        {
            // The transaction may hold locks in a later shard, for which the holder here waits.
            self.refuse_aborted(group, sink);
        } else {
            let state = State::Waits(id);
            let group = bytes_of(sink.head, sender, group);
            self.state
                .transactions
                .lock_queue_mut()
                .add(place, QueuedGroup { locks, state, group });
        }
    }

    /// Executes further commands of a transaction that has its place in the lock queue. Only a
    /// `HOLD` that extends the transaction needs the locks of `request`; it never waits for them.
    fn continue_transaction(
        &mut self,
        group: &Group<'_>,
        request: LockRequest,
        sink: &mut AnswerSink<'_>,
    ) {
        let (LockRequest { place, locks: further }, first) = (request, group[0].args);
        let extends = Hold::of(first).is_some_and(|hold| hold.locking == Locking::More);
        let lock_queue = self.state.transactions.lock_queue_mut();
        let Some(mut held) = lock_queue.remove(place) else { return };
        if extends {
            if further.keys().iter().any(|key| lock_queue.is_taken(*key, place)) {
                lock_queue.add(place, held);
                return self.refuse(group, |out| encode::error(out, BUSY), sink);
            }
            held.locks.extend(further.keys().iter().copied());
        }
        let locks = held.locks;
        if is_home_call(first) && self.is_deferred(group) {
            let state = State::Waits(begun_by(first));
            let group = bytes_of(sink.head, 0, group);
            let lock_queue = self.state.transactions.lock_queue_mut();
            return lock_queue.defer(place, QueuedGroup { locks, state, group });
        }
        self.run_group(group, LockRequest { place, locks }, None, sink);
    }

    /// Executes a group that has no lock conflict. A group that takes locks holds them at `place`
    /// in the lock queue. `sender` is set only for a group that has not waited.
    pub(super) fn run_group(
        &mut self,
        group: &Group<'_>,
        request: LockRequest,
        sender: Option<u8>,
        sink: &mut AnswerSink<'_>,
    ) {
        if self.refuses_outdated(group, sink) {
            return;
        }
        if is_of_move(group) {
            self.take_move_step(group, request, sink);
        } else if has_scripts(group) {
            if begun_by(group[0].args).is_some() {
                return self.refuse(group, |out| encode::error(out, NO_SCRIPTS), sink);
            }
            self.try_scripts(group, request, sender, sink);
        } else if let Some(hold) = Hold::of(group[0].args) {
            self.hold(group, hold, request, sink);
        } else if let Some(call) = HomeCall::of(group[0].args) {
            self.compute(group, &call, request, sink);
        } else if let Some(finish) = Finish::of(group[0].args) {
            self.refuse_waiting(&finish, sink);
            if !self.finish(finish) {
                return self.refuse(group, |out| out.extend_from_slice(RESULT_NOT_STORED), sink);
            }
            self.execute_all(group, sink);
        } else {
            self.execute_all(group, sink);
        }
    }

    /// Executes a group; once a command aborts the transaction, the rest get null replies.
    pub(super) fn execute_all(&mut self, group: &Group<'_>, sink: &mut AnswerSink<'_>) {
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
}

impl Machine {
    /// Resumes all groups that waited for keys that are now unlocked.
    pub(super) fn resume_unlocked(
        &mut self,
        is_answered: &dyn Fn(Origin) -> bool,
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
                let (ownership, moves, clock_ms) =
                    (&mut self.ownership, &mut *self.moves, self.clock_ms);
                let mut at =
                    Execution { state: &mut self.state, ownership, moves, clock_ms, session };
                if at.is_deferred(&group) || awaits_verdict(&group) {
                    drop(group);
                    self.state.transactions.lock_queue_mut().defer(number, place);
                } else if !at.postpones_waiting(&group, &place, &mut sink) {
                    at.set_writer(&group[0], false, &sink);
                    at.run_group(
                        &group,
                        LockRequest { place: number, locks: place.locks },
                        None,
                        &mut sink,
                    );
                }
            }
        }
        self.state.transactions.drop_empty_lock_queue();
    }
}

/// The reply to a transaction that would have to wait for locks but asked not to wait.
pub(super) const BUSY: &[u8] = b"BUSY its keys are locked";

/// Nodes never send such a request: the scripts of a cross-shard transaction are in a `HomeCall`.
const NO_SCRIPTS: &[u8] = b"ERR a transaction over several shards has no scripts in a shard";

/// Takes a command and the commands joined to it.
#[inline]
pub(super) fn group_of<'a>(
    first: ChunkCommand<'a>,
    others: &mut impl Iterator<Item = (ChunkCommand<'a>, u8)>,
) -> Group<'a> {
    let mut group: Group<'a> = smallvec![first];
    while group.last().is_some_and(|last| last.joined)
        && let Some((next, _)) = others.next()
    {
        group.push(next);
    }
    group
}

/// Prefetches the keys of a group's next commands, once for each [`LOOKED_AT`] commands.
pub(super) fn prefetch(keyspace: &Keyspace, group: &Group<'_>, at: usize) {
    if at.is_multiple_of(LOOKED_AT) && group.len() - at >= PREFETCH_MIN {
        _ = keyspace.prefetch_keys(group[at..].iter().map(|command| (command.slot, command.args)));
    }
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
