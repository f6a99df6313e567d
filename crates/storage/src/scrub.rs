//! Scrubbing reads cold data to detect corruption.

use crate::disk::Disk;
use crate::frame::{SegmentId, read_frame};
use crate::load::{BadFrame, bad_frame, next_frame, read_bytes};
use crate::snapshot::{SnapshotError, SnapshotFile, SnapshotReader};

/// A part of the log or of a snapshot to verify. Holds the damage found after
/// [`crate::Chore::run`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scrub {
    pub(crate) target: Target,
    /// The approximate number of bytes to read.
    pub(crate) bytes_max: u64,
}

/// The data to verify.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Segment {
        file: String,
        id: SegmentId,
        /// The offset of the first frame to read. After the run, the offset at which to resume.
        next: u64,
        /// The offset at which the segment's frames end.
        end: u64,
        bad: Vec<BadFrame>,
    },
    Snapshot {
        file: Box<SnapshotFile>,
        /// The first chunk to read. After the run, the chunk at which to resume, or `None` at the
        /// end.
        next: Option<u32>,
        error: Option<SnapshotError>,
    },
}

impl Scrub {
    pub(crate) fn run(&mut self, disk: &mut dyn Disk) {
        match &mut self.target {
            Target::Segment { file, id, next, end, bad } => {
                let stop = (*next + self.bytes_max).min(*end);
                while *next < stop {
                    *next = look_at_frame(disk, file, *id, *next, *end, bad);
                }
            }
            Target::Snapshot { file, next, error } => {
                match look_at_chunks(disk, file, next.unwrap_or(0), self.bytes_max) {
                    Ok(at) => *next = at,
                    Err(found) => (*next, *error) = (None, Some(found)),
                }
            }
        }
    }
}

/// Verifies one frame and returns the offset of the next frame.
fn look_at_frame(
    disk: &mut dyn Disk,
    file: &str,
    id: SegmentId,
    offset: u64,
    end: u64,
    bad: &mut Vec<BadFrame>,
) -> u64 {
    let bytes = read_bytes(disk, file, offset);
    let next = next_frame(disk, file, id, (offset, end), &bytes);
    if let Err(flaw) = read_frame(&bytes, offset, id) {
        let behind = (next < end).then(|| (read_bytes(disk, file, next), next));
        bad.push(bad_frame(&bytes, behind, offset, id, flaw.describe()));
    }
    next
}

/// Verifies chunks and returns the next chunk's number, or `None` at the end.
fn look_at_chunks(
    disk: &mut dyn Disk,
    file: &SnapshotFile,
    first: u32,
    bytes_max: u64,
) -> Result<Option<u32>, SnapshotError> {
    let (_, reader) = SnapshotReader::open(disk, &file.name)?;
    if reader.file() != *file {
        return Err(reader.is_not(file));
    }
    let (mut number, mut bytes) = (first, 0);
    while bytes < bytes_max {
        let Some(chunk) = reader.read(disk, number)? else { return Ok(None) };
        bytes += chunk.len() as u64;
        number += 1;
    }
    Ok(Some(number))
}
