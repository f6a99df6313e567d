//! The payload of a Raft entry: batches of commands for one shard.
//!
//! An entry consists of a header and batches. A batch holds the commands that one origin sends in
//! one event-loop turn; the leader copies the batch from the origin's frame into the log byte for
//! byte. In this module's names, a *chunk* is a batch of commands. A position is a command's
//! sequence number. A position is pending until the origin has received the reply or given up. All
//! integers are little-endian.
//!
//! | bytes | field of an entry |
//! |---|---|
//! | 1 | format: 1, or from level 6 on 5 for an entry with a [`Grant`] |
//! | 1 | version of the command table (P12) |
//! | 1 | the [`Room`] of each batch from level 5 on; 0 for no limit |
//! | 8 | timestamp, Unix milliseconds (P9) |
//! | 8 + 8 | index and state hash of a checkpoint of the leader; or 0 and a clock offset (below) |
//! | 4 | number of batches |
//! | 8 | only in format 5: the grant |
//! | per batch: 4 + … | its length, the batch |
//!
//! | bytes | field of a batch |
//! |---|---|
//! | 4 + 8 + 8 + 2 | origin: node, incarnation, boot nonce, lane (P7) |
//! | 8 | epoch of the origin's request queue |
//! | 8 | acked: replies up to this position may be forgotten |
//! | 8 | low-water mark (`floor`): the origin's lowest pending position over all shards |
//! | 4 | number of pending positions; 2^32 − 1: no list, the epoch has begun before |
//! | 8 each | these positions, ascending |
//! | 4 | number of commands |
//! | per command: 8 + 2 + 4 + 1 | position, slot (0xFFFF: the whole shard), generation, flags |
//! | 4 + … | length of the arguments, the arguments ([`Args`]) |
//!
//! Bit 0 of a command's flags joins the command to the next one; bits 1 to 7 are the sender's
//! number. An entry without batches is a clock entry.
//!
//! If the checkpoint index is 0, the next field is either 0 or the new clock offset plus one. The
//! offset is the number of milliseconds by which the shard's clock is ahead of the wall clock from
//! this entry on (P9). Such entries are rare: they appear after wall clocks were set back.
//!
//! Logs store these bytes, so the format never changes. The leader checks a batch from another node
//! once, with [`Chunk::parse`]. Replicas then trust the batch, and panic on a malformed one.
//! [`crate::session`] explains the fields of a batch's header. Entries with another first byte hold
//! a cluster map, an eviction or the verdict on a script.

use flotilla_shard::{SLOTS, Slot, slot_of};

use crate::args::{Args, Malformed, Reader, u32_at};
use crate::command::find;

/// The slot of a command that concerns its whole shard.
pub const WHOLE_SHARD: u16 = 0xFFFF;

/// An emptied list of commands or answers keeps room for this many, which few entries exceed.
pub const KEPT_COMMANDS: usize = 1 << 10;

const FORMAT: u8 = 1;
const FORMAT_WITH_GRANT: u8 = 5;
/// Stands in place of the number of pending positions if a batch has no such list.
const NO_LIST: u32 = u32::MAX;
/// The offsets of the room, the checkpoint and the number of batches in an entry.
const ROOM_AT: usize = 2;
const CHECK_AT: usize = 11;
const COUNT_AT: usize = 27;
/// The highest offset of the first batch in an entry. A batch with this much spare capacity can
/// become an entry within its buffer.
pub const LONE_BATCH_AT: usize = COUNT_AT + 2 * size_of::<u32>() + size_of::<u64>();
/// Offset of the number of pending positions in a batch: after the origin (22 bytes), the epoch,
/// the acked position and the low-water mark.
const UNSETTLED_AT: usize = 46;
/// Bytes of a command before its arguments.
const COMMAND_HEAD: usize = 19;

/// The sender of a request queue to a shard: one lane of one node, in one boot (P7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The node's id.
    pub node: u32,
    /// The node's durable boot counter.
    pub incarnation: u64,
    /// Random per boot: distinguishes two boots that wrongly have the same incarnation.
    pub nonce: u64,
    /// The lane of that node.
    pub lane: u16,
}

