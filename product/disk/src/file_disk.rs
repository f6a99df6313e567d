//! Implements the `Disk` trait of `storage` on the files of the data directory.
//!
//! Recovery, housekeeping and snapshots each use a [`FileDisk`] on their own thread, and the trait
//! says what each call makes durable. The running log writes through a [`LogFile`]. No call retries
//! a failed write or sync: the kernel may have dropped the data, and report success the next time.
//!
//! Reads bypass the page cache where the file system allows: after a failed sync the cache may hold
//! data that the medium does not. Every error names the file and the system's error.
//!
//! In a locked directory, no call changes a file or reports it as durable after another process has
//! taken the directory over (`claim.rs`).

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use flotilla_storage::{AlignedBuffer, BLOCK, Disk, DiskError};
use rustix::fs::statvfs;

use crate::claim::{Lease, taken};
use crate::preallocation::{AllocationRate, CreateFile, allocate, fill};
use crate::system::drop_cached_pages;
use crate::write_mode::{WriteMode, direct_flag, open_direct};

/// A removed file is truncated in steps of this many bytes. A file system may discard freed blocks
/// at once, and log writes would wait for one large discard.
const FREE_BYTES: u64 = 256 << 10;
/// A large file takes no more steps than this. Its steps are larger instead.
const FREE_STEPS_MAX: u64 = 256;
/// The pause after each step, which leaves the disk to the log.
const FREE_PAUSE: Duration = Duration::from_micros(500);

/// With this much free space, a start need not wait for the space of the files that it removes.
const AMPLE_BYTES: u64 = 4 << 30;
/// Freeing a file of this size takes about a tenth of a second.
const LARGE_FILE_BYTES: u64 = 64 << 20;

/// The data directory.
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    mode: WriteMode,
    /// The last file used, kept open because reads and writes come in runs.
    open: Option<(String, Access, File)>,
    /// Decides whether a new file is filled with zeros, or only allocated.
    preallocation: AllocationRate,
    /// Whether a removal leaves freeing the space of a large file to another thread.
    frees_later: bool,
    /// The lease of a locked directory.
    lease: Option<Arc<Lease>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Write,
    Read,
}

impl FileDisk {
    /// Creates a handle for the files of a directory that no other process uses. A node gets its
    /// handle from [`DirectoryLock::disk`](crate::DirectoryLock::disk).
    pub fn new(directory: &Path, mode: WriteMode) -> Self {
        Self {
            directory: directory.to_owned(),
            mode,
            open: None,
            preallocation: AllocationRate::default(),
            frees_later: false,
            lease: None,
        }
    }

    /// Creates a handle that changes files only while the lease holds.
    pub(crate) fn leased(directory: &Path, mode: WriteMode, lease: Arc<Lease>) -> Self {
        Self { lease: Some(lease), ..Self::new(directory, mode) }
    }

    /// Fails if another process is known to have taken the directory over. Never blocks.
    pub fn check_owned(&self) -> Result<(), DiskError> {
        if self.lease.as_ref().is_some_and(|lease| lease.is_lost()) {
            return Err(failed(&self.directory, "use", &taken()));
        }
        Ok(())
    }

    /// Returns another handle for the same directory, for another thread.
    pub fn another(&self) -> Self {
        Self { lease: self.lease.clone(), ..Self::new(&self.directory, self.mode) }
    }

    /// Returns a handle for a start, whose removals wait only for space that may be needed.
    pub fn for_start(&self) -> Self {
        let free = statvfs(&self.directory).map_or(0, |disk| disk.f_bavail * disk.f_frsize);
        Self { frees_later: free >= AMPLE_BYTES, ..self.another() }
    }

