//! Reads frames of the log on a helper thread: to relocate their live entries, to fetch entries
//! that have left memory, or to describe damage.
//!
//! The event loop names the wanted entries (`log.rs`, `log/read.rs`), and judges the result. No
//! function here fails: an IO error counts like a wrong checksum, and yields a [`BadFrame`]. Only
//! entries from a frame with valid checksums are returned.

use std::collections::BTreeMap;

use flotilla_raft::{Entry, EntryKind, Index};
use flotilla_shard::ShardId;

use crate::disk::Disk;
use crate::format::{BLOCK, FrameHeader};
use crate::frame::{Payloads, SegmentId, frame_length, read_frame, read_header, read_tables};
use crate::image::Image;
use crate::live::FrameLocation;
use crate::table::{Record, read_table};

/// A request to read entries for relocation. Holds the entries after [`crate::Chore::run`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelocationLoad {
    pub(crate) file: String,
    pub(crate) id: SegmentId,
    /// The entries to read. After the run, only the pieces that were read completely.
    pub(crate) wanted: Vec<RelocationPiece>,
    /// Frames that can't be read.
    pub(crate) damaged: Vec<BadFrame>,
}

/// A request to read entries that have left memory. Holds the entries after [`crate::Chore::run`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryLoad {
    /// The shard.
    pub shard: ShardId,
    /// The index of the first entry.
    pub from: Index,
    /// The read of the segment that has this entry; `None` if the log lacks the entry.
    pub(crate) read: Option<RelocationLoad>,
    /// The frame of the first entry. Later frames may not be written yet, so only this one counts
    /// as damaged if it is unreadable.
    pub(crate) first_offset: Option<u64>,
    /// The requested size.
    pub(crate) bytes: u64,
    /// The log's last durable frame at the time of the request.
    pub(crate) durable_through: u64,
}

impl EntryLoad {
    /// The entries from the first one on, as far as they could be read. A segment that was reused
    /// meanwhile fails its checksums, like a damaged one.
    pub(crate) fn into_entries(self) -> Vec<Entry> {
        let mut pieces = self.read.map_or_else(Vec::new, |read| read.wanted);
        pieces.sort_by_key(|piece| piece.first);
        let entries = pieces.into_iter().flat_map(|piece| piece.entries).zip(self.from.0..);
        // A piece that could not be read leaves a gap, and the result must end there.
        entries.map_while(|(entry, index)| (entry.index.0 == index).then_some(entry)).collect()
    }
}

/// Live entries of one shard in one frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelocationPiece {
    pub(crate) shard: ShardId,
    pub(crate) place: FrameLocation,
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// The entries `first..=last`, once read.
    pub(crate) entries: Vec<Entry>,
}

/// A frame that can't be read any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BadFrame {
    pub(crate) offset: u64,
    /// The frame's sequence; 0 if the header is unreadable.
    pub(crate) sequence: u64,
    pub(crate) detail: String,
    /// The kinds of the frame's entries, if its table is readable.
    pub(crate) kinds: BTreeMap<(ShardId, Index), EntryKind>,
}

impl RelocationLoad {
    /// Fills the wanted pieces, and lists the frames that can't be read.
    pub(crate) fn run(&mut self, disk: &mut dyn Disk) {
        // Sorting by place lets one read serve all pieces of a frame.
        self.wanted.sort_by_key(|piece| (piece.place, piece.shard, piece.first));
        let mut damaged = Vec::new();
        for pieces in self.wanted.chunk_by_mut(|a, b| a.place == b.place) {
            let offset = pieces[0].place.offset;
            if let Err(bad) = fill(disk, &self.file, offset, self.id, pieces) {
                damaged.push(bad);
            }
        }
        self.wanted.retain(|piece| !piece.entries.is_empty());
        self.damaged = damaged;
    }
}

/// Reads the frame at `offset`, using the length in its header. The result is unverified, and the
/// caller must check it with `read_frame`. Unreadable blocks become zeros, which fail the
/// checksums.
pub(crate) fn read_bytes(disk: &mut dyn Disk, file: &str, offset: u64) -> Vec<u8> {
    read_bytes_up_to(disk, file, offset, u64::MAX)
}

/// As [`read_bytes`], but reads only the first block of a frame that is longer than `length_max`.
pub(crate) fn read_bytes_up_to(
    disk: &mut dyn Disk,
    file: &str,
    offset: u64,
    length_max: u64,
) -> Vec<u8> {
    let Ok(block) = Image::read(disk, file, offset, BLOCK) else { return vec![0; BLOCK] };
    let room = disk.size(file).unwrap_or(0).saturating_sub(offset).min(length_max);
    let length = FrameHeader::decode(&block.bytes).and_then(|header| frame_length(&header));
    match length {
        // The header may be left from an earlier use of the file, so its length is checked.
        Some(length) if length > BLOCK as u64 && length <= room => {
            Image::read(disk, file, offset, length as usize).map_or(block.bytes, |i| i.bytes)
        }
        _ => block.bytes,
    }
}

