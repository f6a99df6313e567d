//! Opens and locks a replica's directory.
//!
//! A start and the offline tools both come through here, before they read the log. The lock keeps
//! two replicas, or a replica and a tool, from using one log. A directory with other files and no
//! log is refused, since its path is probably a mistake.

use std::io;
use std::path::Path;
use std::sync::Arc;

use flotilla_disk::{
    DirectoryLock, FileDisk, PROBE_FILE, choose_write_mode, is_claim_file, lock_directory,
    overwrite_in_place,
};
use flotilla_storage::is_own_file;

use crate::Failure;

/// A locked directory.
pub(crate) struct Directory {
    pub(crate) disk: FileDisk,
    /// Each thread that writes to the directory holds the lock, so no later start meets its writes.
    lock: Arc<DirectoryLock>,
}

impl Directory {
    /// Opens a directory that is empty or has a log, and creates it if it is missing.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::WouldBlock => Failure::Locked,
            io::ErrorKind::StorageFull => Failure::DiskFull(format!("{}: {error}", path.display())),
            _ => Failure::Disk(format!("{}: {error}", path.display())),
        };
        let lock = Arc::new(lock_directory(path).map_err(failed)?);
        if let Some(name) = foreign_file(path).map_err(failed)? {
            return Err(Failure::ForeignDirectory(format!("has no log, but holds '{name}'")));
        }
        // On btrfs, overwriting a log segment would otherwise need space that a full disk lacks.
        overwrite_in_place(path).map_err(failed)?;
        // A probe finds the best kind of durable write that the file system supports.
        let (mode, _) = choose_write_mode(path).map_err(failed)?;
        Ok(Self { disk: lock.disk(mode), lock })
    }

    /// Like [`Directory::open`], but fails if the directory is missing.
    pub(crate) fn open_existing(path: &Path) -> Result<Self, Failure> {
        if !path.is_dir() {
            return Err(Failure::ForeignDirectory(format!("{} does not exist", path.display())));
        }
        Self::open(path)
    }

    /// Returns a handle for another thread.
    pub(crate) fn another(&self) -> Self {
        Self { disk: self.disk.another(), lock: Arc::clone(&self.lock) }
    }
}

/// Returns the name of a file in a directory that has files, but none of a log.
fn foreign_file(path: &Path) -> io::Result<Option<String>> {
    let mut foreign = None;
    for entry in std::fs::read_dir(path)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if is_own_file(&name) {
            return Ok(None);
        }
        // The root of a new file system has `lost+found`, and a crash may leave the probe's file.
        if name != "lost+found" && name != PROBE_FILE && !is_claim_file(&name) {
            foreign = Some(name);
        }
    }
    Ok(foreign)
}
