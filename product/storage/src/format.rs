//! The disk encoding of numbers, checksums, segment headers, frame headers and snapshot metadata.
//!
//! All numbers are little-endian; checksums are CRC-32C (Castagnoli). The byte tables of
//! everything are in `docs/internals/storage-format.md`.
//!
//! A segment holds its header twice, and then frames, of which the first is a checkpoint. A frame
//! has a header, its table (`table.rs`), a copy of the previous frame's table, and its body.
//!
//! Stored data fixes this format: each decoder reads the fields in the order in which its encoder
//! writes them. Decoders take bytes from a disk that may be damaged, so they never panic, and never
//! allocate by a length that they have not checked.

use std::ops::Range;

use flotilla_raft::{Configuration, EntryKind, HardState, Index, ReplicaId, SnapshotMeta, Term};
use flotilla_shard::ShardId;

use crate::snapshot::{Base, SnapshotFile};

/// Frames and segment headers start at multiples of this many bytes.
pub const BLOCK: usize = 4096;

/// The version this code reads and writes.
pub(crate) const FORMAT_VERSION: u32 = 5;
/// The number of bytes before the first frame of a segment.
pub(crate) const SEGMENT_HEAD: u64 = 2 * BLOCK as u64;
/// The size of a frame header in bytes.
pub(crate) const FRAME_HEADER: usize = 88;
/// The size of an entry in a frame's body, excluding its payload, in bytes.
pub(crate) const ENTRY_HEAD: usize = 4;
/// Marks a frame as its segment's checkpoint.
pub(crate) const FLAG_CHECKPOINT: u32 = 1;
/// Marks a frame that repeats no table, because the previous frame's table is unreadable.
pub(crate) const FLAG_PREVIOUS_UNKNOWN: u32 = 2;

const SEGMENT_MAGIC: [u8; 8] = *b"FLOTSEG\0";
/// The number of bytes that a segment header's checksum covers, in every version after 1.
const SEGMENT_FIELDS: usize = 128;
/// The number of bytes that the checksum covered in version 1.
const SEGMENT_FIELDS_1: usize = 72;
/// The place of the checksum in a segment header, after the magic and the version.
const SEGMENT_CRC: Range<usize> = 12..16;
const FRAME_MAGIC: [u8; 4] = *b"FRME";

/// CRC-32C.
pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Begins a CRC-32C of bytes that come in parts.
pub(crate) fn checksum_in_steps() -> crc_fast::Digest {
    crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi)
}

/// `length` rounded up to a whole number of blocks.
pub(crate) fn whole_blocks(length: usize) -> usize {
    length.div_ceil(BLOCK) * BLOCK
}

/// A byte sink.
pub(crate) trait Put {
    /// Appends `bytes`.
    fn put(&mut self, bytes: &[u8]);

    /// Appends one byte.
    fn put_u8(&mut self, value: u8) {
        self.put(&[value]);
    }

    /// Appends two bytes.
    fn put_u16(&mut self, value: u16) {
        self.put(&value.to_le_bytes());
    }

    /// Appends four bytes.
    fn put_u32(&mut self, value: u32) {
        self.put(&value.to_le_bytes());
    }

    /// Appends eight bytes.
    fn put_u64(&mut self, value: u64) {
        self.put(&value.to_le_bytes());
    }
}

impl Put for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Fills the slice from the front. Panics if the slice is too short.
impl Put for &mut [u8] {
    fn put(&mut self, bytes: &[u8]) {
        let (place, rest) = std::mem::take(self).split_at_mut(bytes.len());
        place.copy_from_slice(bytes);
        *self = rest;
    }
}

/// A cursor that decodes numbers from untrusted bytes. Reads return `None` if the input ends early.
#[derive(Clone)]
pub(crate) struct Take<'a>(pub(crate) &'a [u8]);

