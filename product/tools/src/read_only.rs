//! Read-only access to a directory, as a [`Disk`] of `flotilla_storage`.
//!
//! `inspect`, backups and restores read logs and snapshots with the storage's own code. Every call
//! that would change a file fails here, so that code can't repair or damage a data directory.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use flotilla_storage::{Disk, DiskError};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// Keeps nodes from starting in a data directory while the result lives. Returns `None` if a
/// running node holds the directory.
pub fn lock_out_nodes(path: &Path) -> anyhow::Result<Option<File>> {
    let directory = File::open(path).with_context(|| format!("can't read {}", path.display()))?;
    // A node holds an exclusive lock, and tools may share theirs. Any other error is ignored, so
    // that a file system without locks can be read.
    let locked = flock(&directory, FlockOperation::NonBlockingLockShared);
    Ok((locked != Err(Errno::WOULDBLOCK)).then_some(directory))
}

/// A read-only directory. Syncing does nothing, so the data that is read may not be durable yet.
#[derive(Debug)]
pub struct ReadOnly {
    directory: PathBuf,
    /// The most recently read file, kept open because reads of one file are consecutive.
    open: Option<(String, File)>,
}

impl ReadOnly {
    /// Gives access to the files of `directory`.
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), open: None }
    }

    fn opened(&mut self, name: &str) -> std::io::Result<&File> {
        if self.open.as_ref().is_none_or(|(open, _)| open != name) {
            self.open = Some((name.to_owned(), File::open(self.directory.join(name))?));
        }
        let (_, file) = self.open.as_ref().expect("it was opened just now");
        Ok(file)
    }

    fn refused(name: &str) -> DiskError {
        DiskError::Failed(format!("{name}: opened read-only"))
    }
}

impl Disk for ReadOnly {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        let failed =
            |error| DiskError::Failed(format!("can't list {}: {error}", self.directory.display()));
        let entries = std::fs::read_dir(&self.directory).map_err(failed)?;
        let names = entries.map(|entry| entry.map(|entry| entry.file_name().into_string()));
        let names = names.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        // A name that is no UTF-8 is no file of the storage.
        Ok(names.into_iter().flatten().collect())
    }

    fn size(&mut self, name: &str) -> Result<u64, DiskError> {
        let path = self.directory.join(name);
        let metadata = std::fs::metadata(&path);
        metadata
            .map(|metadata| metadata.len())
            .map_err(|error| DiskError::Failed(format!("can't access {}: {error}", path.display())))
    }

    fn read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        let path = self.directory.join(name);
        let mut bytes = vec![0; len];
        let read = self.opened(name).and_then(|file| file.read_exact_at(&mut bytes, offset));
        read.map_err(|error| DiskError::Failed(format!("can't read {}: {error}", path.display())))?;
        Ok(bytes)
    }

    fn create(&mut self, name: &str, _bytes: u64) -> Result<(), DiskError> {
        Err(Self::refused(name))
    }

    fn write(&mut self, name: &str, _offset: u64, _data: &[u8]) -> Result<(), DiskError> {
        Err(Self::refused(name))
    }

    fn sync(&mut self, _name: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn rename(&mut self, from: &str, _to: &str) -> Result<(), DiskError> {
        Err(Self::refused(from))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        Err(Self::refused(name))
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
