//! The messages between the replicas of one group.
//!
//! The network may lose, repeat, delay and reorder any message. `raft.rs` dispatches them by term
//! and role, and `codec.rs` has a wire format. `FetchEntries` and `FetchSnapshot` repair damaged
//! disks (`repair.rs`, `lost_state.rs`). `read.rs` explains the read round that each append
//! carries.

use alloc::vec::Vec;

use crate::{Entry, Index, ReplicaId, Term};

/// A message between two replicas of one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The sender's term. A pre-vote request carries the term that the sender would campaign in.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The bodies of messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// Asks whether the receiver would vote for the sender in `term` [Thesis §9.6].
    RequestPreVote {
        /// Index of the candidate's last entry.
        last_index: Index,
        /// Term of the candidate's last entry.
        last_term: Term,
    },
    /// The reply to [`Body::RequestPreVote`]. A grant carries the term of the request. A refusal
    /// carries the sender's own term, so that the pre-candidate learns it.
    PreVoteReply {
        /// Whether the sender would grant its vote.
        granted: bool,
    },
    /// Requests a vote [Raft §5.2].
    RequestVote {
        /// Index of the candidate's last entry.
        last_index: Index,
        /// Term of the candidate's last entry.
        last_term: Term,
        /// Whether a leader requested this election with TimeoutNow, or has itself stepped down to
        /// campaign again. If so, leader stickiness does not apply.
        transfer: bool,
    },
    /// The reply to [`Body::RequestVote`].
    VoteReply {
        /// Whether the vote was given.
        granted: bool,
    },
    /// Replicates entries [Raft §5.3]. An append without entries is a heartbeat.
    AppendEntries {
        /// The index of the entry before `entries`.
        prev_index: Index,
        /// The term of that entry.
        prev_term: Term,
        /// The leader's commit index.
        commit: Index,
        /// The leader's newest read round; 0 if it never started one in this term.
        round: u64,
        /// Contiguous from `prev_index + 1`; may be empty.
        entries: Vec<Entry>,
    },
    /// The reply to [`Body::AppendEntries`], and to a snapshot.
    AppendReply {
        /// The newest read round that the follower has received, or that of the rejected request.
        round: u64,
        /// The result of the append.
        outcome: AppendOutcome,
    },
    /// Start an election at once [Thesis §3.10].
    TimeoutNow,
    /// Requests entries whose payloads are damaged at the sender.
    FetchEntries {
        /// Index and term of each.
        places: Vec<(Index, Term)>,
    },
    /// Requests a snapshot because the sender has lost its state.
    FetchSnapshot {
        /// The minimum index that the snapshot must cover.
        at_least: Index,
    },
    /// The reply to [`Body::FetchEntries`].
    FetchedEntries {
        /// The requested entries that the sender has intact; ascending, not necessarily contiguous.
        entries: Vec<Entry>,
        /// The requested entries that the sender's log lacks. Reported only in a durable term, and
        /// only for a request of that term.
        missing: Vec<Index>,
    },
    /// Requests a read index for a follower's own reads [Thesis §6.4].
    ReadIndex {
        /// Identifies the follower's current run, to tell it from runs before a restart.
        nonce: u64,
        /// The request's sequence number. A follower has one request outstanding at a time.
        number: u64,
    },
    /// The reply to [`Body::ReadIndex`].
    ReadIndexReply {
        /// The request's nonce.
        nonce: u64,
        /// The request's number.
        number: u64,
        /// The commit index of a leader that still led after the request arrived.
        index: Index,
    },
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AppendOutcome {
    /// The follower's durable log matches the leader's up to `index`.
    Matched {
        /// The last index known to match.
        index: Index,
    },
    /// The follower's log has no entry at the request's `prev_index` with the term `prev_term`.
    Conflict {
        /// The request's `prev_index`.
        prev_index: Index,
        /// The highest index at which the logs may still match: the follower's last entry whose
        /// term is at most the request's `prev_term`.
        hint_index: Index,
        /// The term of the follower's entry at `hint_index`.
        hint_term: Term,
    },
}