impl<'a> Take<'a> {
    pub(crate) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(head)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The header of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// A secret random number, new for each use of the file. Every frame of the segment repeats the
    /// nonce, so neither a client's value nor a frame of the file's earlier use passes for a frame.
    pub(crate) nonce: u64,
    /// The log's id, which all segments of a lane share.
    pub(crate) log: u64,
    /// The segment's number. Numbers rise along the log, from 1.
    pub(crate) number: u64,
    /// The size of the file in bytes.
    pub(crate) bytes: u64,
    /// The sequence of the segment's checkpoint.
    pub(crate) first_sequence: u64,
    /// The number of the previous segment in the log; 0 if there is none.
    pub(crate) previous: u64,
    /// The `first_sequence` of the previous segment.
    pub(crate) previous_first: u64,
    /// The `nonce` of the previous segment.
    pub(crate) previous_nonce: u64,
    /// The last valid sequence before this segment. Recovery ignores higher sequences in older
    /// segments, so a tail that was cut off never returns.
    pub(crate) continues: u64,
}

/// The decoded content of one header block of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HeaderBlock {
    /// Nothing was ever written here.
    Blank,
    /// A valid header.
    Valid(SegmentHeader),
    /// A header with an unknown format version.
    Version(u32),
    /// The block is neither blank nor a header.
    Unreadable,
}

impl SegmentHeader {
    /// Appends both copies, each in its block.
    pub(crate) fn encode(&self, out: &mut impl Put) {
        let mut block = Vec::with_capacity(BLOCK);
        block.put(&SEGMENT_MAGIC);
        block.put_u32(FORMAT_VERSION);
        // The checksum covers its own field as zeros, and is filled in below.
        block.put_u32(0);
        for field in [
            self.nonce,
            self.log,
            self.number,
            self.bytes,
            self.first_sequence,
            self.previous,
            self.previous_first,
            self.previous_nonce,
            self.continues,
        ] {
            block.put_u64(field);
        }
        block.resize(BLOCK, 0);
        let crc = checksum(&block[..SEGMENT_FIELDS]);
        block[SEGMENT_CRC].copy_from_slice(&crc.to_le_bytes());
        out.put(&block);
        out.put(&block);
    }

    /// Reads one copy. `block` may be shorter than a block, if the file was truncated.
    pub(crate) fn decode(block: &[u8]) -> HeaderBlock {
        // A missing block must not pass for one that was never written.
        if !block.is_empty() && block.iter().all(|&byte| byte == 0) {
            return HeaderBlock::Blank;
        }
        Self::decode_fields(block).unwrap_or(HeaderBlock::Unreadable)
    }

    fn decode_fields(block: &[u8]) -> Option<HeaderBlock> {
        let mut fields: [u8; SEGMENT_FIELDS] = block.get(..SEGMENT_FIELDS)?.try_into().ok()?;
        let mut take = Take(block);
        if take.bytes(8)? != SEGMENT_MAGIC {
            return None;
        }
        let version = take.u32()?;
        let crc = take.u32()?;
        fields[SEGMENT_CRC].fill(0);
        // The checksum comes before the version, so that a flipped bit in the version counts as
        // damage. The shorter checksum lets a file of version 1 be reported as such.
        if checksum(&fields) != crc && checksum(&fields[..SEGMENT_FIELDS_1]) != crc {
            return None;
        }
        if version != FORMAT_VERSION {
            return Some(HeaderBlock::Version(version));
        }
        Some(HeaderBlock::Valid(Self {
            nonce: take.u64()?,
            log: take.u64()?,
            number: take.u64()?,
            bytes: take.u64()?,
            first_sequence: take.u64()?,
            previous: take.u64()?,
            previous_first: take.u64()?,
            previous_nonce: take.u64()?,
            continues: take.u64()?,
        }))
    }
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// The nonce of the frame's segment.
    pub(crate) nonce: u64,
    /// The number of the frame's segment.
    pub(crate) segment: u64,
    /// The frame's offset in its file. A frame that was written to a wrong place is invalid.
    pub(crate) offset: u64,
    /// The frame's number in the log.
    pub(crate) sequence: u64,
    /// All frames up to this sequence were durable when this frame was built: this frame attests
    /// them.
    pub(crate) durable_through: u64,
    /// The log's low-water mark: no segment with a lower number is needed.
    pub(crate) floor: u64,
    /// The length of the body without the padding, in bytes.
    pub(crate) body_length: u64,
    /// The length of the frame's own table, in bytes.
    pub(crate) table_length: u32,
    /// The length of the copy of the previous frame's table, in bytes.
    pub(crate) previous_length: u32,
    /// The checksum of both tables. The body has its own, so a damaged payload spares the tables.
    pub(crate) tables_crc: u32,
    pub(crate) body_crc: u32,
    /// [`FLAG_CHECKPOINT`] and [`FLAG_PREVIOUS_UNKNOWN`].
    pub(crate) flags: u32,
}

