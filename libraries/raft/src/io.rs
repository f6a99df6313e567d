//! The inputs and effects of a replica: the host's side of [`crate::Raft::step`].
//!
//! The *host* is the program that embeds the replica, and the *core* is the replica's state
//! machine. The host chooses a [`RequestId`] for each request, and the core answers with an effect
//! that carries this id. `guide.md` explains the inputs in the order in which a host needs them,
//! and lists the duties on which safety rests.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::{
    Entry, Index, Message, Payload, ReplicaId, RequestId, SnapshotMeta, Term, Time, Write, WriteSeq,
};

/// An event that the host passes to a [`crate::Raft`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The deadline has passed. An early or late wake-up is harmless.
    Wake,
    /// A message from another replica of the group.
    Message(Message),
    /// Appends a payload to the log. Answered in the same step by [`Effect::Proposed`] or
    /// [`Effect::Refuse`].
    Propose {
        /// The request id, returned in the answer.
        id: RequestId,
        /// The payload to append.
        payload: Payload,
    },
    /// Appends these payloads in order, as far as the limits allow. The batch shares one write and
    /// one message per follower. Each payload is answered like a separate [`Input::Propose`].
    ProposeBatch {
        /// The payloads to append, each with the request id for its answer.
        proposals: Vec<(RequestId, Payload)>,
    },
    /// Requests an index at which a linearizable read may be served. A follower asks its leader.
    /// Answered by [`Effect::ReadReady`] or [`Effect::Refuse`], possibly in a later step.
    Read {
        /// The request id, returned in the answer.
        id: RequestId,
    },
    /// The write with this sequence number is durable, and so are all earlier writes.
    Written(WriteSeq),
    /// The host has applied all entries up to this index.
    Applied(Index),
    /// The host has taken a durable snapshot, at or below the applied index. `meta` is the value
    /// that [`crate::Raft::snapshot_meta`] returned when the snapshot began.
    Compact {
        /// The snapshot's metadata.
        meta: Box<SnapshotMeta>,
    },
    /// A received snapshot is durable on this replica's disk and can be restored. The sender is the
    /// leader, or any replica for a repair snapshot ([`Term::is_of_repair`]).
    SnapshotReceived {
        /// The sender.
        from: ReplicaId,
        /// The term in [`Effect::SendSnapshot`].
        term: Term,
        /// The snapshot's metadata.
        meta: Box<SnapshotMeta>,
    },
    /// The transfer that [`Effect::SendSnapshot`] requested has succeeded or failed.
    SnapshotSent {
        /// The receiver.
        to: ReplicaId,
        /// The index of the snapshot sent, if it is now durable at the receiver.
        delivered: Option<Index>,
    },
    /// Changes the membership to these voters and learners, from any current ones. The core adds
    /// each new voter as a learner, lets it catch up, and then goes through a joint configuration.
    /// Answered by [`Effect::Completed`] or [`Effect::Refuse`]. After a refusal or no answer, the
    /// host may repeat the call on the current leader.
    ChangeMembership {
        /// The request id, returned in the answer.
        id: RequestId,
        /// The voters, in any order; not empty.
        voters: Vec<ReplicaId>,
        /// The learners, in any order; none of them a voter.
        learners: Vec<ReplicaId>,
    },
    /// Transfers the leadership to the voter `to`. The leader refuses proposals with
    /// [`Refusal::Busy`] until the transfer completes or is aborted, after about one election
    /// timeout. Answered by [`Effect::Completed`] or [`Effect::Refuse`].
    TransferLeadership {
        /// The request id, returned in the answer.
        id: RequestId,
        /// The next leader.
        to: ReplicaId,
    },
    /// Replaces a member that has lost its durable state, and so can never return, with a new
    /// member. This is a membership change during which the leader immediately stops counting the
    /// dead member. Answered like [`Input::ChangeMembership`].
    ReplaceReplica {
        /// The request id, returned in the answer.
        id: RequestId,
        /// The member to remove.
        dead: ReplicaId,
        /// The replacement.
        by: ReplicaId,
    },
    /// The host found the payloads of these entries damaged on disk while the replica was running.
    /// The core returns those still in memory in an [`Effect::Repair`]. The core fetches an entry
    /// from other replicas if the entry still has to be applied and only the disk had its payload.
    /// The next snapshot covers the remaining ones, which the host already has for applying.
    Damaged {
        /// The indexes of the damaged entries.
        indexes: Vec<Index>,
    },
    /// The host has recovered payloads listed in [`crate::Recovered::damaged`] and has them on
    /// disk.
    Repaired {
        /// The intact entries.
        entries: Vec<Entry>,
    },
    /// The snapshot at the start of the log is unreadable, so the host has no state to apply
    /// entries to. The replica still has its term, vote and log, so it keeps voting and
    /// acknowledging. The replica emits no entries to apply until another snapshot arrives with
    /// [`Effect::Restore`]. Entries emitted since the unreadable snapshot count as not applied.
    ///
    /// A host may also report a state that it has dropped. The core then asks for the entries that
    /// have left its memory with [`Effect::Load`]. A leader calls [`crate::Raft::resign`] first.
    /// A host that has the state and finds the file damaged takes a new snapshot instead.
    StateLost,
    /// The snapshot reported as lost was readable after all. The host has the state at its index.
    StateFound,
    /// Sets the duration of leases. With leader leases, voters promise not to vote for another
    /// replica for this long, so the leader can serve reads locally. After
    /// [`crate::Raft::enable_read_leases`], this is the duration of read leases instead. Answered
    /// like [`Input::ChangeMembership`].
    SetLease {
        /// The request id, returned in the answer.
        id: RequestId,
        /// The duration, µs; at most the election timeout. 0 disables leases.
        lease: u64,
    },
    /// A coalesced heartbeat ([`crate::host`]) claims that `from` leads `term` and that this
    /// replica has the leader's entire log.
    Claim {
        /// The leader.
        from: ReplicaId,
        /// The leader's term.
        term: Term,
        /// The leader's commit index.
        commit: Index,
    },
    /// The follower `peer` rejected this leader's claim in a coalesced heartbeat.
    ClaimRefused {
        /// The follower.
        peer: ReplicaId,
    },
    /// A heartbeat or reply from the host of `peer` made or accepted a claim in the current term
    /// ([`crate::host::Heartbeats::contacts`]).
    Contact {
        /// The replica that was heard from.
        peer: ReplicaId,
        /// The time of the contact.
        at: Time,
    },
    /// Part of a long message from this peer has arrived, so the peer is alive although its other
    /// messages are queued behind the long one. Meant for hosts with in-order transports. One
    /// report per heartbeat interval is enough.
    Arriving(ReplicaId),
    /// The entries that [`Effect::Load`] requested.
    Loaded {
        /// The first index requested.
        from: Index,
        /// At least one contiguous entry, starting at `from`. Empty if the log no longer has them.
        entries: Vec<Entry>,
    },
    /// The link to this peer's node is up.
    PeerAlive(ReplicaId),
    /// The link to this peer's node broke, a hint that the peer may be dead.
    PeerGone(ReplicaId),
}