    /// Opens a segment of the log for durable writes.
    pub fn open_log(&self, name: &str) -> Result<LogFile, DiskError> {
        let path = self.directory.join(name);
        let file = match self.mode {
            WriteMode::Direct => open_direct(&path),
            WriteMode::WriteThenSync => OpenOptions::new().write(true).open(&path),
        };
        let file = file.map_err(|error| failed(&path, "open", &error))?;
        Ok(LogFile { path, file, mode: self.mode, lease: self.lease.clone() })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the path of a file that this process may change now.
    fn path_to_change(&self, name: &str) -> Result<PathBuf, DiskError> {
        let path = self.path(name);
        check_lease(self.lease.as_deref(), &path)?;
        Ok(path)
    }

    /// Returns the file, and opens it unless the last call used it in the same way. Opening for
    /// writes creates a missing file.
    fn opened(&mut self, name: &str, access: Access) -> Result<&File, DiskError> {
        let known =
            self.open.as_ref().is_some_and(|(open, with, _)| open == name && *with == access);
        if !known {
            let path = self.path(name);
            let file = match access {
                Access::Write => {
                    OpenOptions::new().write(true).create(true).truncate(false).open(&path)
                }
                Access::Read if self.mode == WriteMode::Direct => direct_flag()
                    .and_then(|flag| OpenOptions::new().read(true).custom_flags(flag).open(&path)),
                Access::Read => open_uncached(&path),
            };
            let file = file.map_err(|error| failed(&path, "open", &error))?;
            self.open = Some((name.to_owned(), access, file));
        }
        let (_, _, file) = self.open.as_ref().expect("the file was just opened");
        Ok(file)
    }

    /// Fills an aligned buffer of whole blocks, from an offset that is a multiple of [`BLOCK`].
    pub fn read_into(
        &mut self,
        name: &str,
        offset: u64,
        buffer: &mut AlignedBuffer,
    ) -> Result<(), DiskError> {
        let path = self.path(name);
        let file = self.opened(name, Access::Read)?;
        file.read_exact_at(buffer, offset).map_err(|error| failed(&path, "read", &error))
    }

    /// Like [`Disk::create`], but skips zero-filling because a frame waits for the file.
    pub fn create_unfilled(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.make(name, bytes, allocate)
    }

    /// Creates a file with the function `make`, and makes its name durable.
    fn make(&mut self, name: &str, bytes: u64, make: CreateFile) -> Result<(), DiskError> {
        self.forget(name);
        let path = self.path_to_change(name)?;
        let begun = Instant::now();
        if let Err(error) = make(&path, bytes, self.mode) {
            // The partial file may occupy all free space. If the removal fails, the next recovery
            // treats the file as blank.
            let _ = std::fs::remove_file(&path);
            return Err(failed(&path, "create", &error));
        }
        self.preallocation.add(begun, Instant::now());
        self.sync_directory()
    }

    /// Closes the cached handle of `name`, which may now refer to another file.
    fn forget(&mut self, name: &str) {
        self.open.take_if(|(open, _, _)| open == name);
    }
}

impl Disk for FileDisk {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        let entries = std::fs::read_dir(&self.directory)
            .map_err(|error| failed(&self.directory, "list", &error))?;
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| failed(&self.directory, "list", &error))?;
            // A name that is not UTF-8 belongs to another program.
            if let Ok(name) = entry.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn size(&mut self, name: &str) -> Result<u64, DiskError> {
        let path = self.path(name);
        let metadata = std::fs::metadata(&path).map_err(|error| failed(&path, "stat", &error))?;
        Ok(metadata.len())
    }

    fn read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        let path = self.path(name);
        let file = self.opened(name, Access::Read)?;
        read_blocks(file, offset, len).map_err(|error| failed(&path, "read", &error))
    }

    fn create(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        let is_too_fast = self.preallocation.is_too_fast(Instant::now());
        self.make(name, bytes, if is_too_fast { allocate } else { fill })
    }

    fn write(&mut self, name: &str, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        let path = self.path_to_change(name)?;
        let file = self.opened(name, Access::Write)?;
        file.write_all_at(data, offset).map_err(|error| failed(&path, "write", &error))
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        let path = self.path_to_change(name)?;
        let file = self.opened(name, Access::Write)?;
        file.sync_all().map_err(|error| failed(&path, "sync", &error))?;
        check_lease(self.lease.as_deref(), &path)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.forget(from);
        self.forget(to);
        let path = self.path_to_change(from)?;
        std::fs::rename(&path, self.path(to)).map_err(|error| failed(&path, "rename", &error))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.forget(name);
        let path = self.path_to_change(name)?;
        remove(&path, self.frees_later).map_err(|error| failed(&path, "remove", &error))
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        File::open(&self.directory)
            .and_then(|directory| directory.sync_all())
            .map_err(|error| failed(&self.directory, "sync", &error))?;
        check_lease(self.lease.as_deref(), &self.directory)
    }
}

/// One segment of the log, opened for durable writes.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: File,
    mode: WriteMode,
    lease: Option<Arc<Lease>>,
}

impl LogFile {
    /// Writes a frame, which is durable on return. An error is fatal.
    pub fn write_durably(&self, offset: u64, frame: &[u8]) -> Result<(), DiskError> {
        check_lease(self.lease.as_deref(), &self.path)?;
        self.file
            .write_all_at(frame, offset)
            .map_err(|error| failed(&self.path, "write", &error))?;
        if self.mode == WriteMode::WriteThenSync {
            self.file.sync_data().map_err(|error| failed(&self.path, "sync", &error))?;
        }
        // During a slow write, a new owner may have read the log without this frame.
        check_lease(self.lease.as_deref(), &self.path)
    }
}

/// Fails if the directory of the file at `path` is no longer this process's.
fn check_lease(lease: Option<&Lease>, path: &Path) -> Result<(), DiskError> {
    lease.map_or(Ok(()), Lease::check).map_err(|error| failed(path, "change", &error))
}

/// Describes the failed operation `what`, and tells a full disk from other errors.
fn failed(path: &Path, what: &str, error: &io::Error) -> DiskError {
    let text = format!("can't {what} {}: {error}", path.display());
    if is_no_room(error) { DiskError::NoRoom(text) } else { DiskError::Failed(text) }
}