/// The header of a batch: the state of the origin's request queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkHead {
    /// The origin that sends the batch.
    pub origin: Origin,
    /// The queue's epoch, which rises with every new connection, leader or retry.
    pub epoch: u64,
    /// Replies up to this position have arrived and may be forgotten.
    pub acked: u64,
    /// The low-water mark: the origin's lowest pending position over all shards.
    pub floor: u64,
    /// In the first batch of an epoch: all pending positions of this shard, ascending.
    pub unsettled: Option<Vec<u64>>,
}

/// The generation of a command that its origin has withdrawn. The shard answers with the reply to
/// an earlier copy, or else refuses the command like an outdated one.
pub const WITHDRAWN: u32 = u32::MAX;

/// One command of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkCommand<'a> {
    /// The command's sequence number (position) at its origin.
    pub seq: u64,
    /// The slot of its keys, or [`WHOLE_SHARD`].
    pub slot: u16,
    /// The generation by which the origin has routed the command. A move of keys raises a shard's
    /// generation, and the shard then refuses older ones.
    pub generation: u32,
    /// Whether this command must be in the same entry as the next command, so that both run
    /// atomically, as those of a `MULTI` do (P8).
    pub joined: bool,
    /// Name and arguments.
    pub args: Args<'a>,
}

/// Builds a batch.
#[derive(Clone, Debug)]
pub struct ChunkWriter {
    bytes: Vec<u8>,
    count_at: usize,
    count: u32,
    /// The last command's position, and whether that command is joined to a next one.
    last: Option<(u64, bool)>,
}

impl ChunkWriter {
    /// Starts an empty batch. Panics if the pending positions don't ascend.
    pub fn begin(head: &ChunkHead) -> Self {
        Self::with_room(head, 0, 0)
    }

    /// Like `begin`, with capacity for `commands` commands and `args_bytes` bytes of arguments.
    pub fn with_room(head: &ChunkHead, commands: usize, args_bytes: usize) -> Self {
        let listed = head.unsettled.as_ref().map_or(0, Vec::len);
        let head_bytes = UNSETTLED_AT + 8 * (listed + 1);
        let batch_bytes = head_bytes + commands * COMMAND_HEAD + args_bytes;
        // The spare bytes let `finish_around` turn the batch into an entry without a new buffer.
        let mut bytes = Vec::with_capacity(batch_bytes + LONE_BATCH_AT);
        put_origin(&mut bytes, &head.origin);
        for field in [head.epoch, head.acked, head.floor] {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        if let Some(unsettled) = &head.unsettled {
            assert!(unsettled.is_sorted_by(|a, b| a < b), "pending positions must ascend");
            bytes.extend_from_slice(&length(unsettled.len()).to_le_bytes());
            for seq in unsettled {
                bytes.extend_from_slice(&seq.to_le_bytes());
            }
        } else {
            bytes.extend_from_slice(&NO_LIST.to_le_bytes());
        }
        let count_at = bytes.len();
        bytes.extend_from_slice(&0_u32.to_le_bytes());
        Self { bytes, count_at, count: 0, last: None }
    }

    /// Adds a command. Panics if its position is not above the previous command's, or if the slot
    /// is invalid.
    pub fn push(&mut self, seq: u64, slot: u16, generation: u32, joined: bool, args: Args<'_>) {
        self.push_from_sender(0, seq, slot, generation, joined, args);
    }

    /// Like `push`, with the number (below 128) of the origin's connection that sent the command.
    /// If a command waits for locks, later commands with the same number wait behind it (P16).
    /// Several connections may share a number.
    #[inline(always)]
    pub fn push_from_sender(
        &mut self,
        sender: u8,
        seq: u64,
        slot: u16,
        generation: u32,
        joined: bool,
        args: Args<'_>,
    ) {
        assert!(self.last.is_none_or(|(last, _)| last < seq), "positions must ascend in a batch");
        assert!(is_slot(slot), "a command names a slot or the whole shard");
        // Hashing the keys again is too slow for the path of every write.
        assert!(!cfg!(test) || is_of_slot(args, slot), "a command goes to the slot of its keys");
        let mut head = [0; COMMAND_HEAD];
        head[..8].copy_from_slice(&seq.to_le_bytes());
        head[8..10].copy_from_slice(&slot.to_le_bytes());
        head[10..14].copy_from_slice(&generation.to_le_bytes());
        head[14] = u8::from(joined) | sender << 1;
        head[15..].copy_from_slice(&length(args.bytes().len()).to_le_bytes());
        self.bytes.extend_from_slice(&head);
        self.bytes.extend_from_slice(args.bytes());
        self.last = Some((seq, joined));
        self.count += 1;
    }

    /// Returns the number of bytes so far.
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of commands so far.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns the encoded batch. Panics if the last command is joined to a next one.
    pub fn finish(mut self) -> Vec<u8> {
        assert!(!self.ends_joined(), "the last command must not be joined to a next one");
        self.bytes[self.count_at..self.count_at + 4].copy_from_slice(&self.count.to_le_bytes());
        self.bytes
    }

    fn ends_joined(&self) -> bool {
        self.last.is_some_and(|(_, joined)| joined)
    }
}

/// A validated batch of commands, as a view of its bytes.
#[derive(Clone, Copy, Debug)]
pub struct Chunk<'a> {
    bytes: &'a [u8],
    /// The offset of the first command.
    commands_at: usize,
    count: u32,
}

