//! Applies a batch (`Chunk`) of one origin's commands.
//!
//! [`Machine::apply`] calls this for each batch of an entry, on every replica. A command runs
//! only if it passes these checks:
//!
//! 1. The origin's session ([`crate::session`]) admits the batch: the batch is neither from an
//!    earlier start of the node, nor from an earlier queue epoch.
//! 2. The session has no reply for the command's sequence number. A resent command gets its first
//!    reply, and so runs only once (P7).
//! 3. The shard owns the command's slot, at the generation by which the origin has routed the
//!    command (P14).
//!
//! Check 2 precedes check 3. Otherwise the origin would send an executed command to the slot's new
//! owner, where the command would run again.
//!
//! | the command | gets | and the session records |
//! |---|---|---|
//! | fails check 1 | `Void`, or `Refused` if its node needs a new incarnation | nothing |
//! | is resent | its first reply, or `Void` if the origin no longer waits for one | nothing new |
//! | fails check 3 | `NotOwner` | nothing, so the origin can route the command again |
//! | is postponed by back pressure | `Void` | nothing, so a later epoch can bring the command again |
//! | may have a long reply, while the session is full | an error | that error |
//! | waits for memory ([`super::metered`]) | no answer yet | nothing |
//! | runs | its reply | that reply |
//!
//! A command that names the whole shard has no slot, and so passes check 3 here. `refuses_outdated`
//! in `moves.rs` checks its generation.
//!
//! While no key is locked, commands on slots run right here; this is the path of a plain `SET`. All
//! other commands go to [`super::groups`].
//!
//! # Invariants
//! - The session records each reply in the step that reports the reply.
//! - Back pressure ([`super::postponed`], [`super::growth`]) stops a batch only between groups.
//! - Only the `sink` knows whether this replica answers the origin, so no state depends on that.

use std::hint::cold_path;
use std::ops::Range;

use flotilla_resp::encode;
use flotilla_shard::{Slot, slot_of};

use super::Machine;
use super::answers::{AnswerSink, Answers, Outcome};
use super::groups::Group;
use super::growth::{Excess, GrowthLimit};
use super::moves::Moves;
use super::partners::may_write_partners;
use super::pause::{InBatch, Place, Step};
use crate::args::Args;
use crate::command::{Spec, entry_of};
use crate::entry::{Chunk, ChunkCommand, EntryView, Origin, Room, WHOLE_SHARD};
use crate::execute::event_loop::reserve_arguments;
use crate::execute::{self, Verdict, may_need_memory};
use crate::keyspace::{LOOKED_AT, Upcoming, Writer};
use crate::scope::{Ownership, Scope};
use crate::scripts::ScriptCall;
use crate::session::{Admission, Position, Session, UNSETTLED_REPLY_BYTES_MAX};
use crate::state::ShardState;

/// Minimum number of commands in a batch for which prefetching their keys pays off.
pub(super) const PREFETCH_MIN: usize = 4;

/// The work of a command with few arguments, in elements.
pub(super) const COMMAND_ELEMENTS: usize = 3;

/// The reply to a command that was not executed because the session's reply cache is full.
pub(super) const REPLY_CACHE_FULL: &str = "ERR the command was not executed: replies of 64 MiB to \
    this node's earlier commands are not taken yet; send fewer at once";

