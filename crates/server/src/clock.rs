//! The two clocks of a lane: monotonic and wall clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use flotilla_node::Now;
use flotilla_raft::Time;

/// The monotonic clock's value at process start, so that no time is 0, microseconds.
const START_MICROS: u64 = 1_000_000;

/// The source of [`Now`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: Instant,
}

impl Clock {
    /// Creates a clock that starts now.
    pub(crate) fn new() -> Self {
        Self { start: Instant::now() }
    }

    /// Reads both clocks.
    pub(crate) fn now(&self) -> Now {
        Now { time: self.time(Instant::now()), wall_ms: wall_ms() }
    }

    /// Converts monotonic time to an instant; the start of the process at the earliest.
    pub(crate) fn instant(&self, time: Time) -> Instant {
        self.start + Duration::from_micros(time.0.saturating_sub(START_MICROS))
    }

    /// Converts `instant`, which is not before the start of the process, to monotonic time.
    pub(crate) fn time(&self, instant: Instant) -> Time {
        let micros = instant.saturating_duration_since(self.start).as_micros();
        Time(START_MICROS + u64::try_from(micros).expect("no process runs 500,000 years"))
    }
}

/// Milliseconds since 1970; 0 if the wall clock is before that.
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