impl<'a> Chunk<'a> {
    /// Checks that `bytes` is exactly one batch: fields, arguments, ascending positions, and slots
    /// that are those of the keys.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        read_head(&mut reader)?;
        let count = reader.u32("number of commands")?;
        let commands_at = bytes.len() - reader.left();
        let mut last: Option<ChunkCommand<'_>> = None;
        for _ in 0..count {
            let (command, _) = read_command(&mut reader)?;
            if !is_slot(command.slot) {
                return Err(Malformed::new("slot of a command"));
            }
            Args::parse(command.args.bytes())?;
            if !is_of_slot(command.args, command.slot) {
                return Err(Malformed::new("slot of a command: its keys are in another slot"));
            }
            if last.is_some_and(|last| last.seq >= command.seq) {
                return Err(Malformed::new("batch: positions don't ascend"));
            }
            last = Some(command);
        }
        if last.is_some_and(|last| last.joined) {
            return Err(Malformed::new("batch: the last command is marked as joined"));
        }
        reader.end("batch: bytes after the last command")?;
        Ok(Self { bytes, commands_at, count })
    }

    /// Wraps a batch that [`Chunk::parse`] has accepted or [`ChunkWriter`] has made. With other
    /// bytes, this function or the batch's methods may panic.
    pub fn validated(bytes: &'a [u8]) -> Self {
        let unsettled = u32_at(bytes, UNSETTLED_AT);
        let listed = if unsettled == NO_LIST { 0 } else { unsettled as usize };
        let count_at = UNSETTLED_AT + 4 + 8 * listed;
        Self { bytes, commands_at: count_at + 4, count: u32_at(bytes, count_at) }
    }

    /// Returns the batch's header.
    pub fn head(&self) -> ChunkHead {
        read_head(&mut Reader::new(self.bytes)).expect("a batch is validated when parsed")
    }

    /// Returns the batch's commands, in order.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = ChunkCommand<'a>> + Clone + use<'a> {
        self.commands_with_sender().map(|(command, _)| command)
    }

    /// The commands in order, each with its sender's number.
    pub(crate) fn commands_with_sender(
        &self,
    ) -> impl ExactSizeIterator<Item = (ChunkCommand<'a>, u8)> + Clone + use<'a> {
        Commands { reader: Reader::new(&self.bytes[self.commands_at..]), left: self.count() }
    }

    /// Encodes the first `count` commands as one batch, and the others as the next one of the same
    /// epoch. Panics if that parts two joined commands.
    pub fn split_at(&self, count: usize) -> [Vec<u8>; 2] {
        let head = self.head();
        let mut first = ChunkWriter::begin(&head);
        let mut second = ChunkWriter::begin(&ChunkHead { unsettled: None, ..head });
        for (command, sender) in self.commands_with_sender() {
            let ChunkCommand { seq, slot, generation, joined, args } = command;
            let writer = if first.count() < count { &mut first } else { &mut second };
            writer.push_from_sender(sender, seq, slot, generation, joined, args);
        }
        [first.finish(), second.finish()]
    }

    /// Number of commands.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns the encoded batch.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

/// The commands of a validated batch, each with its sender's number.
#[derive(Clone)]
struct Commands<'a> {
    reader: Reader<'a>,
    left: usize,
}

