//! Encodes a frame in one pass, and decodes frames.
//!
//! A frame's table holds records (`table.rs`), and its body holds each entry's length and payload,
//! in the order of the table.
//!
//! ```text
//! header │ table │ table of the previous frame │ body │ zeros to the end of a block
//! ```
//!
//! The log (`log/append.rs`) measures a frame first ([`Measure`]), so the frame's location is known
//! and its buffer never reallocates. The log must then encode exactly the records that it has
//! measured. The encoder fills the table and the body in step, and writes the header last. Payloads
//! are copied once.
//!
//! The decoders trust no byte. The header, the two tables and the body each have a checksum, so
//! recovery can use the tables of a frame whose body is damaged.

use std::sync::Arc;

use flotilla_raft::{Entry, HardState, Payload, Term};
use flotilla_shard::ShardId;

use crate::buffer::AlignedBuffer;
use crate::format::{FLAG_PREVIOUS_UNKNOWN, FRAME_HEADER, FrameHeader, Put, Take};
use crate::format::{checksum, whole_blocks};
use crate::snapshot::SnapshotFile;
use crate::table;
use crate::table::{Identities, Measure, ShardCheckpoint};

impl Measure {
    /// The frame's length on disk, if the previous frame's table is `previous` bytes long.
    pub(crate) fn frame_length(&self, previous: usize) -> usize {
        whole_blocks(FRAME_HEADER + self.table + previous + self.body)
    }
}

/// Encodes one frame at the end of a buffer. Most methods add the table record of the same name.
pub(crate) struct FrameEncoder<'a> {
    buffer: &'a mut AlignedBuffer,
    /// The frame's offset in the buffer.
    start: usize,
    table: Vec<u8>,
    measure: Measure,
    /// The table of the previous frame.
    previous: &'a [u8],
}

impl<'a> FrameEncoder<'a> {
    /// Begins a frame of the measured size. `table` is a scratch buffer for the frame's table.
    /// `buffer` must have capacity for the whole frame, since it never grows.
    pub(crate) fn begin(
        buffer: &'a mut AlignedBuffer,
        measure: Measure,
        previous: &'a [u8],
        mut table: Vec<u8>,
    ) -> Self {
        table.clear();
        let start = buffer.len();
        assert!(start.is_multiple_of(crate::BLOCK), "a frame begins at a block");
        // Leaves room for the header and the tables, so that payloads go straight to their place.
        buffer.pad_to(start + FRAME_HEADER + measure.table + previous.len());
        Self { buffer, start, table, measure, previous }
    }

    pub(crate) fn node(&mut self, state: &[u8]) {
        table::put_node(&mut self.table, state);
    }

    pub(crate) fn incomplete(&mut self) {
        table::put_incomplete(&mut self.table);
    }

    /// Begins the records of a shard. Only this record names a shard, so it must precede all
    /// records of that shard but a checkpoint.
    pub(crate) fn state(&mut self, shard: ShardId, hard_state: &HardState) {
        table::put_state(&mut self.table, shard, hard_state);
    }

    pub(crate) fn entries(&mut self, previous_term: Term, entries: &[Entry]) {
        table::put_entries(&mut self.table, previous_term, entries);
        self.payloads(entries);
    }

    pub(crate) fn relocate(&mut self, entries: &[Entry]) {
        table::put_relocated(&mut self.table, entries);
        self.payloads(entries);
    }

    pub(crate) fn holes(&mut self, identities: &Identities) {
        table::put_holes(&mut self.table, identities);
    }

    pub(crate) fn reset(&mut self, keeps_later: bool, file: &SnapshotFile) {
        table::put_reset(&mut self.table, keeps_later, file);
    }

    pub(crate) fn removed(&mut self) {
        table::put_removed(&mut self.table);
    }

    pub(crate) fn renewed(&mut self) {
        table::put_renewed(&mut self.table);
    }

    pub(crate) fn checkpoint(&mut self, checkpoint: &ShardCheckpoint) {
        table::put_checkpoint(&mut self.table, checkpoint);
    }

    /// Completes the frame and returns its table, which the next frame must repeat. Panics unless
    /// the records were the measured ones. `header` supplies location, sequence and flags.
    pub(crate) fn finish(self, mut header: FrameHeader) -> Vec<u8> {
        assert_eq!(self.table.len(), self.measure.table, "a table is as long as measured");
        let tables = self.start + FRAME_HEADER;
        let body = tables + self.table.len() + self.previous.len();
        assert_eq!(self.buffer.len() - body, self.measure.body, "a body is as long as measured");
        let middle = tables + self.table.len();
        self.buffer[tables..middle].copy_from_slice(&self.table);
        self.buffer[middle..body].copy_from_slice(self.previous);
        header.table_length = u32::try_from(self.table.len()).expect("a table is below 4 GiB");
        header.previous_length = u32::try_from(self.previous.len()).expect("so is the last one");
        header.tables_crc = checksum(&self.buffer[tables..body]);
        header.body_length = self.measure.body as u64;
        header.body_crc = checksum(&self.buffer[body..]);
        self.buffer[self.start..tables].copy_from_slice(&header.encode());
        let end = self.start + self.measure.frame_length(self.previous.len());
        self.buffer.pad_to(end);
        self.table
    }

