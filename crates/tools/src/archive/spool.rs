//! The archiver's local directory, in which segments wait for the store, and bases are made.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::fs::{FlockOperation, flock};

use super::segment::Segment;
use super::store::Store;

/// A segment that has waited this long is acknowledged, so that the cluster need not keep it. Until
/// then, the loss of the spool leaves no hole.
const TRUSTED_AFTER: Duration = Duration::from_secs(3);
/// The name of the file that is being written.
const PART: &str = "segment.part";

/// The locked directory.
pub(super) struct Spool {
    path: PathBuf,
    directory: File,
    state: Mutex<State>,
    added: Condvar,
}

#[derive(Default)]
struct State {
    /// The segments in their order, each with its size and the time of its arrival.
    waiting: VecDeque<(Segment, u64, Instant)>,
    bytes: u64,
    /// The last segment that the store has taken.
    stored: Option<Segment>,
}

/// The last segments that are safe in the spool or the store, and in the store.
#[derive(Clone, Copy)]
pub(super) struct Marks {
    pub(super) safe: Option<Segment>,
    pub(super) stored: Option<Segment>,
    pub(super) waiting_bytes: u64,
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
            waiting.extend(segment.map(|segment| (segment, len, Instant::now())));
        }
        waiting.sort_unstable();
        let bytes = waiting.iter().map(|(_, len, _)| len).sum();
        let state = Mutex::new(State { waiting: waiting.into(), bytes, stored: None });
        Ok(Self { path: path.to_owned(), directory, state, added: Condvar::new() })
    }

    /// The directory for a base.
    pub(super) fn base_directory(&self) -> PathBuf {
        self.path.join("base")
    }

    /// Adds a segment, and syncs it.
    pub(super) fn add(&self, segment: Segment, file: &[u8]) -> anyhow::Result<()> {
        let write = || {
            let mut part = File::create(self.path.join(PART))?;
            part.write_all(file).and_then(|()| part.sync_data())?;
            std::fs::rename(self.path.join(PART), self.path_of(segment))?;
            self.directory.sync_all()
        };
        write().with_context(|| format!("can't write to {}", self.path.display()))?;
        let mut state = self.state();
        state.waiting.push_back((segment, file.len() as u64, Instant::now()));
        state.bytes += file.len() as u64;
        self.added.notify_one();
        Ok(())
    }

    /// The newest segment that waits.
    pub(super) fn last(&self) -> Option<Segment> {
        self.state().waiting.back().map(|(segment, ..)| *segment)
    }

    pub(super) fn marks(&self) -> Marks {
        let State { waiting, bytes, stored } = &*self.state();
        let is_late = waiting.front().is_some_and(|(.., since)| since.elapsed() >= TRUSTED_AFTER);
        let spooled = waiting.back().filter(|_| is_late).map(|(segment, ..)| *segment);
        Marks { safe: spooled.or(*stored), stored: *stored, waiting_bytes: *bytes }
    }

    /// Waits for a segment, and moves the oldest one into the store.
    pub(super) fn upload_next(&self, store: &Store) -> anyhow::Result<()> {
        let state = self.added.wait_while(self.state(), |state| state.waiting.is_empty());
        let (segment, len, _) = state.unwrap_or_else(PoisonError::into_inner).waiting[0];
        let path = self.path_of(segment);
        let file = std::fs::read(&path).with_context(|| path.display().to_string())?;
        store.put(&segment.name(), file)?;
        std::fs::remove_file(&path).with_context(|| path.display().to_string())?;
        let mut state = self.state();
        state.waiting.pop_front();
        (state.bytes, state.stored) = (state.bytes - len, Some(segment));
        Ok(())
    }

    fn path_of(&self, segment: Segment) -> PathBuf {
        self.path.join(segment.name().replace('/', "_"))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!((spool.last(), spool.marks().safe), (Some(two), None));
        spool.upload_next(&store).expect("room");
        let Marks { stored, waiting_bytes, .. } = spool.marks();
        assert_eq!((stored, waiting_bytes), (Some(one), 5));
        assert_eq!(store.get(&one.name()).ok().flatten().as_deref(), Some(&b"bytes"[..]));
    }
}
