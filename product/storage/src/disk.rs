//! The disk interface that recovery, housekeeping and snapshots use.
//!
//! This crate decides the order of writes, syncs and renames, and relies only on the durability
//! that each method of [`Disk`] states. The crate `disk` implements the trait on real files, and
//! `testing/memory_disk.rs` with crashes that lose all the rest. The frames of a running log don't
//! pass through the trait: the driver writes those itself.

use thiserror::Error;

/// A failed disk operation. The message names the file, the operation and the system's error.
///
/// Write and sync errors are fatal. A failed sync may have dropped the data, and the next sync may
/// succeed without that data [Rebello et al., ATC'20].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DiskError {
    /// The disk is full. The caller may retry if nothing depends on the file yet: a file being
    /// created, or an unfinished snapshot.
    #[error("{0}")]
    NoRoom(String),
    /// Any other error.
    #[error("{0}")]
    Failed(String),
}

impl DiskError {
    /// Whether the disk is full.
    pub fn is_no_room(&self) -> bool {
        matches!(self, Self::NoRoom(_))
    }
}

/// A flat directory of files. Synchronous: only the cold paths use it.
pub trait Disk {
    /// The names of all files, in any order.
    fn list(&mut self) -> Result<Vec<String>, DiskError>;

    /// Size of a file in bytes.
    fn size(&mut self, name: &str) -> Result<u64, DiskError>;

    /// Reads all of `offset..offset + len`, or fails. Bypasses the page cache where cached data may
    /// differ from the medium.
    fn read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError>;

    /// Creates a file of `bytes` zeros, replacing any existing file. The contents and the directory
    /// entry are durable on return. A disk-full error leaves no partial file.
    fn create(&mut self, name: &str, bytes: u64) -> Result<(), DiskError>;

    /// Writes at `offset`, creating or extending the file if needed. The data is durable only after
    /// [`Disk::sync`], and a new name only after [`Disk::sync_directory`].
    fn write(&mut self, name: &str, offset: u64, data: &[u8]) -> Result<(), DiskError>;

    /// Makes everything written to the file durable.
    fn sync(&mut self, name: &str) -> Result<(), DiskError>;

    /// Renames a file, replacing any file named `to`. Durable after [`Disk::sync_directory`].
    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file. Durable after [`Disk::sync_directory`].
    fn remove(&mut self, name: &str) -> Result<(), DiskError>;

    /// Makes all renames, removals and new names durable.
    fn sync_directory(&mut self) -> Result<(), DiskError>;
}

/// A disk wrapper that intercepts reads and forwards all other operations.
pub trait ReadFilter {
    /// The underlying disk.
    fn beneath(&mut self) -> &mut dyn Disk;

    /// Implements [`Disk::read`].
    fn filtered_read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError>;
}

impl<F: ReadFilter> Disk for F {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.beneath().list()
    }

    fn size(&mut self, name: &str) -> Result<u64, DiskError> {
        self.beneath().size(name)
    }

    fn read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        self.filtered_read(name, offset, len)
    }

    fn create(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.beneath().create(name, bytes)
    }

    fn write(&mut self, name: &str, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.beneath().write(name, offset, data)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.beneath().sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.beneath().rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.beneath().remove(name)
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.beneath().sync_directory()
    }
}
