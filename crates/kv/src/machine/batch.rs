//! Applies a batch: checks each command against its origin's session (P7) and against slot
//! ownership, and executes the commands that pass.

use std::hint::cold_path;

use flotilla_resp::encode;
use flotilla_shard::Slot;

use super::Machine;
use super::answers::{AnswerSink, Answers, Outcome};
use super::growth::{Excess, GrowthLimit};
use super::moves::Moves;
use super::postponed;
use crate::args::Args;
use crate::entry::{Chunk, ChunkCommand, EntryView, Origin, Room, WHOLE_SHARD};
use crate::execute;
use crate::keyspace::{LOOKED_AT, Writer};
use crate::scope::{Ownership, Scope};
use crate::session::{Admission, Position, Session, UNSETTLED_REPLY_BYTES_MAX};
use crate::state::ShardState;

/// Minimum number of commands in a batch for which prefetching their keys pays off.
pub(super) const PREFETCH_MIN: usize = 4;

/// The reply to a command that was not executed because the session's reply cache is full.
pub(super) const REPLY_CACHE_FULL: &str = "ERR the command was not executed: replies of 64 MiB to \
    this node's earlier commands are not taken yet; send fewer at once";

impl Machine {
    /// Applies a batch. Returns the number of commands processed, which is equal on all replicas.
    pub(super) fn apply_batch(
        &mut self,
        chunk: &Chunk<'_>,
        room: Option<Room>,
        answers_origin: &dyn Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> usize {
        let head = chunk.head();
        let is_answered = answers_origin(head.origin);
        let refused = match self.sessions.admit(&head) {
            Admission::Void => Outcome::Void,
            Admission::Refused { min_incarnation } => Outcome::Refused { min_incarnation },
            Admission::Session(session) => {
                if head.unsettled.is_some() && self.state.lock_queue().is_some() {
                    self.state.transactions.lock_queue_mut().remove_abandoned(&head);
                }
                let mut at = Execution {
                    state: &mut self.state,
                    ownership: &mut self.ownership,
                    moves: &mut self.moves,
                    clock_ms: self.clock_ms,
                    session,
                };
                let mut sink = AnswerSink::new(answers, &head, is_answered);
                let mut commands = chunk.commands_with_sender();
                // A run of scripts or transactions would look at the same commands again and again.
                let mut follows_group = false;
                let mut is_within_group = false;
                let reply_bytes_max = postponed::threshold_bytes();
                let growth = GrowthLimit::new(at.state, chunk, room);
                while commands.len() > 0 {
                    let prefetches = commands.len() >= PREFETCH_MIN
                        && at.state.lock_queue().is_none()
                        && !std::mem::take(&mut follows_group);
                    let hashes = prefetches.then(|| {
                        let next =
                            commands.clone().map(|(command, _)| (command.slot, command.args));
                        at.state.keyspace.prefetch_keys(next)
                    });
                    for number in 0..LOOKED_AT {
                        let Some((command, sender)) = commands.next() else { break };
                        if at.session.reply_bytes() >= reply_bytes_max
                            && !is_within_group
                            && at.postpones_rest(command, commands.clone(), &mut sink)
                        {
                            return chunk.count();
                        }
                        if growth.is_exceeded(at.state) && !is_within_group {
                            match at.on_excess(growth, command, sender, &mut commands, &mut sink) {
                                Excess::Postponed => return chunk.count(),
                                Excess::Answered => follows_group = true,
                            }
                            break;
                        }
                        if command.slot == WHOLE_SHARD || at.state.lock_queue().is_some() {
                            at.execute_joined(command, sender, &mut commands, &mut sink);
                            follows_group = true;
                            is_within_group = false;
                            break;
                        }
                        is_within_group = command.joined;
                        let hash = hashes.as_ref().map(|hashes| hashes[number]);
                        at.set_writer(&command, command.joined, &sink);
                        let outcome = at.execute(&command, hash, &mut sink.answers.bytes);
                        sink.report(command.seq, outcome);
                    }
                }
                return chunk.count();
            }
        };
        let mut sink = AnswerSink::new(answers, &head, is_answered);
        chunk.commands().for_each(|command| sink.report(command.seq, refused.clone()));
        0
    }
}

/// The state on which the commands of one batch are executed.
pub(super) struct Execution<'a> {
    pub(super) state: &'a mut ShardState,
    pub(super) ownership: &'a mut Ownership,
    pub(super) moves: &'a mut Moves,
    pub(super) clock_ms: u64,
    pub(super) session: &'a mut Session,
}

impl Execution<'_> {
    /// Attributes the following changes of keys to this command, or to the group that it begins.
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

    /// Whether a command must be rejected because earlier replies fill the session's reply cache.
    #[inline]
    pub(super) fn is_reply_cache_full(&self, command: &ChunkCommand<'_>) -> bool {
        self.session.reply_bytes() >= UNSETTLED_REPLY_BYTES_MAX
            && execute::may_have_long_reply(command.args)
    }

    /// Executes a command at most once and appends its reply to `out`. `hash` is the hash of the
    /// first argument, if known.
    #[inline(always)]
    pub(super) fn execute(
        &mut self,
        command: &ChunkCommand<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let start = out.len();
        // Without the hints, the compiler takes a `SET` behind so many guards for rare, and stops
        // inlining its steps.
        match self.session.position(command.seq) {
            Position::Void => {
                cold_path();
                return Outcome::Void;
            }
            Position::Recorded(reply) => {
                cold_path();
                out.extend_from_slice(reply);
            }
            Position::New(place) => {
                let (slot, generation) = (command.slot, command.generation);
                let scope = scope_of(self.ownership, slot, generation, self.clock_ms);
                let Some(scope) = scope else {
                    cold_path();
                    return Outcome::NotOwner;
                };
                if self.is_reply_cache_full(command) {
                    cold_path();
                    // Long replies of short commands must not fill the memory of every replica.
                    encode::error(out, REPLY_CACHE_FULL);
                } else {
                    self.state.write_hashed(&scope, command.args, hash, out);
                }
                self.session.record_at(place, command.seq, command.slot, &out[start..]);
            }
        }
        Outcome::Reply(start..out.len())
    }
}

/// The commands, with their slots, of the batches that are too small to prefetch on their own.
pub(super) fn small_batch_commands(entry: EntryView<'_>) -> impl Iterator<Item = (u16, Args<'_>)> {
    let chunks = entry.chunks().filter(|chunk| chunk.count() < PREFETCH_MIN);
    chunks.flat_map(|chunk| chunk.commands()).map(|command| (command.slot, command.args))
}

/// The command's scope, if the shard owns the slot at the generation that the command names.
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