/// An action that a [`crate::Raft`] asks its host to carry out. Order matters within three streams:
/// `Write`s; `Apply`, `Restore`, `ReadReady`, `Proposed`; `Send`s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make this durable, then report [`Input::Written`].
    Write(Write),
    /// Send this message now. No pending write has to complete first.
    Send(Message),
    /// These entries are committed: apply them in order, then report [`Input::Applied`].
    Apply {
        /// Contiguous, not empty.
        entries: Vec<Entry>,
    },
    /// The proposal `id` was appended at this index and term. A later `Apply` shows whether it
    /// committed.
    Proposed {
        /// The id of the request.
        id: RequestId,
        /// The index of the entry.
        index: Index,
        /// The term of the entry.
        term: Term,
    },
    /// The membership change or leadership transfer `id` is complete: the new configuration is
    /// committed, or the leader has stepped down in favour of the named target.
    Completed {
        /// The id of the request.
        id: RequestId,
    },
    /// The read `id` may be served once `index` is applied.
    ReadReady {
        /// The id of the request.
        id: RequestId,
        /// The read index.
        index: Index,
        /// Whether the read relies on the leader lease. If so, the result is valid only if
        /// [`crate::Raft::lease_until`] is still in the future after the host has read the value.
        /// Otherwise the host must request the read again.
        by_lease: bool,
    },
    /// The proposal or read `id` was refused and will not be carried out.
    Refuse {
        /// The id of the request.
        id: RequestId,
        /// The reason for the refusal.
        reason: Refusal,
    },
    /// Send the newest durable snapshot to the replica `to`, together with `term` and this
    /// replica's id, then report [`Input::SnapshotSent`]. The snapshot's index must be at least
    /// `at_least`. If a replica that lost its state needs a snapshot that does not exist yet, take
    /// one; that replica will ask again.
    SendSnapshot {
        /// A lagging follower, or any replica whose log is damaged.
        to: ReplicaId,
        /// The index before the first entry that the log can serve.
        at_least: Index,
        /// The sender's term. For a repair snapshot, which non-leaders also send, the term carries
        /// a flag ([`Term::is_of_repair`]). Pass it to the receiver's core unchanged.
        term: Term,
    },
    /// Overwrite the damaged payloads of these entries in the log on disk. No index or term
    /// changes, so the core does not wait for this write.
    Repair {
        /// Ascending, not necessarily contiguous.
        entries: Vec<Entry>,
    },
    /// Read entries that were evicted from memory ([`crate::Config::max_window_bytes`]) from the
    /// log on disk. They are durable and above the snapshot, so the disk has them. Answer with
    /// [`Input::Loaded`]. The core keeps running meanwhile.
    Load {
        /// The first entry wanted.
        from: Index,
        /// About how many bytes of entries to read; at least one entry.
        bytes: usize,
    },
    /// Replace the applied state with this snapshot, which is already durable on this replica.
    /// Reads must wait until the snapshot is loaded. No `Applied` report is needed.
    Restore(Box<SnapshotMeta>),
    /// A notification for operators or request routing.
    Note(Note),
}

