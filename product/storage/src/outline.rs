//! Outlines of frames, with which a recovery that leaves payloads on disk reads the log only once.
//!
//! The scan (`chain.rs`) goes from the newest segment to the oldest, and the replay (`replay.rs`)
//! the other way. In between, recovery keeps each frame's *outline*: its table, and its body
//! without the payloads that stay on disk. So a start does not need memory for the whole log.
//!
//! The replay must skip exactly the payloads that an outline omits, so both ask [`stays_on_disk`].

use std::collections::BTreeMap;

use flotilla_raft::EntryKind;
use flotilla_shard::{META, ShardId};

use crate::format::{FRAME_HEADER, FrameHeader, Put as _, Take};
use crate::scan::{Content, Span};
use crate::table::{Record, read_table};

/// The parts of an intact frame that its replay needs.
#[derive(Clone, Debug)]
pub(crate) struct Outline {
    pub(crate) table: Vec<u8>,
    /// The frame's body, in which a payload that [`stays_on_disk`] has only its length.
    pub(crate) body: Vec<u8>,
}

impl Outline {
    /// Outlines the frame at the start of `bytes`, whose checksums the scan has verified. Returns
    /// `None` if the body does not fit the table.
    fn of(bytes: &[u8], entries_max: u64) -> Option<Self> {
        let header = FrameHeader::decode(bytes)?;
        let mut frame = Take(bytes.get(FRAME_HEADER..)?);
        let table = frame.bytes(header.table_length as usize)?;
        frame.bytes(header.previous_length as usize)?;
        let mut rest = Take(frame.bytes(usize::try_from(header.body_length).ok()?)?);
        let mut body = Vec::new();
        for record in read_table(table, entries_max)? {
            let (Record::Entries { shard, identities, .. }
            | Record::Relocated { shard, identities }) = record
            else {
                continue;
            };
            for (_, _, kind) in identities.iter() {
                let length = rest.u32()?;
                let payload = rest.bytes(length as usize)?;
                body.put_u32(length);
                if !stays_on_disk(shard, kind) {
                    body.put(payload);
                }
            }
        }
        rest.is_empty().then(|| Self { table: table.to_vec(), body })
    }
}

/// The outlines of a segment's intact frames, by offset; `None` if a frame is malformed. The replay
/// then reads the segment again, and reports the frame.
pub(crate) fn outlines(
    segment: &[u8],
    spans: &[Span],
    entries_max: u64,
) -> Option<BTreeMap<u64, Outline>> {
    let outline = |span: &Span| {
        Some((span.offset, Outline::of(&segment[span.offset as usize..], entries_max)?))
    };
    spans.iter().filter(|span| span.content == Content::Whole).map(outline).collect()
}

/// Whether a recovery without payloads leaves this entry's payload on disk. The Raft core needs its
/// configurations at once, and the node gets all entries of the meta shard.
pub(crate) fn stays_on_disk(shard: ShardId, kind: EntryKind) -> bool {
    shard != META && kind == EntryKind::Normal
}