impl<'a> Iterator for Commands<'a> {
    type Item = (ChunkCommand<'a>, u8);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        Some(read_command(&mut self.reader).expect("a batch is validated when parsed"))
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Commands<'_> {}

/// The memory that a leader grants to each batch of an entry (P35).
///
/// The byte of an entry has the binary logarithm of the bytes in bits 0 to 5, a one in bit 6, and
/// `is_full` in bit 7.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The bytes by which a batch may grow the table beyond its own payload. An entry rounds them
    /// down to a power of two.
    pub bytes: u64,
    /// Whether a replica is at its memory limit, so that waiting would bring no more room.
    pub is_full: bool,
}

impl Room {
    const PRESENT: u8 = 1 << 6;
    const FULL: u8 = 1 << 7;

    fn encode(self) -> u8 {
        let exponent = self.bytes.max(1).ilog2() as u8;
        exponent | Self::PRESENT | if self.is_full { Self::FULL } else { 0 }
    }

    #[inline]
    fn decode(byte: u8) -> Option<Self> {
        if byte & Self::PRESENT == 0 {
            return None;
        }
        Some(Self { bytes: 1 << (byte % Self::PRESENT), is_full: byte & Self::FULL != 0 })
    }
}

/// The memory that a leader grants to the requests of an entry (P41).
///
/// An entry has `table_bytes_max` in bits 1 to 63, and `is_final` in bit 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The limit on the shard's table and a request's own memory together. The entries in flight
    /// thus share the memory that was free at their proposal.
    pub table_bytes_max: u64,
    /// Whether the leader has no more to grant, so that a request above the limit is refused.
    /// Otherwise such a request waits for a final grant.
    pub is_final: bool,
}

impl Grant {
    fn encode(self) -> u64 {
        self.table_bytes_max.min(u64::MAX >> 1) << 1 | u64::from(self.is_final)
    }

    #[inline]
    fn decode(word: u64) -> Self {
        Self { table_bytes_max: word >> 1, is_final: word & 1 == 1 }
    }
}

/// Builds the payload of an entry.
#[derive(Clone, Debug)]
pub struct EntryWriter {
    bytes: Vec<u8>,
    count: u32,
}

impl EntryWriter {
    /// Starts an empty entry with a timestamp in Unix milliseconds. `check` is the index and state
    /// hash of the leader's latest checkpoint.
    pub fn new(version: u16, stamp_ms: u64, check: Option<(u64, u64)>) -> Self {
        Self::with_room(version, stamp_ms, check, (0, 0))
    }

