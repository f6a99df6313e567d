//! Scans one segment frame by frame, and finds the highest sequence that the segment attests.
//!
//! The scan only says which parts of each frame are readable. Recovery (`chain.rs`) then decides
//! where the log ends, and trims or extends the [`Scan`] to match.
//!
//! An unreadable frame does not hide later frames: the scan searches block by block for the
//! segment's next header. The search is safe because forging a header requires the segment's secret
//! nonce, so a client's value can't pass for a frame. A damaged frame's metadata comes from its own
//! table or from the copy in the next frame.
//!
//! Invariant: the spans cover the sequences from the segment's first one on, without gap or
//! overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::disk::{Disk, DiskError};
use crate::format::{
    BLOCK, FLAG_CHECKPOINT, FrameHeader, HeaderBlock, SEGMENT_HEAD, SegmentHeader,
};
use crate::frame::{Flaw, SegmentId, frame_length, read_frame, read_header, read_tables};
use crate::image::Image;
use crate::outline::Outline;

/// A segment file with a readable header.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) file: Arc<str>,
    /// The file's actual size in bytes, which is below the header's if the file was truncated.
    pub(crate) size: u64,
    pub(crate) header: SegmentHeader,
}

impl Found {
    pub(crate) fn id(&self) -> SegmentId {
        segment_id(self.header.nonce, self.header.number, self.header.bytes)
    }
}

/// Builds the id of a segment whose file is `bytes` bytes long.
pub(crate) fn segment_id(nonce: u64, number: u64, bytes: u64) -> SegmentId {
    // Every entry takes at least its length field.
    SegmentId { nonce, number, entries_max: bytes / crate::format::ENTRY_HEAD as u64 }
}

/// The readable part of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Whole,
    /// The payloads are lost, and only this table survives.
    Table(Vec<u8>),
    /// Nothing is readable.
    Unknown,
}

/// One frame of a segment, or a run of completely unreadable frames.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) offset: u64,
    /// The first sequence; `last` is inclusive.
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) content: Content,
    /// A description of the damage, if the frame is not intact.
    pub(crate) reason: &'static str,
}

/// The content of a segment.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    /// The frames in sequence order, without gaps.
    pub(crate) spans: Vec<Span>,
    /// The offset at which the next frame would begin.
    pub(crate) end_offset: u64,
    /// The sequence that the next frame would have.
    pub(crate) end_sequence: u64,
    /// Whether the file is truncated, so that its missing tail is unknown.
    is_short: bool,
    /// Blocks that can't be read, by number.
    unreadable: BTreeSet<usize>,
    /// The file's content, cached for replay.
    pub(crate) image: Option<Image>,
    /// The outlines of the intact frames by their offsets. A recovery that leaves payloads on disk
    /// keeps these in place of `image`.
    pub(crate) outlines: Option<BTreeMap<u64, Outline>>,
    /// The table of the last frame before this segment, if the checkpoint repeats it.
    pub(crate) repeated: Option<Vec<u8>>,
    /// The highest sequence that a frame of this segment attests.
    pub(crate) attests: u64,
    /// The highest sequence in a readable header; 0 if there is none.
    pub(crate) highest_sequence: u64,
    /// The highest low-water mark in a frame's header: the log needs no segment with a lower
    /// number.
    pub(crate) floor: u64,
}

/// The state of a file's header blocks.
pub(crate) enum Head {
    /// The file was never used.
    Blank,
    /// The file is, or was, this segment.
    Segment(SegmentHeader),
    /// The file has an unknown format version.
    Version(u32),
    /// Neither copy can be read.
    Unreadable,
}

/// Reads both copies of a segment's header. The copies differ if a crash tore the first write to a
/// reused file. The newer copy wins, because the older segment was dead by then.
pub(crate) fn read_head(disk: &mut dyn Disk, file: &str, size: u64) -> Head {
    let length = size.min(SEGMENT_HEAD) as usize;
    // Not an error: even without a readable header, recovery examines the file's frames.
    let Ok(image) = Image::read(disk, file, 0, length) else { return Head::Unreadable };
    let copies: Vec<_> = image.bytes.chunks(BLOCK).map(SegmentHeader::decode).collect();
    let mut best: Option<SegmentHeader> = None;
    for copy in &copies {
        match copy {
            HeaderBlock::Version(version) => return Head::Version(*version),
            HeaderBlock::Valid(header) => {
                if best.as_ref().is_none_or(|best| header.number > best.number) {
                    best = Some(header.clone());
                }
            }
            HeaderBlock::Blank | HeaderBlock::Unreadable => {}
        }
    }
    // An unreadable block reads as zeros, but must not pass for a file that was never used.
    let blank = copies.len() == 2 && copies.iter().all(|copy| *copy == HeaderBlock::Blank);
    match best {
        Some(header) => Head::Segment(header),
        None if blank && image.is_whole() => Head::Blank,
        None => Head::Unreadable,
    }
}

