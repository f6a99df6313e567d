//! Leader leases: reads without a quorum round, at the price of trusting clocks [Thesis §6.4.1].
//! Off by default. A group with [read leases](crate::read_lease) has no leader leases.
//!
//! The lease duration is part of the configuration, so it is replicated. With each reply to a
//! leader, a voter that has this configuration promises not to vote for another replica for that
//! duration. A leader with such promises from a quorum may serve reads locally until the first
//! promise can expire. The leader numbers its heartbeats in *rounds*, and each reply names a round,
//! so the leader knows the earliest time at which a promise was made.
//!
//! Invariant: no other leader is elected before [`Raft::lease_until`].
//!
//! | rule | applies to | reason |
//! |---|---|---|
//! | no vote, not even for itself, during a promise | voters | another leader could commit meanwhile |
//! | the same for one lease after a restart or a promotion | voters | the promise is not on disk |
//! | the lease starts when the round is *sent* and is an eighth shorter | leader | replies take time, clocks drift |
//! | only replies from voters that have the configuration count | leader | the others promised nothing |
//! | no lease for the rest of the term after sending TimeoutNow | leader | that election overrides promises |
//! | the clock is checked after the value is read | host | a process may be paused at any time |
//!
//! `Differs:` promises bind only the voters that know that leases are on, and only those voters are
//! counted. A group without leases therefore restarts without waiting.
//!
//! A virtual machine whose clock stops while it is paused can serve stale reads under a lease.
//! Quorum reads are not affected.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::digest::Ages;
use crate::raft::Raft;
use crate::role::Role;
use crate::{Configuration, Effect, Refusal, ReplicaId, RequestId, Time, quorum};

/// The leader shortens its lease by one part in this number, since a voter's clock may run faster
/// and end the promise early.
const DRIFT_PART: u64 = 8;

/// A leader's lease.
#[derive(Clone, Default)]
pub(crate) struct LeaderLease {
    /// Rounds not yet answered by a quorum, oldest first.
    rounds: VecDeque<SentRound>,
    /// The send time of the newest round that a quorum has answered with promises.
    from: Option<Time>,
    /// Whether the leader has sent TimeoutNow in this term, which disables the lease.
    is_given_up: bool,
}

/// A round whose answers may extend the lease.
#[derive(Clone, Copy)]
struct SentRound {
    number: u64,
    sent_at: Time,
}

/// A voter's promise not to vote for anyone but one leader until a given time.
#[derive(Clone, Copy, Default)]
pub(crate) struct Promise {
    until: Time,
    /// The leader. `None` stands for an unknown promise made before a restart.
    to: Option<ReplicaId>,
}

impl LeaderLease {
    /// Records that a round was sent.
    pub(crate) fn on_round(&mut self, number: u64, now: Time) {
        if !self.is_given_up {
            self.rounds.push_back(SentRound { number, sent_at: now });
        }
    }

    /// Gives up the lease for the rest of this term.
    pub(crate) fn give_up(&mut self) {
        self.is_given_up = true;
        self.rounds.clear();
    }

    /// Records that a quorum has answered round `number` with promises.
    fn on_answered(&mut self, number: u64) {
        while let Some(round) = self.rounds.pop_front_if(|round| round.number <= number) {
            // The answers may have been delayed, but no promise is older than its round.
            self.from = Some(round.sent_at);
        }
    }

    /// Panics unless the invariants of this module hold. `newest` is the newest round.
    pub(crate) fn check(&self, newest: u64) {
        let rounds = self.rounds.iter().zip(self.rounds.iter().skip(1));
        for (round, next) in rounds {
            assert!(round.number < next.number, "rounds are ordered by number");
            assert!(round.sent_at <= next.sent_at, "rounds are ordered by time");
        }
        let last = self.rounds.back();
        assert!(last.is_none_or(|last| last.number <= newest), "only begun rounds are recorded");
        assert!(
            !self.is_given_up || self.rounds.is_empty(),
            "a lease that was given up is not extended"
        );
    }

    /// Hashes the state that determines when the lease expires.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self { rounds, from, is_given_up } = self;
        (is_given_up, from.map(|from| ages.since(from)), rounds.len()).hash(hasher);
        for SentRound { number, sent_at } in rounds {
            (number, ages.since(*sent_at)).hash(hasher);
        }
    }

    /// Drops the rounds sent before `time`, which are too old to extend the lease.
    fn forget_before(&mut self, time: Time) {
        while self.rounds.pop_front_if(|round| round.sent_at < time).is_some() {}
    }
}

impl Promise {
    /// The promise that a replica must assume it made before it restarted.
    pub(crate) fn after_restart(now: Time, lease_micros: u64) -> Self {
        Self { until: now + lease_micros, to: None }
    }

    /// Whether the promise forbids a vote for `candidate` now.
    pub(crate) fn binds(&self, candidate: ReplicaId, now: Time) -> bool {
        now < self.until && self.to != Some(candidate)
    }