/// The reason why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This replica is not the leader, or is no longer. The next leader may finish an operation
    /// that this replica had started.
    NotLeader,
    /// Too much of the log is uncommitted or not yet durable, a leadership transfer is in progress,
    /// or a new leader must first repair its log. Retry later.
    Busy,
    /// The leader has not yet committed an entry of its term, or another membership change or
    /// transfer is in progress. Retry later.
    NotYet,
    /// The request is invalid: it names no voter, names a learner as a voter, transfers the
    /// leadership to a non-voter, replaces the leader or a non-member, or sets a lease above the
    /// election timeout.
    Invalid,
    /// A new member's id is not higher than the ids of all current and former members.
    IdUsed,
    /// A prospective voter or leader does not keep up with the log. New members remain learners, so
    /// the host can repeat the call.
    NotCaughtUp,
    /// The target of the leadership transfer did not take over in time, or is no longer a voter.
    Aborted,
}

/// The part of the host that stalled and caused a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// Writes to the log.
    Log,
    /// The state machine.
    Apply,
}

/// A change of role or leader, reported once per change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// This replica now leads `term`.
    BecameLeader {
        /// The leader's term.
        term: Term,
        /// Whether the previous leader transferred the leadership to this replica.
        was_handed: bool,
    },
    /// This replica no longer leads `term`. Pending proposals of that term may or may not commit.
    /// Every pending read is refused.
    SteppedDown {
        /// The term that this replica led.
        term: Term,
    },
    /// This leader is transferring its leadership because its host has stalled.
    Stalled {
        /// The part that stalled.
        what: Stall,
    },
    /// The known leader has changed, or no leader is known any more.
    LeaderChanged {
        /// The current term.
        term: Term,
        /// The leader of that term, if known.
        leader: Option<ReplicaId>,
    },
}
