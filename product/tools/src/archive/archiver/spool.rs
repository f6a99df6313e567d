//! The spool: the archiver's local directory, in which segments wait for the store, and base
//! backups are made.
//!
//! A segment is a file with about a second of changes. The recorder queues new segments in memory,
//! the [`Spooler`] writes them here, and the uploader moves them into the store. A segment's file
//! is named like its path in the store, with `_` for `/`.
//!
//! # Invariants
//! - A segment counts as spooled only after its file and its name are synced. The cluster may then
//!   drop those changes.
//! - A file gets a segment's name only when it is complete.
//! - One process at a time has the directory, by `flock`.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context as _;
use flotilla_archive::Segment;
use rustix::fs::{FlockOperation, flock};

use super::{IDLE, Shared, Task};
use crate::restore::lock;

/// The name of the file that is being written.
const PART: &str = "segment.part";

/// The locked directory.
pub(super) struct Spool {
    path: PathBuf,
    /// The open directory, which holds the lock.
    directory: Mutex<File>,
    /// The directory after which `lock` is named. It stays open even if it is removed, so that no
    /// other spool gets its inode number.
    _first_directory: File,
    /// Names the lock among those of all machines. Its holder knows that each earlier holder has
    /// ended. A copy of the directory has another lock.
    pub(super) lock: String,
}

/// The task that writes the recorder's segments to the spool.
pub(super) struct Spooler;

impl Spool {
    /// Takes over a directory. Returns the segments that an earlier process has left, with sizes.
    pub(super) fn open(path: &Path) -> anyhow::Result<(Self, Vec<(Segment, u64)>)> {
        let directory = lock_directory(path)?;
        let mut waiting = Vec::new();
        for entry in std::fs::read_dir(path).with_context(|| unusable(path))? {
            let entry = entry?;
            let segment = Segment::of_name(&entry.file_name().to_string_lossy().replace('_', "/"));
            let len = entry.metadata()?.len();
            waiting.extend(segment.map(|segment| (segment, len)));
        }
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
        // Without the id of the boot, no earlier holder is recognized, and its lease must run out.
        let boot = boot.or_else(|_| crate::backup::random_id())?;
        let metadata = directory.metadata()?;
        let spool = Self {
            path: path.to_owned(),
            _first_directory: directory.try_clone()?,
            directory: Mutex::new(directory),
            lock: format!("{}-{}-{}", boot.trim(), metadata.dev(), metadata.ino()),
        };
        Ok((spool, waiting))
    }

    /// The directory for a base.
    pub(super) fn base_directory(&self) -> PathBuf {
        self.path.join("base")
    }

    /// Reads a segment's file. An unreadable one comes back empty, and so counts as damaged.
    pub(super) fn read(&self, segment: Segment) -> Vec<u8> {
        std::fs::read(self.path_of(segment)).unwrap_or_default()
    }

    /// Deletes the files of segments. Errors are ignored: a file that stays is merely uploaded
    /// again after the next start.
    pub(super) fn remove(&self, segments: &[Segment]) {
        for segment in segments {
            _ = std::fs::remove_file(self.path_of(*segment));
        }
    }

    /// Adds a segment's file, and syncs it.
    fn add(&self, segment: Segment, file: &[u8]) -> anyhow::Result<()> {
        let directory = self.present_directory()?;
        let write = || {
            let mut part = File::create(self.path.join(PART))?;
            part.write_all(file).and_then(|()| part.sync_data())?;
            std::fs::rename(self.path.join(PART), self.path_of(segment))?;
            directory.sync_all()
        };
        write().with_context(|| format!("can't write to {}", self.path.display()))
    }

    /// The locked directory at the spool's path. A cleaner of temporary files may have removed the
    /// empty directory, and a new one needs its own lock and its own syncs.
    fn present_directory(&self) -> anyhow::Result<MutexGuard<'_, File>> {
        let mut directory = lock(&self.directory);
        let held = directory.metadata()?;
        let is_present = std::fs::metadata(&self.path)
            .is_ok_and(|found| found.dev() == held.dev() && found.ino() == held.ino());
        if !is_present {
            *directory = lock_directory(&self.path)?;
        }
        Ok(directory)
    }

    fn path_of(&self, segment: Segment) -> PathBuf {
        self.path.join(segment.name().replace('/', "_"))
    }
}

impl Task for Spooler {
    /// Spools the oldest queued segment, without the shared mutex during the write.
    fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        let state = shared.state();
        // The segment stays in the queue, so that no new stream begins before it.
        let Some((segment, ticks)) = state.unspooled.front().cloned() else { return Ok(IDLE) };
        let epoch = state.epoch;
        drop(state);
        let file = segment.encode(&ticks);
        shared.spool.add(segment, &file)?;
        let mut state = shared.state();
        if state.epoch == epoch {
            state.unspooled.pop_front();
            state.changed_bytes += ticks.len() as u64;
            state.archiver.on_spooled(segment, file.len() as u64);
        } else {
            // Another task has moved the stream's start during the write, and has cleared the
            // queue.
            shared.spool.remove(&[segment]);
        }
        Ok(Duration::ZERO)
    }
}

/// Opens and locks a directory, and first creates it if necessary.
fn lock_directory(path: &Path) -> anyhow::Result<File> {
    std::fs::create_dir_all(path).with_context(|| unusable(path))?;
    let directory = File::open(path).with_context(|| unusable(path))?;
    flock(&directory, FlockOperation::NonBlockingLockExclusive).with_context(|| {
        format!(
            "another archiver is running in {}: stop it first, or give a second archive its own \
             --name",
            path.display()
        )
    })?;
    Ok(directory)
}

/// The error for a directory that can't be created or read.
fn unusable(path: &Path) -> String {
    format!("can't use {}: name a writable directory with --spool", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The null device takes writes, and refuses syncs.
    #[test]
    fn a_segment_that_cannot_be_synced_is_not_spooled() {
        let root = tempfile::tempdir().expect("a directory for the test");
        let (spool, _) = Spool::open(root.path()).expect("it exists");
        std::os::unix::fs::symlink("/dev/null", root.path().join(PART)).expect("room");
        assert!(spool.add(Segment::between(1, 1, 2), b"bytes").is_err());
    }

    #[test]
    fn segments_and_the_id_of_the_lock_outlast_a_restart() {
        let root = tempfile::tempdir().expect("a directory for the test");
        let segment = Segment { time_ms: 1, ..Segment::between(1, 1, 2) };
        let (spool, _) = Spool::open(root.path()).expect("it exists");
        spool.add(segment, b"bytes").expect("room");
        assert!(
            Spool::open(root.path()).is_err_and(|it| it.to_string().contains("another archiver"))
        );
        let lock = spool.lock.clone();
        drop(spool);
        let (spool, waiting) = Spool::open(root.path()).expect("the lock is free");
        assert_eq!((waiting, spool.read(segment)), (vec![(segment, 5)], b"bytes".to_vec()));
        assert_eq!(spool.lock, lock);
    }

    #[test]
    fn removed_directory_is_created_and_locked_again() {
        let root = tempfile::tempdir().expect("a directory for the test");
        let path = root.path().join("spool");
        let (spool, _) = Spool::open(&path).expect("there is room");
        std::fs::remove_dir(&path).expect("it is empty");
        spool.add(Segment::between(1, 1, 2), b"bytes").expect("there is room");
        assert!(Spool::open(&path).is_err_and(|it| it.to_string().contains("another archiver")));
    }
}
