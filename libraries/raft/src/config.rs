//! The settings of a replica (timeouts and the limit of every queue), and the jitter of its timers.
//!
//! The host passes a [`Config`] to [`crate::Raft::new`]. The settings are local: none is replicated
//! or stored. Every limit in bytes counts an entry as its payload plus a fixed cost (`log.rs`).

use crate::random::SplitMix64;
use crate::{ReplicaId, Time};

/// The settings that a [`crate::Raft`] is created with. All durations are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The id of this replica.
    pub id: ReplicaId,
    /// The minimum time without contact from a leader before a voter campaigns, µs. Each actual
    /// timeout is drawn uniformly from `[election_timeout, 2 × election_timeout)` [Raft §5.2]. Must
    /// not be 0.
    pub election_timeout: u64,
    /// The time between a leader's heartbeats, µs. Should be well below `election_timeout`.
    /// Heartbeats are sent at multiples of this interval on the host's clock, so all groups of a
    /// host send them together.
    pub heartbeat_interval: u64,
    /// The maximum bytes of entries in one append. A single larger entry is sent alone.
    pub max_message_bytes: usize,
    /// The maximum number of unacknowledged non-empty appends per follower.
    pub max_inflight_messages: usize,
    /// The maximum bytes of unacknowledged entries per follower. One append may exceed the limit.
    pub max_inflight_bytes: usize,
    /// The maximum bytes of uncommitted entries. Beyond this limit the leader refuses proposals.
    pub max_uncommitted_bytes: usize,
    /// The maximum bytes of entries not yet durable on the leader's own disk. Beyond this limit the
    /// leader refuses proposals.
    pub max_undurable_bytes: usize,
    /// The maximum bytes of entries already covered by a snapshot that a leader keeps in memory for
    /// live followers that need them.
    pub max_trailing_bytes: usize,
    /// The maximum bytes that a leader appends while it defers a log compaction. After its host
    /// takes a snapshot, a leader defers the compaction while a live follower needs more of the
    /// covered log than would stay in memory. 0 compacts immediately.
    pub max_held_bytes: usize,
    /// The maximum bytes of applied, durable entries kept in memory. Older entries that followers
    /// need are read back with [`crate::Effect::Load`]. Use `usize::MAX` if the host cannot load
    /// entries.
    pub max_window_bytes: usize,
    /// The time after which a leader transfers its leadership if its host has pending work but
    /// completes no write, or applies no entry, µs.
    pub stall_timeout: u64,
    /// The period of deferred replication, µs. Followers outside the fastest quorum receive entries
    /// only at multiples of this period on the host's clock, in all groups of the host together. 0
    /// sends every entry to every follower immediately.
    pub reserve_period: u64,
    /// Whether the host coalesces the heartbeats of all its groups ([`crate::host`]).
    pub shares_heartbeats: bool,
    /// Whether this replica campaigns immediately if it has never seen a term. A host uses this to
    /// spread the leaders of new groups.
    pub campaign_at_start: bool,
    /// The seed of the timers' jitter. The seed is mixed with `id`, so replicas may share one. If
    /// followers serve reads, the seed must differ at each start of a replica, because it also
    /// yields the nonce of the replica's ReadIndex requests.
    pub seed: u64,
}

impl Config {
    /// Returns the defaults for replica `id`. They suit nodes in one data centre whose disks sync
    /// in milliseconds at worst.
    pub fn new(id: ReplicaId, seed: u64) -> Self {
        Self {
            id,
            election_timeout: 250_000,
            heartbeat_interval: 50_000,
            max_message_bytes: 128 << 10,
            max_inflight_messages: 256,
            max_inflight_bytes: 8 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_undurable_bytes: 32 << 20,
            max_trailing_bytes: 4 << 20,
            max_held_bytes: 64 << 20,
            max_window_bytes: usize::MAX,
            stall_timeout: 1_000_000,
            reserve_period: 0,
            shares_heartbeats: false,
            campaign_at_start: false,
            seed,
        }
    }

    /// Panics if a setting is invalid, since that is a programming error in the host.
    pub(crate) fn validate(&self) {
        assert!(self.election_timeout > 0, "an election timeout is above 0");
        assert!(
            self.heartbeat_interval > 0 && self.heartbeat_interval < self.election_timeout,
            "a leader is heard within an election timeout"
        );
        assert!(self.max_inflight_messages > 0, "one append may be in flight");
        assert!(
            self.reserve_period <= self.heartbeat_interval,
            "entries are deferred for at most a heartbeat interval"
        );
    }
}

/// After `PeerGone` for the leader, a voter requests pre-votes within this time, µs. The jitter
/// keeps voters that lost the same leader from splitting the vote.
pub(crate) const PEER_GONE_DELAY_MAX: u64 = 20_000;

/// The jitter of a replica's timers.
#[derive(Clone)]
pub(crate) struct Random(pub(crate) SplitMix64);

impl Random {
    /// Creates a generator whose sequence differs per replica, even if all have the same seed.
    pub(crate) fn new(seed: u64, id: ReplicaId) -> Self {
        Self(SplitMix64::new(seed ^ SplitMix64::new(id.0).draw()))
    }

    /// Returns a nearly uniform number in `0..bound`, or 0 for a bound of 0.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    /// Returns a random deadline for an election timer set at `now`, given the minimum timeout.
    pub(crate) fn election_deadline(&mut self, now: Time, election_timeout: u64) -> Time {
        now + election_timeout + self.below(election_timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_with_one_seed_draw_different_timeouts() {
        let draw = |id| Random::new(7, ReplicaId(id)).election_deadline(Time(0), 1_000_000);
        assert_ne!(draw(1), draw(2));
        assert_ne!(draw(2), draw(3));
    }

    #[test]
    fn a_timeout_is_between_one_and_two() {
        let mut random = Random::new(1, ReplicaId(1));
        for _ in 0..1000 {
            let deadline = random.election_deadline(Time(5), 100);
            assert!((Time(105)..Time(205)).contains(&deadline));
        }
    }
}