    /// Like `new`, with capacity for `chunks` batches of `chunk_bytes` bytes in total.
    pub fn with_room(
        version: u16,
        stamp_ms: u64,
        check: Option<(u64, u64)>,
        (chunks, chunk_bytes): (usize, usize),
    ) -> Self {
        let (check_index, check_hash) = check.unwrap_or((0, 0));
        let capacity = LONE_BATCH_AT + size_of::<u32>() * chunks + chunk_bytes;
        let mut bytes = Vec::with_capacity(capacity);
        bytes.push(FORMAT);
        // The version's high byte is 0, which also means that the entry has no room.
        bytes.extend_from_slice(&version.to_le_bytes());
        for field in [stamp_ms, check_index, check_hash] {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        bytes.extend_from_slice(&0_u32.to_le_bytes());
        Self { bytes, count: 0 }
    }

    /// Sets the offset of the shard's clock from the wall clock, valid from this entry on. The
    /// offset replaces the checkpoint.
    pub fn set_ahead_ms(&mut self, ahead_ms: u64) {
        let fields = [0, ahead_ms.saturating_add(1)].map(u64::to_le_bytes);
        self.bytes[CHECK_AT..COUNT_AT].copy_from_slice(fields.as_flattened());
    }

    /// Limits the growth that each batch may cause. Only entries from level 5 on may have a limit.
    pub fn set_room(&mut self, room: Room) {
        self.bytes[ROOM_AT] = room.encode();
    }

    /// Limits the memory of the requests. Only entries from level 6 on may have a grant. Panics if
    /// the entry has a grant or a batch already.
    pub fn set_grant(&mut self, grant: Grant) {
        assert!(self.is_empty() && self.bytes[0] == FORMAT, "one grant precedes the batches");
        self.bytes[0] = FORMAT_WITH_GRANT;
        self.bytes.extend_from_slice(&grant.encode().to_le_bytes());
    }

    /// Adds a batch that was validated or built here.
    pub fn push_chunk(&mut self, chunk: &[u8]) {
        self.bytes.extend_from_slice(&length(chunk.len()).to_le_bytes());
        self.bytes.extend_from_slice(chunk);
        self.count += 1;
    }

    /// Returns the payload with this one batch, in the batch's own buffer: each fresh page of a
    /// long copy would cost a fault. Panics if the entry has a batch already.
    pub fn finish_around(mut self, mut chunk: Vec<u8>) -> Vec<u8> {
        assert!(self.is_empty(), "the batch is the only one of its entry");
        self.bytes.extend_from_slice(&length(chunk.len()).to_le_bytes());
        self.count = 1;
        let head = self.finish();
        chunk.reserve_exact(head.len());
        chunk.extend_from_slice(&head);
        chunk.rotate_right(head.len());
        chunk
    }

    /// Whether the entry has no batch yet.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the encoded payload.
    pub fn finish(mut self) -> Vec<u8> {
        self.bytes[COUNT_AT..COUNT_AT + 4].copy_from_slice(&self.count.to_le_bytes());
        self.bytes
    }
}

/// An entry, as a view of its bytes.
#[derive(Clone, Copy, Debug)]
pub struct EntryView<'a> {
    /// The version of the command table that the entry's leader used.
    pub version: u16,
    /// When the leader proposed the entry, in Unix milliseconds on the shard's clock.
    pub stamp_ms: u64,
    /// The index and state hash of one of the leader's checkpoints.
    pub check: Option<(u64, u64)>,
    /// The new offset of the shard's clock from the wall clock, in milliseconds, if this entry
    /// changes the offset.
    pub ahead_ms: Option<u64>,
    pub(crate) room: Option<Room>,
    pub(crate) grant: Option<Grant>,
    chunks: &'a [u8],
    count: u32,
}

impl<'a> EntryView<'a> {
    /// Checks that `bytes` is exactly one entry, with all its batches.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let view = Self::parse_header(bytes)?;
        let mut reader = Reader::new(view.chunks);
        for _ in 0..view.count {
            Chunk::parse(read_chunk(&mut reader)?)?;
        }
        reader.end("entry: bytes after the last batch")?;
        Ok(view)
    }

    /// Parses an entry that a leader built from validated batches. Checks only the header;
    /// accessing a malformed batch panics.
    pub(crate) fn parse_header(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let format = reader.u8("format of an entry")?;
        if format != FORMAT && format != FORMAT_WITH_GRANT {
            return Err(Malformed::new("format of an entry"));
        }
        let version = reader.u8("version of the command table")?.into();
        let room = Room::decode(reader.u8("room of the batches")?);
        let stamp_ms = reader.u64("timestamp")?;
        let check = (reader.u64("checkpoint index")?, reader.u64("checkpoint hash")?);
        let count = reader.u32("number of batches")?;
        let grant = if format == FORMAT { None } else { Some(Grant::decode(reader.u64("grant")?)) };
        let chunks = &bytes[bytes.len() - reader.left()..];
        let (check, ahead_ms) = match check {
            (0, word) => (None, word.checked_sub(1)),
            check => (Some(check), None),
        };
        Ok(Self { version, stamp_ms, check, ahead_ms, room, grant, chunks, count })
    }

    /// Returns the entry's batches, in order.
    pub fn chunks(&self) -> impl Iterator<Item = Chunk<'a>> + use<'a> {
        let mut reader = Reader::new(self.chunks);
        (0..self.count).map(move |_| {
            Chunk::validated(read_chunk(&mut reader).expect("the leader validated the batches"))
        })
    }

    /// Number of batches; 0 for a clock entry.
    pub fn count(&self) -> usize {
        self.count as usize
    }
}

