//! The four roles and the state specific to each [Raft Figure 4, Thesis §9.6].
//!
//! A change of role drops the old role's state, and so does a new term (`election.rs`). Nothing
//! here is durable. The comments name the module that owns a field's rules.
//!
//! A learner is a follower without a vote in the configuration. A learner never campaigns.

use alloc::vec::Vec;

use crate::early_commit::Announcements;
use crate::membership::Change;
use crate::progress::Progress;
use crate::read::{FollowerReads, Reads};
use crate::read_lease::Holders;
use crate::snapshot::Held;
use crate::transfer::Transfer;
use crate::{Index, ReplicaId, RoleName, Time};

/// A replica's role in its current term.
#[expect(clippy::large_enum_variant, reason = "a replica has one role, and a leader's is busy")]
#[derive(Clone)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

/// The state of a replica that follows a leader, or waits for one.
#[derive(Clone, Default)]
pub(crate) struct Follower {
    /// The leader of the current term, once known.
    pub(crate) leader: Option<ReplicaId>,
    /// The time of the last contact with the leader. Reset to `None` when the leader's link breaks.
    pub(crate) heard_at: Option<Time>,
    /// The time of the last append from the leader's core. A coalesced heartbeat or a part of a
    /// long message only shows that the leader's host is alive, and does not count here.
    pub(crate) spoke_at: Time,
    /// The last time that the leader's link broke.
    pub(crate) broke_at: Time,
    /// The log matches the leader's up to this index, durable or not.
    pub(crate) agreed: Index,
    /// The highest index that the leader has announced as durable on its own disk
    /// ([`crate::early_commit`]).
    pub(crate) announced: Index,
    /// The newest read round in the leader's appends, which each acknowledgement repeats
    /// ([`crate::read`]).
    pub(crate) round: u64,
    /// The reply to an append is waiting for more of the log to become durable.
    pub(crate) ack_owed: bool,
    /// The vote granted in this term is not yet durable, so the reply has not been sent.
    pub(crate) vote_owed: bool,
    /// A replica that lacks some of this follower's entries has asked for a pre-vote. This follower
    /// then campaigns even if its state machine is stalled.
    pub(crate) is_needed: bool,
    /// The reads that wait for a read index from the leader.
    pub(crate) reads: FollowerReads,
}

/// The state of a replica that asks whether it could win an election, without raising its term.
#[derive(Clone, Hash)]
pub(crate) struct PreCandidate {
    /// The replicas that granted a pre-vote, including this one.
    pub(crate) votes: Vec<ReplicaId>,
}

/// The state of a replica that has voted for itself in a new term.
#[derive(Clone, Hash)]
pub(crate) struct Candidate {
    /// The replicas that granted their vote. The candidate's own vote counts only once it is
    /// durable.
    pub(crate) votes: Vec<ReplicaId>,
    /// Whether the candidate's own vote is durable and the vote requests have been sent.
    pub(crate) asked: bool,
    /// Whether the last leader asked for this campaign, so that voters ignore leader stickiness.
    pub(crate) transfer: bool,
    /// Whether this is an inquiry, which requests no votes ([`crate::repair`]).
    pub(crate) inquires: bool,
}

/// The state of a leader, for one term.
#[derive(Clone)]
pub(crate) struct Leader {
    /// The progress of all other members, ascending by id. A removed member stays listed until its
    /// removal is committed.
    pub(crate) progress: Vec<Progress>,
    /// The index of the no-op that opens the term. The index is beyond the log while damaged
    /// entries keep the leader from appending the no-op.
    pub(crate) first_index: Index,
    /// The time of the next heartbeats and of the next check that a quorum still replies.
    pub(crate) heartbeat_deadline: Time,
    /// The reads that wait for a quorum to confirm the leadership, and the leader lease.
    pub(crate) reads: Reads,
    /// The followers that wait to commit by themselves ([`crate::early_commit`]).
    pub(crate) announcements: Announcements,
    /// The followers with a read lease, for which every commit must wait ([`crate::read_lease`]).
    pub(crate) holders: Holders,
    /// The replicas that were or are being replaced because they lost their durable state. The
    /// leader ignores their acknowledgements.
    pub(crate) dead: Vec<ReplicaId>,
    /// The first index of each pending read of entries from disk for a follower.
    pub(crate) loads: Vec<Index>,
    /// A log compaction that waits for lagging followers ([`crate::snapshot`]).
    pub(crate) held: Option<Held>,
    /// The requested membership change that is in progress.
    pub(crate) change: Option<Change>,
    /// The leadership transfer in progress. The leader refuses proposals meanwhile.
    pub(crate) transfer: Option<Transfer>,
}

impl Role {
    /// The name of the role.
    pub(crate) fn name(&self) -> RoleName {
        match self {
            Self::Follower(_) => RoleName::Follower,
            Self::PreCandidate(_) => RoleName::PreCandidate,
            Self::Candidate(_) => RoleName::Candidate,
            Self::Leader(_) => RoleName::Leader,
        }
    }
}

impl Leader {
    /// The progress of `id`; `None` if the leader does not track that replica.
    pub(crate) fn progress_mut(&mut self, id: ReplicaId) -> Option<&mut Progress> {
        self.progress.iter_mut().find(|progress| progress.id == id)
    }

    /// Applies `value` to the progress of `id`. Returns 0 for a replica that is not tracked, so
    /// that the replica adds nothing to a quorum.
    pub(crate) fn value_of(&self, id: ReplicaId, value: impl Fn(&Progress) -> u64) -> u64 {
        self.progress.iter().find(|progress| progress.id == id).map_or(0, value)
    }
}
