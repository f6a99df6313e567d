//! The time limit and the pause for a request that the tools repeat after a transient error.

use std::time::{Duration, Instant};

/// The usual time for which a request is repeated.
pub(crate) const PATIENCE: Duration = Duration::from_mins(1);
const ATTEMPT_EVERY: Duration = Duration::from_millis(100);

/// The attempts of one request.
#[derive(Debug)]
pub(crate) struct Attempts {
    until: Instant,
}

impl Attempts {
    /// Begins attempts that may last for this long.
    pub(crate) fn within(patience: Duration) -> Self {
        Self { until: Instant::now() + patience }
    }

    /// Pauses before the next attempt. Returns false at once if the time is up.
    #[must_use]
    pub(crate) fn await_next(&self) -> bool {
        let has_time = Instant::now() < self.until;
        if has_time {
            std::thread::sleep(ATTEMPT_EVERY);
        }
        has_time
    }
}
