//! Concurrency tests of the lane with its workers, its senders and the watchdog, over thousands of
//! interleavings. Shuttle runs the product's code on one thread and picks the next thread at every
//! step. A lane that sleeps with work pending is a deadlock, which Shuttle reports with the
//! schedule that caused it. `cargo xtask threads` runs these tests.
//!
//! Shuttle does not model weak memory ordering. The code does not depend on it: all data passes
//! through channels and mutexes, except a few counters and flags for which any value is valid.
//!
//! | injected bug | result |
//! | the lane is woken before the message is in its channel | a deadlock, in two scenarios |
//! | the lane is woken before the stop flag is set | a deadlock |
//! | the watchdog does not store the turn count that it saw | a stuck lane is never detected |

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flotilla_storage::{Log, Options};
use shuttle::scheduler::{DfsScheduler, PctScheduler, RandomScheduler, Scheduler};
use shuttle::sync::mpsc::channel;
use shuttle::sync::{Condvar, Mutex};
use shuttle::{Config, Runner, thread};

use crate::disk::FileDisk;
use crate::frames::Frames;
use crate::probe::WriteMode;
use crate::tests::batch;
use crate::watch::{STUCK_LOOKS, Watchdog, Watched};
use crate::worker::{Wake, Worker, to_lane};

/// The number of schedules for each scheduler: depth-first, random and PCT.
const ORDERS: usize = 4_000;
/// The number of schedules for scenarios that write files.
const ORDERS_OF_FILES: usize = 150;
/// The log needs more stack than Shuttle's default.
const STACK_BYTES: usize = 1 << 20;
/// The bug depth for the PCT scheduler.
const DEPTH: usize = 3;

fn run(scheduler: impl Scheduler + 'static, scene: fn()) {
    let mut config = Config::new();
    config.stack_size = STACK_BYTES;
    config.silence_warnings = true;
    Runner::new(scheduler, config).run(scene);
}

/// Runs a scenario under many schedules.
fn in_many_orders(scene: fn()) {
    run(DfsScheduler::new(Some(ORDERS), false), scene);
    in_drawn_orders(ORDERS, scene);
}

fn in_drawn_orders(orders: usize, scene: fn()) {
    run(RandomScheduler::new_from_seed(7, orders), scene);
    run(PctScheduler::new_from_seed(7, DEPTH, orders), scene);
}

/// The waker of a test lane, which sleeps on it as a real lane does on its sockets. A wake ends the
/// current or the next sleep, and repeated wakes coalesce.
#[derive(Debug, Default)]
struct Bell {
    rung: Mutex<bool>,
    ringing: Condvar,
}

impl Bell {
    fn sleep(&self) {
        let mut rung = self.rung.lock().expect("the lock is not poisoned");
        while !std::mem::take(&mut *rung) {
            rung = self.ringing.wait(rung).expect("the lock is not poisoned");
        }
    }
}

impl Wake for Bell {
    fn wake(&self) {
        *self.rung.lock().expect("the lock is not poisoned") = true;
        self.ringing.notify_one();
    }
}

/// A guard that wakes a test lane when dropped.
struct RingsAtItsEnd(Arc<Bell>);

impl Drop for RingsAtItsEnd {
    fn drop(&mut self) {
        self.0.wake();
    }
}

#[test]
fn a_lane_sees_every_answer_in_order() {
    in_many_orders(|| {
        let bell = Arc::new(Bell::default());
        let halves = |job: u64| (job.is_multiple_of(2)).then_some(job / 2);
        let worker = Worker::start("worker", bell.clone(), halves).expect("a thread");
        for job in 0..5 {
            worker.give(job).expect("the worker runs");
        }
        let mut seen = Vec::new();
        while seen.len() < 3 {
            bell.sleep();
            while let Some(answer) = worker.take().expect("the worker runs") {
                seen.push(answer);
            }
        }
        assert_eq!(seen, [0, 1, 2]);
    });
}

#[test]
fn a_worker_ends_with_its_lane() {
    in_many_orders(|| {
        let (bell, ended) = (Arc::new(Bell::default()), Arc::new(Bell::default()));
        let rings = RingsAtItsEnd(Arc::clone(&ended));
        let same = move |job: u64| {
            let _alive = &rings;
            Some(job)
        };
        let worker = Worker::start("worker", bell.clone(), same).expect("a thread");
        worker.give(1).expect("the worker runs");
        worker.give(2).expect("the worker runs");
        assert_eq!(worker.wait().expect("the worker runs"), 1);
        drop(worker);
        ended.sleep();
    });
}

