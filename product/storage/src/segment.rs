//! Tracks the segment files: the chain that forms the log, and the free files.
//!
//! The log writes only to the last segment of the chain, the *active* one. Creating a file is slow,
//! so a helper thread *prepares* a few *spares* ahead of time, and the log reuses the files of dead
//! segments. This module only keeps the lists; `log.rs` turns them into chores for that thread.
//!
//! A node with a full disk must still vote, delete and restart. So the log runs out in stages:
//!
//! | stage | condition | the node |
//! |---|---|---|
//! | *lacks room* | no file can be prepared, and at most one is free | rejects writes that grow the data |
//! | *exhausted* | also, the active segment has only its reserve left | rejects all client writes |
//!
//! The last free file is for the next recovery, which always opens a new segment.
//!
//! Invariants: segment numbers and sequences increase along the chain. Each file is in exactly one
//! state: in the chain, free, being prepared or being removed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::disk::{Disk, DiskError};
use crate::format::{BLOCK, SEGMENT_HEAD, whole_blocks};
use crate::log::Options;

/// One segment of the chain.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) file: Arc<str>,
    /// The random number that marks the frames of this use of the file.
    pub(crate) nonce: u64,
    /// The size of the file.
    pub(crate) bytes: u64,
    /// The sequence of the segment's first frame.
    pub(crate) first_sequence: u64,
    /// The offset of the next frame. The frames before that offset may still be in flight.
    pub(crate) written: u64,
}

/// A file that can become a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FreeFile {
    pub(crate) name: Arc<str>,
    pub(crate) bytes: u64,
}

/// The log's segments and their files.
#[derive(Clone, Debug)]
pub(crate) struct Segments {
    /// The log's id, which every segment header records.
    pub(crate) log: u64,
    /// Oldest first.
    pub(crate) chain: VecDeque<Segment>,
    free: Vec<FreeFile>,
    /// The names of the files that the helper thread is creating.
    preparing: BTreeSet<String>,
    /// Whether the last attempt to prepare a file failed.
    pub(crate) prepare_failed: bool,
    /// Files to remove for which no chore has been issued yet.
    pub(crate) removals: Vec<String>,
    /// The highest number in a file's name so far.
    last_file: u64,
    /// The number of the next segment.
    pub(crate) next_number: u64,
    /// The size of new files. A file that the log releases is reused only if it has this size.
    standard_bytes: u64,
    /// The size to which `standard_bytes` may grow.
    standard_bytes_max: u64,
    /// The number of free files to keep ready.
    spares: usize,
    /// While the total number of files is below this limit, freed files are kept for reuse.
    kept: usize,
    /// The bytes of files that may still be prepared. The rest of the disk is for snapshots.
    pub(crate) allowance: u64,
    /// The active segment's number at the last [`Segments::note_second`].
    idle_segment: u64,
    /// The seconds since `idle_segment` became the active segment.
    idle_seconds: u32,
}

/// The smallest file to create on a full disk, in bytes. A few votes would fill a smaller one.
const BYTES_MIN: u64 = 64 << 10;

/// On a nearly full disk, recovery's segment takes only this part of the size that would fit.
const FULL_DISK_DIVISOR: u64 = 8;

/// The last usable segment accepts no client writes once fewer than this many bytes remain.
const LAST_BYTES: u64 = 512 << 10;

/// A log that has begun no segment for this many seconds is idle.
const IDLE_SECONDS: u32 = 300;

const PREFIX: &str = "segment-";
const SUFFIX: &str = ".log";

/// Parses the number in a segment file's name. The file number is not the segment number.
pub(crate) fn file_number(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.parse().ok()
}

fn file_name(number: u64) -> String {
    format!("{PREFIX}{number:06}{SUFFIX}")
}

