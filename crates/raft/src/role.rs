//! The four roles and the state specific to each [Raft Figure 4, Thesis §9.6].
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

/// Listens to a leader, or waits for one.
#[derive(Clone, Default)]
pub(crate) struct Follower {
    pub(crate) leader: Option<ReplicaId>,
    /// The time of the last contact with the leader. Reset to `None` when the leader's link breaks.
    pub(crate) heard_at: Option<Time>,
    /// The time of the last message from the leader's core, as opposed to its host.
    pub(crate) spoke_at: Time,
    /// The last time that the leader's link broke.
    pub(crate) broke_at: Time,
    /// The log matches the leader's up to this index, durable or not.
    pub(crate) agreed: Index,
    /// The leader's highest announcement for an early commit.
    pub(crate) announced: Index,
    /// The newest read round of the leader.
    pub(crate) round: u64,
    /// The reply to an append is waiting for more of the log to become durable.
    pub(crate) ack_owed: bool,
    /// The vote granted in this term is not yet durable, so the reply has not been sent.
    pub(crate) vote_owed: bool,
    /// A replica that lacks some of this follower's entries has asked for a pre-vote.
    pub(crate) is_needed: bool,
    pub(crate) reads: FollowerReads,
}

/// Asks whether an election could be won, without raising its term.
#[derive(Clone, Hash)]
pub(crate) struct PreCandidate {
    /// The replicas that granted a pre-vote, including this one.
    pub(crate) votes: Vec<ReplicaId>,
}

/// Asks for votes.
#[derive(Clone, Hash)]
pub(crate) struct Candidate {
    /// The replicas that granted their vote.
    pub(crate) votes: Vec<ReplicaId>,
    /// Whether the candidate's own vote is durable and the vote requests have been sent.
    pub(crate) asked: bool,
    /// The leader asked for this campaign.
    pub(crate) transfer: bool,
    /// Whether this is an inquiry: the candidate requests no votes, because its configuration may
    /// be in a damaged entry.
    pub(crate) inquires: bool,
}

/// Leads its term.
#[derive(Clone)]
pub(crate) struct Leader {
    /// The progress of all other members, ascending by id.
    pub(crate) progress: Vec<Progress>,
    /// The index of the no-op that opens the term.
    pub(crate) first_index: Index,
    pub(crate) heartbeat_deadline: Time,
    pub(crate) reads: Reads,
    pub(crate) announcements: Announcements,
    pub(crate) holders: Holders,
    /// The replicas that were or are being replaced because they lost their durable state.
    pub(crate) dead: Vec<ReplicaId>,
    /// The first index of each pending load.
    pub(crate) loads: Vec<Index>,
    /// A deferred log compaction.
    pub(crate) held: Option<Held>,
    pub(crate) change: Option<Change>,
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
    /// The progress of `id`, if it is a member.
    pub(crate) fn progress_mut(&mut self, id: ReplicaId) -> Option<&mut Progress> {
        self.progress.iter_mut().find(|progress| progress.id == id)
    }

    /// Applies `value` to the progress of `id`. Returns 0 for a non-member.
    pub(crate) fn value_of(&self, id: ReplicaId, value: impl Fn(&Progress) -> u64) -> u64 {
        self.progress.iter().find(|progress| progress.id == id).map_or(0, value)
    }
}
