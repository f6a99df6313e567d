//! The payload of a log entry: the commands that one replica has collected in one turn.
//!
//! | bytes | field |
//! |---|---|
//! | 4 × 8 | the [`Header`]: session, number, floor and since, little-endian |
//! | the rest | the commands, each as a LEB128 length and that many bytes |
//!
//! `proposals.rs` builds batches, and may send one several times, so a log may have several copies
//! of it. `sessions.rs` uses the header to apply only the first copy. The format is stored in logs.

use flotilla_raft::Index;
use flotilla_raft::codec::{Reader, put_number};

pub(super) const HEADER_BYTES: usize = 32;
/// The longest batch has the longest command, whose length takes four bytes.
pub(super) const BYTES_MAX: usize = HEADER_BYTES + 4 + crate::COMMAND_BYTES_MAX;

/// Identifies a batch across all of its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BatchId {
    /// A random number for each start of a replica, and for each new ticket.
    pub(super) session: u64,
    /// Rises with each batch of the session, possibly with gaps.
    pub(super) number: u64,
}

/// The part of a batch by which the group applies it at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) id: BatchId,
    /// No caller waits for the session's batches below this number any more, so the group may
    /// forget their replies.
    pub(super) floor: u64,
    /// An index that was committed before the first attempt, so every copy has a higher index.
    pub(super) since: Index,
}

impl Header {
    pub(super) fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let fields = [self.id.session, self.id.number, self.floor, self.since.0];
        fields.map(u64::to_le_bytes).as_flattened().try_into().expect("four fields of 8 bytes")
    }

    /// Splits a batch into its header and its commands; `None` if the batch is too short for a
    /// header.
    pub(super) fn split(batch: &[u8]) -> Option<(Self, &[u8])> {
        let (header, commands) = batch.split_first_chunk::<HEADER_BYTES>()?;
        let (fields, _) = header.as_chunks();
        let field = |position: usize| u64::from_le_bytes(fields[position]);
        let id = BatchId { session: field(0), number: field(1) };
        Some((Self { id, floor: field(2), since: Index(field(3)) }, commands))
    }
}

/// Appends a command or a reply. Inlined, since every replica calls this for every command.
#[inline]
pub(super) fn put_item(out: &mut Vec<u8>, item: &[u8]) {
    put_number(out, item.len() as u64);
    out.extend_from_slice(item);
}

/// Iterates over commands or replies, each a length and that many bytes. Ends at malformed bytes,
/// alike on every replica.
pub(super) fn items(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut reader: Reader<'_> = Reader::new(bytes);
    std::iter::from_fn(move || reader.bytes("item").ok())
}