/// Reads a whole segment. Fails only if no block of the file is readable.
pub(crate) fn scan(disk: &mut dyn Disk, found: &Found) -> Result<Scan, DiskError> {
    let image = Image::read(disk, &found.file, 0, found.size as usize)?;
    let mut scan = Scan {
        spans: Vec::new(),
        end_offset: SEGMENT_HEAD,
        end_sequence: found.header.first_sequence,
        is_short: found.size < found.header.bytes,
        unreadable: image.unreadable.clone(),
        image: None,
        outlines: None,
        repeated: None,
        attests: 0,
        highest_sequence: 0,
        floor: 0,
    };
    scan.read_frames(&image.bytes, found.id());
    scan.image = Some(image);
    Ok(scan)
}

impl Scan {
    /// Whether truncation or unreadable blocks may hide frames from `offset` on. A hidden frame may
    /// have attested a frame that looks torn.
    pub(crate) fn is_unsure_from(&self, offset: u64) -> bool {
        // The range includes the block at the end, where the next frame's header would be.
        let blocks = offset as usize / BLOCK..=self.end_offset as usize / BLOCK;
        self.is_short || self.unreadable.range(blocks).next().is_some()
    }

    /// Records that the frames from the end of the scan through `sequence` are missing. `sequence`
    /// must be at least `end_sequence`.
    pub(crate) fn lacks_through(&mut self, sequence: u64) {
        assert!(sequence >= self.end_sequence, "missing frames follow the scanned ones");
        self.spans.push(Span {
            offset: self.end_offset,
            first: self.end_sequence,
            last: sequence,
            content: Content::Unknown,
            reason: "acknowledged frames are missing",
        });
        self.end_sequence = sequence + 1;
    }

    /// Returns the sequence, offset and flaw of the first frame that is not intact and whose
    /// sequence is above `attested`. Such a frame may be a torn write.
    pub(crate) fn first_doubtful(&self, attested: u64) -> Option<(u64, u64, &'static str)> {
        let span = self
            .spans
            .iter()
            .find(|span| span.content != Content::Whole && span.last > attested)?;
        Some((span.first.max(attested + 1), span.offset, span.reason))
    }

    /// Drops the frames after `sequence`. `table` is the table of frame `sequence`, if known.
    pub(crate) fn end_at(&mut self, sequence: u64, table: Option<&[u8]>) {
        let kept = self.spans.partition_point(|span| span.first <= sequence);
        if let Some(void) = self.spans.get(kept) {
            self.end_offset = void.offset;
        }
        self.spans.truncate(kept);
        if let Some(span) = self.spans.last_mut() {
            span.last = span.last.min(sequence);
        }
        self.learn_table(table);
    }

    /// Adds a span for each frame of the file's content, until no further header of the segment
    /// follows.
    fn read_frames(&mut self, bytes: &[u8], of: SegmentId) {
        while let Some(rest) = bytes.get(self.end_offset as usize..).filter(|b| !b.is_empty()) {
            let header = read_header(rest, self.end_offset, of);
            if let Some(header) = header.filter(|header| self.belongs(header)) {
                self.read_frame(rest, &header, of);
            } else if let Some((offset, header)) = self.next_header(bytes, of) {
                self.spans.push(Span {
                    offset: self.end_offset,
                    first: self.end_sequence,
                    last: header.sequence - 1,
                    content: Content::Unknown,
                    reason: Flaw::Header.describe(),
                });
                self.end_offset = offset;
                self.end_sequence = header.sequence;
            } else {
                return;
            }
        }
    }

    /// Whether this header is the one that the scan expects next. The first frame, and no other, is
    /// a checkpoint.
    fn belongs(&self, header: &FrameHeader) -> bool {
        let checkpoint = header.flags & FLAG_CHECKPOINT != 0;
        header.sequence == self.end_sequence
            && checkpoint == self.spans.is_empty()
            && frame_length(header).is_some()
    }

