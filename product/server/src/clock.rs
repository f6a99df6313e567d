//! The two clocks of a node: monotonic time and the wall clock.
//!
//! The node reads no clock itself: the event loop reads both here, and passes them as [`Now`].
//! Timeouts and leases use the monotonic time, which never goes back. The wall clock dates the
//! expiry of keys, and may jump.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use flotilla_node::Now;
use flotilla_raft::Time;
use rustix::time::{ClockId, clock_gettime};

/// The monotonic time of a new [`Clock`], so that no time is 0, microseconds.
const START_MICROS: u64 = 1_000_000;
/// A reading of both clocks that takes longer than this is repeated.
const READING_MICROS_MAX: u64 = 10_000;

/// The source of [`Now`]. The monotonic time also runs while the machine is suspended
/// (`CLOCK_BOOTTIME`). Otherwise a node would wake up with leases that the others consider ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// The time since the machine's boot at the clock's creation, microseconds.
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

    /// Converts monotonic time to an instant. A past time becomes the present.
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