/// Writes an origin as in a batch.
pub(crate) fn put_origin(bytes: &mut Vec<u8>, origin: &Origin) {
    bytes.extend_from_slice(&origin.node.to_le_bytes());
    bytes.extend_from_slice(&origin.incarnation.to_le_bytes());
    bytes.extend_from_slice(&origin.nonce.to_le_bytes());
    bytes.extend_from_slice(&origin.lane.to_le_bytes());
}

fn read_head(reader: &mut Reader<'_>) -> Result<ChunkHead, Malformed> {
    let origin = Origin {
        node: reader.u32("node of an origin")?,
        incarnation: reader.u64("incarnation")?,
        nonce: reader.u64("boot nonce")?,
        lane: reader.u16("lane of an origin")?,
    };
    let epoch = reader.u64("epoch of a batch")?;
    let acked = reader.u64("acked position")?;
    let floor = reader.u64("low-water mark")?;
    let unsettled = match reader.u32("number of pending positions")? {
        NO_LIST => None,
        count => Some(read_unsettled(reader, count)?),
    };
    Ok(ChunkHead { origin, epoch, acked, floor, unsettled })
}

fn read_unsettled(reader: &mut Reader<'_>, count: u32) -> Result<Vec<u64>, Malformed> {
    // A peer has supplied `count`, so no memory is reserved for it.
    let mut unsettled = Vec::new();
    for _ in 0..count {
        let seq = reader.u64("pending position")?;
        if unsettled.last().is_some_and(|&last| last >= seq) {
            return Err(Malformed::new("batch: pending positions don't ascend"));
        }
        unsettled.push(seq);
    }
    Ok(unsettled)
}

/// Reads a command and its sender's number without validating the slot or the arguments.
#[inline(always)]
fn read_command<'a>(reader: &mut Reader<'a>) -> Result<(ChunkCommand<'a>, u8), Malformed> {
    // One bounds check for all fields.
    let what = "head of a command";
    let mut head = Reader::new(reader.take(COMMAND_HEAD, what)?);
    let seq = head.u64(what)?;
    let slot = head.u16(what)?;
    let generation = head.u32(what)?;
    let flags = head.u8(what)?;
    let len = head.u32(what)?;
    let args = Args::unchecked(reader.take(len as usize, "arguments")?);
    Ok((ChunkCommand { seq, slot, generation, joined: flags & 1 > 0, args }, flags >> 1))
}

fn read_chunk<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], Malformed> {
    let len = reader.u32("length of a batch")?;
    reader.take(len as usize, "batch")
}

/// Whether the command's keys, if any, belong to `slot`. A command that is unknown or lacks
/// arguments passes here, and gets an error reply when it is applied.
fn is_of_slot(args: Args<'_>, slot: u16) -> bool {
    let Some(spec) = args.name().and_then(find).filter(|spec| spec.has_keys()) else { return true };
    match spec.one_slot(args) {
        Ok(Some(keys)) => keys == Slot(slot),
        // Keys in several slots of one shard: an unsplit command is routed by its first key.
        Ok(None) => {
            let first = spec.keys(args).ok().and_then(|mut keys| keys.next());
            (spec.combine.is_none() || !spec.is_write())
                && first.is_some_and(|(_, key)| slot_of(key) == Slot(slot))
        }
        Err(_) => true,
    }
}

fn is_slot(slot: u16) -> bool {
    slot < SLOTS || slot == WHOLE_SHARD
}

