//! Describes the content of segment files, for `flotilla inspect`. Inspection writes nothing, and
//! does not decide which frames belong to the log: a torn tail is shown like any other damage.

use flotilla_shard::ShardId;

use crate::disk::{Disk, DiskError};
use crate::format::FORMAT_VERSION;
use crate::image::Image;
use crate::scan::{Content, Found, Head, read_head, scan};
use crate::table::{Record, read_table};

/// The content of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentView {
    /// The file size in bytes.
    pub bytes: u64,
    /// The segment header.
    pub header: HeaderView,
    /// The frames in order; empty if the file has no valid header.
    pub frames: Vec<FrameView>,
    /// The byte offset at which the next frame would begin.
    pub end_offset: u64,
    /// The number of unreadable blocks.
    pub unreadable_blocks: usize,
}

/// The header of a segment, from whichever copy is readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderView {
    /// The file was never used.
    Blank,
    /// Neither copy can be read.
    Unreadable,
    /// The file has another format version.
    Version(u32),
    /// A valid segment header.
    Segment {
        /// The segment number.
        number: u64,
        /// The size the file should have, in bytes.
        bytes: u64,
        /// The sequence of the first frame.
        first_sequence: u64,
        /// The number of the previous segment; 0 if there is none.
        previous: u64,
        /// The last valid sequence before this segment.
        continues: u64,
    },
}

/// One frame, or a run of completely unreadable frames.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameView {
    /// The byte offset in the file.
    pub offset: u64,
    /// The sequence of the frame, or the first sequence of a run.
    pub sequence: u64,
    /// The last sequence of a run; equals `sequence` for a single frame.
    pub last_sequence: u64,
    /// A description of the damage, if the frame is not intact.
    pub flaw: Option<&'static str>,
    /// The frame's records, each with its shard. Empty if this file has no readable copy of the
    /// table.
    pub records: Vec<(Option<ShardId>, String)>,
}

/// The version of the format that this program writes.
pub const fn format_version() -> u32 {
    FORMAT_VERSION
}

/// Reads a segment file and describes its content.
pub fn inspect_segment(disk: &mut dyn Disk, file: &str) -> Result<SegmentView, DiskError> {
    let bytes = disk.size(file)?;
    let mut view = SegmentView {
        bytes,
        header: HeaderView::Blank,
        frames: Vec::new(),
        end_offset: 0,
        unreadable_blocks: 0,
    };
    let header = match read_head(disk, file, bytes) {
        Head::Blank => return Ok(view),
        Head::Unreadable => HeaderView::Unreadable,
        Head::Version(version) => HeaderView::Version(version),
        Head::Segment(header) => {
            let found = Found { file: file.into(), size: bytes, header: header.clone() };
            frames(disk, &found, &mut view)?;
            HeaderView::Segment {
                number: header.number,
                bytes: header.bytes,
                first_sequence: header.first_sequence,
                previous: header.previous,
                continues: header.continues,
            }
        }
    };
    view.header = header;
    Ok(view)
}

/// Adds the frames of a segment with a valid header to `view`.
fn frames(disk: &mut dyn Disk, found: &Found, view: &mut SegmentView) -> Result<(), DiskError> {
    let scan = scan(disk, found)?;
    let image = Image::read(disk, &found.file, 0, found.size as usize)?;
    view.unreadable_blocks = image.unreadable.len();
    view.end_offset = scan.end_offset;
    for span in scan.spans {
        let whole = span.content == Content::Whole;
        let records = match &span.content {
            Content::Unknown => Vec::new(),
            Content::Table(table) => described(table, found.id().entries_max),
            Content::Whole => {
                let rest = &image.bytes[span.offset as usize..];
                let frame = crate::frame::read_frame(rest, span.offset, found.id());
                frame.map_or_else(|_| Vec::new(), |f| described(f.table, found.id().entries_max))
            }
        };
        view.frames.push(FrameView {
            offset: span.offset,
            sequence: span.first,
            last_sequence: span.last,
            flaw: (!whole).then_some(span.reason),
            records,
        });
    }
    Ok(())
}

/// Describes the records of a frame's table, each with its shard. Returns `None` if the bytes are
/// not a valid table.
pub fn describe_table(table: &[u8]) -> Option<Vec<(Option<ShardId>, String)>> {
    // No segment bounds the entries here, and describing a range does not iterate over it.
    let records = read_table(table, u64::from(u32::MAX))?;
    Some(records.iter().map(|record| (record.shard(), in_words(record))).collect())
}

/// Describes the records of a table; none if the table is malformed.
fn described(table: &[u8], entries_max: u64) -> Vec<(Option<ShardId>, String)> {
    let records = read_table(table, entries_max).unwrap_or_default();
    records.iter().map(|record| (record.shard(), in_words(record))).collect()
}

fn in_words(record: &Record<'_>) -> String {
    match record {
        Record::State { hard_state, .. } => {
            let vote = hard_state.voted_for.map_or_else(
                || "no vote".to_string(),
                |replica| format!("vote for replica {}", replica.0),
            );
            format!("term {}, {vote}", hard_state.term)
        }
        Record::Checkpoint(said) => {
            let lost = if said.lost { ", lost" } else { "" };
            let (last, term) = said.last;
            let snapshot = said.snapshot.index;
            format!("checkpoint: snapshot {snapshot}, last entry {last} of term {term}{lost}")
        }
        Record::Incomplete => "something newer may have been lost".to_string(),
        other => other.describe().unwrap_or_default(),
    }
}
