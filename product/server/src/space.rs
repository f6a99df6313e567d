//! Measures the free space on the data directory's file system.
//!
//! The event loop measures regularly, and passes the result to the node, which refuses writes
//! before the disk is full. The loop also reports here which files are about to go.
//!
//! Temporary usage counts as free: a snapshot being written, which will replace an older one, files
//! being removed, and files that the log only keeps for reuse. Otherwise the node would refuse
//! writes during each snapshot for which it has kept space.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flotilla_node::DiskSpace;
use flotilla_shard::ShardId;
use flotilla_storage::Log;
use rustix::fs::{StatVfs, statvfs};

/// The least interval between measurements, which cost one system call.
const MEASURE_EVERY: Duration = Duration::from_millis(50);
/// The same in an idle event loop, whose own files and memory hardly change.
const IDLE_MEASURE_EVERY: Duration = Duration::from_millis(200);

/// The file system of a data directory.
#[derive(Debug)]
pub(crate) struct Space {
    directory: PathBuf,
    /// By this id, nodes learn that they share a file system; 0 if unknown.
    file_system_id: u64,
    /// The time of the last measurement.
    measured: Option<Instant>,
    /// The incomplete snapshot files, by shard.
    unfinished: BTreeMap<ShardId, String>,
    /// The files queued for removal or being removed, with their sizes.
    removals: BTreeMap<String, u64>,
    /// Whether the last snapshot did not fit; no space is then reserved for another.
    was_full: bool,
}

impl Space {
    /// Creates the tracker without measuring yet.
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            file_system_id: file_system_id(directory).unwrap_or(0),
            measured: None,
            unfinished: BTreeMap::new(),
            removals: BTreeMap::new(),
            was_full: false,
        }
    }

    /// Measures the space. Returns `None` if no measurement is due or the system call fails.
    pub(crate) fn measure(&mut self, log: &Log, now: Instant, is_idle: bool) -> Option<DiskSpace> {
        let interval = if is_idle { IDLE_MEASURE_EVERY } else { MEASURE_EVERY };
        if self.measured.is_some_and(|last| now.duration_since(last) < interval) {
            return None;
        }
        self.measured = Some(now);
        let found = statvfs(&self.directory).ok()?;
        let size = |name: &String| self.size(name);
        let temporary: u64 =
            self.unfinished.values().map(size).chain(self.removals.values().copied()).sum();
        let space = log.space();
        let free_bytes = match size_of_disk(&found) {
            Some(total_bytes) => found.f_bavail.saturating_mul(found.f_frsize).min(total_bytes),
            None => DiskSpace::UNKNOWN_FREE_BYTES,
        };
        Some(DiskSpace {
            place: self.file_system_id,
            total_bytes: size_of_disk(&found).unwrap_or(0),
            free_bytes: free_bytes + temporary + space.needless_bytes,
            // A file system that makes inodes on demand reports none at all.
            free_inodes: (found.f_files > 0).then_some(found.f_favail),
            is_full: log.lacks_room(),
            log_bytes: space.log_bytes,
            ready_bytes: space.ready_bytes,
            snapshot_bytes: space.snapshot_bytes,
            all_snapshots_bytes: space.all_snapshots_bytes,
            segment_bytes: space.segment_bytes,
        })
    }

    /// Returns how many bytes of segment files the log may preallocate, given `free` bytes of which
    /// `kept` are reserved for snapshots. If a snapshot does not fit anyway, the log may use all
    /// space for deletes, which shrink the next snapshot.
    pub(crate) fn allowance(&self, free: u64, kept: u64) -> u64 {
        if self.was_full { u64::MAX } else { free.saturating_sub(kept) }
    }

    /// Records the start of a snapshot file.
    pub(crate) fn begin(&mut self, shard: ShardId, name: String) {
        self.unfinished.insert(shard, name);
    }

    /// Records that a snapshot file is complete or, with `was_full`, did not fit.
    pub(crate) fn end(&mut self, shard: ShardId, was_full: bool) {
        self.unfinished.remove(&shard);
        self.was_full = was_full;
    }

    /// Records that a file is queued for removal.
    pub(crate) fn queue_removal(&mut self, name: &str) {
        let bytes = self.size(name);
        self.removals.insert(name.to_owned(), bytes);
    }

    /// Records that a removal has finished or failed.
    pub(crate) fn removed(&mut self, name: &str) {
        self.removals.remove(name);
    }

    /// The length of a file in the data directory; 0 if there is no such file.
    fn size(&self, name: impl AsRef<Path>) -> u64 {
        std::fs::metadata(self.directory.join(name)).map_or(0, |found| found.len())
    }
}

/// Returns the size of a directory's file system, bytes; `u64::MAX` if unknown.
pub(crate) fn total_bytes(directory: &Path) -> u64 {
    statvfs(directory).ok().and_then(|found| size_of_disk(&found)).unwrap_or(u64::MAX)
}

/// The size of a file system, bytes. One without a size reports no blocks, or the highest number.
fn size_of_disk(found: &StatVfs) -> Option<u64> {
    let bytes = found.f_blocks.saturating_mul(found.f_frsize);
    (1..DiskSpace::UNKNOWN_FREE_BYTES).contains(&bytes).then_some(bytes)
}

/// Returns an id of the file system that all processes share until the machine reboots.
fn file_system_id(directory: &Path) -> Option<u64> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let device = File::open(directory).and_then(|it| it.metadata()).ok()?.dev();
    // FNV-1a [Fowler, Noll, Vo]. The boot id tells machines apart, and 0 stands for "unknown".
    let fold = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    Some(boot.bytes().chain(device.to_le_bytes()).fold(0xcbf2_9ce4_8422_2325, fold).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_of_one_file_system_have_one_id() {
        let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory for the test"));
        let [one, other] = directories.each_ref().map(|it| file_system_id(it.path()));
        assert!(one.is_some() && one == other);
        assert_ne!(file_system_id(Path::new("/proc")), one);
    }

    #[test]
    fn what_is_taken_for_a_while_counts_as_free() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let mut space = Space::new(directory.path());
        std::fs::write(directory.path().join("old"), [0; 5_000]).expect("the disk has space");
        space.queue_removal("old");
        std::fs::remove_file(directory.path().join("old")).expect("the file exists");
        assert_eq!(space.removals.values().sum::<u64>(), 5_000);
        space.removed("old");
        assert!(space.removals.is_empty());
    }

    #[test]
    fn the_log_leaves_space_for_a_snapshot_unless_none_fits() {
        let mut space = Space::new(Path::new("/"));
        assert_eq!((space.allowance(50, 20), space.allowance(50, 60)), (30, 0));
        space.end(ShardId(1), true);
        assert_eq!(space.allowance(50, 60), u64::MAX);
        space.end(ShardId(1), false);
        assert_eq!(space.allowance(50, 60), 0);
    }
}