impl FrameHeader {
    /// Encodes the header.
    pub(crate) fn encode(&self) -> [u8; FRAME_HEADER] {
        let mut bytes = [0; FRAME_HEADER];
        let mut out = &mut bytes[..];
        out.put(&FRAME_MAGIC);
        // The place of the checksum, which covers all that follows.
        out.put_u32(0);
        for field in [
            self.nonce,
            self.segment,
            self.offset,
            self.sequence,
            self.durable_through,
            self.floor,
            self.body_length,
        ] {
            out.put_u64(field);
        }
        // The last field is unused, and the decoder skips it.
        for field in
            [self.table_length, self.previous_length, self.tables_crc, self.body_crc, self.flags, 0]
        {
            out.put_u32(field);
        }
        assert!(out.is_empty(), "the fields above are the whole header");
        let crc = checksum(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a header. Returns `None` if the block has no valid header. The caller must check
    /// that the header belongs to this segment and offset (`frame::read_header`).
    pub(crate) fn decode(block: &[u8]) -> Option<Self> {
        let bytes = block.get(..FRAME_HEADER)?;
        let mut take = Take(bytes);
        if take.bytes(4)? != FRAME_MAGIC || take.u32()? != checksum(&bytes[8..]) {
            return None;
        }
        Some(Self {
            nonce: take.u64()?,
            segment: take.u64()?,
            offset: take.u64()?,
            sequence: take.u64()?,
            durable_through: take.u64()?,
            floor: take.u64()?,
            body_length: take.u64()?,
            table_length: take.u32()?,
            previous_length: take.u32()?,
            tables_crc: take.u32()?,
            body_crc: take.u32()?,
            flags: take.u32()?,
        })
    }
}

/// Encodes term and vote: vote given (1), term (8), vote (8).
pub(crate) fn put_hard_state(out: &mut impl Put, hard_state: &HardState) {
    out.put_u8(u8::from(hard_state.voted_for.is_some()));
    out.put_u64(hard_state.term.0);
    out.put_u64(hard_state.voted_for.map_or(0, |replica| replica.0));
}

/// Decodes the output of [`put_hard_state`].
pub(crate) fn take_hard_state(take: &mut Take<'_>) -> Option<HardState> {
    let voted = take.u8()?;
    let term = Term(take.u64()?);
    let vote = ReplicaId(take.u64()?);
    Some(HardState { term, voted_for: (voted == 1).then_some(vote) })
}

/// The length of the output of [`put_snapshot`], in bytes.
pub(crate) fn snapshot_length(meta: &SnapshotMeta, file: Option<&SnapshotFile>) -> usize {
    let members = &meta.configuration;
    let replicas = members.voters.len() + members.outgoing.len() + members.learners.len();
    // Index and term; the lengths of three lists; their ids; the retired id and the lease.
    let meta_length = 16 + 12 + 8 * replicas + 16;
    // Digest, size and two counts; the name; the bases.
    let file_length = file.map_or(0, |file| 20 + file.name.len() + Base::BYTES * file.bases.len());
    // One byte says whether a file follows.
    meta_length + 1 + file_length
}

/// Encodes a snapshot's metadata and the reference to its file.
pub(crate) fn put_snapshot(out: &mut impl Put, meta: &SnapshotMeta, file: Option<&SnapshotFile>) {
    put_meta(out, meta);
    out.put_u8(u8::from(file.is_some()));
    if let Some(file) = file {
        out.put_u64(file.digest);
        out.put_u64(file.bytes);
        out.put_u16(u16::try_from(file.name.len()).expect("snapshot names are short"));
        out.put(file.name.as_bytes());
        out.put_u16(u16::try_from(file.bases.len()).expect("a snapshot has few bases"));
        for base in &file.bases {
            base.put(out);
        }
    }
}

/// Decodes the output of [`put_snapshot`].
pub(crate) fn take_snapshot(
    take: &mut Take<'_>,
    shard: ShardId,
) -> Option<(SnapshotMeta, Option<SnapshotFile>)> {
    let meta = take_meta(take)?;
    if take.u8()? == 0 {
        return Some((meta, None));
    }
    let digest = take.u64()?;
    let bytes = take.u64()?;
    let length = take.u16()?;
    let name = String::from_utf8(take.bytes(usize::from(length))?.to_vec()).ok()?;
    let count = take.u16()?;
    let bases = (0..count).map(|_| Base::take(take)).collect::<Option<Vec<_>>>()?;
    let file = SnapshotFile { shard, meta: meta.clone(), name, bytes, digest, bases };
    Some((meta, Some(file)))
}

/// Encodes index, term and configuration.
pub(crate) fn put_meta(out: &mut impl Put, meta: &SnapshotMeta) {
    out.put_u64(meta.index.0);
    out.put_u64(meta.term.0);
    let members = &meta.configuration;
    for list in [&members.voters, &members.outgoing, &members.learners] {
        out.put_u32(u32::try_from(list.len()).expect("a configuration is small"));
        for replica in list {
            out.put_u64(replica.0);
        }
    }
    out.put_u64(members.retired.0);
    out.put_u64(members.lease);
}

/// Decodes the output of [`put_meta`].
pub(crate) fn take_meta(take: &mut Take<'_>) -> Option<SnapshotMeta> {
    let index = take_index(take)?;
    let term = Term(take.u64()?);
    let mut list = || {
        let count = take.u32()? as usize;
        // Taking the bytes first keeps a wrong count from causing a large allocation.
        let mut ids = Take(take.bytes(count.checked_mul(8)?)?);
        (0..count).map(|_| ids.u64().map(ReplicaId)).collect::<Option<Vec<_>>>()
    };
    let voters = list()?;
    let outgoing = list()?;
    let learners = list()?;
    let retired = ReplicaId(take.u64()?);
    let lease = take.u64()?;
    let configuration = Configuration { voters, outgoing, learners, retired, lease };
    Some(SnapshotMeta { index, term, configuration })
}

/// Decodes an index. Rejects `u64::MAX`, which has no successor and which no log reaches.
pub(crate) fn take_index(take: &mut Take<'_>) -> Option<Index> {
    take.u64().filter(|&index| index < u64::MAX).map(Index)
}

/// Encodes an entry's kind as a byte.
pub(crate) fn entry_kind_byte(kind: EntryKind) -> u8 {
    match kind {
        EntryKind::Empty => 0,
        EntryKind::Normal => 1,
        EntryKind::Configuration => 2,
    }
}

/// Decodes an entry's kind from a byte.
pub(crate) fn entry_kind(byte: u8) -> Option<EntryKind> {
    match byte {
        0 => Some(EntryKind::Empty),
        1 => Some(EntryKind::Normal),
        2 => Some(EntryKind::Configuration),
        _ => None,
    }
}
