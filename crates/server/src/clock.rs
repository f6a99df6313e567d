//! The two clocks of a lane: monotonic and wall clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use flotilla_node::Now;
use flotilla_raft::Time;
use rustix::time::{ClockId, clock_gettime};

/// The monotonic clock's value at process start, so that no time is 0, microseconds.
const START_MICROS: u64 = 1_000_000;
/// A slower reading of both clocks is repeated.
const READING_MICROS_MAX: u64 = 10_000;

/// The source of [`Now`]. Its monotonic time also runs while the machine sleeps, so leases end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: u64,
}

impl Clock {
    /// Creates a clock that starts now.
    pub(crate) fn new() -> Self {
        Self { start: micros_since_boot() }
    }

    /// Reads both clocks. A pause between the two would look like a jump of the wall clock.
    pub(crate) fn now(self) -> Now {
        loop {
            let now = Now { time: self.time(), wall_ms: wall_ms() };
            if self.time().since(now.time) <= READING_MICROS_MAX {
                return now;
            }
        }
    }

    /// Converts monotonic time to an instant; the present at the earliest.
    pub(crate) fn instant(self, time: Time) -> Instant {
        Instant::now() + Duration::from_micros(time.since(self.time()))
    }

    /// Reads the monotonic clock.
    pub(crate) fn time(self) -> Time {
        Time(START_MICROS + micros_since_boot() - self.start)
    }
}

fn micros_since_boot() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// Milliseconds since 1970; 0 if the wall clock is before that.
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
