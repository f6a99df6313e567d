//! Scrubbing reads cold data to detect corruption, while other replicas can still repair it.
//!
//! A helper thread runs a [`Scrub`], which verifies the checksums of some frames of the log or of
//! some chunks of a snapshot. `log/scrub.rs` picks the part, protects it meanwhile, and acts on the
//! result. A scrub never fails and never writes: an IO error counts as damage.

use crate::BLOCK;
use crate::disk::Disk;
use crate::format::{FRAME_HEADER, FrameHeader, checksum_in_steps, whole_blocks};
use crate::frame::{SegmentId, frame_length, read_frame, read_header, read_tables};
use crate::load::{BadFrame, bad_frame, next_frame, read_bytes, read_bytes_up_to};
use crate::snapshot::{SnapshotError, SnapshotFile, SnapshotReader};

/// A longer frame is verified in steps of this size: no memory is reserved for scrubbing.
const STEP_BYTES: u64 = 1 << 20;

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
        /// After the run, the damaged frames.
        bad: Vec<BadFrame>,
    },
    Snapshot {
        file: Box<SnapshotFile>,
        /// The first chunk to read. After the run, the chunk at which to resume, or `None` at the
        /// end.
        next: Option<u32>,
        /// After the run, the first damage found.
        error: Option<SnapshotError>,
    },
}

impl Scrub {
    /// Verifies about `bytes_max` bytes, and stores the result in the target.
    pub(crate) fn run(&mut self, disk: &mut dyn Disk) {
        match &mut self.target {
            Target::Segment { file, id, next, end, bad } => {
                let stop = (*next + self.bytes_max).min(*end);
                *next = pass_whole_frames(disk, file, *id, *next, stop);
                while *next < stop {
                    *next = verify_frame(disk, file, *id, *next, *end, bad);
                }
            }
            Target::Snapshot { file, next, error } => {
                match verify_chunks(disk, file, next.unwrap_or(0), self.bytes_max) {
                    Ok(at) => *next = at,
                    Err(found) => {
                        *next = None;
                        *error = Some(found);
                    }
                }
            }
        }
    }
}

/// Reads the bytes from `offset` to `stop` at once. Returns the offset of the first frame that is
/// damaged or ends behind them, and so needs a look of its own.
fn pass_whole_frames(
    disk: &mut dyn Disk,
    file: &str,
    id: SegmentId,
    mut offset: u64,
    stop: u64,
) -> u64 {
    let length = stop.saturating_sub(offset).min(STEP_BYTES) as usize / BLOCK * BLOCK;
    let Ok(bytes) = disk.read(file, offset, length) else { return offset };
    let mut rest = &bytes[..];
    while let Some(length) = read_header(rest, offset, id).and_then(|it| frame_length(&it))
        && let Some(frame) = usize::try_from(length).ok().and_then(|it| rest.split_off(..it))
        && read_frame(frame, offset, id).is_ok()
    {
        offset += length;
    }
    offset
}

/// Verifies the frame at `offset`, adds it to `bad` if it is damaged, and returns the offset of the
/// next frame.
fn verify_frame(
    disk: &mut dyn Disk,
    file: &str,
    id: SegmentId,
    offset: u64,
    end: u64,
    bad: &mut Vec<BadFrame>,
) -> u64 {
    let mut bytes = read_bytes_up_to(disk, file, offset, STEP_BYTES);
    let next = next_frame(disk, file, id, (offset, end), &bytes);
    if let Some(header) = read_header(&bytes, offset, id)
        && frame_length(&header).is_some_and(|length| length > STEP_BYTES)
    {
        if is_whole(disk, file, &header, next) {
            return next;
        }
        // Only a suspect frame is read whole, to confirm and describe the damage.
        bytes = read_bytes(disk, file, offset);
    }
    if let Err(flaw) = read_frame(&bytes, offset, id) {
        // The next frame repeats this frame's metadata, which tells the kinds of the lost entries.
        let behind = (next < end).then(|| (read_bytes(disk, file, next), next));
        bad.push(bad_frame(&bytes, behind, offset, id, flaw.describe()));
    }
    next
}

/// Whether the frame with this header has valid checksums, and ends at `end`. Reads the body in
/// steps.
fn is_whole(disk: &mut dyn Disk, file: &str, header: &FrameHeader, end: u64) -> bool {
    if frame_length(header) != Some(end - header.offset) {
        return false;
    }
    let head_length = FRAME_HEADER + header.table_length as usize + header.previous_length as usize;
    let Ok(head) = disk.read(file, header.offset, whole_blocks(head_length)) else { return false };
    let mut body_left = header.body_length as usize;
    let mut checksum = checksum_in_steps();
    // The zeros that pad the frame are not part of the body's checksum.
    let mut add = |bytes: &[u8]| {
        let part = &bytes[..bytes.len().min(body_left)];
        body_left -= part.len();
        checksum.update(part);
    };
    add(&head[head_length..]);
    for at in (header.offset + head.len() as u64..end).step_by(STEP_BYTES as usize) {
        let Ok(step) = disk.read(file, at, STEP_BYTES.min(end - at) as usize) else { return false };
        add(&step);
    }
    read_tables(&head, header).is_some() && checksum.finalize() == u64::from(header.body_crc)
}

/// Verifies chunks and returns the next chunk's number, or `None` at the end.
fn verify_chunks(
    disk: &mut dyn Disk,
    file: &SnapshotFile,
    first: u32,
    bytes_max: u64,
) -> Result<Option<u32>, SnapshotError> {
    let (_, reader) = SnapshotReader::open(disk, &file.name)?;
    if reader.file() != *file {
        return Err(reader.is_not(file));
    }
    let mut number = first;
    let mut bytes = 0;
    while bytes < bytes_max {
        let Some(chunk) = reader.read(disk, number)? else { return Ok(None) };
        bytes += chunk.len() as u64;
        number += 1;
    }
    Ok(Some(number))
}
