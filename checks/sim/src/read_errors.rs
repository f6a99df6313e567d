//! A disk that fails one read, as a failing medium does when a node starts.

use flotilla_storage::{Disk, DiskError, ReadFilter};

/// A disk whose reads fail after a number of them.
pub(crate) struct ReadErrorDisk<'a> {
    pub(crate) disk: &'a mut dyn Disk,
    /// The number of reads that succeed before one fails; `None` if all succeed.
    pub(crate) reads_left: Option<u64>,
}

impl ReadFilter for ReadErrorDisk<'_> {
    fn beneath(&mut self) -> &mut dyn Disk {
        self.disk
    }

    fn filtered_read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        match &mut self.reads_left {
            Some(0) => Err(DiskError::Failed(format!("{name}: input/output error at {offset}"))),
            Some(left) => {
                *left -= 1;
                self.disk.read(name, offset, len)
            }
            None => self.disk.read(name, offset, len),
        }
    }
}
