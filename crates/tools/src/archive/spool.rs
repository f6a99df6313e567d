//! The archiver's local directory, in which segments wait for the store, and bases are made.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Context as _;
use flotilla_archive::{Ack, Archiver, Segment};
use rustix::fs::{FlockOperation, flock};

use super::store::Store;

/// The name of the file that is being written.
const PART: &str = "segment.part";

/// The locked directory, with the state that the archiver's threads share.
pub(super) struct Spool {
    path: PathBuf,
    directory: File,
    opened: Instant,
    archiver: Mutex<Archiver>,
    added: Condvar,
}

impl Spool {
    /// Takes over a directory with the segments that an earlier process has left.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let shown = path.display();
        let unusable = || format!("can't use {shown}: name a writable directory with --spool");
        std::fs::create_dir_all(path).with_context(unusable)?;
        let directory = File::open(path).with_context(unusable)?;
        flock(&directory, FlockOperation::NonBlockingLockExclusive)
            .with_context(|| format!("another archiver is running in {shown}"))?;
        let mut waiting = Vec::new();
        for entry in std::fs::read_dir(path).with_context(unusable)? {
            let entry = entry?;
            let segment = Segment::of_name(&entry.file_name().to_string_lossy().replace('_', "/"));
            let len = entry.metadata()?.len();
            waiting.extend(segment.map(|segment| (segment, len)));
        }
        let (archiver, opened) = (Mutex::new(Archiver::new(waiting, 0)), Instant::now());
        Ok(Self { path: path.to_owned(), directory, opened, archiver, added: Condvar::new() })
    }

    /// The directory for a base.
    pub(super) fn base_directory(&self) -> PathBuf {
        self.path.join("base")
    }

    /// Adds a segment, and syncs it.
    pub(super) fn add(&self, segment: Segment, ticks: &[u8]) -> anyhow::Result<()> {
        let file = segment.encode(ticks);
        let write = || {
            let mut part = File::create(self.path.join(PART))?;
            part.write_all(&file).and_then(|()| part.sync_data())?;
            std::fs::rename(self.path.join(PART), self.path_of(segment))?;
            self.directory.sync_all()
        };
        write().with_context(|| format!("can't write to {}", self.path.display()))?;
        let sizes = [file.len(), ticks.len()].map(|len| len as u64);
        self.archiver().on_spooled(segment, sizes, self.now_ms());
        self.added.notify_one();
        Ok(())
    }

    pub(super) fn ack(&self) -> Ack {
        self.archiver().ack(self.now_ms())
    }

    /// Waits for a segment, and moves the oldest one into the store.
    pub(super) fn upload_next(&self, store: &Store) -> anyhow::Result<()> {
        let archiver = self.added.wait_while(self.archiver(), |it| it.next_upload().is_none());
        let next = archiver.unwrap_or_else(PoisonError::into_inner).next_upload();
        let segment = next.expect("the wait has ended");
        let path = self.path_of(segment);
        let file = std::fs::read(&path).with_context(|| path.display().to_string())?;
        store.put(&segment.name(), file)?;
        std::fs::remove_file(&path).with_context(|| path.display().to_string())?;
        self.archiver().on_stored();
        Ok(())
    }

    pub(super) fn archiver(&self) -> MutexGuard<'_, Archiver> {
        self.archiver.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path_of(&self, segment: Segment) -> PathBuf {
        self.path.join(segment.name().replace('/', "_"))
    }

    fn now_ms(&self) -> u64 {
        self.opened.elapsed().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The null device takes writes, and refuses syncs.
    #[test]
    fn a_segment_that_cannot_be_synced_is_not_spooled() {
        let root = tempfile::tempdir().expect("a directory for the test");
        let spool = Spool::open(root.path()).expect("it exists");
        std::os::unix::fs::symlink("/dev/null", root.path().join(PART)).expect("room");
        assert!(spool.add(Segment { chain: 1, after: 1, end: 2 }, b"bytes").is_err());
        assert_eq!(spool.archiver().next_upload(), None);
    }

    #[test]
    fn segments_outlast_a_restart_and_count_as_stored_in_their_order() {
        let root = tempfile::tempdir().expect("a directory for the test");
        let (path, store) =
            (root.path().join("spool"), Store::open(root.path()).expect("it exists"));
        let [one, two] = [1, 2].map(|after| Segment { chain: 1, after, end: after + 1 });
        let spool = Spool::open(&path).expect("it can be created");
        [one, two].iter().try_for_each(|it| spool.add(*it, b"bytes")).expect("room");
        assert!(Spool::open(&path).is_err_and(|it| it.to_string().contains("another archiver")));
        drop(spool);
        let spool = Spool::open(&path).expect("the lock is free");
        assert_eq!(spool.archiver().head().map(|it| it.end), Some(two.end));
        assert_eq!(spool.ack().safe, 0);
        spool.upload_next(&store).expect("room");
        assert_eq!(spool.ack().safe, one.end);
        assert_eq!(spool.archiver().spooled_bytes(), two.encode(b"bytes").len() as u64);
        assert_eq!(store.get(&one.name()).ok().flatten(), Some(one.encode(b"bytes")));
    }
}
