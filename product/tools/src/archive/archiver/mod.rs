//! `flotilla backup --follow`: keeps an archive up to date. The process may be killed at any time.
//!
//! The archiver stores the cluster's changes as segments, beside bases. Segments wait for the store
//! in the spool, and the end of the last spooled one is the *head*.
//!
//! [`Archiver`] makes the decisions, and this module has the state that the tasks share. One mutex
//! guards that state, and no task holds the mutex during a request to the store or the cluster.
//!
//! Each task takes steps on a thread of its own, and tries again after a failure. The tasks for
//! uploads and for bases check the archive lease before each step.
//!
//! | task | module |
//! |---|---|
//! | cuts the cluster's stream into segments | `recorder` |
//! | syncs them to a local directory; moves them from there into the store | `spool`, `uploader` |
//! | becomes the archive's only writer, and stays it | `admission`, `lease` |
//! | checks the store, takes bases, and deletes old files | `bases`, `retention` |
//! | learns the addresses of new nodes | this one |
//!
//! The recorder also tells the cluster of the other tasks' lasting failures (`duties`).

mod admission;
mod bases;
mod duties;
mod lease;
mod process;
mod recorder;
mod retention;
mod spool;
mod uploader;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use flotilla_archive::{Archiver, Gone, Point, Segment};
use flotilla_cli::login::Refused;

use self::duties::{Duties, Duty};
pub(crate) use self::process::follow;
use self::spool::Spool;
use super::host::Failures;
use super::link::{Cluster, DISCOVER_EVERY, Members, is_final};
use super::store::Store;
use crate::restore::lock;

/// The pause of a task that waits for another one.
const IDLE: Duration = Duration::from_millis(25);
/// The pause after a failure.
const RETRY_EVERY: Duration = Duration::from_millis(300);

/// The choices of the operator.
#[derive(Clone, Debug)]
pub(super) struct Options {
    /// The name under which the cluster keeps changes for this archiver.
    pub(super) name: String,
    /// A hash of the archive's URL.
    pub(super) place: u32,
    /// The time that must stay restorable; `None` if nothing may be deleted.
    pub(super) keep_ms: Option<u64>,
    /// The time between two uploads.
    pub(super) interval: Duration,
    /// At this size of the spool, the archiver stops reading changes.
    pub(super) spool_bytes: u64,
    /// `--take-over`: continue although the cluster seems to be a clone, or the name has changed.
    pub(super) takes_over: bool,
}

/// All that the tasks share.
pub(super) struct Shared {
    options: Options,
    pub(super) store: Store,
    cluster: Box<dyn Cluster>,
    /// The cluster before this process has read anything from it.
    at_start: Members,
    spool: Spool,
    state: Mutex<State>,
}

/// The shared state that changes.
struct State {
    archiver: Archiver,
    /// The segments on their way to the spool, with their ticks.
    unspooled: VecDeque<(Segment, Vec<u8>)>,
    /// Rises when the head is moved back or given up. A task that has worked without the mutex
    /// compares the epoch, and discards the results of an older stream.
    epoch: u64,
    continuity: Continuity,
    /// The end of the archive lease, since the start of the process; `None` until the admission,
    /// and zero once the lease is lost or released.
    lease_until: Option<Duration>,
    /// The furthest point of the archive, above which a new chain must begin.
    highest: Point,
    /// The time of the archive's end, as the admission has found it.
    found_ms: Option<u64>,
    /// The uncompressed bytes that this process has spooled.
    changed_bytes: u64,
    /// The files since the last base that this process has written or read, with their sizes.
    verified: BTreeMap<Segment, u64>,
    /// Whether the store has refused a write since the last retention, perhaps for want of space.
    is_store_refusing: bool,
    /// The cluster as it was last seen.
    members: Members,
    duties: Duties,
}

/// The cluster's verdict on the request to continue at the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Continuity {
    /// No node has given a verdict yet.
    Unknown,
    /// The cluster has made the head's tick, and sends the ticks that follow.
    Proven,
    /// The cluster can't continue there, so a new chain must begin.
    Gone(Gone),
    /// The cluster has never had the head's tick: it is a clone of the archive's cluster.
    Foreign,
}

/// A part of the archiver.
trait Task: Send {
    /// Does the work that is due, and returns the pause until the next step.
    fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration>;
}

/// A task with the state of its retries.
pub(super) struct Worker {
    task: Box<dyn Task>,
    failures: Failures,
}

/// The task that learns the addresses of new nodes, and notices a rejected login.
#[derive(Default)]
struct Discovery {
    failures: Failures,
}