#[inline]
fn length(len: usize) -> u32 {
    u32::try_from(len).expect("batches and requests are limited far below 4 GiB (P15)")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::ArgsBuf;

    fn head(unsettled: Option<Vec<u64>>) -> ChunkHead {
        let origin = Origin { node: 2, incarnation: 3, nonce: 4, lane: 1 };
        ChunkHead { origin, epoch: 9, acked: 5, floor: 6, unsettled }
    }

    fn chunk() -> Vec<u8> {
        let mut writer = ChunkWriter::begin(&head(Some(vec![6, 8])));
        let del = ArgsBuf::from_slices(&[b"DEL", b"k"]);
        writer.push(8, slot_of(b"k").0, 1, true, del.as_args());
        let scan = ArgsBuf::from_slices(&[b"SCAN", b"0"]);
        writer.push(11, WHOLE_SHARD, 0, false, scan.as_args());
        assert_eq!(writer.count(), 2);
        writer.finish()
    }

    fn entry() -> Vec<u8> {
        let mut writer = EntryWriter::new(1, 1_234, Some((1024, 42)));
        writer.push_chunk(&chunk());
        writer.push_chunk(&ChunkWriter::begin(&head(None)).finish());
        writer.finish()
    }

    #[test]
    fn what_was_built_is_parsed() {
        let bytes = entry();
        let view = EntryView::parse(&bytes).expect("built by EntryWriter");
        assert_eq!((view.version, view.stamp_ms, view.check), (1, 1_234, Some((1024, 42))));
        let chunks: Vec<Chunk<'_>> = view.chunks().collect();
        assert_eq!(chunks[0].bytes(), chunk());
        assert_eq!(chunks[0].head(), head(Some(vec![6, 8])));
        assert_eq!(chunks[1].head(), head(None));
        let commands: Vec<ChunkCommand<'_>> = chunks[0].commands().collect();
        assert_eq!(
            (commands[0].seq, commands[0].slot, commands[0].generation),
            (8, slot_of(b"k").0, 1)
        );
        assert!(commands[0].joined && !commands[1].joined);
        assert_eq!(commands[1].args.get(1), Some(&b"0"[..]));
        assert_eq!(chunks[1].count(), 0);
    }

    #[test]
    fn a_command_is_of_the_slot_of_its_keys() {
        let parsed = |slot: u16, words: &[&[u8]]| {
            let mut writer = ChunkWriter::begin(&head(None));
            let ping = ArgsBuf::from_slices(&[b"PING"]);
            writer.push(1, 5, 0, false, ping.as_args());
            let mut bytes = writer.finish();
            // Patch the bytes directly: the writer would reject this invalid input.
            bytes.truncate(bytes.len() - ping.as_args().bytes().len() - 4);
            let args = ArgsBuf::from_slices(words).into_bytes();
            bytes.extend_from_slice(&length(args.len()).to_le_bytes());
            bytes.extend_from_slice(&args);
            let slot_at = UNSETTLED_AT + 4 + 4 + 8;
            bytes[slot_at..slot_at + 2].copy_from_slice(&slot.to_le_bytes());
            Chunk::parse(&bytes).map(|chunk| chunk.count())
        };
        let (foo, wrong) = (slot_of(b"foo").0, "slot of a command: its keys are in another slot");
        assert_eq!(parsed(foo, &[b"SET", b"foo", b"1"]), Ok(1));
        assert_eq!(parsed(foo, &[b"MSET", b"foo", b"1", b"{foo}x", b"2"]), Ok(1));
        assert_eq!(parsed(1, &[b"SET", b"foo", b"1"]), Err(Malformed::new(wrong)));
        assert_eq!(parsed(WHOLE_SHARD, &[b"SET", b"foo", b"1"]), Err(Malformed::new(wrong)));
        assert_eq!(parsed(foo, &[b"MSET", b"foo", b"1", b"bar", b"2"]), Err(Malformed::new(wrong)));
        for rejected_when_applied in
            [&[&b"SET"[..], b"foo"][..], &[b"NONE", b"foo"], &[b"FLUSHALL"]]
        {
            assert_eq!(parsed(1, rejected_when_applied), Ok(1));
        }
    }

    #[test]
    fn entry_around_a_batch_equals_a_copied_one() {
        let mut copied = EntryWriter::new(1, 1_234, None);
        let around = copied.clone().finish_around(chunk());
        copied.push_chunk(&chunk());
        assert_eq!(around, copied.finish());
    }

    #[test]
    fn a_clock_entry_has_no_batch() {
        let bytes = EntryWriter::new(1, 50, None).finish();
        let view = EntryView::parse(&bytes).expect("built by EntryWriter");
        assert_eq!((view.count(), view.check, view.stamp_ms), (0, None, 50));
    }

    #[test]
    fn every_cut_is_refused_and_no_flip_panics() {
        let bytes = entry();
        for end in 0..bytes.len() {
            assert!(EntryView::parse(&bytes[..end]).is_err(), "cut at {end}");
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            if let Ok(view) = EntryView::parse(&flipped) {
                view.chunks().for_each(|chunk| {
                    chunk.head();
                    chunk.commands().for_each(|command| assert!(!command.args.is_empty()));
                });
            }
        }
    }
}
