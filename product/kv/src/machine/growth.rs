//! Back pressure for short commands that build large values, such as `COPY` (P35).
//!
//! A node admits a write by the length of its arguments, so one batch could ask for any amount of
//! memory. The leader therefore writes a [`Room`] into each entry. Once a batch has used its room,
//! the shard [postpones](super::postponed) the rest, and the leader grants the next room by the
//! memory that is free then. If none is free, the commands that need memory get `OOM`.
//!
//! A batch's first group always runs, so every origin makes progress. A group never stops halfway.
//! All replicas decide alike, since equal tables count equal bytes.
//!
//! The first group is safe from this limit because the limit begins at or above the table's present
//! size. A full shard also exempts from `OOM` the steps of transactions and of moves, and leaves
//! the decision on a script to the script's own commands (`is_refusable`).
//!
//! [`super::batch`] checks the limit before each command group.

use super::answers::AnswerSink;
use super::batch::Execution;
use super::groups::{Group, group_of};
use super::scripts::has_scripts;
use crate::args::Args;
use crate::command::{Flag, Role, entry_of};
use crate::entry::{Chunk, ChunkCommand, Room};
use crate::execute::{OUT_OF_MEMORY, compound};
use crate::rare::{Branch, Limit};
use crate::state::ShardState;

/// A table takes about this many bytes for each byte of a batch that stores its own arguments.
const TABLE_BYTES_PER_BYTE: u64 = 2;

/// The size of the table at which a batch has used its room.
#[derive(Clone, Copy, Debug)]
pub(super) struct GrowthLimit {
    table_bytes_max: u64,
    /// Whether a replica is at its memory limit, so that waiting would bring no more room.
    is_full: bool,
}

/// The treatment of a group beyond the room of its batch.
pub(super) enum Excess {
    /// The origin will resend the group, and the rest of the batch.
    Postponed,
    /// The group is executed or refused, or waits for locks.
    Answered,
}

impl GrowthLimit {
    /// The limit of a batch that begins now. An entry without a room sets no limit.
    #[inline]
    pub(super) fn new(state: &ShardState, batch: &Chunk<'_>, room: Option<Room>) -> Self {
        let Some(room) = room else { return Self { table_bytes_max: u64::MAX, is_full: false } };
        // Few batches reach a full shard, so the simulator must make their refusals likely.
        let per_byte = if room.is_full {
            Limit::Budget.of(TABLE_BYTES_PER_BYTE, 0)
        } else {
            TABLE_BYTES_PER_BYTE
        };
        let with_payload = state.keyspace.bytes() + batch.bytes().len() as u64 * per_byte;
        Self { table_bytes_max: with_payload + room.bytes, is_full: room.is_full }
    }

    #[inline(always)]
    pub(super) fn is_exceeded(self, state: &ShardState) -> bool {
        state.keyspace.bytes() > self.table_bytes_max
    }
}

impl Execution<'_> {
    /// Handles the group that `first` begins, after its batch has exceeded the limit.
    #[cold]
    pub(super) fn on_excess<'a>(
        &mut self,
        limit: GrowthLimit,
        first: ChunkCommand<'a>,
        sender: u8,
        others: &mut impl Iterator<Item = (ChunkCommand<'a>, u8)>,
        sink: &mut AnswerSink<'_>,
    ) -> Excess {
        let group = group_of(first, others);
        if !limit.is_full {
            Branch::GrowthPostponed.note();
            self.postpone(group.into_iter().chain(others.map(|(command, _)| command)), sink);
            return Excess::Postponed;
        }
        if self.is_refusable(&group, sink) {
            Branch::GrowthRefused.note();
            for command in &group {
                let error = |out: &mut Vec<u8>| flotilla_resp::encode::error(out, OUT_OF_MEMORY);
                let outcome = self.reply_without_executing(command, error, &mut sink.answers.bytes);
                sink.report(command.seq, outcome);
            }
        } else {
            // A script shows only by running whether it needs memory.
            self.state.context.is_out_of_memory = true;
            self.execute_group(&group, sender, sink);
            self.state.context.is_out_of_memory = self.paused.is_some();
        }
        Excess::Answered
    }

    /// Whether a group consists of a client's commands, and one of those can grow the data.
    fn is_refusable(&self, group: &Group<'_>, sink: &AnswerSink<'_>) -> bool {
        // An earlier copy of the group waits for locks, and will be executed.
        let last = group.last().map_or(0, |last| last.seq);
        if self.state.lock_queue().is_some_and(|queue| queue.has_waiting(sink.head.origin, last)) {
            return false;
        }
        // Other shards may have done their parts of a transaction, and a move must end.
        let is_step = |args| entry_of(args).is_some_and(|it| it.is_own() && it.role != Role::Pack);
        let mut commands = group.iter().map(|command| command.args);
        !has_scripts(group) && !commands.clone().any(is_step) && commands.any(may_grow)
    }
}

