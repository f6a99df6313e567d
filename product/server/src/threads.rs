//! Concurrency tests of the lane with its workers, IO threads and watchdog, over thousands of
//! interleavings. Shuttle runs the product's code on one thread and picks the next thread at every
//! step. A lane that sleeps with work pending is a deadlock, which Shuttle reports with the
//! schedule that caused it. `cargo xtask threads` runs these tests.
//!
//! Shuttle does not model weak memory ordering. The code does not depend on it: all data passes
//! through channels and mutexes, except a few counters and flags for which any value is valid,
//! and the windows of the IO threads, which are sequentially consistent.
//!
//! | injected bug | result |
//! | the lane is woken before the message is in its channel | a deadlock, in two scenarios |
//! | the lane is woken before the stop flag is set | a deadlock |
//! | the watchdog does not store the turn count that it saw | a stuck lane is never detected |

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flotilla_disk::{FileDisk, WriteMode};
use flotilla_storage::{Log, Options};
use shuttle::scheduler::{DfsScheduler, PctScheduler, RandomScheduler, Scheduler};
use shuttle::sync::mpsc::channel;
use shuttle::sync::{Condvar, Mutex};
use shuttle::{Config, Runner, thread};

use crate::batch_channel::{End, WakeOnDrop, ends};
use crate::frames::Frames;
use crate::shared_state::{STUCK_CHECKS, SharedState, Watchdog};
use crate::tests::batch;
use crate::worker::{Wake, Worker, to_lane};

/// The number of schedules for each scheduler: depth-first, random and PCT.
const SCHEDULES: usize = 4_000;
/// The number of schedules for scenarios that write files.
const FILE_SCHEDULES: usize = 150;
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
fn run_many_schedules(scene: fn()) {
    run(DfsScheduler::new(Some(SCHEDULES), false), scene);
    run_random_schedules(SCHEDULES, scene);
}

fn run_random_schedules(orders: usize, scene: fn()) {
    run(RandomScheduler::new_from_seed(7, orders), scene);
    run(PctScheduler::new_from_seed(7, DEPTH, orders), scene);
}

/// The waker of a test lane, which sleeps on it as a real lane does on its sockets. A wake ends the
/// current or the next sleep, and repeated wakes coalesce.
#[derive(Debug, Default)]
struct TestWaker {
    woken: Mutex<bool>,
    condvar: Condvar,
}

impl TestWaker {
    fn sleep(&self) {
        let mut woken = self.woken.lock().expect("the lock is not poisoned");
        while !std::mem::take(&mut *woken) {
            woken = self.condvar.wait(woken).expect("the lock is not poisoned");
        }
    }
}

impl Wake for TestWaker {
    fn wake(&self) {
        *self.woken.lock().expect("the lock is not poisoned") = true;
        self.condvar.notify_one();
    }
}

#[test]
fn a_lane_sees_every_answer_in_order() {
    run_many_schedules(|| {
        let wakeup = Arc::new(TestWaker::default());
        let halves = |job: u64| (job.is_multiple_of(2)).then_some(job / 2);
        let worker = Worker::start("worker", wakeup.clone(), halves).expect("a thread");
        for job in 0..5 {
            worker.enqueue(job).expect("the worker runs");
        }
        let mut seen = Vec::new();
        while seen.len() < 3 {
            wakeup.sleep();
            while let Some(answer) = worker.take().expect("the worker runs") {
                seen.push(answer);
            }
        }
        assert_eq!(seen, [0, 1, 2]);
    });
}

#[test]
fn a_worker_ends_with_its_lane() {
    run_many_schedules(|| {
        let (wakeup, ended) = (Arc::new(TestWaker::default()), Arc::new(TestWaker::default()));
        let wake_on_drop = WakeOnDrop(ended.clone());
        let same = move |job: u64| {
            let _alive = &wake_on_drop;
            Some(job)
        };
        let worker = Worker::start("worker", wakeup.clone(), same).expect("a thread");
        worker.enqueue(1).expect("the worker runs");
        worker.enqueue(2).expect("the worker runs");
        assert_eq!(worker.wait().expect("the worker runs"), 1);
        drop(worker);
        ended.sleep();
    });
}

#[test]
fn a_lane_receives_from_all_senders_that_share_its_waker() {
    run_many_schedules(|| {
        let wakeup = Arc::new(TestWaker::default());
        let (sender, messages) = to_lane(wakeup.clone());
        let worker = Worker::start("worker", wakeup.clone(), Some).expect("a thread");
        worker.enqueue(9).expect("the worker runs");
        for name in [0, 10] {
            let sender = sender.clone();
            thread::spawn(move || (1..=2).for_each(|n| sender.send(name + n).expect("sent")));
        }
        let (mut received, mut answered) = (Vec::new(), None);
        while received.len() < 4 || answered.is_none() {
            wakeup.sleep();
            received.extend(messages.try_iter());
            answered = answered.or(worker.take().expect("the worker runs"));
        }
        let of = |low| received.iter().copied().filter(move |n| (low..low + 3).contains(n));
        assert!(of(1).eq([1, 2]) && of(11).eq([11, 12]), "each in its order: {received:?}");
        assert_eq!(answered, Some(9));
    });
}

