//! The archiver's threads, and its end.
//!
//! Each [`Worker`] runs on a thread of its own. The first signal, final error or panic ends them
//! all. The main thread then gives the store a few seconds, in which it uploads the rest of the
//! spool (the local directory of segments) and releases the archive lease. None of that is needed
//! for safety: after a kill, the next process finds the spool, and the lease runs out.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use crc_fast::{CrcAlgorithm, checksum};

use super::{Options, Shared, Worker};
use crate::archive::link::Source;
use crate::archive::store::{Store, is_url};
use crate::arguments::Backup;

/// After a signal, the store gets this time for the last writes.
const STOP_WITHIN: Duration = Duration::from_secs(8);
/// A folder has the segments of an hour, and a lease lasts several intervals.
const INTERVAL_SECONDS_MAX: u32 = 600;

/// Runs the archiver until a signal comes, or an error is final.
pub(crate) fn follow(backup: &Backup, to: &Path) -> anyhow::Result<()> {
    let shared = Arc::new(prepare(backup, to)?);
    if let Some(warning) = backup.keep.warning(backup.yes) {
        shared.say(&warning);
    }
    let (end, ended) = channel();
    let start = |worker| spawn(worker, Arc::clone(&shared), end.clone());
    let writing: Vec<_> = Worker::writing().into_iter().map(start).collect();
    // Nobody joins these threads, since they may wait long for the cluster.
    Worker::reading().into_iter().map(start).for_each(drop);
    flotilla_cli::signals::on_end(move || _ = end.send(Ok(())))?;
    let outcome = ended.recv()?;
    // An archiver without the lease has nothing to write.
    shared.store.end_within(if shared.is_admitted() { STOP_WITHIN } else { Duration::ZERO });
    for thread in writing {
        thread.thread().unpark();
        // A thread reports its failure through the channel, and only the first one counts.
        _ = thread.join();
    }
    outcome.and(shared.finish())?;
    shared.say("stopped; the cluster keeps new changes while it has room");
    Ok(())
}

/// Checks the flags and the user's permissions, and opens the store and the spool.
fn prepare(backup: &Backup, to: &Path) -> anyhow::Result<Shared> {
    ensure!(
        (1..=INTERVAL_SECONDS_MAX).contains(&backup.interval),
        "give an --interval between 1s and 10m"
    );
    let mut source = Source::find(&backup.at, backup.login.read()?, Some(backup.name.clone()))?;
    source.mib_per_second = backup.mib_per_second;
    crate::backup::check_permissions(&backup.at, &source.login)?;
    // The cluster tells archives apart by a hash of this path, so its spelling must not matter.
    let place = if is_url(to) {
        to.components().collect()
    } else {
        let created = std::fs::create_dir_all(to).and_then(|()| to.canonicalize());
        created.with_context(|| format!("can't create {}", to.display()))?
    };
    let options = Options {
        name: backup.name.clone(),
        place: checksum(CrcAlgorithm::Crc64Nvme, place.as_os_str().as_encoded_bytes()) as u32,
        keep_ms: backup.keep.ms(backup.yes),
        interval: Duration::from_secs(backup.interval.into()),
        spool_bytes: backup.spool_size,
        takes_over: backup.take_over,
    };
    Shared::new(options, Store::open(to)?, Box::new(source), &backup.spool)
}

/// Runs a worker on a new thread until the process ends, and sends the outcome to `end`.
fn spawn(
    mut worker: Worker,
    shared: Arc<Shared>,
    end: Sender<anyhow::Result<()>>,
) -> JoinHandle<()> {
    thread::spawn(move || {
        let work = AssertUnwindSafe(|| {
            while !shared.store.is_ending() {
                thread::park_timeout(worker.step(&shared)?);
            }
            Ok(())
        });
        // Without one of its threads, the archiver would run on and store nothing.
        _ = end.send(catch_unwind(work).unwrap_or_else(|_| Err(anyhow!("a thread has panicked"))));
    })
}
