//! A leader denies leases to a follower that has stalled its commits (P37).
//!
//! A commit needs each lease holder's *receipt* for the entry. A follower's *request* for a lease
//! includes such a receipt.
//!
//! Commits wait for a silent holder until its lease has certainly ended. A follower that stutters
//! would get a new lease after each pause, and stop all writes in the next one. So a *stall* begins
//! a backoff, which doubles with each repeat. Meanwhile the follower's reads need the leader.
//!
//! The leader judges, since it sees a stall of any cause: the follower's process, host or link. A
//! stall counts only while a quorum has the entries, so a sick leader blames no follower.
//!
//! Safety does not depend on this module, which only withholds grants and shortens no wait.

use std::collections::BTreeMap;

use flotilla_node_base::facts::Facts;
use flotilla_node_base::health::monitor::Tick;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_io::Io;
use flotilla_raft::{Index, ReplicaId, Signal, SignalKind, Time};

use crate::replicas::Replicas;

/// A holder stalls if a commit waits this long for it. No single tick is as long.
const STALL_MICROS: u64 = 200_000;
/// The first backoff in lease durations. A stall lasts under three of them, and so takes less than
/// a tenth of the time.
const FIRST_BACKOFF_LEASES: u64 = 32;
/// The backoff doubles this many times, which makes five minutes by default.
const DOUBLINGS_MAX: u32 = 5;

/// A leader's record of the stalls in one shard.
#[derive(Debug, Default)]
pub(super) struct ReadLeaseBackoff {
    /// The commit index at which holders were awaited at the last tick, and for how long by then.
    wait: Option<(Index, u64)>,
    /// The last backoff of each voter.
    backoffs: BTreeMap<ReplicaId, Backoff>,
}

#[derive(Clone, Copy, Debug)]
struct Backoff {
    /// The follower's process. A crash stalls commits too, but the next process is not to blame.
    process: u64,
    /// The end of the backoff.
    until: Time,
    /// The number of times that the first backoff was doubled for this one.
    doublings: u32,
}

impl ReadLeaseBackoff {
    /// Turns the request of a follower in its backoff into the receipt that a request includes.
    pub(super) fn screen(&self, signal: Signal, now: Time) -> Signal {
        if signal.kind == SignalKind::Request && self.denies(signal.from, signal.stamp.start, now) {
            return Signal { kind: SignalKind::Receipt, ..signal };
        }
        signal
    }

    /// Records that holders are awaited at this tick, and returns for how long `commit` has stood.
    fn count_wait(&mut self, commit: Index, tick: Tick) -> u64 {
        let waited_micros = match self.wait {
            // The planned time leaves out a pause of the leader itself.
            Some((index, micros)) if index == commit => micros + tick.planned_micros,
            _ => 0,
        };
        self.wait = Some((commit, waited_micros));
        waited_micros
    }

    /// Begins a follower's backoff, and returns its length.
    fn begin(&mut self, id: ReplicaId, process: u64, lease_micros: u64, now: Time) -> u64 {
        let first_micros = FIRST_BACKOFF_LEASES * lease_micros;
        let longest_micros = first_micros << DOUBLINGS_MAX;
        let doublings = match self.last_of(id, process) {
            // After a calm time as long as the longest backoff, the follower starts over.
            Some(last) if now.since(last.until) < longest_micros => last.doublings + 1,
            _ => 0,
        };
        let doublings = doublings.min(DOUBLINGS_MAX);
        let micros = first_micros << doublings;
        self.backoffs.insert(id, Backoff { process, until: now + micros, doublings });
        micros
    }

    /// Whether this process of a follower is in its backoff.
    fn denies(&self, id: ReplicaId, process: u64, now: Time) -> bool {
        self.last_of(id, process).is_some_and(|backoff| now < backoff.until)
    }

    fn last_of(&self, id: ReplicaId, process: u64) -> Option<&Backoff> {
        self.backoffs.get(&id).filter(|backoff| backoff.process == process)
    }
}

/// Begins the backoff of each holder that stalls a shard led here. Runs at each health tick.
pub(super) fn watch_holders(
    facts: &Facts,
    io: &mut Io,
    replicas: &mut Replicas,
    tick: Tick,
    now: Time,
) {
    // A long value stalls any follower.
    if facts.cluster_settings.has_read_leases != Some(true) || io.grace_period.is_active(now) {
        return;
    }
    for replica in replicas.values_mut() {
        let awaited = replica.raft.awaited_holders();
        if awaited.is_empty() {
            replica.lease_backoff.wait = None;
            continue;
        }
        if replica.lease_backoff.count_wait(replica.raft.commit_index(), tick) < STALL_MICROS {
            continue;
        }
        let configuration = replica.raft.configuration();
        // Former members would stay here for ever.
        replica.lease_backoff.backoffs.retain(|id, _| configuration.is_voter(*id));
        for (id, stamp) in awaited {
            let Some(node) = replica.node_of(id) else { continue };
            // One stall spans several ticks.
            if replica.lease_backoff.denies(id, stamp.start, now) {
                continue;
            }
            let micros = replica.lease_backoff.begin(id, stamp.start, configuration.lease, now);
            let text = format!(
                "writes to shard {} wait for node {node}: denying that node a read lease for \
                     {} s, or until it restarts",
                replica.shard,
                micros.div_ceil(1_000_000)
            );
            io.log(LogLine::info(LogTopic::Health, text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: ReplicaId = ReplicaId(2);
    const LEASE_MICROS: u64 = 300_000;
    const SECOND: u64 = 1_000_000;

    #[test]
    fn backoff_doubles_up_to_a_limit_and_starts_over_after_calm() {
        let mut backoff = ReadLeaseBackoff::default();
        let mut now = Time(0);
        let seconds = [1, 1, 1, 1, 1, 1, 300, 310].map(|calm_seconds| {
            now = now + calm_seconds * SECOND;
            let micros = backoff.begin(FOLLOWER, 1, LEASE_MICROS, now);
            assert!(backoff.denies(FOLLOWER, 1, now + (micros - 1)));
            now = now + micros;
            assert!(!backoff.denies(FOLLOWER, 1, now));
            micros / SECOND
        });
        assert_eq!(seconds, [9, 19, 38, 76, 153, 307, 307, 9]);
    }

    #[test]
    fn restarted_follower_has_no_backoff() {
        let mut backoff = ReadLeaseBackoff::default();
        backoff.begin(FOLLOWER, 1, LEASE_MICROS, Time(0));
        assert!(!backoff.denies(FOLLOWER, 2, Time(1)));
    }

    #[test]
    fn holder_that_lets_commits_advance_does_not_stall() {
        let mut backoff = ReadLeaseBackoff::default();
        let tick = Tick { planned_micros: 100, ends_period: false };
        let waits = [1, 2, 2, 2, 3].map(|commit| backoff.count_wait(Index(commit), tick));
        assert_eq!(waits, [0, 0, 100, 200, 0]);
    }
}
