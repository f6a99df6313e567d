//! Deferred replication to followers outside the fastest quorum.
//!
//! A leader commits as soon as the first quorum replies. Every other follower still costs a packet,
//! a wake-up, a write and a reply per batch, on links, cores and disks that the quorum also needs.
//! The leader therefore sends those *deferred followers* all pending entries only once per
//! [`reserve_period`](crate::Config::reserve_period). All groups of a host do so at the same
//! instants, so they share one packet and one write on the follower's host.
//!
//! The *needed* followers, which form the quorum, are those that reply fastest. Among followers of
//! similar latency, the leader prefers the next id after its own, so the groups of a host choose
//! the same followers. If a needed follower lags, or if that follower or the leader's own disk
//! takes [`PATIENCE`] times as long as usual, the leader sends the deferred followers all entries
//! immediately. Deferral stays off until the delay is over.
//!
//! Heartbeats and read rounds go to all followers: they need no disk, and the first reply counts.
//!
//! `Differs:` [Raft §5.3] sends each entry to all followers in parallel. Safety does not depend on
//! that, since messages may be delayed or lost anyway.
//!
//! Invariants: the leader and the followers that are not deferred form a quorum of each half of the
//! configuration. The leader defers entries only for a follower whose last send reached the end of
//! the log, and never for longer than one period.
//!
//! `sending.rs` asks for this decision at each send. A follower's *pace* is its smoothed append
//! latency, and its *merit* ranks it for the quorum.

use alloc::vec::Vec;

use crate::log::Log;
use crate::progress::{Flow, Progress};
use crate::raft::Raft;
use crate::role::{Leader, Role};
use crate::{Config, Configuration, Effect, ReplicaId, Time, quorum};

/// A follower is late after this multiple of its usual latency.
const PATIENCE: u64 = 4;
/// All latencies below this count as equally fast, µs.
const PACE_MIN: u64 = 250;

/// Decides which followers are deferred. The decision is computed anew for each use.
pub(crate) struct DeferredFollowers {
    me: ReplicaId,
    /// The time between two sends to a deferred follower, µs; 0 turns deferral off.
    period: u64,
    /// The latency of the fastest voter, µs.
    fastest: u64,
    /// A follower with less merit is not needed. With 0, all followers are needed.
    least_merit: u64,
    /// The time at which a needed replica becomes late and deferral stops: `Time(0)` if deferral is
    /// off already, and [`Time::NEVER`] if no needed replica owes a reply or a write.
    steps_in_at: Time,
    now: Time,
}

impl DeferredFollowers {
    /// Chooses this leader's deferred followers by their latencies.
    pub(crate) fn of(
        config: &Config,
        configuration: &Configuration,
        leader: &Leader,
        log: &Log,
        now: Time,
    ) -> Self {
        let me = config.id;
        let period = config.reserve_period;
        let mut deferred =
            Self { me, period, fastest: PACE_MIN, least_merit: 0, steps_in_at: Time::NEVER, now };
        if period > 0 {
            // In the usual group both followers vote, and a commit needs the better one.
            let is_group_of_three = (leader.progress.len(), configuration.voters.len()) == (2, 3)
                && !configuration.is_joint();
            let voters = || {
                leader
                    .progress
                    .iter()
                    .filter(|known| is_group_of_three || configuration.is_voter(known.id))
            };
            let fastest = voters().map(|known| known.pace).min().unwrap_or_default();
            deferred.fastest = fastest.max(PACE_MIN);
            deferred.least_merit = if is_group_of_three {
                deferred.merit(&leader.progress[0]).max(deferred.merit(&leader.progress[1]))
            } else {
                // The merit that a quorum reaches, with the leader as its best member.
                quorum::reached(configuration, |id| {
                    if id == me {
                        u64::MAX
                    } else {
                        leader.value_of(id, |known| deferred.merit(known))
                    }
                })
            };
            let needed = voters().filter(|known| deferred.is_needed(known));
            let disk_late_at =
                log.writes().waiting_since().map(|since| since + PATIENCE * deferred.fastest);
            let late = needed.map(late_at).chain(disk_late_at).min();
            // The target of a leadership transfer needs the whole log at once.
            let is_transferring = leader.transfer.is_some();
            deferred.steps_in_at =
                if is_transferring { Time(0) } else { late.unwrap_or(Time::NEVER) };
        }
        deferred
    }

