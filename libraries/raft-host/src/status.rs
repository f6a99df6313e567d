//! A replica's view of its group, for [`Replica::status`](crate::Replica::status). `host/report.rs`
//! fills it in.

/// The state of a replica at one point in time, and its view of the group. The view may be
/// outdated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// This replica's address.
    pub address: String,
    /// Whether this replica is a voter or a learner of a group.
    pub is_member: bool,
    /// The address of the leader, if one is known.
    pub leader: Option<String>,
    /// The current term.
    pub term: u64,
    /// The last entry of the log. An entry holds a batch of commands.
    pub last_index: u64,
    /// The last entry that is known to be committed.
    pub commit_index: u64,
    /// The last entry that the state machine has applied.
    pub applied_index: u64,
    /// The last entry that the newest snapshot covers; 0 without a snapshot.
    pub snapshot_index: u64,
    /// The members, this replica included. Before the group exists, these are its founders.
    pub members: Vec<Member>,
}

impl Status {
    /// Whether this replica leads the group, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.leader.as_ref() == Some(&self.address)
    }
}

/// One member in a [`Status`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member's address.
    pub address: String,
    /// Whether the member votes. A learner only receives the log.
    pub is_voter: bool,
    /// The last entry that is durable at the member. Only the leader knows this.
    pub matched_index: Option<u64>,
    /// The reason why the member can't do its work, if there is one.
    pub problem: Option<Problem>,
}

/// The reason why a member can't do its work.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum Problem {
    /// There is no link to the member. The text is the last error.
    #[error("is unreachable: {0}")]
    Unreachable(String),
    /// The member's disk is full.
    #[error("has a full disk")]
    DiskFull,
    /// The member waits for an intact copy of a damaged file. A replica knows this only of itself.
    #[error("is repairing a damaged file")]
    Repairing,
    /// The replica at this address runs on a new directory, and waits to be added again.
    #[error("runs on a new directory: call change_members to add it again")]
    NewDirectory,
    /// The replica at this address belongs to another group, or was given other founders.
    #[error("belongs to another group")]
    OtherGroup,
    /// The member's last [digest](crate::StateMachine::digest) differs from this replica's.
    #[error("has another state than this replica: the state machine is not deterministic")]
    Diverged,
}
