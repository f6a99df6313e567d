//! An in-memory disk that loses power in the middle of a task, for tests of crash recovery.

use super::MemoryDisk;
use crate::disk::{Disk, DiskError};

/// Fails every operation after the first few, as in a power failure. The earlier operations reach
/// the underlying disk, where [`MemoryDisk::crash`] decides which of their effects survive.
#[derive(Debug)]
pub struct DyingDisk<'a> {
    disk: &'a mut MemoryDisk,
    left: u64,
}

impl<'a> DyingDisk<'a> {
    /// Wraps `disk` so that only the next `operations` operations succeed.
    pub fn new(disk: &'a mut MemoryDisk, operations: u64) -> Self {
        Self { disk, left: operations }
    }

    fn step(&mut self) -> Result<&mut MemoryDisk, DiskError> {
        self.left = self.left.checked_sub(1).ok_or(DiskError::Failed("power".into()))?;
        Ok(self.disk)
    }
}

impl Disk for DyingDisk<'_> {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.step()?.list()
    }

    fn size(&mut self, name: &str) -> Result<u64, DiskError> {
        self.step()?.size(name)
    }

    fn read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        self.step()?.read(name, offset, len)
    }

    fn create(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.step()?.create(name, bytes)
    }

    fn write(&mut self, name: &str, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.step()?.write(name, offset, data)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.step()?.sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.step()?.rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.step()?.remove(name)
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.step()?.sync_directory()
    }
}
