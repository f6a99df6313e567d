//! Creates and locks a data directory, once at a start and before recovery reads the log.
//!
//! Two processes on one directory would overwrite each other's log, and vote twice under one id.
//! The lock is an `flock` on the directory itself, so the kernel releases it when the process dies.
//! An `flock` may not reach other machines, so the process also claims the directory (`claim.rs`).

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use crate::claim::{Claim, is_claim_file};
use crate::system::disable_copy_on_write;
use crate::{FileDisk, WriteMode};

/// The exclusive use of a data directory, which ends when this value is dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    path: PathBuf,
    /// Dropped before the `flock`, so that the next holder of that lock finds no claim.
    claim: Claim,
    _locked: Flock,
}

/// A locked file. Closing it would leave the lock to a child process that is just being spawned.
#[derive(Debug)]
struct Flock(File);

impl Drop for Flock {
    fn drop(&mut self) {
        // After a failure, the lock ends with the file's last handle.
        _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl DirectoryLock {
    /// Returns a handle for the directory's files, which changes none once the lock is lost.
    pub fn disk(&self, mode: WriteMode) -> FileDisk {
        FileDisk::leased(&self.path, mode, self.claim.lease())
    }
}

/// Creates the data directory if it is missing, and locks it. Takes a second if the last owner has
/// crashed in another container, on another machine, or before this machine's boot.
///
/// The error has the kind [`io::ErrorKind::WouldBlock`] if the directory is locked already.
pub fn lock_directory(path: &Path) -> io::Result<DirectoryLock> {
    create_durably(path)?;
    let directory = File::open(path)?;
    flock(&directory, FlockOperation::NonBlockingLockExclusive)?;
    let directory = Flock(directory);
    let claim = Claim::take(&directory.0)?;
    Ok(DirectoryLock { path: path.to_owned(), claim, _locked: directory })
}

/// Creates a directory and its missing ancestors, and syncs them to survive a power loss.
pub fn create_durably(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing: Vec<&Path> = path.ancestors().take_while(|above| !above.exists()).collect();
    std::fs::create_dir_all(&path)?;
    // A directory's name is durable only once its parent is synced.
    for parent in missing.iter().filter_map(|new| new.parent()) {
        // A writable directory may not be readable, and then it cannot be synced.
        if let Ok(parent) = File::open(parent) {
            parent.sync_all()?;
        }
    }
    Ok(())
}

/// Disables btrfs's copy on write in a new data directory, because overwrites would otherwise need
/// space that a full disk lacks. Only log frames are overwritten, and they have their own
/// checksums. The flag cannot be set on existing files.
pub fn overwrite_in_place(directory: &Path) -> io::Result<()> {
    let mut entries = std::fs::read_dir(directory)?.flatten();
    if entries.any(|it| !is_claim_file(&it.file_name().to_string_lossy())) {
        return Ok(());
    }
    disable_copy_on_write(&File::open(directory)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_locked_once() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let path = directory.path().join("new/node");
        let held = lock_directory(&path).expect("a new directory");
        let error = lock_directory(&path).expect_err("the directory is locked");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        // As a child process has it between its fork and its exec.
        let DirectoryLock { _locked: Flock(file), .. } = &held;
        let _inherited = file.try_clone().expect("a second handle");
        drop(held);
        lock_directory(&path).expect("the lock is released");
    }
}