/// Whether Redis refuses the command, or one that it carries, at the memory limit.
fn may_grow(args: Args<'_>) -> bool {
    let Some(spec) = entry_of(args) else { return false };
    if spec.role == Role::Pack {
        return compound::commands(args).flatten().any(|(_, args)| may_grow(args));
    }
    spec.has(Flag::DenyOom)
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{SLOTS, Slot, slot_of};

    use super::*;
    use crate::entry::{ChunkHead, ChunkWriter, EntryWriter, Origin, WHOLE_SHARD};
    use crate::scripts::{ScriptCall, ScriptSetting};
    use crate::{Answers, ArgsBuf, Machine, TABLE_VERSION};

    const ROOM_BYTES: u64 = 1 << 12;

    /// Applies one batch to an empty machine. A `+` joins a command to the next one. Returns the
    /// first word of each reply, and whether the epoch is closed.
    fn apply(room: Option<Room>, lines: &[&str]) -> (Vec<String>, bool) {
        apply_with(room, lines, &[])
    }

    /// The same, with calls of scripts behind the lines.
    fn apply_with(room: Option<Room>, lines: &[&str], calls: &[ArgsBuf]) -> (Vec<String>, bool) {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: Some(Vec::new()) };
        let mut batch = ChunkWriter::begin(&head);
        for (seq, line) in (1..).zip(lines) {
            let words: Vec<_> = line.trim_end_matches('+').split(' ').map(str::as_bytes).collect();
            let args = ArgsBuf::from_slices(&words);
            batch.push(seq, slot_of(words[1]).0, 0, line.ends_with('+'), args.as_args());
        }
        for (seq, call) in (lines.len() as u64 + 1..).zip(calls) {
            batch.push(seq, WHOLE_SHARD, 0, false, call.as_args());
        }
        let mut entry = EntryWriter::new(TABLE_VERSION, 1, None);
        if let Some(room) = room {
            entry.set_room(room);
        }
        entry.push_chunk(&batch.finish());
        let mut machine = Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]);
        let mut answers = Answers::default();
        machine.apply(1, &entry.finish(), &mut answers).expect("no checkpoint is named");
        let first_word = |answer| {
            let reply = String::from_utf8_lossy(answers.reply(answer));
            reply.split_whitespace().next().unwrap_or("none").to_owned()
        };
        (answers.iter().map(first_word).collect(), !answers.closed_epochs().is_empty())
    }

    #[test]
    fn batch_ends_behind_the_group_that_uses_up_its_room() {
        let lines = ["SETRANGE a 2999 x", "COPY a b+", "COPY a c", "COPY a d", "DEL a"];
        let room = Room { bytes: ROOM_BYTES, is_full: false };
        let (replies, is_closed) = apply(Some(room), &lines);
        assert_eq!(replies, [":3000", ":1", ":1", "none", "none"]);
        assert!(is_closed);
        let (replies, is_closed) = apply(None, &lines);
        assert_eq!(replies, [":3000", ":1", ":1", ":1", ":1"]);
        assert!(!is_closed);
    }

    #[test]
    fn full_shard_refuses_growth_beyond_the_room_and_still_deletes() {
        let lines =
            ["SETRANGE a 9999 x", "COPY a b", "DEL a+", "SET c 1", "STRLEN a", "DEL a", "SET c 1"];
        let (replies, is_closed) = apply(Some(Room { bytes: ROOM_BYTES, is_full: true }), &lines);
        assert_eq!(replies, [":10000", "-OOM", "-OOM", "-OOM", ":10000", ":1", "+OK"]);
        assert!(!is_closed);
    }

    #[test]
    fn full_shard_lets_only_scripts_with_allow_oom_grow() {
        let calls = [false, true].map(|allows_oom| {
            let setting = ScriptSetting { allows_oom, ..ScriptSetting::default() };
            let call = ScriptCall::new(b"return redis.call('SETRANGE', KEYS[1], 4, 'x')");
            ScriptCall { keys: vec![b"b"], ..call }.to_args_with(&setting)
        });
        let room = Room { bytes: ROOM_BYTES, is_full: true };
        let (replies, _) = apply_with(Some(room), &["SETRANGE a 9999 x"], &calls);
        assert!(replies[1].contains("-OOM") && replies[2].contains(":5"), "{replies:?}");
    }

    #[test]
    fn stored_arguments_need_no_room() {
        let long = format!("SET a {}", "v".repeat(100_000));
        let (replies, _) = apply(Some(Room { bytes: 1, is_full: true }), &[&long, "SET b 1"]);
        assert_eq!(replies, ["+OK", "+OK"]);
    }
}
