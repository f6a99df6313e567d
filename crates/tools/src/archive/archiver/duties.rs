//! Tracks the duties whose failure the archive's age does not show, for the cluster's health.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_server::utc;

use crate::archive::host::Host;

/// A failure counts once it has recurred and lasted this long. A failover is over sooner.
const LASTING: Duration = Duration::from_secs(10);

/// A recurring piece of work. Causes come before their consequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    Login,
    Lease,
    Check,
    Base,
    Deletion,
}

/// The duties whose last attempt has failed, or does not end.
#[derive(Default)]
pub(super) struct Duties {
    failures: BTreeMap<Duty, Failure>,
    /// If a base is under way: the time by which it should end, and its start as a time of day.
    base: Option<(Duration, u64)>,
}

struct Failure {
    /// The time of the first failed attempt, by the process and as a time of day.
    since: Duration,
    since_ms: u64,
    has_recurred: bool,
    cause: String,
}

impl Duties {
    /// Records the start of a base, which counts as failing after `time_max`.
    pub(super) fn begin_base(&mut self, host: &dyn Host, time_max: Duration) {
        self.base = Some((host.now() + time_max, host.wall_ms()));
    }

    /// Records the outcome of an attempt.
    pub(super) fn note(&mut self, host: &dyn Host, duty: Duty, error: Option<&anyhow::Error>) {
        if duty == Duty::Base {
            self.base = None;
        }
        let Some(error) = error else {
            self.failures.remove(&duty);
            return;
        };
        let earlier = self.failures.get(&duty);
        let failure = Failure {
            since: earlier.map_or_else(|| host.now(), |earlier| earlier.since),
            since_ms: earlier.map_or_else(|| host.wall_ms(), |earlier| earlier.since_ms),
            has_recurred: earlier.is_some(),
            cause: format!("{error:#}"),
        };
        self.failures.insert(duty, failure);
    }

    /// Describes the first duty that keeps failing.
    pub(super) fn lasting_failure(&self, now: Duration) -> Option<String> {
        let lasts = |failure: &Failure| failure.has_recurred && failure.since + LASTING <= now;
        if let Some(failure) = self.failures.values().find(|failure| lasts(failure)) {
            return Some(format!("since {}, {}", utc(failure.since_ms), failure.cause));
        }
        let (_, since_ms) = self.base.filter(|(late_at, _)| *late_at <= now)?;
        Some(format!("since {}, a base is under way, and the next one is due", utc(since_ms)))
    }
}
