//! Decides whether a group of commands runs now, waits for locks, or is refused (P16).
//!
//! A *command group*, or group for short, is a command with those that are joined to it: a `MULTI`,
//! or a request of two-phase commit with its commands. A group runs as a whole within one entry.
//! [`super::batch`] sends a group here if it names the whole shard, as scripts and internal
//! requests do, or if any key is locked. All of this is replicated.
//!
//! A group that needs a locked key takes a place in the [lock queue](crate::transactions), and gets
//! no reply yet. After each batch, `run_unlocked` runs the groups whose keys have become free,
//! in the order of their places. A script is also deferred to the next entry if this entry has used
//! up its budget of instructions.
//!
//! | the group is | and runs in |
//! |---|---|
//! | a step of a move of keys | [`super::moves`] |
//! | commands with a script | [`super::scripts`] |
//! | `HOLD` or `FINISH`: the prepare or the decision | [`super::two_phase`] |
//! | a call over several shards, in its home | [`super::home`] |
//! | anything else, also `RUN`: the primary's commit | [`super::metered`] |
//!
//! A *sink* collects the replies for the host.
//!
//! # Invariants
//! - A group is never empty, and has at most one place, however often its origin resends it.
//! - A transaction has at most one place. Its further requests take over that place and its locks.
//! - A group that waits has no reply in its origin's session.
//! - A new group overtakes no waiting group that needs one of its keys, or that comes from the same
//!   client connection. A node's own requests are exempt from the second rule (`locks.rs`): a
//!   decision that waited behind a client's command could never release the lock for which that
//!   command waits.
//! - A transaction's further request does overtake the waiters for its keys, since the request
//!   continues the earlier place.

use super::metered::argument_bytes;
use crate::execute::Verdict;
use flotilla_resp::encode;
use smallvec::SmallVec;

use super::Machine;
use super::answers::{AnswerSink, Answers, Outcome};
use super::batch::{COMMAND_ELEMENTS, Execution, PREFETCH_MIN, lookup_of};
use super::locks::locks_of;
use super::moves::is_of_move;
use super::pause::{Place, Step};
use super::scripts::has_scripts;
use super::trial::awaits_verdict;
use crate::args::Args;
use crate::entry::{Chunk, ChunkCommand, ChunkHead, ChunkWriter, Origin, WITHDRAWN};
use crate::execute::event_loop::reserve_arguments;
use crate::execute::home_call::{HomeCall, HomeReply, is_home_call, may_wait};
use crate::execute::transaction_commands::{Finish, Hold, Locking, begun_by, timestamp_in};
use crate::keyspace::{Keyspace, LOOKED_AT};
use crate::level::Gate;
use crate::scripts::is_script;
use crate::session::Position;
use crate::transactions::{LockSet, QueuedGroup, State};

/// Joined commands, which are executed together.
pub(super) type Group<'a> = SmallVec<ChunkCommand<'a>, 4>;

/// The connection's number in a stored group that needs none: only the computation of locks reads
/// that number.
pub(super) const NO_SENDER: u8 = 0;

