//! Finds out how writes to a directory become durable, and how long that takes.
//!
//! A start probes the directory with a scratch file, before the log is opened. Both modes are
//! equally safe. The probe prefers direct IO, which needs one system call for each write of the
//! log, and falls back where the file system refuses that.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Instant;

use flotilla_storage::{AlignedBuffer, BLOCK};

use crate::file_disk::is_no_room;
use crate::system::{DIRECT_FLAG, supports_block_alignment};

/// The file the probe writes.
pub const PROBE_FILE: &str = "probe.tmp";
/// The assumed latency of a durable write if the disk is too full to probe, microseconds.
const UNKNOWN_SYNC_MICROS: u64 = 1_000;
/// The number of durable writes that are timed.
const PROBE_WRITES: usize = 9;

/// The system calls that make a frame of the log durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// One write that bypasses the page cache and is durable on return: `O_DIRECT|O_DSYNC`.
    Direct,
    /// A write, then `fdatasync`.
    WriteThenSync,
}

/// Probes a directory by writing to it. Returns the best mode that the file system supports, and
/// the median time of a durable write of one block in microseconds.
pub fn choose_write_mode(directory: &Path) -> io::Result<(WriteMode, u64)> {
    let path = directory.join(PROBE_FILE);
    let outcome = measure(&path);
    // The file is removed even after a failed probe.
    let removed = std::fs::remove_file(&path);
    match outcome {
        // The disk is too full to probe: use the portable mode and assume a slow disk.
        Err(error) if is_no_room(&error) => Ok((WriteMode::WriteThenSync, UNKNOWN_SYNC_MICROS)),
        outcome => {
            let found = outcome?;
            removed?;
            Ok(found)
        }
    }
}

/// Creates the file at `path`, and returns the results of [`choose_write_mode`].
fn measure(path: &Path) -> io::Result<(WriteMode, u64)> {
    let block = AlignedBuffer::zeroed(BLOCK);
    let file = File::create(path)?;
    // The timed writes overwrite an existing block, as the log does.
    file.write_all_at(&block, 0)?;
    file.sync_all()?;
    // A file system may refuse O_DIRECT at once or only at the first write.
    let direct = if supports_block_alignment(&file) {
        open_direct(path).and_then(|file| file.write_all_at(&block, 0).map(|()| file))
    } else {
        Err(io::ErrorKind::Unsupported.into())
    };
    let (mode, file) = match direct {
        Ok(direct) => (WriteMode::Direct, direct),
        Err(_) => (WriteMode::WriteThenSync, file),
    };
    let mut micros = Vec::with_capacity(PROBE_WRITES);
    for _ in 0..PROBE_WRITES {
        let start = Instant::now();
        file.write_all_at(&block, 0)?;
        if mode == WriteMode::WriteThenSync {
            file.sync_data()?;
        }
        micros.push(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    micros.sort_unstable();
    Ok((mode, micros[PROBE_WRITES / 2]))
}

/// Returns the flag of `open` for direct IO. Fails on a system without one.
pub(crate) fn direct_flag() -> io::Result<i32> {
    DIRECT_FLAG.ok_or_else(|| io::ErrorKind::Unsupported.into())
}

/// Opens a file for writes that bypass the page cache and are durable on return.
pub(crate) fn open_direct(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).custom_flags(direct_flag()? | libc::O_DSYNC).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn a_disk_too_full_to_probe_gets_defaults() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let file = directory.path().join(PROBE_FILE);
        std::os::unix::fs::symlink("/dev/full", file).expect("the disk has space");
        let found = choose_write_mode(directory.path()).expect("a node can start there");
        assert_eq!(found, (WriteMode::WriteThenSync, UNKNOWN_SYNC_MICROS));
        assert_eq!(std::fs::read_dir(directory.path()).expect("the path exists").count(), 0);
    }

    #[test]
    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    fn a_system_without_direct_io_syncs_each_write() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let (mode, _) = choose_write_mode(directory.path()).expect("the disk has space");
        assert_eq!(mode, WriteMode::WriteThenSync);
    }
}
