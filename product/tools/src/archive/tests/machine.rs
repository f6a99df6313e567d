//! Virtual time for real threads. Only one thread runs at a time, so a seed repeats its run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::thread::{self, JoinHandle, Thread, ThreadId};
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::archive::host::Host;
use crate::restore::lock;

/// A minute before a full hour, so that a run fills two folders.
const START_MS: u64 = 1_772_373_540_000;
/// The least sleep, which saves switches between threads.
const QUANTUM: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Default)]
pub(super) struct Machine(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    now: Duration,
    ahead_ms: i64,
    /// The sleeping threads, by their times and then by their order.
    sleepers: BTreeMap<(Duration, u64), Thread>,
    sleeps: u64,
    running: Option<ThreadId>,
    log: Vec<String>,
}

/// Lets the next thread run when this one ends, also by a panic.
struct Turn(Machine);

impl Machine {
    pub(super) fn spawn(&self, work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
        let turn = Turn(self.clone());
        let handle = thread::spawn(move || {
            turn.0.await_turn();
            work();
        });
        self.enqueue(handle.thread().clone(), Duration::ZERO);
        handle
    }

    pub(super) fn sleep(&self, duration: Duration) {
        if !duration.is_zero() {
            self.enqueue(thread::current(), duration.max(QUANTUM));
            self.pass_turn();
            self.await_turn();
        }
    }

    pub(super) fn set_clock_ahead(&self, ms: i64) {
        lock(&self.0).ahead_ms = ms;
    }

    pub(super) fn wall_ms_at(&self, time: Duration) -> u64 {
        (START_MS + time.as_millis() as u64).saturating_add_signed(lock(&self.0).ahead_ms)
    }

    pub(super) fn log(&self) -> String {
        lock(&self.0).log.join("\n")
    }

    fn enqueue(&self, thread: Thread, duration: Duration) {
        let mut state = lock(&self.0);
        state.sleeps += 1;
        let place = (state.now + duration, state.sleeps);
        state.sleepers.insert(place, thread);
    }

    fn pass_turn(&self) {
        let mut state = lock(&self.0);
        let Some(((time, _), thread)) = state.sleepers.pop_first() else { return };
        state.now = time;
        state.running = Some(thread.id());
        drop(state);
        thread.unpark();
    }

    fn await_turn(&self) {
        while lock(&self.0).running != Some(thread::current().id()) {
            thread::park();
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.pass_turn();
    }
}

impl Host for Machine {
    fn now(&self) -> Duration {
        lock(&self.0).now
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms_at(self.now())
    }

    fn timer(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let machine = self.clone();
        let until = self.now() + duration;
        let mut polled_at = None;
        Box::pin(std::future::poll_fn(move |context| {
            // Time passes only after the thread's other futures have had their turn.
            if polled_at.replace(machine.now()) == Some(machine.now()) {
                machine.sleep(QUANTUM);
            }
            context.waker().wake_by_ref();
            if until <= machine.now() { Poll::Ready(()) } else { Poll::Pending }
        }))
    }

    fn say(&self, line: &str) {
        let line = format!("{:7.1} {line}", self.now().as_secs_f64());
        lock(&self.0).log.push(line);
    }
}