impl Machine {
    /// Applies a batch, or its rest if it is `resumed`. `room` limits the memory that the batch may
    /// add beyond its payload, and `None` sets no limit. Returns the number of its commands, or 0
    /// if the session does not admit the batch. That number is equal on all replicas. An error is
    /// the place at which the entry pauses.
    pub(super) fn apply_batch(
        &mut self,
        chunk: &Chunk<'_>,
        room: Option<Room>,
        resumed: Option<Box<InBatch>>,
        answers_origin: &dyn Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> Result<usize, Place> {
        reserve_arguments(chunk.count() * COMMAND_ELEMENTS, chunk.bytes().len())
            .map_err(|_| Place::BeforeBatch)?;
        let head = chunk.head();
        let mut sink = AnswerSink::new(answers, &head, answers_origin(head.origin));
        let admission = if resumed.is_some() {
            let session = self.sessions.session_mut(&head.origin);
            Admission::Session(session.expect("the session has admitted the paused batch"))
        } else {
            self.sessions.admit(&head)
        };
        let mut refuse = |outcome: Outcome| {
            chunk.commands().for_each(|command| sink.report(command.seq, outcome.clone()));
            Ok(0)
        };
        let session = match admission {
            Admission::Void => return refuse(Outcome::Void),
            Admission::Refused { min_incarnation } => {
                return refuse(Outcome::Refused { min_incarnation });
            }
            Admission::Session(session) => session,
        };
        let Self { state, ownership, moves, clock_ms, .. } = self;
        let mut execution =
            Execution { state, ownership, moves, clock_ms: *clock_ms, session, paused: None };
        let mut commands = chunk.commands_with_sender();
        let mut is_within_group = false;
        let growth = if let Some(place) = resumed {
            let InBatch { group, step, growth } = *place;
            let group = commands.by_ref().take(group.end).skip(group.start);
            let group: Group<'_> = group.map(|(command, _)| command).collect();
            is_within_group = group.last().is_some_and(|last| last.joined);
            execution.resume(&group, step, &mut sink);
            growth
        } else {
            // A new epoch lists the commands that the origin still waits for. The others must not
            // run later, after their client has had an error.
            if head.unsettled.is_some() && execution.state.lock_queue().is_some() {
                execution.state.transactions.lock_queue_mut().remove_abandoned(&head);
            }
            GrowthLimit::new(execution.state, chunk, room)
        };
        let paused_group = execution.execute_batch(commands, is_within_group, growth, &mut sink);
        if execution.state.keyspace.has_overwritten() {
            execution.state.keyspace.set_run_of_overwrites(false);
        }
        let Some(group) = paused_group else { return Ok(chunk.count()) };
        let step = execution.paused.expect("the group has paused");
        Err(Place::InBatch(Box::new(InBatch { group, step, growth })))
    }
}

/// The state on which the commands of one batch are executed.
pub(super) struct Execution<'a> {
    pub(super) state: &'a mut ShardState,
    pub(super) ownership: &'a mut Ownership,
    pub(super) moves: &'a mut Moves,
    pub(super) clock_ms: u64,
    /// The session of the batch's origin.
    pub(super) session: &'a mut Session,
    /// Set if the entry has paused in the last group.
    pub(super) paused: Option<Step>,
}

