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

/// The duties whose last attempt has failed.
#[derive(Default)]
pub(super) struct Duties(BTreeMap<Duty, Failure>);

struct Failure {
    /// The time of the first failed attempt, by the process and as a time of day.
    since: Duration,
    since_ms: u64,
    has_recurred: bool,
    cause: String,
}

impl Duties {
    /// Records the outcome of an attempt.
    pub(super) fn note(&mut self, host: &dyn Host, duty: Duty, error: Option<&anyhow::Error>) {
        let Some(error) = error else {
            self.0.remove(&duty);
            return;
        };
        let earlier = self.0.get(&duty);
        let failure = Failure {
            since: earlier.map_or_else(|| host.now(), |earlier| earlier.since),
            since_ms: earlier.map_or_else(|| host.wall_ms(), |earlier| earlier.since_ms),
            has_recurred: earlier.is_some(),
            cause: format!("{error:#}"),
        };
        self.0.insert(duty, failure);
    }

    /// Describes the first duty that keeps failing.
    pub(super) fn lasting_failure(&self, now: Duration) -> Option<String> {
        let lasts = |failure: &Failure| failure.has_recurred && failure.since + LASTING <= now;
        let (_, failure) = self.0.iter().find(|(_, failure)| lasts(failure))?;
        Some(format!("since {}, {}", utc(failure.since_ms), failure.cause))
    }
}