    fn payloads(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.buffer.put_u32(u32::try_from(entry.payload.len()).expect("below 4 GiB"));
            self.buffer.put(entry.payload.bytes());
        }
    }
}

/// The values that distinguish a segment's frames from all other frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentId {
    pub(crate) nonce: u64,
    pub(crate) number: u64,
    /// The maximum number of entries that a table may list, since each entry takes space.
    pub(crate) entries_max: u64,
}

/// A frame with valid checksums.
pub(crate) struct Frame<'a> {
    pub(crate) table: &'a [u8],
    pub(crate) body: &'a [u8],
}

/// The reason why a frame is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// No header of this segment is at the offset.
    Header,
    /// The tables' checksum is wrong.
    Tables,
    /// The body's checksum is wrong.
    Body,
}

impl Flaw {
    /// Describes the flaw for messages.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Header => "no readable frame header",
            Self::Tables => "the frame's table fails its checksum",
            Self::Body => "the frame's body fails its checksum",
        }
    }
}

/// Decodes the header at the start of `bytes`, if valid for segment `of` and for `offset`. `None`
/// also rejects a whole frame that is left from an earlier use of the file.
pub(crate) fn read_header(bytes: &[u8], offset: u64, of: SegmentId) -> Option<FrameHeader> {
    let header = FrameHeader::decode(bytes)?;
    let own = header.nonce == of.nonce && header.segment == of.number;
    (own && header.offset == offset).then_some(header)
}

/// Returns both tables of the frame at the start of `bytes`: the frame's own table, and the
/// previous frame's table if known. Returns `None` if the tables are cut short or fail their
/// checksum.
pub(crate) fn read_tables<'a>(
    bytes: &'a [u8],
    header: &FrameHeader,
) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    let mut take = Take(bytes.get(FRAME_HEADER..)?);
    let own_length = header.table_length as usize;
    let tables = take.bytes(own_length.checked_add(header.previous_length as usize)?)?;
    if checksum(tables) != header.tables_crc {
        return None;
    }
    let (own, previous) = tables.split_at(own_length);
    // The length can't tell an unknown table, since the table of an empty frame is empty too.
    let is_previous_known = header.flags & FLAG_PREVIOUS_UNKNOWN == 0;
    Some((own, is_previous_known.then_some(previous)))
}

/// Verifies and returns the frame of segment `of` at `offset`. `bytes` starts at that offset.
pub(crate) fn read_frame(bytes: &[u8], offset: u64, of: SegmentId) -> Result<Frame<'_>, Flaw> {
    let header = read_header(bytes, offset, of).ok_or(Flaw::Header)?;
    let (table, _) = read_tables(bytes, &header).ok_or(Flaw::Tables)?;
    let tables = header.table_length as usize + header.previous_length as usize;
    let length = usize::try_from(header.body_length).map_err(|_| Flaw::Body)?;
    // `read_tables` has found both tables in `bytes`, so this slice exists.
    let body = Take(&bytes[FRAME_HEADER + tables..]).bytes(length);
    let body = body.filter(|body| checksum(body) == header.body_crc).ok_or(Flaw::Body)?;
    Ok(Frame { table, body })
}

/// The length on disk of a frame with this header; `None` if the length overflows.
pub(crate) fn frame_length(header: &FrameHeader) -> Option<u64> {
    let tables = u64::from(header.table_length) + u64::from(header.previous_length);
    let length = (FRAME_HEADER as u64 + tables).checked_add(header.body_length)?;
    length.checked_next_multiple_of(crate::BLOCK as u64)
}

/// Reads entry payloads from a frame's body, in table order. All payloads share one copy of the
/// body, which the first read makes.
pub(crate) struct Payloads<'a> {
    body: &'a [u8],
    /// The part of `body` that is not taken yet.
    rest: Take<'a>,
    /// The shared copy of `body`.
    block: Option<Arc<Vec<u8>>>,
}

impl<'a> Payloads<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Self {
        Self { body, rest: Take(body), block: None }
    }

    /// Returns the given entries with the next payloads of the body.
    ///
    /// Returns `None` if payloads are missing, or if the body exceeds 4 GiB, which this code never
    /// writes. A table that lists more entries than the body holds causes no allocation.
    pub(crate) fn take(&mut self, identities: &Identities) -> Option<impl Iterator<Item = Entry>> {
        u32::try_from(self.body.len()).ok()?;
        let mut at = self.body.len() - self.rest.0.len();
        // A first pass checks all lengths, so that the returned iterator can't fail.
        for _ in identities.iter() {
            let length = self.rest.u32()? as usize;
            self.rest.bytes(length)?;
        }
        let body = self.body;
        let block = self.block.get_or_insert_with(|| Arc::new(body.to_vec()));
        Some(identities.iter().map(move |(index, term, kind)| {
            let length = Take(&body[at..]).u32().expect("it was read before") as usize;
            let start = at + size_of::<u32>();
            at = start + length;
            Entry { index, term, kind, payload: Payload::view(block, start..at) }
        }))
    }
}