    /// Finds the offset and header of the next frame after a frame without a valid header.
    fn next_header(&self, bytes: &[u8], of: SegmentId) -> Option<(u64, FrameHeader)> {
        let start = self.end_offset as usize;
        (start + BLOCK..bytes.len()).step_by(BLOCK).find_map(|at| {
            let header = read_header(&bytes[at..], at as u64, of)?;
            let missing = header.sequence.checked_sub(self.end_sequence)?;
            // Every frame takes at least one block, which bounds the number of skipped sequences.
            let plausible = missing > 0 && missing <= ((at - start) / BLOCK) as u64;
            // Only a segment's first frame is a checkpoint.
            let is_checkpoint = header.flags & FLAG_CHECKPOINT != 0;
            if !plausible || is_checkpoint || frame_length(&header).is_none() {
                return None;
            }
            Some((at as u64, header))
        })
    }

    /// Adds the span of the frame at the start of `rest`, whose header is valid.
    fn read_frame(&mut self, rest: &[u8], header: &FrameHeader, of: SegmentId) {
        let tables = read_tables(rest, header);
        let previous = tables.and_then(|(_, previous)| previous);
        // The first frame repeats a table of the previous segment, which `chain.rs` passes on to
        // that segment's scan.
        if self.spans.is_empty() {
            self.repeated = previous.map(<[u8]>::to_vec);
        } else {
            self.learn_table(previous);
        }
        let (content, reason) = match (read_frame(rest, self.end_offset, of), tables) {
            (Ok(_), _) => (Content::Whole, ""),
            (Err(flaw), Some((table, _))) => (Content::Table(table.to_vec()), flaw.describe()),
            (Err(flaw), None) => (Content::Unknown, flaw.describe()),
        };
        let offset = self.end_offset;
        let first = self.end_sequence;
        self.spans.push(Span { offset, first, last: first, content, reason });
        // The header has its own checksum, so its facts hold even if the rest of the frame is torn.
        self.attests = self.attests.max(header.durable_through);
        self.highest_sequence = self.highest_sequence.max(header.sequence);
        self.floor = self.floor.max(header.floor);
        self.end_offset += frame_length(header).expect("only a possible length belongs here");
        self.end_sequence += 1;
    }

    /// Supplies the table of the last frame so far from a copy in a later frame.
    fn learn_table(&mut self, table: Option<&[u8]>) {
        let Some(table) = table else { return };
        let Some(span) = self.spans.last_mut().filter(|span| span.content == Content::Unknown)
        else {
            return;
        };
        let known =
            Span { first: span.last, content: Content::Table(table.to_vec()), ..span.clone() };
        // The copy describes only the last frame of a run, so a longer run is split.
        if span.first == span.last {
            *span = known;
        } else {
            span.last -= 1;
            self.spans.push(known);
        }
    }
}

/// A summary of the frame headers in a file without a readable segment header. The frames *claim*
/// to belong to `segment`; without the nonce, nobody can verify that.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub(crate) segment: u64,
    pub(crate) first_sequence: u64,
    pub(crate) last_sequence: u64,
    /// The highest sequence that one of the frames attests.
    pub(crate) attests: u64,
}

impl Claim {
    /// Whether some of these frames were acknowledged.
    pub(crate) fn is_attested(&self) -> bool {
        self.attests >= self.first_sequence
    }
}

/// Looks for frames in a file whose header is blank or unreadable. A reused file may have frames of
/// several segments, and the claim describes the newest. Also returns whether every block that
/// could hold a frame was readable.
pub(crate) fn read_claim(
    disk: &mut dyn Disk,
    file: &str,
    size: u64,
) -> Result<(Option<Claim>, bool), DiskError> {
    let image = Image::read(disk, file, 0, size as usize)?;
    let mut best: Option<Claim> = None;
    for (block, bytes) in image.bytes.chunks(BLOCK).enumerate() {
        let Some(header) = FrameHeader::decode(bytes) else { continue };
        let newer = best.as_ref().is_none_or(|best| header.segment > best.segment);
        // A header at another offset than its own is a part of some payload, or was misdirected.
        if header.offset != (block * BLOCK) as u64 {
            continue;
        }
        if newer {
            best = Some(Claim {
                segment: header.segment,
                first_sequence: header.sequence,
                last_sequence: header.sequence,
                attests: header.durable_through,
            });
        } else if let Some(best) = best.as_mut().filter(|best| best.segment == header.segment) {
            best.first_sequence = best.first_sequence.min(header.sequence);
            best.last_sequence = best.last_sequence.max(header.sequence);
            best.attests = best.attests.max(header.durable_through);
        }
    }
    // The blocks of the segment's header hold no frame.
    let head = SEGMENT_HEAD as usize / BLOCK;
    Ok((best, image.unreadable.range(head..).next().is_none()))
}
