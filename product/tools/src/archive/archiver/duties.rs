//! Tracks the archiver's *duties*: recurring work whose failure the archive's age does not show.
//!
//! An archiver that can't take a base still stores segments, and so looks healthy. Each task
//! therefore records the outcome of its attempts here. The recorder sends the first lasting failure
//! with its acknowledgements, and the cluster shows it in its health assessment.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_server::utc;

use crate::archive::host::Host;

/// A failure counts once it has recurred and lasted this long. A failover is over sooner.
const LASTING: Duration = Duration::from_secs(10);

/// A recurring piece of work. The first failing one is reported, so causes come before their
/// consequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    /// Logging in to a node, which each base needs.
    Login,
    /// Renewing the archive lease.
    Lease,
    /// Listing and verifying the store.
    Check,
    /// Taking and uploading a base backup.
    Base,
    /// Deleting old files.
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
    /// Whether a second attempt has failed too.
    has_recurred: bool,
    /// The error of the last attempt.
    cause: String,
}

impl Duties {
    /// Records the start of a base, which counts as failing after `time_max`.
    pub(super) fn begin_base(&mut self, host: &dyn Host, time_max: Duration) {
        self.base = Some((host.now() + time_max, host.wall_ms()));
    }

    /// Records the outcome of an attempt. A success, without `error`, ends the duty's failure.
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

    /// Describes the first duty that keeps failing, or else a base that is overdue; `None` if all
    /// is well.
    pub(super) fn lasting_failure(&self, now: Duration) -> Option<String> {
        let lasts = |failure: &Failure| failure.has_recurred && failure.since + LASTING <= now;
        if let Some(failure) = self.failures.values().find(|failure| lasts(failure)) {
            return Some(format!("since {}, {}", utc(failure.since_ms), failure.cause));
        }
        let (_, since_ms) = self.base.filter(|(late_at, _)| *late_at <= now)?;
        Some(format!("since {}, a base is under way, and the next one is due", utc(since_ms)))
    }
}