impl Segments {
    /// Creates an empty list. File and segment numbers continue after `last_file` and
    /// `last_number`.
    pub(crate) fn new(options: &Options, log: u64, last_file: u64, last_number: u64) -> Self {
        // A segment holds at least its headers, its checkpoint and one more frame.
        let least = SEGMENT_HEAD as usize + 2 * BLOCK;
        let rounded = |bytes: u64| whole_blocks((bytes as usize).max(least)) as u64;
        let standard_bytes_max = rounded(options.segment_bytes);
        let standard_bytes =
            options.first_segment_bytes.map_or(u64::MAX, rounded).min(standard_bytes_max);
        let next_number = last_number + 1;
        Self {
            log,
            chain: VecDeque::new(),
            free: Vec::new(),
            preparing: BTreeSet::new(),
            prepare_failed: false,
            removals: Vec::new(),
            last_file,
            next_number,
            standard_bytes,
            standard_bytes_max,
            spares: options.spare_segments,
            kept: options.max_segments,
            allowance: u64::MAX,
            idle_segment: 0,
            idle_seconds: 0,
        }
    }

    /// Doubles the size of new files while the live entries would fill more than two of them.
    pub(crate) fn grow_for(&mut self, live_bytes: u64) {
        while self.standard_bytes < self.standard_bytes_max && live_bytes > 2 * self.standard_bytes
        {
            self.standard_bytes = (2 * self.standard_bytes).min(self.standard_bytes_max);
        }
    }

    /// The segment that is written to.
    pub(crate) fn active(&self) -> &Segment {
        self.chain.back().expect("recovery opens a segment")
    }

    /// The segment that is written to.
    pub(crate) fn active_mut(&mut self) -> &mut Segment {
        self.chain.back_mut().expect("recovery opens a segment")
    }

    /// Returns a file of at least `needed` bytes, and whether the file must be created first. This
    /// may take the last free file, and ignores `allowance`: the frame can't be refused any more.
    pub(crate) fn take_file(&mut self, needed: u64) -> (FreeFile, bool) {
        if let Some(at) = self.free.iter().position(|file| file.bytes >= needed) {
            return (self.free.swap_remove(at), false);
        }
        let bytes = self.standard_bytes.max(needed);
        (FreeFile { name: self.new_name().into(), bytes }, true)
    }

    /// Creates a file for the segment that recovery opens, if no free file exists.
    ///
    /// On a nearly full disk the file takes only a small part of the free space. A node without
    /// space for entries still votes and answers reads (P15). Until a snapshot fits, each further
    /// recovery needs a file too.
    pub(crate) fn prepare_first(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        if !self.free.is_empty() {
            return Ok(());
        }
        let name = self.new_name();
        let mut bytes = self.standard_bytes;
        // Halving the size finds out how much space is left.
        while let Err(error) = disk.create(&name, bytes) {
            bytes /= 2;
            if !error.is_no_room() || bytes < BYTES_MIN {
                return Err(error);
            }
        }
        if bytes < self.standard_bytes {
            // The smaller file replaces the one that has just fitted.
            bytes = whole_blocks((bytes / FULL_DISK_DIVISOR).max(BYTES_MIN) as usize) as u64;
            disk.create(&name, bytes)?;
            self.prepare_failed = true;
        }
        self.free.push(FreeFile { name: name.into(), bytes });
        Ok(())
    }

    /// Keeps an unneeded file for reuse, or queues the file for removal.
    ///
    /// A snapshot frees several files at once, and the log soon grows back. Zero-filling new files
    /// would cost as much disk IO as writing the log itself.
    pub(crate) fn release(&mut self, file: FreeFile) {
        // Files of another size are left from a smaller standard, a full disk or a long frame.
        // A file stays as a spare, or while the log has fewer files than it may keep.
        let few = self.free.len() <= self.spares || self.chain.len() + self.free.len() < self.kept;
        if file.bytes == self.standard_bytes && few {
            self.free.push(file);
        } else {
            self.removals.push(file.name.to_string());
        }
    }

    /// Handles a full disk: from now on, keeps only the required spare files.
    pub(crate) fn give_back(&mut self) {
        self.kept = 0;
        self.trim();
    }

    /// Counts one second. A log that has been idle for long removes its surplus free files, so that
    /// others can use the space.
    pub(crate) fn note_second(&mut self) {
        let active = self.active().number;
        self.idle_seconds = if self.idle_segment == active { self.idle_seconds + 1 } else { 0 };
        self.idle_segment = active;
        if self.idle_seconds == IDLE_SECONDS {
            self.trim();
        }
    }

