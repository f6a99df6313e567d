//! A disk wrapper that records the first read error.
//!
//! A read that fails now may succeed later, on this machine or on another. After a read error,
//! recovery therefore gives up only payloads, which peers also have. If the error would cost a
//! term, a vote or an entry's identity, recovery stops and leaves the disk unchanged.

use crate::disk::{Disk, DiskError, ReadFilter};

/// A disk together with its first read error.
pub(crate) struct ErrorTrackingDisk<'a> {
    pub(crate) disk: &'a mut dyn Disk,
    pub(crate) first_error: Option<DiskError>,
}

impl ReadFilter for ErrorTrackingDisk<'_> {
    fn beneath(&mut self) -> &mut dyn Disk {
        self.disk
    }

    fn filtered_read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        let read = self.disk.read(name, offset, len);
        if let (Err(error), None) = (&read, &self.first_error) {
            self.first_error = Some(error.clone());
        }
        read
    }
}
