//! Measures the true cost of a node's steps, with the instruments of the calling program.

use std::collections::BTreeMap;
use std::hint::black_box;

use flotilla_kv::execute::charged;

use crate::random::Random;

/// The reference work inserts so many numbers into a tree.
const REFERENCE_INSERTS: usize = 20_000;
/// The time of that work in an optimized build on a quiet machine.
const REFERENCE_NANOS: f64 = 2e6;
/// A step may take this many nanoseconds for each unit of counted work. A unit stands for one.
const NANOS_PER_WORK_MAX: u64 = 10;

/// The instruments for the calling thread. The simulator has no clock and no allocator of its own.
#[derive(Clone, Copy, Debug)]
pub struct Meter {
    /// The thread's CPU time.
    pub cpu_nanos: fn() -> u64,
    /// The bytes that the thread has allocated, less those that it has freed.
    pub live_bytes: fn() -> i64,
    /// Returns the highest value of `live_bytes` since the last call.
    pub take_peak_bytes: fn() -> i64,
}

impl Meter {
    /// The factor by which this build and machine are slower than the reference now; at least 1.
    pub(super) fn slowness(self) -> f64 {
        let began = (self.cpu_nanos)();
        let mut random = Random::new(1);
        let mut tree = BTreeMap::new();
        for number in 0..REFERENCE_INSERTS {
            tree.insert(random.below(1 << 40), number);
        }
        drop(black_box(tree));
        (((self.cpu_nanos)() - began) as f64 / REFERENCE_NANOS).max(1.0)
    }
}

/// The cost of some turns and jobs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub(super) cpu_nanos: u64,
    /// The work that the node has counted.
    pub(super) work: u64,
    pub(super) longest_turn_nanos: u64,
    /// The time of the turn or job that its counted work explains least, and the explained time.
    pub(super) worst_step_nanos: u64,
    pub(super) explained_nanos: u64,
    /// The most memory that the node has held.
    pub(super) peak_bytes: i64,
}

/// The thread on which a server would run a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Turn,
    Job,
}

/// The memory and the costs of one node, apart from those of the rig around the node.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) meter: Meter,
    /// The memory that the node holds.
    pub(super) bytes: i64,
    pub(super) cost: Cost,
}

impl Account {
    pub(super) fn new(meter: Meter) -> Self {
        Self { meter, bytes: 0, cost: Cost::default() }
    }

    /// Runs code that allocates or frees memory of the node.
    pub(super) fn book<T>(&mut self, run: impl FnOnce() -> T) -> T {
        let foreign = (self.meter.live_bytes)() - self.bytes;
        (self.meter.take_peak_bytes)();
        let result = run();
        self.bytes = (self.meter.live_bytes)() - foreign;
        self.cost.peak_bytes = self.cost.peak_bytes.max((self.meter.take_peak_bytes)() - foreign);
        result
    }

    /// Runs a step of the node, and records its memory, time and work.
    pub(super) fn measure<T>(&mut self, step: Step, run: impl FnOnce() -> T) -> T {
        let work_before = charged();
        let began = (self.meter.cpu_nanos)();
        let result = self.book(run);
        let nanos = (self.meter.cpu_nanos)() - began;
        let work = charged().wrapping_sub(work_before);
        let cost = &mut self.cost;
        cost.cpu_nanos += nanos;
        cost.work += work;
        let explained = work.saturating_mul(NANOS_PER_WORK_MAX);
        let worst = cost.worst_step_nanos.saturating_sub(cost.explained_nanos);
        if nanos.saturating_sub(explained) > worst {
            cost.worst_step_nanos = nanos;
            cost.explained_nanos = explained;
        }
        if step == Step::Turn {
            cost.longest_turn_nanos = cost.longest_turn_nanos.max(nanos);
        }
        result
    }

    /// Returns the cost since the last call.
    pub(super) fn take_cost(&mut self) -> Cost {
        std::mem::replace(&mut self.cost, Cost { peak_bytes: self.bytes, ..Cost::default() })
    }
}