#[test]
fn a_lane_hears_all_who_share_its_bell() {
    in_many_orders(|| {
        let bell = Arc::new(Bell::default());
        let (sender, messages) = to_lane(bell.clone());
        let worker = Worker::start("worker", bell.clone(), Some).expect("a thread");
        worker.give(9).expect("the worker runs");
        for name in [0, 10] {
            let sender = sender.clone();
            thread::spawn(move || (1..=2).for_each(|n| sender.send(name + n).expect("sent")));
        }
        let (mut heard, mut answered) = (Vec::new(), None);
        while heard.len() < 4 || answered.is_none() {
            bell.sleep();
            heard.extend(messages.try_iter());
            answered = answered.or(worker.take().expect("the worker runs"));
        }
        let of = |low| heard.iter().copied().filter(move |n| (low..low + 3).contains(n));
        assert!(of(1).eq([1, 2]) && of(11).eq([11, 12]), "each in its order: {heard:?}");
        assert_eq!(answered, Some(9));
    });
}

#[test]
fn a_stop_is_heard_by_a_lane_that_sleeps() {
    in_many_orders(|| {
        let (bell, watched) = (Arc::new(Bell::default()), Arc::new(Watched::default()));
        let (waker, asked) = (bell.clone(), Arc::clone(&watched));
        thread::spawn(move || asked.stop(&*waker));
        while !watched.is_stopping() {
            bell.sleep();
        }
    });
}

#[test]
fn a_lane_that_turns_is_alive_and_one_that_does_not_is_stuck() {
    in_many_orders(|| {
        let watched = Arc::new(Watched::default());
        let mut watchdog = Watchdog::new(Arc::clone(&watched));
        let (lane, (turned, turns)) = (Arc::clone(&watched), channel());
        thread::spawn(move || {
            for _ in 0..2 {
                lane.count_turn();
                turned.send(()).expect("the receiver exists");
            }
        });
        // Under any schedule, a lane that has turned since the previous check is not stuck.
        for _ in 1..STUCK_LOOKS {
            assert!(!watchdog.finds_it_stuck());
        }
        let alive = Arc::clone(&watched);
        let probe = thread::spawn(move || alive.is_alive());
        assert!(probe.join().expect("no panic"), "one check short of stuck");
        turns.iter().for_each(drop);
        watched.count_turn();
        assert!(!watchdog.finds_it_stuck());
        let stuck = (0..=STUCK_LOOKS).find(|_| watchdog.finds_it_stuck());
        assert_eq!(stuck, Some(STUCK_LOOKS), "the lane has turned for the last time");
        assert!(!watched.is_alive());
    });
}

/// Runs one schedule in a temporary directory.
fn with_directory(scene: impl FnOnce(&Path)) {
    // Use memory if available, since the tests need no durability.
    let memory = Path::new("/dev/shm");
    let place = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    let directory = tempfile::tempdir_in(place).expect("a directory for the test");
    scene(directory.path());
}

/// Appends five frames without waiting. `sync_micros` decides which thread writes the first.
fn frames_come_in_order(sync_micros: u64) {
    with_directory(|path| {
        let mut disk = FileDisk::new(path, WriteMode::WriteThenSync);
        let options = Options { segment_bytes: 64 << 10, ..Options::default() };
        let (log, _) = Log::recover(&mut disk, options, 7).expect("a blank directory is fine");
        let bell = Arc::new(Bell::default());
        let mut frames = Frames::new(log, disk, sync_micros, bell.clone()).expect("a thread");
        let mut written = Vec::new();
        for sequence in 1..=5 {
            frames.append(&batch(sequence)).expect("the disk has space");
            // The lane polls while the writer thread works.
            frames.collect().expect("the disk has space");
            written.extend(std::iter::from_fn(|| frames.next_written()));
        }
        while written.len() < 5 {
            bell.sleep();
            frames.collect().expect("the disk has space");
            written.extend(std::iter::from_fn(|| frames.next_written()));
        }
        assert_eq!(written, [1, 2, 3, 4, 5]);
        frames.finish().expect("the disk has space");
    });
}

#[test]
fn frames_of_the_writer_thread_come_in_order() {
    in_drawn_orders(ORDERS_OF_FILES, || frames_come_in_order(1_000));
}

/// After the first frame the disk counts as fast, so the lane would write inline. It must not while
/// the writer thread has a frame.
#[test]
fn frames_of_the_lane_wait_for_those_of_the_writer() {
    in_drawn_orders(ORDERS_OF_FILES, || frames_come_in_order(155));
}

/// Shows that these tests can fail: a wake that precedes its message is detected as lost.
#[test]
#[should_panic(expected = "deadlock")]
fn a_wake_that_comes_too_early_is_noticed() {
    in_many_orders(|| {
        let (bell, said) = (Arc::new(Bell::default()), Arc::new(AtomicU64::new(0)));
        let (waker, speaks) = (Arc::clone(&bell), Arc::clone(&said));
        thread::spawn(move || {
            waker.wake();
            thread::yield_now();
            speaks.store(1, Ordering::SeqCst);
        });
        while said.load(Ordering::SeqCst) == 0 {
            bell.sleep();
        }
    });
}
