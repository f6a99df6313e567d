//! The clocks and the log of an archiver or a restore, and a limit on repeated warnings.
//!
//! The archiver and the store take their times from a [`Host`], so that the tests with a
//! misbehaving store can run in virtual time.

use std::time::{Duration, Instant};

use flotilla_cli::progress::Progress;
use flotilla_server::utc;
use futures_util::future::BoxFuture;

const WARN_EVERY: Duration = Duration::from_mins(1);

/// The machine on which an archiver or a restore runs.
pub(crate) trait Host: Send + Sync {
    /// The time since the start, which never steps.
    fn now(&self) -> Duration;
    /// The time of day, milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    /// A future that completes after `duration`.
    fn timer(&self, duration: Duration) -> BoxFuture<'static, ()>;
    /// Prints a line of the log.
    fn say(&self, line: &str);
}

/// The real machine, with the time of the start.
pub(super) struct System(Instant);

impl System {
    pub(super) fn new() -> Self {
        Self(Instant::now())
    }
}

impl Host for System {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        flotilla_server::wall_ms()
    }

    fn timer(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move { tokio::time::sleep(duration).await })
    }

    fn say(&self, line: &str) {
        Progress::new().say(&format!("{} {line}", utc(self.wall_ms())));
    }
}

/// Reports a task that keeps failing: at once, and then every minute.
#[derive(Default)]
pub(super) struct Failures {
    /// The time of the last warning; `None` while the task works.
    warned_at: Option<Duration>,
}

impl Failures {
    /// Prints the error, unless the last warning is less than a minute old.
    pub(super) fn warn(&mut self, host: &dyn Host, error: &anyhow::Error) {
        if self.warned_at.is_none_or(|at| at + WARN_EVERY <= host.now()) {
            self.warned_at = Some(host.now());
            host.say(&format!("warning: {error:#}; trying again"));
        }
    }

    /// Prints `recovery` if there was a warning.
    pub(super) fn end(&mut self, host: &dyn Host, recovery: &str) {
        if self.warned_at.take().is_some() {
            host.say(recovery);
        }
    }
}
