//! A replica's view of its group, for [`Replica::status`](crate::Replica::status) and the
//! watches. `host/report.rs` fills it in.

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
    /// The last entry that the newest snapshot covers; 0 without a snapshot. With a
    /// [`DiskMachine`](crate::DiskMachine), that machine's own files usually serve as the snapshot.
    pub snapshot_index: u64,
    /// The members, this replica included. Before the group exists, these are its founders.
    pub members: Vec<Member>,
    /// The size of the log's entries above `snapshot_index`, without their padding on disk.
    pub log_bytes: u64,
    /// The snapshots that this replica is sending or receiving.
    pub transfers: Vec<Transfer>,
    /// The totals since this replica's start.
    pub counters: Counters,
}

impl Status {
    /// Whether this replica leads the group, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.leader.as_ref() == Some(&self.address)
    }
}

/// The leader of one term, for [`Replica::watch_leader`](crate::Replica::watch_leader).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's address.
    pub address: String,
    /// The leader's term. Each later leader has a higher term, so it can serve as a fencing token.
    pub term: u64,
    /// Whether the leader is this replica.
    pub is_local: bool,
}

impl Leader {
    pub(crate) fn of(status: &Status) -> Option<Self> {
        let address = status.leader.clone()?;
        Some(Self { address, term: status.term, is_local: status.is_leader() })
    }
}

/// The progress of a snapshot on its way to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transfer {
    /// The receiver's address, which may be this replica's.
    pub to: String,
    /// The last entry that the snapshot covers.
    pub index: u64,
    /// The bytes that the receiver has stored.
    pub stored_bytes: u64,
    /// The size of the snapshot's file.
    pub total_bytes: u64,
}

/// The totals of one replica since its start, for metrics. Each only rises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// The commands that this replica's callers have proposed, whatever their results.
    pub proposals: u64,
    /// The reads of this replica's callers, whatever their results.
    pub reads: u64,
    /// The elections in which this replica has run. A lost pre-vote does not count.
    pub elections: u64,
    /// The times that this replica has found a leader, or has become one.
    pub leader_changes: u64,
    /// The durable writes to the log. Each takes one sync.
    pub log_writes: u64,
    /// The bytes of those writes, with their padding.
    pub log_written_bytes: u64,
    /// The snapshots that this replica has written of its own state. A machine on disk also counts
    /// each sync after which the log drops entries.
    pub snapshots_taken: u64,
    /// The snapshots that this replica has delivered to other members.
    pub snapshots_sent: u64,
    /// The snapshots that this replica has received from other members.
    pub snapshots_received: u64,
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
    #[error("runs on a new directory: call add_voter or add_learner to add it again")]
    NewDirectory,
    /// The replica at this address belongs to another group, or was given other founders.
    #[error("belongs to another group")]
    OtherGroup,
    /// The member's last [digest](crate::StateMachine::digest) differs from this replica's.
    #[error("has another state than this replica: the state machine is not deterministic")]
    Diverged,
    /// A peer has told this replica of its removal, which its own log lacks.
    #[error("was removed: stop it, and delete its directory")]
    Removed,
}
