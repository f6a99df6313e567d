//! What other threads see of a lane: whether it turns, what it says of itself, when it is to stop.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use flotilla_node::{Durations, Figures, Status, Users};

use crate::config::ServerError;
use crate::console::{Level, say};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use crate::sync::thread;
use crate::worker::{Wake, spawn};

/// A lane that has not turned for so many looks, one a second, is stuck.
pub(crate) const STUCK_LOOKS: u64 = 30;
/// One that has not for so many answers nobody now.
const HUNG_LOOKS: u64 = 3;
/// The time between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The size of a block that the allocator takes from the system by itself, bytes.
const BLOCK_BYTES: usize = 1 << 20;
/// Blocks that are freed one after the other: with each the allocator looks at a quarter of its
/// areas at most, and what came of the block before counts as one.
const BLOCKS: usize = 5;

/// What a lane says of itself and its node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Said {
    /// The node's view of itself and the cluster.
    pub(crate) status: Status,
    /// What the node has counted.
    pub(crate) figures: Figures,
    /// How long durable writes to the log took.
    pub(crate) sync_times: Durations,
    /// The users, and what they may do.
    pub(crate) users: Arc<Users>,
    /// When the node's TLS certificate expires, seconds since 1970; whoever asks adds it.
    pub(crate) certificate_expires_at: Option<i64>,
}

/// Shared by the lane and the threads that watch it.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    turns: AtomicU64,
    idle_looks: AtomicU64,
    stopping: AtomicBool,
    hurrying: AtomicBool,
    ended: AtomicBool,
    /// How much of the log was read at the start, percent.
    recovered: AtomicU8,
    said: Mutex<Option<Said>>,
}

impl Watched {
    /// Counts a turn of the lane.
    pub(crate) fn count_turn(&self) {
        self.turns.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the lane has turned within the last 30 seconds.
    pub(crate) fn is_alive(&self) -> bool {
        self.idle_looks.load(Ordering::Relaxed) < STUCK_LOOKS
    }

    /// Whether it has turned within the last seconds, as it does each second with nothing to do.
    pub(crate) fn is_turning(&self) -> bool {
        self.idle_looks.load(Ordering::Relaxed) < HUNG_LOOKS
    }

    /// Asks the lane to stop, and wakes it to hear that.
    pub(crate) fn stop(&self, lane: &dyn Wake) {
        self.stopping.store(true, Ordering::Relaxed);
        lane.wake();
    }

    /// Whether the lane is to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// The lane is to stop without waiting for other nodes.
    pub(crate) fn hurry(&self) {
        self.hurrying.store(true, Ordering::Relaxed);
    }

    /// Whether that is so.
    pub(crate) fn is_hurrying(&self) -> bool {
        self.hurrying.load(Ordering::Relaxed)
    }

    /// The lane turns no more, and is not to.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// How much of the log is read, percent.
    pub(crate) fn set_recovered(&self, percent: u8) {
        self.recovered.store(percent, Ordering::Relaxed);
    }

    /// How much of the log is read, percent.
    pub(crate) fn recovered(&self) -> u8 {
        self.recovered.load(Ordering::Relaxed)
    }

    /// Publishes what the lane says.
    pub(crate) fn publish(&self, said: Said) {
        *self.said.lock().unwrap_or_else(PoisonError::into_inner) = Some(said);
    }

    /// All that the lane said last.
    pub(crate) fn said(&self) -> Option<Said> {
        self.said.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What the node said last of itself.
    pub(crate) fn status(&self) -> Option<Status> {
        let said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        said.as_ref().map(|said| said.status.clone())
    }

    /// The users that it had then.
    pub(crate) fn users(&self) -> Option<Arc<Users>> {
        let said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        said.as_ref().map(|said| Arc::clone(&said.users))
    }
}

/// Ends the process when the lane is stuck: better a node that is gone than one that holds its
/// connections and answers nobody. Looks are counted, not time, since a process that was stopped
/// and continued is not stuck. The same thread has freed memory returned to the system.
pub(crate) fn start_watchdog(watched: &Arc<Watched>) -> Result<(), ServerError> {
    let mut watchdog = Watchdog::new(Arc::clone(watched));
    let watch = move || {
        loop {
            thread::sleep(LOOK_EVERY);
            if watchdog.watched.ended.load(Ordering::Relaxed) {
                return;
            }
            return_freed_memory();
            if watchdog.finds_it_stuck() {
                say(Level::Error, "the lane has been stuck for 30 seconds: the node ends");
                std::process::exit(1);
            }
        }
    };
    spawn("watchdog", watch)
}

/// Has the allocator return to the system what was freed a while ago. It looks for that when a
/// block of its own is freed; a node that drops the log behind a snapshot, half as much as its
/// data, and is idle from then on frees none, and would keep all of it. To have each page returned
/// at once (`MIMALLOC_PURGE_DELAY=0`) costs a tenth more CPU.
fn return_freed_memory() {
    for _ in 0..BLOCKS {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(BLOCK_BYTES)));
    }
}

/// Looks at a lane now and then.
#[derive(Debug)]
pub(crate) struct Watchdog {
    watched: Arc<Watched>,
    /// The lane's turns at the last look.
    seen: u64,
}

impl Watchdog {
    /// One that has not looked yet.
    pub(crate) fn new(watched: Arc<Watched>) -> Self {
        Self { watched, seen: 0 }
    }

    /// Looks. True if the lane has not turned for too many looks.
    pub(crate) fn finds_it_stuck(&mut self) -> bool {
        let turns = self.watched.turns.load(Ordering::Relaxed);
        let looks = self.watched.idle_looks.load(Ordering::Relaxed);
        let idle = if turns == self.seen { looks + 1 } else { 0 };
        self.watched.idle_looks.store(idle, Ordering::Relaxed);
        self.seen = turns;
        idle > STUCK_LOOKS
    }
}