/// Returns the offset of the frame after the one at `offset`, at most `end`. `bytes` starts at
/// `offset`. Uses the length in the frame's header, or else searches for the segment's next header.
pub(crate) fn next_frame(
    disk: &mut dyn Disk,
    file: &str,
    of: SegmentId,
    (offset, end): (u64, u64),
    bytes: &[u8],
) -> u64 {
    let header = read_header(bytes, offset, of);
    if let Some(length) = header.and_then(|header| frame_length(&header)) {
        return offset.saturating_add(length).min(end);
    }
    let mut next = offset + BLOCK as u64;
    while next < end {
        // An unreadable block counts as one without a header.
        let block = disk.read(file, next, BLOCK).unwrap_or_default();
        if read_header(&block, next, of).is_some() {
            return next;
        }
        next += BLOCK as u64;
    }
    end
}

/// Reads a frame and copies the requested entries into `pieces`. After an error, all pieces are
/// empty.
fn fill(
    disk: &mut dyn Disk,
    file: &str,
    offset: u64,
    of: SegmentId,
    pieces: &mut [RelocationPiece],
) -> Result<(), BadFrame> {
    let bytes = read_bytes(disk, file, offset);
    let frame = match read_frame(&bytes, offset, of) {
        Ok(frame) => frame,
        Err(flaw) => {
            // The next frame's copy of the table can tell the kinds of the lost entries.
            let end = disk.size(file).unwrap_or(0);
            let next = next_frame(disk, file, of, (offset, end), &bytes);
            let next = (next < end).then(|| (read_bytes(disk, file, next), next));
            return Err(bad_frame(&bytes, next, offset, of, flaw.describe()));
        }
    };
    let bad = |detail: &str| bad_frame(&bytes, None, offset, of, detail);
    let found = entries_of(frame.table, frame.body, of).ok_or_else(|| bad("it is malformed"))?;
    for piece in &mut *pieces {
        let range = found.get(&piece.shard).map(|log| log.range(piece.first..=piece.last));
        piece.entries = range.into_iter().flatten().map(|(_, entry)| entry.clone()).collect();
        if piece.entries.len() as u64 != piece.last.0 + 1 - piece.first.0 {
            for piece in pieces {
                piece.entries.clear();
            }
            return Err(bad("it lacks entries"));
        }
    }
    Ok(())
}

/// The entries that a frame holds, by shard and index; `None` if the table or the body is
/// malformed.
fn entries_of(
    table: &[u8],
    body: &[u8],
    of: SegmentId,
) -> Option<BTreeMap<ShardId, BTreeMap<Index, Entry>>> {
    let mut found: BTreeMap<ShardId, BTreeMap<Index, Entry>> = BTreeMap::new();
    let mut payloads = Payloads::new(body);
    for record in read_table(table, of.entries_max)? {
        match record {
            Record::Entries { shard, identities, .. } => {
                let log = found.entry(shard).or_default();
                // A later write of the same frame replaces the entries from its first index on.
                log.split_off(&identities.first);
                let entries = payloads.take(&identities)?;
                log.extend(entries.map(|entry| (entry.index, entry)));
            }
            Record::Relocated { shard, identities } => {
                let entries = payloads.take(&identities)?;
                let log = found.entry(shard).or_default();
                log.extend(entries.map(|entry| (entry.index, entry)));
            }
            _ => {}
        }
    }
    Some(found)
}

/// Describes a damaged frame from its own table, or from the copy in the next frame. `next` holds
/// the bytes and the offset of that next frame.
pub(crate) fn bad_frame(
    bytes: &[u8],
    next: Option<(Vec<u8>, u64)>,
    offset: u64,
    of: SegmentId,
    detail: &str,
) -> BadFrame {
    let header = read_header(bytes, offset, of);
    let own = header.and_then(|header| read_tables(bytes, &header)).map(|tables| tables.0);
    let repeated = next.as_ref().and_then(|(next, at)| {
        let header = read_header(next, *at, of)?;
        read_tables(next, &header)?.1
    });
    // Without any table the kinds stay unknown, and the log assumes the worst (`log/damage.rs`).
    let records = own.or(repeated).and_then(|table| read_table(table, of.entries_max));
    let mut kinds = BTreeMap::new();
    for record in records.unwrap_or_default() {
        if let Record::Entries { shard, identities, .. } | Record::Relocated { shard, identities } =
            record
        {
            kinds.extend(identities.iter().map(|(index, _, kind)| ((shard, index), kind)));
        }
    }
    let sequence = header.map_or(0, |header| header.sequence);
    BadFrame { offset, sequence, detail: detail.to_string(), kinds }
}
