//! Pauses the commits of cross-shard transactions, so that a cut splits none (P40).
//!
//! Under a steady load, some transaction is always between its commit and its decisions. So a node
//! whose cut has split one asks all coordinators to keep their commits for a moment. Prepares,
//! decisions and all other writes go on.
//!
//! No result depends on a pause: each cut checks for itself that it splits nothing. A lost message
//! only costs time.
//!
//! Invariant: transactions don't starve. The pauses of several nodes that overlap are one *period*,
//! in which each node pauses once. After a period, no node pauses for three times its length.

use std::collections::BTreeMap;

use flotilla_node_base::facts::Facts;
use flotilla_node_io::transport::codec::Control;
use flotilla_node_requests::RequestKind;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use crate::{CoordinatorEnv, Outgoing};

/// A pause ends by itself after this time. Each pause that proves too short doubles the next one.
const PAUSE_MICROS_MIN: u64 = 100_000;
const DOUBLINGS_MAX: u32 = 4;
/// The time between two periods, as a multiple of the first one's length, and its upper limit.
const GAP_FACTOR: u64 = 3;
const GAP_MICROS_MAX: u64 = 500_000;

/// The pauses that this node knows of, and the commits that wait for their end.
#[derive(Debug, Default)]
pub(crate) struct CommitPause {
    /// The end of each node's pause.
    until: BTreeMap<NodeId, Time>,
    period_began_at: Time,
    /// Whether this node has paused in the present period.
    has_paused: bool,
    /// No period begins before this time.
    next_period_at: Time,
    /// The number of this node's pauses in a row that were too short.
    doublings: u32,
    /// At most one commit for each transaction in progress.
    commits: Vec<Commit>,
}

/// The requests by which a primary shard commits a transaction.
#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) primary: ShardId,
    /// The attempt's number.
    pub(crate) number: u64,
    pub(crate) requests: Vec<Outgoing>,
    pub(crate) deadline: Time,
}

impl CommitPause {
    /// Sends a commit, at once or at the end of the period.
    pub(crate) fn submit(&mut self, env: &mut CoordinatorEnv<'_>, commit: Commit) {
        if self.until.is_empty() {
            let Commit { primary, number, requests, deadline } = commit;
            env.submit(RequestKind::Write, primary, number, requests, deadline);
        } else {
            self.commits.push(commit);
        }
    }

    /// Pauses the commits of all nodes. Fails with the time at which to try again.
    pub(super) fn begin_own(&mut self, env: &mut CoordinatorEnv<'_>) -> Result<(), Time> {
        if self.until.is_empty() && env.facts.last_now.time < self.next_period_at {
            return Err(self.next_period_at);
        }
        if !self.until.is_empty() && self.has_paused {
            return Err(self.deadline());
        }
        self.tell_all(env, PAUSE_MICROS_MIN << self.doublings);
        self.has_paused = true;
        Ok(())
    }

    /// Ends this node's pause, which was long enough.
    pub(super) fn end_own(&mut self, env: &mut CoordinatorEnv<'_>) {
        self.doublings = self.doublings.saturating_sub(1);
        self.tell_all(env, 0);
    }

    /// Makes this node's next pause longer.
    pub(super) fn lengthen(&mut self) {
        self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
    }

    /// Records that a node's pause lasts for this time from now. With 0 the pause ends.
    pub(super) fn set(&mut self, env: &mut CoordinatorEnv<'_>, node: NodeId, micros: u64) {
        let now = env.facts.last_now.time;
        if self.until.is_empty() {
            // The pause has ended by itself, or its message was lost.
            if micros == 0 {
                return;
            }
            self.period_began_at = now;
            self.has_paused = false;
        }
        self.until.insert(node, now + micros.min(PAUSE_MICROS_MIN << DOUBLINGS_MAX));
        self.expire(env);
    }

    /// Ends the pauses whose time is over, and after the last one sends the commits.
    pub(super) fn expire(&mut self, env: &mut CoordinatorEnv<'_>) {
        let now = env.facts.last_now.time;
        if now < self.deadline() {
            return;
        }
        self.until.retain(|_, until| now < *until);
        if self.until.is_empty() {
            let gap_micros = GAP_FACTOR * now.since(self.period_began_at);
            self.next_period_at = now + gap_micros.min(GAP_MICROS_MAX);
            for commit in std::mem::take(&mut self.commits) {
                self.submit(env, commit);
            }
        }
    }

    fn tell_all(&mut self, env: &mut CoordinatorEnv<'_>, micros: u64) {
        let peers: Vec<NodeId> = env.io.peers.map.keys().copied().collect();
        for peer in peers {
            env.io.queue_control(peer, &Control::PauseCommits(micros));
        }
        self.set(env, env.facts.me, micros);
    }

    /// Whether this node's own pause is in force.
    pub(super) fn is_own(&self, facts: &Facts) -> bool {
        self.until.contains_key(&facts.me)
    }

    /// The time at which the next pause ends.
    #[inline]
    pub(super) fn deadline(&self) -> Time {
        self.until.values().copied().min().unwrap_or(Time::NEVER)
    }
}
