//! A replica's status, for operators and monitoring.
//!
//! A [`Status`] is a copy of one replica's own view, and may be outdated at once: a deposed leader
//! still reports itself as the leader. No rule of the protocol reads a status.

use alloc::vec::Vec;

use crate::progress::Flow;
use crate::raft::Raft;
use crate::role::Role;
use crate::{Index, ReplicaId, Term};

/// The status of a replica at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The replica's id.
    pub id: ReplicaId,
    /// The role in the current term.
    pub role: RoleName,
    /// Whether the replica is a voter. If not, it is a learner or absent from its own
    /// configuration.
    pub voter: bool,
    /// The current term.
    pub term: Term,
    /// The candidate that the replica voted for in this term.
    pub voted_for: Option<ReplicaId>,
    /// The leader of this term, if known.
    pub leader: Option<ReplicaId>,
    /// The commit index.
    pub commit: Index,
    /// The last index that the host reported as applied.
    pub applied: Index,
    /// The last entry of the log.
    pub last_index: Index,
    /// The log is durable up to here.
    pub durable_index: Index,
    /// The first entry in memory.
    pub first_index: Index,
    /// The index of the snapshot at which a recovered log would start.
    pub snapshot_index: Index,
    /// The index of a newer snapshot whose log compaction is deferred for lagging followers
    /// ([`crate::Config::max_held_bytes`]).
    pub held_index: Option<Index>,
    /// Bytes of entries that are not committed.
    pub uncommitted_bytes: u64,
    /// The number of writes requested and not yet durable.
    pub writes_in_flight: usize,
    /// The number of reads that wait for a read index.
    pub pending_reads: usize,
    /// On a leader: every other member, and a removed one until its removal is committed, ascending
    /// by id. Empty on other replicas.
    pub followers: Vec<FollowerStatus>,
}

/// The role's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RoleName {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for pre-votes.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Leads the current term.
    Leader,
}

/// A leader's view of one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    /// The follower's id.
    pub id: ReplicaId,
    /// The follower's durable log matches the leader's up to this index.
    pub matched: Index,
    /// The index of the next entry to send.
    pub next: Index,
    /// The replication state.
    pub state: FollowerState,
    /// Microseconds since the last contact with the follower; `None` if the follower has not
    /// replied in this term.
    pub silence: Option<u64>,
}

/// The state of replication to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerState {
    /// The leader sends one append at a time to find where the logs match.
    Probe,
    /// The leader pipelines appends, within the in-flight window.
    Replicate,
    /// The follower needs entries that the log no longer has, and gets a snapshot.
    Snapshot,
}

impl core::fmt::Debug for Raft {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Raft").field(&self.status()).finish()
    }
}

impl Raft {
    /// Returns the replica's current status.
    pub fn status(&self) -> Status {
        let pending_reads = match &self.role {
            Role::Follower(follower) => follower.reads.pending(),
            Role::PreCandidate(_) | Role::Candidate(_) => 0,
            Role::Leader(leader) => leader.reads.pending(),
        };
        Status {
            id: self.config.id,
            role: self.role.name(),
            voter: self.is_voter(),
            term: self.hard_state.term,
            voted_for: self.hard_state.voted_for,
            leader: self.leader(),
            commit: self.commit_index,
            applied: self.applied_index,
            last_index: self.log.last_index(),
            durable_index: self.log.durable_index(),
            first_index: self.log.base().next(),
            snapshot_index: self.log.snapshot().index,
            held_index: self.held_index(),
            uncommitted_bytes: self.log.bytes_above(self.commit_index),
            writes_in_flight: self.log.writes().in_flight(),
            pending_reads,
            followers: self.followers(),
        }
    }

    fn followers(&self) -> Vec<FollowerStatus> {
        let Role::Leader(leader) = &self.role else { return Vec::new() };
        let status = |progress: &crate::progress::Progress| FollowerStatus {
            id: progress.id,
            matched: progress.matched,
            next: progress.next,
            state: match progress.flow {
                Flow::Probe { .. } => FollowerState::Probe,
                Flow::Replicate { .. } => FollowerState::Replicate,
                Flow::Snapshot { .. } => FollowerState::Snapshot,
            },
            silence: progress.heard.then(|| self.now.since(progress.heard_at)),
        };
        leader.progress.iter().map(status).collect()
    }
}