    /// Queues the free files beyond the spares for removal.
    fn trim(&mut self) {
        let needless = self.free.len().saturating_sub(self.spares);
        self.removals.extend(self.free.drain(..needless).map(|file| file.name.to_string()));
    }

    /// Drops the segments whose numbers are below `floor` from the chain, but never the active one.
    /// Their files may be overwritten at once, so the caller must know that no recovery needs them.
    pub(crate) fn release_below(&mut self, floor: u64) {
        while self.chain.len() > 1 && self.chain[0].number < floor {
            let segment = self.chain.pop_front().expect("it has more than one");
            self.release(FreeFile { name: segment.file, bytes: segment.bytes });
        }
    }

    /// Returns the name and size of a file to prepare, either because too few spares exist or to
    /// probe whether the disk has space again.
    pub(crate) fn next_to_prepare(&mut self) -> Option<(String, u64)> {
        // Only a successful attempt clears `prepare_failed`, so a log that lacks room tries even
        // with enough spares.
        let probes = self.lacks_room() && self.preparing.is_empty();
        if self.free.len() + self.preparing.len() >= self.spares && !probes {
            return None;
        }
        // The rest of the disk is for snapshots, so the log acts as if the disk were full.
        if self.allowance < self.standard_bytes {
            self.prepare_failed = true;
            return None;
        }
        self.allowance -= self.standard_bytes;
        let name = self.new_name();
        self.preparing.insert(name.clone());
        Some((name, self.standard_bytes))
    }

    /// Records that a file was prepared, or that preparing failed if `there` is false. Panics
    /// unless [`Segments::next_to_prepare`] has returned the name.
    pub(crate) fn prepared(&mut self, name: &str, bytes: u64, there: bool) {
        let expected = self.preparing.remove(name);
        assert!(expected, "{name} was asked for");
        self.prepare_failed = !there;
        if there {
            self.free.push(FreeFile { name: name.into(), bytes });
        }
    }

    /// The total size of the chain and the free files, in bytes. Excludes files queued for removal.
    pub(crate) fn disk_bytes(&self) -> u64 {
        let chain: u64 = self.chain.iter().map(|segment| segment.bytes).sum();
        chain + self.free.iter().map(|file| file.bytes).sum::<u64>()
    }

    /// Whether no file can be prepared and the last free file must stay unused.
    pub(crate) fn lacks_room(&self) -> bool {
        self.prepare_failed && !self.may_begin_another()
    }

    /// Whether a free file would remain after beginning a segment. The next recovery needs that
    /// file.
    pub(crate) fn may_begin_another(&self) -> bool {
        self.free.len() >= 2
    }

    /// Whether the log lacks room and only the reserve remains in the active segment.
    pub(crate) fn is_exhausted(&self) -> bool {
        let active = self.active();
        self.lacks_room() && active.bytes - active.written < self.reserve_bytes()
    }

    /// The bytes at the end of the active segment reserved for writes that cannot be rejected. A
    /// small segment reserves only a quarter, so that it still has room for clients.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        LAST_BYTES.min(self.active().bytes / 4)
    }

    /// The size of a new segment in bytes.
    pub(crate) fn standard_bytes(&self) -> u64 {
        self.standard_bytes
    }

    /// The size of the surplus free files in bytes. [`Segments::give_back`] frees them.
    pub(crate) fn needless_bytes(&self) -> u64 {
        self.free.iter().skip(self.spares).map(|file| file.bytes).sum()
    }

    /// Bytes that can be written before a file must be created.
    pub(crate) fn ready_bytes(&self) -> u64 {
        let active = self.active();
        active.bytes - active.written + self.free.iter().map(|file| file.bytes).sum::<u64>()
    }

    fn new_name(&mut self) -> String {
        self.last_file += 1;
        file_name(self.last_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_segments_grow_with_the_log_and_do_not_shrink() {
        let options = Options { first_segment_bytes: Some(1 << 20), ..Options::default() };
        let mut segments = Segments::new(&options, 1, 0, 0);
        let sizes = [0, 2, 3, 9, 1_000, 0].map(|live_mib| {
            segments.grow_for(live_mib << 20);
            segments.take_file(0).0.bytes >> 20
        });
        assert_eq!(sizes, [1, 1, 2, 8, 16, 16]);
    }
}
