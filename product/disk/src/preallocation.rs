//! Creates log segment files: zero-filled, or only preallocated when the log consumes them fast.
//!
//! The first write to an unfilled block also changes metadata and takes 50 % longer. But filling a
//! file takes as long as the log's own writes to it, and stalls a log that needs the file at once.
//!
//! So `file_disk.rs` fills files as long as the log uses at most about one a second. Both kinds of
//! file read as zeros and are durable on return, so the choice changes only the speed.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use flotilla_storage::{AlignedBuffer, BLOCK};

use crate::file_disk::is_no_room;
use crate::system::preallocate;
use crate::write_mode::{WriteMode, direct_flag};

/// A file is filled in pieces of this many bytes, each durable before the next, so a concurrent log
/// write waits for one piece and not for the whole file.
const FILL_BYTES: usize = 128 << 10;
/// A log that uses up a file in less than this time is fast.
const FILE_LASTS: Duration = Duration::from_secs(1);
/// This many files are filled in a burst regardless of the rate: a new log begins with a few.
const FILLED_AT_ONCE: u32 = 4;

/// A function that durably creates a file of the given size that reads as zeros.
pub(crate) type CreateFile = fn(&Path, u64, WriteMode) -> io::Result<()>;

/// Tracks the rate at which the log consumes files.
#[derive(Debug, Default)]
pub(crate) struct AllocationRate {
    /// When the created files would run out if each lasted for [`FILE_LASTS`].
    until: Option<Instant>,
}

impl AllocationRate {
    /// Whether the log consumes files too fast to zero-fill another one.
    pub(crate) fn is_too_fast(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until > now + (FILLED_AT_ONCE - 1) * FILE_LASTS)
    }

    /// Records a file created between `begun` and `now`. The creation time does not count.
    pub(crate) fn add(&mut self, begun: Instant, now: Instant) {
        let left =
            self.until.map_or(Duration::ZERO, |until| until.saturating_duration_since(begun));
        // The cap lets filling resume soon after a long burst.
        self.until = Some(now + (left + FILE_LASTS).min(FILLED_AT_ONCE * FILE_LASTS));
    }
}

/// Creates a zero-filled file, so that later writes change no metadata.
pub(crate) fn fill(path: &Path, bytes: u64, mode: WriteMode) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    // `O_DIRECT` writes only whole blocks.
    let direct = mode == WriteMode::Direct && bytes.is_multiple_of(BLOCK as u64);
    options.custom_flags(libc::O_DSYNC | if direct { direct_flag()? } else { 0 });
    let file = options.open(path)?;
    let zeros = AlignedBuffer::zeroed(FILL_BYTES);
    let mut offset = 0;
    while offset < bytes {
        let piece = (bytes - offset).min(FILL_BYTES as u64);
        let length = usize::try_from(piece).expect("a piece fits");
        file.write_all_at(&zeros[..length], offset)?;
        offset += piece;
    }
    file.sync_all()
}

/// Preallocates a file without writing to it. Falls back to zero-filling if that is unsupported.
pub(crate) fn allocate(path: &Path, bytes: u64, mode: WriteMode) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    match preallocate(&file, bytes) {
        Ok(()) => file.sync_all(),
        Err(error) if is_no_room(&error) => Err(error),
        Err(_) => fill(path, bytes, mode),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    /// Counts the files that are filled before the first unfilled one, if each takes `create_time`
    /// to create and is requested `pause` after the previous one.
    fn filled(create_time: Duration, pause: Duration) -> usize {
        let (mut preallocation, mut now) = (AllocationRate::default(), Instant::now());
        let takes = |_: &usize| {
            now += pause;
            let is_too_fast = preallocation.is_too_fast(now);
            preallocation.add(now, now + create_time);
            now += create_time;
            !is_too_fast
        };
        (0..100).take_while(takes).count()
    }

    #[test]
    fn a_log_in_a_hurry_gets_files_that_are_not_filled() {
        let [no_time, short] = [0, 100].map(Duration::from_millis);
        assert_eq!(filled(no_time, no_time), FILLED_AT_ONCE as usize);
        assert_eq!(filled(2 * FILE_LASTS, short), FILLED_AT_ONCE as usize, "on a slow disk too");
        assert_eq!(filled(short, FILE_LASTS), 100);
    }

    #[test]
    fn an_unfilled_file_is_allocated_and_reads_as_zeros() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let path = directory.path().join("log");
        let bytes = 64 * BLOCK as u64;
        allocate(&path, bytes, WriteMode::WriteThenSync).expect("the disk has space");
        let made = std::fs::metadata(&path).expect("the path exists");
        assert!(made.len() == bytes && made.blocks() * 512 >= bytes, "{made:?}");
        assert_eq!(std::fs::read(&path).expect("a readable file"), vec![0; 64 * BLOCK]);
        // A frame in the middle leaves the rest unchanged.
        let file = OpenOptions::new().write(true).custom_flags(libc::O_DSYNC).open(&path);
        let file = file.expect("the file exists");
        file.write_all_at(&[7; BLOCK], 9 * BLOCK as u64).expect("the space is allocated");
        let expected = [vec![0; 9 * BLOCK], vec![7; BLOCK], vec![0; 54 * BLOCK]].concat();
        assert_eq!(std::fs::read(&path).expect("a readable file"), expected);
    }
}
