//! A hash of a replica's state, for model checking: equal digests mean equal future behaviour.
//!
//! The model checker (`checks/explore`) skips a state whose digest it has seen. A field that is
//! wrongly omitted therefore hides states, while a needless field only costs time. No replica uses
//! the digest itself.
//!
//! | omitted | reason |
//! |---|---|
//! | the randomly drawn election deadline, and the generator | the model checker lets any armed deadline fire next |
//! | write sequence numbers, running byte sums | only differences matter |
//! | the content of the last note | it affects only notes |
//!
//! Times are hashed as ages, only as precisely as some rule can distinguish them. Every structure
//! is destructured by field name, so a new field forces a decision here.

use core::hash::{Hash, Hasher};

use crate::raft::Raft;
use crate::role::{Follower, Leader, Role};
use crate::{Config, Time};

/// The longest silence that a rule distinguishes, in election timeouts: the leader then stops
/// waiting for a new member (`membership.rs`).
const LONG_SILENCE_TIMEOUTS: u64 = 10;

/// Converts times into the ages that the protocol's rules can distinguish.
#[derive(Clone, Copy)]
pub(crate) struct Ages {
    now: Time,
    /// The election timeout, µs.
    timeout: u64,
    /// The stall timeout, µs.
    stall: u64,
    /// Whether deferred replication is on.
    defers_replication: bool,
}

impl Ages {
    /// The age of `past`: exact below an election timeout, and one of two classes above.
    pub(crate) fn since(self, past: Time) -> u64 {
        match self.now.since(past) {
            age if age < self.timeout => age,
            age if age <= LONG_SILENCE_TIMEOUTS * self.timeout => self.timeout,
            _ => u64::MAX,
        }
    }

    /// The time until `future`; 0 if it has passed.
    pub(crate) fn until(self, future: Time) -> u64 {
        if future == Time::NEVER { u64::MAX } else { future.since(self.now) }
    }

    /// The age of `past`, to the microsecond.
    pub(crate) fn exactly(self, past: Time) -> u64 {
        self.now.since(past)
    }

    /// Passes on a duration that affects only deferred replication, or 0 if that is disabled.
    pub(crate) fn if_deferring(self, micros: u64) -> u64 {
        if self.defers_replication { micros } else { 0 }
    }

    /// Whether a wait for the host since `past` has exceeded the stall timeout.
    pub(crate) fn is_stalled(self, past: Time) -> bool {
        self.now.since(past) > self.stall
    }
}

impl Raft {
    /// Feeds all state that determines this replica's behaviour to `hasher`, except its settings
    /// ([`Config`]). Two replicas that feed the same data behave the same from now on, provided
    /// that their deadlines fire in the same order.
    pub fn digest<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            config: Config { election_timeout, stall_timeout, reserve_period, .. },
            random: _,
            now,
            hard_state,
            log,
            configurations,
            role,
            commit_index,
            emitted_index,
            applied_index,
            applied_at,
            election_deadline: _,
            promise,
            own_lease,
            signals,
            open_rounds_max,
            search,
            read_nonce,
            read_number,
            noted_leader: _,
            // Settings of the host, like the configuration.
            promotable: _,
            grace_micros: _,
            backlog,
            due: _,
        } = self;
        let ages = Ages {
            now: *now,
            timeout: *election_timeout,
            stall: *stall_timeout,
            defers_replication: *reserve_period > 0,
        };
        (hard_state, configurations).hash(hasher);
        // Deferred entries leave at multiples of the period, so the phase of the clock matters.
        now.0.checked_rem(*reserve_period).hash(hasher);
        (commit_index, emitted_index, applied_index, backlog).hash(hasher);
        (read_nonce, read_number).hash(hasher);
        (applied_index < emitted_index && ages.is_stalled(*applied_at)).hash(hasher);
        log.digest(ages, hasher);
        promise.digest(ages, hasher);
        own_lease.digest(ages, hasher);
        (signals, open_rounds_max).hash(hasher);
        search.digest(ages, !log.holes().is_empty(), hasher);
        self.role.name().hash(hasher);
        match role {
            Role::Follower(follower) => follower.digest(ages, hasher),
            Role::PreCandidate(candidate) => candidate.hash(hasher),
            Role::Candidate(candidate) => candidate.hash(hasher),
            Role::Leader(leader) => leader.digest(ages, log.appended_bytes(), hasher),
        }
    }
}

impl Follower {
    fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self {
            leader,
            heard_at,
            // This matters only to hosts with in-order transports.
            spoke_at: _,
            broke_at,
            agreed,
            announced,
            round,
            ack_owed,
            vote_owed,
            is_needed,
            reads,
        } = self;
        (leader, agreed, announced, round, ack_owed, vote_owed, is_needed).hash(hasher);
        heard_at.map(|heard_at| ages.since(heard_at)).hash(hasher);
        ages.since(*broke_at).hash(hasher);
        reads.digest(ages, hasher);
    }
}

impl Leader {
    fn digest<H: Hasher>(&self, ages: Ages, appended: u64, hasher: &mut H) {
        let Self {
            progress,
            first_index,
            heartbeat_deadline,
            reads,
            announcements,
            holders,
            dead,
            loads,
            held,
            change,
            transfer,
        } = self;
        (first_index, dead, loads, ages.until(*heartbeat_deadline)).hash(hasher);
        (announcements, holders).hash(hasher);
        for progress in progress {
            progress.digest(ages, hasher);
        }
        reads.digest(ages, hasher);
        // Each line hashes the value if there is one, and then whether there is one.
        held.as_ref().map(|held| held.digest(appended, hasher)).is_some().hash(hasher);
        change.as_ref().map(|change| change.digest(ages, hasher)).is_some().hash(hasher);
        transfer.as_ref().map(|transfer| transfer.digest(ages, hasher)).is_some().hash(hasher);
    }
}
