//! The timeouts that an operator sets, and the times that follow from them.
//!
//! A follower waits between one and two *election timeouts* for its leader. A request waits one
//! *request timeout* for its shard, through elections, before it fails.
//!
//! Nodes restart one by one, so nodes with different timeouts must work together. Hence the
//! heartbeat interval has a fixed maximum, and the metadata lease has the same length on all nodes.

use std::ops::RangeInclusive;

use crate::options::Options;

/// Followers with the shortest election timeout still hear a leader at this interval, milliseconds.
const HEARTBEAT_MS_MAX: u64 = 150;

/// A valid pair of election timeout and request timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    election_ms: u64,
    request_ms: u64,
}

impl Timeouts {
    /// The range of the election timeout, milliseconds.
    pub const ELECTION_MS: RangeInclusive<u64> = 200..=10_000;
    /// The range of the request timeout, milliseconds. A shard keeps the text of a script for at
    /// least 30 s after a node has last relied on that.
    pub const REQUEST_MS: RangeInclusive<u64> = 500..=30_000;

    /// Fills in the defaults. Fails if a request would time out before an election begins.
    pub fn new(election_ms: Option<u64>, request_ms: Option<u64>) -> Result<Self, String> {
        let defaults = Options::default();
        let election_ms = election_ms.unwrap_or(defaults.election_timeout_ms);
        // Each election may take two timeouts to begin. The fifth is for the votes and the commit.
        let two_elections =
            (5 * election_ms).clamp(defaults.request_timeout_ms, *Self::REQUEST_MS.end());
        let request_ms = request_ms.unwrap_or(two_elections);
        if request_ms < 2 * election_ms {
            return Err(format!(
                "a request timeout of {request_ms} ms would end before a dead leader is replaced: \
                 set --request-timeout to at least {}ms, or lower --election-timeout",
                2 * election_ms
            ));
        }
        Ok(Self { election_ms, request_ms })
    }

    /// The default options with these timeouts.
    pub fn options(self) -> Options {
        let defaults = Options::default();
        let heartbeat_ms = self.election_ms * defaults.heartbeat_ms / defaults.election_timeout_ms;
        Options {
            election_timeout_ms: self.election_ms,
            request_timeout_ms: self.request_ms,
            heartbeat_ms: heartbeat_ms.min(HEARTBEAT_MS_MAX),
            // The lease is safe only if all nodes have the same interval, so the default's counts
            // (P19).
            lease_tick_ms: Some(defaults.lease_tick_micros() / 1_000),
            ..defaults
        }
    }
}

impl Options {
    /// The interval at which the metadata lease is renewed; by default half the election timeout.
    pub fn lease_tick_micros(&self) -> u64 {
        self.lease_tick_ms.map_or(self.election_timeout_ms * 500, |millis| millis * 1_000)
    }

    /// The unit of time for the reports and plans that move replicas, move keys and evict keys. A
    /// node with a long election timeout must neither seem silent nor delay a replacement.
    pub fn planning_micros(&self) -> u64 {
        2 * self.lease_tick_micros()
    }

    /// Extends the time after which a silent link or a stalled disk ends a leadership, so that
    /// neither does so before an election would: to at least two and a half election timeouts.
    pub fn beyond_election_micros(&self, micros: u64) -> u64 {
        micros.max(self.election_timeout_ms * 2_500)
    }
}

/// The longest pause before a peer is dialled again, microseconds.
pub const REDIAL_MICROS_MAX: u64 = 300_000;
/// The interval at which this node dials a peer that should dial but has not, microseconds.
pub const UNHEARD_MICROS: u64 = 2_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn options(election_ms: Option<u64>) -> Options {
        Timeouts::new(election_ms, None).expect("the default fits").options()
    }

    #[test]
    fn heartbeat_and_request_timeout_follow_the_election_timeout() {
        let times = [None, Some(200), Some(2_000), Some(10_000)].map(options);
        let times = times.map(|it| (it.heartbeat_ms, it.request_timeout_ms));
        assert_eq!(times, [(60, 4_500), (30, 4_500), (150, 10_000), (150, 30_000)]);
        assert!(Timeouts::new(Some(1_000), Some(1_500)).is_err_and(|it| it.contains("2000ms")));
    }

    /// A holder with longer ticks would use a grant that its grantor has forgotten.
    #[test]
    fn lease_does_not_depend_on_the_setting() {
        for election_ms in [None, Some(200), Some(10_000)] {
            assert_eq!(options(election_ms).lease_tick_micros(), 200_000);
        }
    }
}