impl Execution<'_> {
    /// Executes the commands of an admitted batch. The first one `is_within_group` if an earlier
    /// one is joined to it. If a group pauses, returns the positions of that group's commands.
    #[inline(always)]
    fn execute_batch<'a>(
        &mut self,
        mut commands: impl ExactSizeIterator<Item = (ChunkCommand<'a>, u8)> + Clone,
        mut is_within_group: bool,
        growth: GrowthLimit,
        sink: &mut AnswerSink<'_>,
    ) -> Option<Range<usize>> {
        let count = commands.len();
        let reply_bytes_max = self.state.context.kept_reply_bytes_max;
        // The hashes of the prefetched keys, and the number of commands that were left then.
        let mut hashes = [0; LOOKED_AT];
        let mut left_at_prefetch = usize::MAX;
        loop {
            let left = commands.len();
            let mut since_prefetch = left_at_prefetch - left;
            if since_prefetch >= LOOKED_AT
                && self.state.lock_queue().is_none()
                && left >= PREFETCH_MIN
            {
                let next = commands.clone().map(|(command, _)| lookup_of(command));
                hashes = self.state.keyspace.prefetch(next);
                left_at_prefetch = left;
                since_prefetch = 0;
            }
            let (command, sender) = commands.next()?;
            if self.state.keyspace.has_overwritten() {
                self.continue_overwrites(command, growth);
            }
            // The session holds many replies that the origin has not confirmed. If the next group
            // may add a long one, the shard skips the rest of the batch, and the origin resends
            // that rest in a new epoch.
            if self.session.reply_bytes() >= reply_bytes_max
                && !is_within_group
                && self.postpones_rest(command, commands.clone(), sink)
            {
                return None;
            }
            if growth.is_exceeded(self.state) && !is_within_group {
                // The batch has used its room.
                match self.on_excess(growth, command, sender, &mut commands, sink) {
                    Excess::Postponed => return None,
                    Excess::Answered => {}
                }
            } else if command.slot == WHOLE_SHARD
                || self.state.lock_queue().is_some()
                || (command.joined
                    && !is_within_group
                    && self.needs_checks(command, commands.clone()))
            {
                // Scripts and the requests of two-phase commit name the whole shard, and may take
                // locks. A transaction may need a rollback or a refusal.
                self.execute_joined(command, sender, &mut commands, sink);
                is_within_group = false;
            } else if self.state.context.witness.is_none()
                || is_within_group
                || !self.refuses_next(command, &mut commands, sink)
            {
                // No key is locked, so a group needs no common check of locks. Its commands run one
                // by one, and are atomic since one entry has them all.
                is_within_group = command.joined;
                let hash = hashes.get(since_prefetch).copied();
                self.set_writer(&command, command.joined, sink);
                if let Some(outcome) = self.execute_alone(&command, hash, &mut sink.answers.bytes) {
                    sink.report(command.seq, outcome);
                    continue;
                }
                self.queue_for_memory(&Group::from([command]), sender, sink);
            }
            if self.paused.is_some() {
                return Some(count - left..count - commands.len());
            }
        }
    }

    /// Lets a command such as `SETBIT` share the hashing of its string with the commands before it,
    /// if it runs alone.
    #[cold]
    fn continue_overwrites(&mut self, command: ChunkCommand<'_>, growth: GrowthLimit) {
        let is_in_run = !command.joined
            && self.state.lock_queue().is_none()
            && !growth.is_exceeded(self.state)
            && entry_of(command.args).is_some_and(Spec::pads_string);
        self.state.keyspace.set_run_of_overwrites(is_in_run);
    }

    /// Whether the group that `first` begins has a command that may need memory, or partners.
    fn needs_checks<'a>(
        &self,
        first: ChunkCommand<'a>,
        mut others: impl Iterator<Item = (ChunkCommand<'a>, u8)>,
    ) -> bool {
        let is_metered = self.state.context.meter.is_on();
        let next =
            |last: &ChunkCommand<'a>| if last.joined { Some(others.next()?.0) } else { None };
        let mut group = std::iter::successors(Some(first), next);
        group.any(|it| (is_metered && may_need_memory(it.args)) || may_write_partners(&it))
    }

    /// Attributes the following changes of keys to this command, or to the group that it begins.
    /// Client-side caching uses that, and the stream of changes ends a unit of effects here.
    #[inline]
    pub(super) fn set_writer(
        &mut self,
        command: &ChunkCommand<'_>,
        is_joined_to_next: bool,
        sink: &AnswerSink<'_>,
    ) {
        let writer = Writer { nonce: sink.head.origin.nonce, seq: command.seq };
        self.state.keyspace.set_writer(Some(writer), is_joined_to_next);
    }

    /// Records and writes `reply` without executing the command; a retry gets the same reply.
    #[cold]
    pub(super) fn reply_without_executing(
        &mut self,
        command: &ChunkCommand<'_>,
        reply: impl Fn(&mut Vec<u8>),
        out: &mut Vec<u8>,
    ) -> Outcome {
        let start = out.len();
        match self.session.position(command.seq) {
            Position::Void => return Outcome::Void,
            Position::Recorded(reply) => out.extend_from_slice(reply),
            Position::New(place) => {
                reply(out);
                self.session.record_at(place, command.seq, command.slot, &out[start..]);
            }
        }
        Outcome::Reply(start..out.len())
    }

    /// Whether a command must be rejected: its reply may be long, and the replies that the session
    /// keeps for retries are at their limit.
    #[inline]
    pub(super) fn is_reply_cache_full(&self, command: &ChunkCommand<'_>) -> bool {
        self.session.reply_bytes() >= UNSETTLED_REPLY_BYTES_MAX
            && execute::may_have_long_reply(command.args)
    }

    /// Executes a command at most once and without a limit on its memory, and appends its reply to
    /// `out`. Returns `None` if the entry has paused.
    pub(super) fn execute(
        &mut self,
        command: &ChunkCommand<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Outcome> {
        let is_alone = false;
        self.execute_once(command, None, is_alone, out)
    }

    /// Executes a command like `execute`, as a request of its own under the meter. `hash` is the
    /// hash of the first argument, if known. Returns `None` if the command must wait for memory,
    /// or for a job.
    #[inline(always)]
    pub(super) fn execute_alone(
        &mut self,
        command: &ChunkCommand<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> Option<Outcome> {
        let is_alone = true;
        self.execute_once(command, hash, is_alone, out)
    }

    #[inline(always)]
    fn execute_once(
        &mut self,
        command: &ChunkCommand<'_>,
        hash: Option<u64>,
        is_alone: bool,
        out: &mut Vec<u8>,
    ) -> Option<Outcome> {
        let start = out.len();
        // Without the hints, the compiler takes a `SET` behind so many guards for rare, and stops
        // inlining its steps.
        match self.session.position(command.seq) {
            Position::Void => {
                cold_path();
                return Some(Outcome::Void);
            }
            Position::Recorded(reply) => {
                cold_path();
                out.extend_from_slice(reply);
            }
            Position::New(place) => {
                let scope =
                    scope_of(self.ownership, command.slot, command.generation, self.clock_ms);
                // The session records nothing, since the origin will route the command again.
                let Some(scope) = scope else {
                    cold_path();
                    return Some(Outcome::NotOwner);
                };
                if self.is_reply_cache_full(command) {
                    cold_path();
                    // Long replies of short commands must not fill the memory of every replica.
                    encode::error(out, REPLY_CACHE_FULL);
                } else if !is_alone {
                    if !self.state.try_write(&scope, command.args, out) {
                        return None;
                    }
                } else if self.state.write_alone(&scope, command.args, hash, out) == Verdict::Waits
                {
                    cold_path();
                    out.truncate(start);
                    return None;
                }
                self.session.record_at(place, command.seq, command.slot, &out[start..]);
            }
        }
        Some(Outcome::Reply(start..out.len()))
    }
}

/// The lookups of the batches that are too small to prefetch on their own.
pub(super) fn small_batch_commands(entry: EntryView<'_>) -> impl Iterator<Item = Upcoming<'_>> {
    let chunks = entry.chunks().filter(|chunk| chunk.count() < PREFETCH_MIN);
    chunks.flat_map(|chunk| chunk.commands()).map(lookup_of)
}

/// The first lookup of a logged command. A script most likely begins with its first declared key.
#[inline(always)]
pub(super) fn lookup_of(ChunkCommand { slot, args, .. }: ChunkCommand<'_>) -> Upcoming<'_> {
    if slot == WHOLE_SHARD
        && let Some(key) = first_declared_key(args)
    {
        return Upcoming::key(key, slot_of(key)).writing();
    }
    Upcoming::read(slot, args).writing()
}

#[inline(never)]
fn first_declared_key(call: Args<'_>) -> Option<&[u8]> {
    ScriptCall::keys_of(call)?.next()
}

/// The command's scope; `None` unless the shard owns the slot at the generation that the command
/// names. A command for the whole shard always has a scope; `refuses_outdated` checks the
/// generation of those that were routed by the map.
#[inline]
pub(super) fn scope_of(
    ownership: &Ownership,
    slot: u16,
    generation: u32,
    now_ms: u64,
) -> Option<Scope<'_>> {
    let whole = slot == WHOLE_SHARD;
    if !whole && !ownership.admits(Slot(slot), generation) {
        return None;
    }
    let slot = (!whole).then_some(Slot(slot));
    Some(Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: &ownership.owned })
}