    /// Hashes the remaining duration and, unless the promise has expired, its leader.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self { until, to } = self;
        let left = ages.until(*until);
        let leader = if left > 0 { *to } else { None };
        (left, leader).hash(hasher);
    }

    /// The time at which the promise expires.
    pub(crate) fn until(&self) -> Time {
        self.until
    }
}

impl Raft {
    /// Returns the time until which this leader may serve reads locally, or `None` without a lease.
    ///
    /// For an [`Effect::ReadReady`] by lease, the host first reads the value and then checks its
    /// clock. The host replies only if this time is still in the future. Otherwise it repeats the
    /// read.
    pub fn lease_until(&self) -> Option<Time> {
        let Role::Leader(leader) = &self.role else { return None };
        let lease_micros = self.leader_lease_micros();
        if lease_micros == 0 {
            return None;
        }
        // The promises so far may be those of another quorum, or for another duration.
        if self.configurations.current_index() > self.commit_index {
            return None;
        }
        // Before its first commit, a leader does not know which earlier entries are committed.
        if leader.first_index > self.commit_index {
            return None;
        }
        // Voters elect the target of a leadership transfer despite their promises.
        if leader.reads.lease.is_given_up {
            return None;
        }
        let from = leader.reads.lease.from?;
        let drift_micros = lease_micros / DRIFT_PART;
        Some(from + (lease_micros - drift_micros))
    }

    /// The duration of a leader's lease; 0 if it is off. A configuration has one duration for both
    /// kinds of lease, and `own_lease.is_enabled` says that the group has read leases instead.
    pub(crate) fn leader_lease_micros(&self) -> u64 {
        if self.own_lease.is_enabled { 0 } else { self.configuration().lease }
    }

    /// Starts a round only to renew the lease. The following heartbeats carry its number.
    pub(crate) fn start_lease_round(&mut self) {
        let lease_micros = self.leader_lease_micros();
        let now = self.now;
        let Role::Leader(leader) = &mut self.role else { return };
        let reads = &mut leader.reads;
        if lease_micros > 0 && !reads.lease.is_given_up {
            let number = reads.next_round();
            reads.lease.on_round(number, now);
            reads.lease.forget_before(Time(now.0.saturating_sub(lease_micros)));
        }
    }

    /// Counts the promises that came with the answers to rounds.
    pub(crate) fn extend_lease(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        // Without a duration, no reply is a promise.
        if self.configurations.current().lease == 0 {
            leader.reads.lease.rounds.clear();
            return;
        }
        let newest = leader.reads.round();
        let configuration_index = self.configurations.current_index();
        let answered = quorum::reached(self.configurations.current(), |id| {
            if id == self.config.id {
                return newest;
            }
            // A voter that lacks the configuration has answered without this promise.
            leader.value_of(id, |progress| {
                if progress.matched >= configuration_index { progress.round } else { 0 }
            })
        });
        leader.reads.lease.on_answered(answered);
    }

    /// Makes or extends the lease promise to the leader `to`, which this voter has heard from or is
    /// about to answer.
    pub(crate) fn promise(&mut self, to: ReplicaId) {
        let mut lease_micros = self.leader_lease_micros();
        // A damaged entry may hide the duration, so the voter promises the longest possible one.
        if self.is_configuration_unknown() && !self.own_lease.is_enabled {
            lease_micros = lease_micros.max(self.config.election_timeout);
        }
        if lease_micros == 0 {
            return;
        }
        let mut until = self.now + lease_micros;
        // A shorter duration must not cut a promise on which this leader already relies.
        if self.promise.to == Some(to) {
            until = until.max(self.promise.until);
        }
        // The current leader was elected after all promises to other leaders had expired, since
        // the two quorums share a voter. So remembering one promise is enough.
        self.promise = Promise { until, to: Some(to) };
    }

    /// Changes the length of leases; 0 turns them off.
    pub(crate) fn on_set_lease(
        &mut self,
        id: RequestId,
        lease_micros: u64,
        effects: &mut Vec<Effect>,
    ) {
        // Longer promises would delay elections, and `promise` relies on this bound.
        if lease_micros > self.config.election_timeout {
            return Self::refuse(id, Refusal::Invalid, effects);
        }
        let target = Configuration { lease: lease_micros, ..self.configuration().clone() };
        self.start_change(id, target, effects);
    }
}

/// The longest lease that any of these configurations may have made this replica promise.
pub(crate) fn longest<'a>(known: impl Iterator<Item = &'a Configuration>) -> u64 {
    known.map(|configuration| configuration.lease).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_counts_from_the_newest_answered_round() {
        let mut lease = LeaderLease::default();
        for (number, sent) in [(1, 10), (2, 20), (3, 30)] {
            lease.on_round(number, Time(sent));
        }
        lease.forget_before(Time(20));
        lease.on_answered(1);
        assert_eq!(lease.from, None, "round 1 is too old");
        lease.on_answered(2);
        assert_eq!(lease.from, Some(Time(20)));
        lease.on_answered(2);
        assert_eq!(lease.from, Some(Time(20)));
        lease.give_up();
        lease.on_round(4, Time(40));
        lease.on_answered(4);
        assert_eq!(lease.from, Some(Time(20)));
        lease.check(4);
    }
}