impl Shared {
    /// Looks at the cluster, and locks this archiver's spool below `spools`. Does not touch the
    /// store yet.
    pub(super) fn new(
        options: Options,
        store: Store,
        cluster: Box<dyn Cluster>,
        spools: &Path,
    ) -> anyhow::Result<Self> {
        let at_start = cluster.look()?;
        let (spool, waiting) =
            Spool::open(&spools.join(format!("{}-{}", at_start.id, options.name)))?;
        let state = Mutex::new(State {
            archiver: Archiver::new(waiting),
            unspooled: VecDeque::new(),
            epoch: 0,
            continuity: Continuity::Unknown,
            lease_until: None,
            highest: Point::default(),
            found_ms: None,
            changed_bytes: 0,
            verified: BTreeMap::new(),
            is_store_refusing: false,
            members: at_start.clone(),
            duties: Duties::default(),
        });
        Ok(Self { options, store, cluster, at_start, spool, state })
    }

    /// Stores the rest of the spool, and frees the lease. The writing workers must have ended.
    pub(super) fn finish(&self) -> anyhow::Result<()> {
        if !self.is_admitted() {
            return Ok(());
        }
        // The thread of the bases is not waited for, and may be in the middle of an upload.
        let aborted = self.store.abort_upload(&self.spool.base_directory());
        let rest = "the next start stores the rest of the spool";
        while self.holds_lease() && uploader::upload_next(self).context(rest)? {}
        lease::release(self).context(
            "can't release the lease, so an archiver with another spool must wait for it",
        )?;
        aborted
    }

    /// Whether this process has ever held the archive lease.
    pub(super) fn is_admitted(&self) -> bool {
        self.state().lease_until.is_some()
    }

    fn holds_lease(&self) -> bool {
        self.state().lease_until.is_some_and(|until| self.now() < until)
    }

    /// Passes on the outcome of a write, and lets retention know of a failure.
    fn note_write<T>(&self, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        self.state().is_store_refusing |= outcome.is_err();
        outcome
    }

    /// Passes on the outcome of a duty, and records it for the cluster's health.
    fn note_duty<T>(&self, duty: Duty, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        self.state().duties.note(&*self.store.host, duty, outcome.as_ref().err());
        outcome
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn now(&self) -> Duration {
        self.store.host.now()
    }

    fn say(&self, line: &str) {
        self.store.host.say(line);
    }
}

impl State {
    /// Makes the recorder begin anew at the head. A task that moves the head other than by spooling
    /// a segment must call this under the same lock, or a segment of the old stream would be
    /// spooled behind the new head.
    fn restart_stream(&mut self) {
        self.unspooled.clear();
        self.epoch += 1;
        self.continuity = Continuity::Unknown;
    }
}

impl Worker {
    /// The workers that write segments or the lease. They end soon after the store's requests give
    /// up, so the process waits for them before `Shared::finish`.
    pub(super) fn writing() -> Vec<Self> {
        vec![
            Self::of(lease::ArchiveLease::default()),
            Self::of(spool::Spooler),
            Self::of(uploader::Uploader::default()),
        ]
    }

    /// The workers that may wait long for the cluster. The process ends without them.
    pub(super) fn reading() -> Vec<Self> {
        vec![
            Self::of(recorder::Recorder::default()),
            Self::of(bases::Bases::default()),
            Self::of(Discovery::default()),
        ]
    }

    fn of(task: impl Task + 'static) -> Self {
        Self { task: Box::new(task), failures: Failures::default() }
    }

    /// Takes a step, and returns the pause until the next one. An error ends the archiver.
    pub(super) fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        match self.task.step(shared) {
            // The process is stopping, and has made the request give up.
            Err(_) if shared.store.is_ending() => Ok(Duration::ZERO),
            Err(error) if !is_final(&error) => {
                self.failures.warn(&*shared.store.host, &error);
                Ok(RETRY_EVERY)
            }
            outcome => outcome,
        }
    }
}

impl Task for Discovery {
    fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        let login = match shared.cluster.look() {
            Ok(members) => {
                shared.state().members = members;
                Ok(())
            }
            // The open stream outlasts a changed password, so the archiver goes on. The error's
            // type would end it.
            Err(error) if error.is::<Refused>() => Err(anyhow!("no base can be taken: {error:#}")),
            // The recorder reports a cluster that is away.
            Err(_) => return Ok(DISCOVER_EVERY),
        };
        if let Err(error) = shared.note_duty(Duty::Login, login) {
            self.failures.warn(&*shared.store.host, &error);
        } else {
            self.failures.end(&*shared.store.host, "the cluster accepts the login again");
        }
        Ok(DISCOVER_EVERY)
    }
}