/// The locks that a group needs, and the group's place in the lock queue.
#[derive(Clone, Debug)]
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

    /// Executes a group, or queues it if it has to wait for locks. `sender` is the number of the
    /// client's connection at its origin.
    pub(super) fn execute_group(
        &mut self,
        group: &Group<'_>,
        sender: u8,
        sink: &mut AnswerSink<'_>,
    ) {
        self.set_writer(&group[0], false, sink);
        let last = group.last().map_or(0, |last| last.seq);
        // The group was resent after it had run. The session answers, so the group needs no locks.
        if !matches!(self.session.position(last), Position::New(_)) {
            return self.execute_all(group, sink);
        }
        if self.refuses_outdated(group, sink) {
            return;
        }
        let origin = sink.head.origin;
        // The group was resent while it waits. Its first copy will run, and be answered.
        if self.state.lock_queue().is_some_and(|lock_queue| lock_queue.has_waiting(origin, last)) {
            return;
        }
        if group[0].generation == WITHDRAWN {
            return group.iter().for_each(|command| sink.report(command.seq, Outcome::NotOwner));
        }
        if self.runs_without_locks(group) {
            let before = self.state.counters();
            if !self.refuses_skipped(group, sink) {
                self.try_scripts(group, None, Some(sender), sink);
                self.rewind_if_repeated(before);
            }
            return;
        }
        if self.state.lock_queue().is_none()
            && !has_scripts(group)
            && Hold::of(group[0].args).is_none()
            && !is_home_call(group[0].args)
            && !is_of_move(group)
        {
            // Nothing is locked here, and the group locks nothing.
            let before = self.state.counters();
            if !self.refuses_skipped(group, sink)
                && !self.refuses_partners(group, None, sink)
                && !self.execute_within_memory(group, sink)
            {
                self.queue_for_memory(group, sender, sink);
                self.rewind_if_repeated(before);
            }
            return;
        }
        let locks = self.locks_of(group, sender, sink);
        let id = begun_by(group[0].args);
        // In a new place, the request would wait for its own transaction's locks.
        if let Some(place) = id.and_then(|id| self.state.lock_queue()?.place_of(id)) {
            return self.continue_transaction(group, LockRequest { place, locks }, sink);
        }
        let place = self.state.next_place();
        // The new place is the last one, so all places count.
        if self.state.lock_queue().is_none_or(|queue| !queue.has_lock_conflict(&locks, u64::MAX)) {
            if self.is_deferred(group) {
                let group = bytes_of(sink.head, sender, group);
                let lock_queue = self.state.transactions.lock_queue_mut();
                return lock_queue
                    .defer(place, QueuedGroup { locks, state: State::Waits(id), group });
            }
            // No other place needs the group's keys, and the group need not wait for the next
            // entry.
            self.run_group(group, LockRequest { place, locks }, Some(sender), sink);
        } else if let Some(refusal) = self.refusal_to_wait(group[0].args, &locks) {
            self.reply_to_group(group, |out| encode::error(out, &refusal), sink);
        } else if is_home_call(group[0].args) && !may_wait(group[0].args) {
            // The same rule for a call, whose coordinator expects another format of reply.
            self.reply_to_group(group, |out| HomeReply::Busy(Vec::new()).write_to(out), sink);
        } else if Gate::QuickAborts.is_open(self.state.context.level)
            && id.is_some_and(|id| self.state.transactions.outcomes.is_aborted(id))
        {
            // Recovery has aborted the transaction, and released its locks here, so its late
            // request has found no place. The transaction may still hold locks in a higher shard.
            // The new holder of the keys here may wait for those locks, so a wait of this request
            // could deadlock. Entries of lower feature levels replay as they ran, and queue the
            // request.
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

    /// Whether a group is a lone script to which every key is available. It needs its locks only if
    /// it must wait after all.
    fn runs_without_locks(&self, group: &Group<'_>) -> bool {
        matches!(&group[..], [call] if is_script(call.args))
            && self.state.lock_queue().is_none()
            && self.ownership.owned.is_full()
            && !self.is_deferred(group)
    }

    /// The locks of a group that has just arrived from the connection `sender`.
    pub(super) fn locks_of(&self, group: &Group<'_>, sender: u8, sink: &AnswerSink<'_>) -> LockSet {
        let from = (sink.head.origin.node, sender);
        locks_of(self.state, &self.ownership.owned, from, group, self.clock_ms)
    }

    /// The error for a `HOLD` or a `RUN` whose wait for these locks could deadlock.
    ///
    /// A transaction with a timestamp waits only for older ones that have a timestamp too. The
    /// error names the youngest. Any other transaction may wait only in a shard above all those
    /// where it holds locks, and its request says whether that is so.
    fn refusal_to_wait(&self, request: Args<'_>, locks: &LockSet) -> Option<Vec<u8>> {
        let Some(own) = timestamp_in(request).zip(begun_by(request)) else {
            return Hold::of(request)
                .filter(|it| it.locking != Locking::Wait)
                .map(|_| BUSY.to_vec());
        };
        let mut youngest = own;
        for (id, place) in self.state.lock_queue()?.transactions_before(locks) {
            let first = Chunk::validated(&place.group).commands().next();
            let Some(timestamp) = first.and_then(|command| timestamp_in(command.args)) else {
                return Some(BUSY.to_vec());
            };
            youngest = youngest.max((timestamp, id));
        }
        (youngest > own).then(|| [BUSY, format!(" since {}", youngest.0).as_bytes()].concat())
    }

    /// Executes a further request of a transaction that has a place in the lock queue. The request
    /// inherits the place's locks, and releases them unless it prepares again. Only a `HOLD` that
    /// extends the transaction needs the locks of `request`; it never waits for them.
    ///
    /// No check for a lock conflict follows. The coordinator sends a further request only once the
    /// earlier one has its reply, so the place holds its locks already.
    fn continue_transaction(
        &mut self,
        group: &Group<'_>,
        request: LockRequest,
        sink: &mut AnswerSink<'_>,
    ) {
        let LockRequest { place, locks: further } = request;
        let first = group[0].args;
        let extends = Hold::of(first).is_some_and(|hold| hold.locking == Locking::More);
        let lock_queue = self.state.transactions.lock_queue_mut();
        // No waiter can take the keys meanwhile, since waiters resume only after the batch.
        let Some(mut held) = lock_queue.remove(place) else { return };
        if extends {
            // The further keys are out of the order of shards, so a wait could deadlock. The
            // transaction keeps its locks, and its coordinator decides.
            if further.keys().iter().any(|key| lock_queue.is_taken(*key, place)) {
                lock_queue.add(place, held);
                return self.reply_to_group(group, |out| encode::error(out, BUSY), sink);
            }
            held.locks.extend(further.keys().iter().copied());
        }
        let locks = held.locks;
        // The deferred call keeps the place, so the keys that it has read stay unchanged.
        if is_home_call(first) && self.is_deferred(group) {
            let state = State::Waits(begun_by(first));
            let group = bytes_of(sink.head, NO_SENDER, group);
            let lock_queue = self.state.transactions.lock_queue_mut();
            return lock_queue.defer(place, QueuedGroup { locks, state, group });
        }
        self.run_group(group, LockRequest { place, locks }, None, sink);
    }

    /// Executes a group that has no lock conflict. A group that takes locks holds them at `place`
    /// in the lock queue. `sender` is the connection of a group that has just arrived, and `None`
    /// for one that has had a place: only a new group may still wait for keys that its scripts
    /// discover.
    pub(super) fn run_group(
        &mut self,
        group: &Group<'_>,
        request: LockRequest,
        sender: Option<u8>,
        sink: &mut AnswerSink<'_>,
    ) {
        // Keys may have moved while the group was waiting.
        if self.refuses_outdated(group, sink)
            || self.refuses_skipped(group, sink)
            || self.refuses_partners(group, Some(&request.locks), sink)
        {
            return;
        }
        let before = self.state.counters();
        if is_of_move(group) {
            self.take_move_step(group, request, sink);
        } else if has_scripts(group) {
            if begun_by(group[0].args).is_some() {
                return self.reply_to_group(group, |out| encode::error(out, NO_SCRIPTS), sink);
            }
            self.try_scripts(group, Some(request), sender, sink);
        } else if let Some(hold) = Hold::of(group[0].args) {
            match self.meter_prepare(group) {
                Verdict::Fits => self.hold(group, hold, request, sink),
                Verdict::Waits => self.defer_for_memory(group, request, sender, sink),
                Verdict::Refused => self.refuse_for_memory(group, sink),
            }
        } else if let Some(call) = HomeCall::of(group[0].args) {
            self.compute(group, &call, request, sink);
        } else if let Some(finish) = Finish::of(group[0].args) {
            // An abort may find a request of its transaction still waiting. That request gets its
            // reply first, since `finish` removes the request.
            self.refuse_waiting(&finish, sink);
            match self.decide(&finish) {
                Some(decided) => self.commit_and_reply(group, decided, sink),
                // The command's own function only replies.
                None => self.execute_all(group, sink),
            }
        } else if !self.execute_within_memory(group, sink) {
            self.defer_for_memory(group, request, sender, sink);
        }
        self.rewind_if_repeated(before);
    }

    /// Executes a group without a look at the locks or the memory. Once a command aborts the
    /// transaction, as `RUN` does for a broken watch, the rest get null replies. The session
    /// records those too, so that a resent command does not run.
    pub(super) fn execute_all(&mut self, group: &Group<'_>, sink: &mut AnswerSink<'_>) {
        let mut is_aborted = false;
        for (at, command) in group.iter().enumerate() {
            prefetch(&self.state.keyspace, group, at);
            let out = &mut sink.answers.bytes;
            let outcome = if is_aborted {
                self.reply_without_executing(command, encode::null, out)
            } else if let Some(outcome) = self.execute(command, out) {
                outcome
            } else {
                self.paused = Some(Step::Execute(at));
                return;
            };
            is_aborted |= std::mem::take(&mut self.state.context.is_aborted);
            sink.report(command.seq, outcome);
        }
    }

    /// Answers a group without executing it: the first command gets `reply`, the others null. The
    /// session records these replies.
    pub(super) fn reply_to_group(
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
    /// Runs all waiting groups that have no lock conflict, in the order of their places. A group
    /// that leaves the queue may free further ones. An error is the place of a pause.
    pub(super) fn run_unlocked(
        &mut self,
        is_answered: &dyn Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> Result<(), Place> {
        while let Some((number, place)) = self.state.transactions.pop_runnable() {
            let chunk = Chunk::validated(&place.group);
            let head = chunk.head();
            let group: Group<'_> = chunk.commands().collect();
            let last = group.last().map_or(0, |last| last.seq);
            // `pop_runnable` has removed the place. Without a session, the origin's node has
            // restarted and its clients are gone, so the group is dropped.
            let Some(session) = self.sessions.session_mut(&head.origin) else { continue };
            // A group whose position is not new is dropped: its origin has given the group up, or
            // has its reply.
            if matches!(session.position(last), Position::New(_)) {
                let mut sink = AnswerSink::new(answers, &head, is_answered(head.origin));
                let mut execution = Execution {
                    state: &mut self.state,
                    ownership: &mut self.ownership,
                    moves: &mut self.moves,
                    clock_ms: self.clock_ms,
                    session,
                    paused: None,
                };
                // The group returns to its place if this entry has spent its budget for scripts, or
                // if the group is suspended until a trial verdict (`super::trial`).
                if execution.is_deferred(&group) || awaits_verdict(&group) {
                    drop(group);
                    self.state.transactions.lock_queue_mut().defer(number, place);
                } else if !execution.postpones_waiting(&group, &place, &mut sink) {
                    execution.set_writer(&group[0], false, &sink);
                    let request = LockRequest { place: number, locks: place.locks };
                    if reserve_arguments(group.len() * COMMAND_ELEMENTS, place.group.len()).is_ok()
                    {
                        execution.run_group(&group, request, None, &mut sink);
                    } else {
                        execution.pause_before(request, None);
                    }
                    if let Some(step) = execution.paused {
                        drop(group);
                        return Err(Place::InQueue(place.group, step));
                    }
                }
            }
        }
        // Without a lock queue, commands take the fast path again.
        self.state.transactions.drop_empty_lock_queue();
        Ok(())
    }

    /// Does the rest of a group that has paused after it had left the lock queue.
    pub(super) fn resume_queued(
        &mut self,
        group: &[u8],
        step: Step,
        is_answered: &dyn Fn(Origin) -> bool,
        answers: &mut Answers,
    ) {
        let chunk = Chunk::validated(group);
        let head = chunk.head();
        let Self { state, sessions, ownership, moves, clock_ms, .. } = self;
        let session = sessions.session_mut(&head.origin).expect("the paused group has a session");
        let mut execution =
            Execution { state, ownership, moves, clock_ms: *clock_ms, session, paused: None };
        let mut sink = AnswerSink::new(answers, &head, is_answered(head.origin));
        execution.resume(&chunk.commands().collect(), step, &mut sink);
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
    let mut group: Group<'a> = SmallVec::from([first]);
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
        keyspace.prefetch(group[at..].iter().copied().map(lookup_of));
    }
}

/// Encodes a group as a batch of its own, the form in which the lock queue stores the group.
pub(super) fn bytes_of(head: &ChunkHead, sender: u8, group: &Group<'_>) -> Vec<u8> {
    let bytes = argument_bytes(group);
    // The first batch of an epoch lists the origin's pending commands. The session has used that
    // list already, and the list may be long, so the stored group omits it.
    let head = ChunkHead { unsettled: None, ..*head };
    let mut chunk = ChunkWriter::with_room(&head, group.len(), bytes);
    for (at, ChunkCommand { seq, slot, generation, args, .. }) in group.iter().enumerate() {
        chunk.push_from_sender(sender, *seq, *slot, *generation, at + 1 < group.len(), *args);
    }
    chunk.finish()
}