    /// Whether the leader defers entries for this follower: no needed replica is late, the
    /// follower's last send reached the end of the log, and the quorum does not need the follower.
    pub(crate) fn holds_back(&self, progress: &Progress) -> bool {
        self.now < self.steps_in_at
            && matches!(progress.flow, Flow::Replicate { .. })
            && progress.had_all
            && !self.is_needed(progress)
    }

    fn is_needed(&self, progress: &Progress) -> bool {
        self.merit(progress) >= self.least_merit
    }

    /// The time at which this follower is sent its deferred entries. A follower that has become
    /// needed gets them at once, which is `Time(0)`.
    fn due_at(&self, progress: &Progress) -> Time {
        match progress.owed_at {
            None => Time::NEVER,
            Some(_) if self.is_needed(progress) => Time(0),
            Some(turn) => turn.min(self.steps_in_at),
        }
    }

    /// The next time at which all deferred entries are sent.
    pub(crate) fn next_turn(&self) -> Time {
        self.now.next_turn(self.period)
    }

    /// Ranks a follower for the quorum. The rank drops with each doubling of latency. Ties go to
    /// the follower whose id comes next after the leader's.
    fn merit(&self, progress: &Progress) -> u64 {
        // A follower that is probed, or waits for a snapshot, can't help a commit.
        let Flow::Replicate { .. } = progress.flow else { return 0 };
        let slowdown = progress.pace.max(self.fastest) / self.fastest;
        let distance = progress.id.0.wrapping_sub(self.me.0) & LOW_BITS;
        // The high bits rank by latency, and the low bits break ties.
        u64::from(slowdown.leading_zeros()) << LOW_BITS.count_ones() | (LOW_BITS - distance)
    }
}

/// The bits of an id that break ties.
const LOW_BITS: u64 = 0xffff;

/// The time at which this needed follower's reply becomes late. A follower that could not be sent
/// the whole log is late already.
fn late_at(progress: &Progress) -> Time {
    match &progress.flow {
        Flow::Replicate { in_flight, .. } if progress.had_all => in_flight
            .front()
            .map_or(Time::NEVER, |oldest| oldest.at + PATIENCE * progress.pace.max(PACE_MIN)),
        _ => Time(0),
    }
}

impl Raft {
    /// Changes [`Config::reserve_period`], for a host that learns where its peers run. A period
    /// above the heartbeat interval counts as that interval.
    pub fn set_reserve_period(&mut self, micros: u64) {
        self.config.reserve_period = micros.min(self.config.heartbeat_interval);
        self.due = self.next_due();
    }

    /// Sends the deferred entries to their followers, if they are due.
    pub(crate) fn send_to_deferred(&mut self, effects: &mut Vec<Effect>) {
        if self.now < self.deferral_deadline() {
            return;
        }
        let Some((sender, leader)) = self.sender() else { return };
        let Leader { progress, loads, .. } = leader;
        for progress in progress.iter_mut().filter(|known| known.owed_at.is_some()) {
            sender.send_appends_now(progress, loads, effects);
        }
    }

    /// The time at which deferred entries are next due.
    pub(crate) fn deferral_deadline(&self) -> Time {
        let Role::Leader(leader) = &self.role else { return Time::NEVER };
        if leader.progress.iter().all(|known| known.owed_at.is_none()) {
            return Time::NEVER;
        }
        let deferred = self.deferred_followers(leader);
        let due = leader.progress.iter().map(|known| deferred.due_at(known)).min();
        // Never return a past time: a host measures its own lag against its deadlines.
        due.unwrap_or(Time::NEVER).max(self.now)
    }

    /// Chooses the followers that this leader defers now.
    pub(crate) fn deferred_followers(&self, leader: &Leader) -> DeferredFollowers {
        let configuration = self.configurations.current();
        DeferredFollowers::of(&self.config, configuration, leader, &self.log, self.now)
    }
}
