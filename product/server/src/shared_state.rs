//! The state that a lane shares with other threads, and the watchdog that ends a process whose lane
//! is stuck.
//!
//! | state | written by | read by |
//! |---|---|---|
//! | the count of turns (iterations of the loop) | the lane | the watchdog |
//! | liveness | the watchdog | the HTTP port |
//! | stop requests | the signals' thread, any lane | the lane, the HTTP port |
//! | status, users, the page's data | the lane | the HTTP port |
//!
//! So the HTTP port answers even while the lane is stuck. The atomics are relaxed, since none
//! guards other data. A reader holds a lock only for a copy, because the lane waits for the same
//! lock.

use std::ops::DerefMut;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use flotilla_node::{Durations, Figures, Freshness, LogLine, LogTopic, Status, Users};

use crate::allocator::return_freed_memory;
use crate::config::ServerError;
use crate::page::PageData;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use crate::sync::thread;
use crate::text_log::{Level, log_event, log_line};
use crate::worker::{Wake, spawn};

/// A lane that has run no turn for this many checks, one per second, is stuck.
pub(crate) const STUCK_CHECKS: u64 = 30;
/// A lane that has run no turn for this many checks is unresponsive.
const UNRESPONSIVE_CHECKS: u64 = 3;
/// The interval between checks.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The status and metrics that a lane publishes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    /// The node's view of itself and the cluster.
    pub(crate) status: Status,
    /// The node's counters.
    pub(crate) figures: Figures,
    /// The latencies of durable writes to the log.
    pub(crate) sync_times: Durations,
    /// The expiry of the node's TLS certificate, seconds since 1970; filled in by the reader.
    pub(crate) certificate_expires_at: Option<i64>,
}

/// The users that a lane publishes.
#[derive(Clone, Debug)]
pub(crate) struct PublishedUsers {
    /// The users and their permissions.
    pub(crate) users: Arc<Users>,
    /// Whether the users had every acknowledged change when they were published.
    pub(crate) freshness: Freshness,
    /// The end of the node's metadata lease: the users have every acknowledged change until this
    /// time.
    pub(crate) current_until: Instant,
    /// Whether protected mode refuses the clients of other machines under these users.
    pub(crate) is_protected: bool,
}

/// The state shared by a lane and the threads that watch the lane.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    turns: AtomicU64,
    /// The watchdog's checks in a row that have found no new turn.
    idle_checks: AtomicU64,
    stopping: AtomicBool,
    stop_forced: AtomicBool,
    interrupted: AtomicBool,
    ended: AtomicBool,
    /// The progress of log recovery at startup, percent.
    recovered: AtomicU8,
    /// `None` until the lane first publishes, and always without an HTTP port. Likewise `users`.
    report: Mutex<Option<Report>>,
    users: Mutex<Option<PublishedUsers>>,
    page: Mutex<PageData>,
}

impl SharedState {
    /// Counts a turn of the lane.
    pub(crate) fn count_turn(&self) {
        self.turns.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the lane has run a turn within the last 30 seconds.
    pub(crate) fn is_alive(&self) -> bool {
        self.idle_checks.load(Ordering::Relaxed) < STUCK_CHECKS
    }

    /// Whether the lane has run a turn within the last few seconds, as even an idle lane does.
    pub(crate) fn is_responsive(&self) -> bool {
        self.idle_checks.load(Ordering::Relaxed) < UNRESPONSIVE_CHECKS
    }

    /// Requests a stop, and wakes the lane.
    pub(crate) fn stop(&self, lane: &dyn Wake) {
        // The flag comes first. Otherwise the lane could wake, see nothing, and sleep again.
        self.stopping.store(true, Ordering::Relaxed);
        lane.wake();
    }

    /// Whether a stop has been requested.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Records that the signal for the stop is `SIGINT`.
    pub(crate) fn note_interrupt(&self) {
        self.interrupted.store(true, Ordering::Relaxed);
    }

    /// Whether the signal for the stop is `SIGINT`.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// Makes a stop skip its wait for other nodes. Requests no stop by itself.
    pub(crate) fn force_stop(&self) {
        self.stop_forced.store(true, Ordering::Relaxed);
    }

    /// Whether the lane is to stop without waiting for other nodes.
    pub(crate) fn is_stop_forced(&self) -> bool {
        self.stop_forced.load(Ordering::Relaxed)
    }

    /// Records that the lane has ended, so that the watchdog ends too.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// Sets the progress of log recovery, percent.
    pub(crate) fn set_recovered(&self, percent: u8) {
        self.recovered.store(percent, Ordering::Relaxed);
    }

    /// Returns the progress of log recovery, percent.
    pub(crate) fn recovered(&self) -> u8 {
        self.recovered.load(Ordering::Relaxed)
    }

    /// Publishes the lane's status and metrics.
    pub(crate) fn publish(&self, report: Report) {
        *self.report.lock().unwrap_or_else(PoisonError::into_inner) = Some(report);
    }

    /// Returns the last published status and metrics.
    pub(crate) fn report(&self) -> Option<Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the last published status of the node.
    pub(crate) fn status(&self) -> Option<Status> {
        let report = self.report.lock().unwrap_or_else(PoisonError::into_inner);
        report.as_ref().map(|report| report.status.clone())
    }

    /// Locks the data of the status page. The lane waits for this lock.
    pub(crate) fn page(&self) -> impl DerefMut<Target = PageData> {
        self.page.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes the node's users.
    pub(crate) fn publish_users(&self, users: PublishedUsers) {
        *self.users.lock().unwrap_or_else(PoisonError::into_inner) = Some(users);
    }

    /// Returns the last published users.
    pub(crate) fn users(&self) -> Option<PublishedUsers> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Starts a thread that ends the process when the lane is stuck: a dead node is better than a node
/// that keeps its connections and never replies. The thread counts checks, not time, since a
/// process that was suspended and resumed is not stuck. The thread also releases freed memory.
pub(crate) fn start_watchdog(shared: &Arc<SharedState>) -> Result<(), ServerError> {
    let mut watchdog = Watchdog::new(Arc::clone(shared));
    let watch = move || {
        loop {
            thread::sleep(CHECK_EVERY);
            if watchdog.shared.ended.load(Ordering::Relaxed) {
                return;
            }
            return_freed_memory();
            if watchdog.check_stuck() {
                log_line(Level::Error, "the event loop has been stuck for 30 seconds: exiting");
                std::process::exit(1);
            }
        }
    };
    spawn("watchdog", watch)
}

/// Checks periodically that a lane makes progress.
#[derive(Debug)]
pub(crate) struct Watchdog {
    shared: Arc<SharedState>,
    /// The lane's turn count at the last check.
    seen: u64,
}

impl Watchdog {
    /// Creates a watchdog that has not checked yet.
    pub(crate) fn new(shared: Arc<SharedState>) -> Self {
        Self { shared, seen: 0 }
    }

    /// Runs one check. Returns whether the lane has run no turn for too many checks.
    pub(crate) fn check_stuck(&mut self) -> bool {
        let turns = self.shared.turns.load(Ordering::Relaxed);
        let checks = self.shared.idle_checks.load(Ordering::Relaxed);
        let idle = if turns == self.seen { checks + 1 } else { 0 };
        self.shared.idle_checks.store(idle, Ordering::Relaxed);
        if idle == UNRESPONSIVE_CHECKS {
            let text = "this node is hung: its event loop has not run for 3 s; the disk may hang";
            log_event(&LogLine::warning(LogTopic::Health, text));
        }
        self.seen = turns;
        // `/healthz` fails one check before the process ends.
        idle > STUCK_CHECKS
    }
}
