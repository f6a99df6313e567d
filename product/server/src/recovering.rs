//! Reports the progress of log recovery at startup, before the node exists.
//!
//! `start.rs` lets recovery read through an [`ObservedDisk`]. The percentage goes to the text log,
//! and to `/readyz`. Recovery can take long, so a stop request makes its next read fail. That is
//! safe: this phase of recovery changes nothing on disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_disk::FileDisk;
use flotilla_storage::{Disk, DiskError, ReadFilter};

use crate::shared_state::SharedState;
use crate::text_log::{Level, log_line};

/// The file name suffix of log segments.
const SEGMENT_SUFFIX: &str = ".log";
/// The interval between progress lines.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// A disk wrapper that counts the log bytes read. Recovery reads each segment once. Skipped bytes
/// make the last step of progress larger.
#[derive(Debug)]
pub(crate) struct ObservedDisk<'a> {
    disk: &'a mut FileDisk,
    shared: Arc<SharedState>,
    /// The bytes of segments that were read, at most `total`.
    read: u64,
    /// The expected total of bytes to read.
    total: u64,
    logged_at: Instant,
}

impl<'a> ObservedDisk<'a> {
    /// Wraps `disk` and computes the expected total.
    pub(crate) fn new(
        disk: &'a mut FileDisk,
        shared: &Arc<SharedState>,
    ) -> Result<Self, DiskError> {
        let mut total = 0;
        for name in disk.list()?.iter().filter(|name| name.ends_with(SEGMENT_SUFFIX)) {
            total += disk.size(name)?;
        }
        Ok(Self { disk, shared: Arc::clone(shared), read: 0, total, logged_at: Instant::now() })
    }

    /// Adds read bytes, and publishes the progress.
    fn count(&mut self, bytes: usize) {
        self.read = (self.read + bytes as u64).min(self.total);
        let percent = (self.read * 100).checked_div(self.total).unwrap_or(100);
        let percent = u8::try_from(percent).expect("a percentage is at most 100");
        self.shared.set_recovered(percent);
        if self.logged_at.elapsed() >= LOG_EVERY {
            self.logged_at = Instant::now();
            log_line(Level::Info, format_args!("reading the log percent={percent}"));
        }
    }
}

impl ReadFilter for ObservedDisk<'_> {
    fn beneath(&mut self) -> &mut dyn Disk {
        self.disk
    }

    fn filtered_read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        if self.shared.is_stopping() {
            return Err(DiskError::Failed("the node is stopping".to_owned()));
        }
        let read = self.disk.read(name, offset, len);
        if name.ends_with(SEGMENT_SUFFIX) {
            self.count(len);
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_disk::WriteMode;

    #[test]
    fn what_is_read_of_segments_counts() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let mut disk = FileDisk::new(directory.path(), WriteMode::WriteThenSync);
        for (name, bytes) in [("segment-000001.log", 8_192), ("shard-1.snap", 4_096)] {
            disk.create(name, bytes).expect("the disk has space");
        }
        let shared = Arc::new(SharedState::default());
        let mut observed = ObservedDisk::new(&mut disk, &shared).expect("readable");
        let mut read = |name, bytes| {
            observed.read(name, 0, bytes).expect("the path exists");
            shared.recovered()
        };
        assert_eq!(read("shard-1.snap", 4_096), 0);
        assert_eq!(read("segment-000001.log", 4_096), 50);
        assert_eq!(read("segment-000001.log", 2_048), 75);
        assert_eq!(read("segment-000001.log", 8_192), 100, "never more than all");
    }
}