#[test]
fn a_stop_request_wakes_a_sleeping_lane() {
    run_many_schedules(|| {
        let (wakeup, shared) = (Arc::new(TestWaker::default()), Arc::new(SharedState::default()));
        let (waker, asked) = (wakeup.clone(), Arc::clone(&shared));
        thread::spawn(move || asked.stop(&*waker));
        while !shared.is_stopping() {
            wakeup.sleep();
        }
    });
}

#[test]
fn a_lane_that_turns_is_alive_and_one_that_does_not_is_stuck() {
    run_many_schedules(|| {
        let shared = Arc::new(SharedState::default());
        let mut watchdog = Watchdog::new(Arc::clone(&shared));
        let (lane, (turned, turns)) = (Arc::clone(&shared), channel());
        thread::spawn(move || {
            for _ in 0..2 {
                lane.count_turn();
                turned.send(()).expect("the receiver exists");
            }
        });
        // Under any schedule, a lane that has turned since the previous check is not stuck.
        for _ in 1..STUCK_CHECKS {
            assert!(!watchdog.check_stuck());
        }
        let alive = Arc::clone(&shared);
        let probe = thread::spawn(move || alive.is_alive());
        assert!(probe.join().expect("no panic"), "one check short of stuck");
        turns.iter().for_each(drop);
        shared.count_turn();
        assert!(!watchdog.check_stuck());
        let stuck = (0..=STUCK_CHECKS).find(|_| watchdog.check_stuck());
        assert_eq!(stuck, Some(STUCK_CHECKS), "the lane has turned for the last time");
        assert!(!shared.is_alive());
    });
}

/// The number of batches that each end of a channel sends.
const BATCHES: u8 = 3;

/// Sends and receives all batches, and sleeps without room as an IO thread does.
fn exchange_batches(end: &mut End<u8, u8>, wakeup: &TestWaker) {
    let mut sent = 0;
    let mut received = 0;
    loop {
        for mut batch in end.receive().expect("the other end exists") {
            assert!(batch.drain().eq([(received, &[received][..])]), "batches come in order");
            received += 1;
            end.release(batch);
        }
        while sent < BATCHES && end.has_room() {
            end.push_with(sent, |bytes| bytes.push(sent));
            end.flush();
            sent += 1;
        }
        if sent == BATCHES && received == BATCHES {
            return;
        }
        wakeup.sleep();
    }
}

fn batches_cross(window_bytes: usize) {
    let lane_wakeup = Arc::new(TestWaker::default());
    let io_wakeup = Arc::new(TestWaker::default());
    let (mut of_lane, mut of_thread) = ends(lane_wakeup.clone(), io_wakeup.clone(), window_bytes);
    let io_thread = thread::spawn(move || {
        exchange_batches(&mut of_thread, &io_wakeup);
        of_thread
    });
    exchange_batches(&mut of_lane, &lane_wakeup);
    io_thread.join().expect("no panic");
    assert_eq!((of_lane.incoming_bytes(), of_lane.outgoing_bytes()), (0, 0));
}

#[test]
fn lane_and_io_thread_miss_no_batch() {
    run_many_schedules(|| batches_cross(usize::MAX));
}

#[test]
fn freed_window_wakes_its_sender() {
    run_many_schedules(|| batches_cross(1));
}

#[test]
fn dropped_end_wakes_the_other_end() {
    run_many_schedules(|| {
        let wakeup = Arc::new(TestWaker::default());
        let (kept, dropped) = ends::<u8, u8>(wakeup.clone(), Arc::new(TestWaker::default()), 1);
        thread::spawn(move || drop(dropped));
        while kept.receive().is_ok() {
            wakeup.sleep();
        }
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
        let wakeup = Arc::new(TestWaker::default());
        let mut frames = Frames::new(log, disk, sync_micros, wakeup.clone()).expect("a thread");
        let mut written = Vec::new();
        for sequence in 1..=5 {
            frames.append(&batch(sequence)).expect("the disk has space");
            // The lane polls while the writer thread works.
            frames.collect().expect("the disk has space");
            written.extend(std::iter::from_fn(|| frames.next_written()));
        }
        while written.len() < 5 {
            wakeup.sleep();
            frames.collect().expect("the disk has space");
            written.extend(std::iter::from_fn(|| frames.next_written()));
        }
        assert_eq!(written, [1, 2, 3, 4, 5]);
        frames.finish().expect("the disk has space");
    });
}

#[test]
fn frames_of_the_writer_thread_come_in_order() {
    run_random_schedules(FILE_SCHEDULES, || frames_come_in_order(1_000));
}

/// After the first frame the disk counts as fast, so the lane would write inline. It must not while
/// the writer thread has a frame.
#[test]
fn frames_of_the_lane_wait_for_those_of_the_writer() {
    run_random_schedules(FILE_SCHEDULES, || frames_come_in_order(155));
}

/// Shows that these tests can fail: a wake that precedes its message is detected as lost.
#[test]
#[should_panic(expected = "deadlock")]
fn a_wake_that_comes_too_early_is_noticed() {
    run_many_schedules(|| {
        let (wakeup, flag) = (Arc::new(TestWaker::default()), Arc::new(AtomicU64::new(0)));
        let (waker, setter) = (Arc::clone(&wakeup), Arc::clone(&flag));
        thread::spawn(move || {
            waker.wake();
            thread::yield_now();
            setter.store(1, Ordering::SeqCst);
        });
        while flag.load(Ordering::SeqCst) == 0 {
            wakeup.sleep();
        }
    });
}