/// Whether the error means a full disk or an exhausted quota.
pub(crate) fn is_no_room(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Opens a file and drops its cached pages, so that reads come from the medium. After a failed sync
/// the cache may hold unwritten pages that are marked clean [Rebello et al. 2020].
fn open_uncached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    // If the system ignores the advice, the cache has to be trusted.
    let _ = drop_cached_pages(&file);
    Ok(file)
}

/// Reads `len` bytes at `offset` in whole blocks, as `O_DIRECT` requires.
fn read_blocks(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let block = BLOCK as u64;
    let first = offset / block * block;
    let skip = usize::try_from(offset - first).expect("the remainder is less than a block");
    let mut buffer = AlignedBuffer::zeroed((skip + len).next_multiple_of(BLOCK));
    let mut filled = 0;
    // The file may end inside the last block, so only the wanted bytes must arrive.
    while filled < skip + len {
        match file.read_at(&mut buffer[filled..], first + filled as u64) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(buffer.into_part(skip, len))
}

/// Unlinks a file, then frees its space in steps. With `frees_later`, a new thread frees a large
/// file. An open handle of the file sees the truncation, so no reader may still need the file. A
/// missing file is no error: a full disk may have prevented its creation.
fn remove(path: &Path, frees_later: bool) -> io::Result<()> {
    let file = match OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    let bytes = file.metadata()?.len();
    // The name goes at once. The open handle keeps the space, which is then freed in steps.
    std::fs::remove_file(path)?;
    if frees_later && bytes >= LARGE_FILE_BYTES {
        // Without a thread the file is closed, which frees all its space at once.
        let _ = thread::Builder::new()
            .name("file remover".to_owned())
            .spawn(move || free(&file, bytes));
    } else {
        free(&file, bytes);
    }
    Ok(())
}

/// Truncates a file of `bytes` bytes in steps.
fn free(file: &File, mut bytes: u64) {
    let step = FREE_BYTES.max(bytes.div_ceil(FREE_STEPS_MAX));
    while bytes > step {
        bytes -= step;
        // Closing the file frees any remaining space.
        if file.set_len(bytes).is_err() {
            break;
        }
        thread::sleep(FREE_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_was_never_made_is_removed() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let mut disk = FileDisk::new(directory.path(), WriteMode::WriteThenSync);
        assert_eq!(disk.remove("never"), Ok(()));
    }

    #[test]
    fn an_exceeded_quota_counts_as_a_full_disk() {
        let is_full = |code: i32| is_no_room(&io::Error::from_raw_os_error(code));
        assert_eq!([libc::ENOSPC, libc::EDQUOT, libc::EIO].map(is_full), [true, true, false]);
    }

    #[test]
    fn both_modes_read_back_what_was_written() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        for mode in [WriteMode::Direct, WriteMode::WriteThenSync] {
            let mut disk = FileDisk::new(directory.path(), mode);
            if mode == WriteMode::Direct && disk.create("x", 8192).is_err() {
                continue;
            }
            disk.create("log", 3 * BLOCK as u64).expect("the disk has space");
            assert_eq!(disk.size("log"), Ok(3 * BLOCK as u64));
            let mut frame = AlignedBuffer::zeroed(BLOCK);
            frame.fill(7);
            let log = disk.open_log("log").expect("the file exists");
            log.write_durably(BLOCK as u64, &frame).expect("the disk has space");
            let around = disk.read("log", 4090, 4110).expect("the file is long enough");
            assert_eq!(around[..6], [0; 6]);
            assert!(around[6..4102].iter().all(|&byte| byte == 7));
            assert_eq!(around[4102..], [0; 8]);
            assert!(disk.read("log", 3 * BLOCK as u64 - 1, 2).is_err());

            disk.write("snap.tmp", 0, b"hello ").expect("the disk has space");
            disk.write("snap.tmp", 6, b"world").expect("the disk has space");
            disk.sync("snap.tmp").expect("the sync succeeds");
            disk.rename("snap.tmp", "snap").expect("the path exists");
            disk.sync_directory().expect("the sync succeeds");
            assert_eq!(disk.read("snap", 3, 8).expect("the file is long enough"), b"lo world");
            assert!(
                disk.read("snap.tmp", 0, 1).expect_err("gone").to_string().contains("snap.tmp")
            );
            disk.remove("snap").expect("the path exists");
            assert!(!disk.list().expect("readable").contains(&"snap".to_owned()));
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_file_that_does_not_fit_leaves_nothing_behind() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let file = directory.path().join("segment");
        std::os::unix::fs::symlink("/dev/full", file).expect("the disk has space");
        let mut disk = FileDisk::new(directory.path(), WriteMode::WriteThenSync);
        let error = disk.create("segment", BLOCK as u64).expect_err("the disk is full");
        assert!(error.is_no_room(), "{error}");
        assert_eq!(std::fs::read_dir(directory.path()).expect("the path exists").count(), 0);
    }
}
