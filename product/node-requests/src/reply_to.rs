//! The destination of a request's reply.
//!
//! A request carries its [`ReplyTo`] while it waits in its queue; the shard never sees that value.
//! With the reply or the failure, `node/replies.rs` passes the value to the one part
//! of the node that owns the variant. The owner may have ended its work by then, and ignores the
//! reply.
//!
//! `place` is the number of a command's reply slot.

use flotilla_node_base::event::ConnId;

/// The owner of a request, and the purpose for which that owner has sent the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyTo {
    /// A client's command that is one request, and its reply slot.
    Client {
        /// The client's connection.
        conn: ConnId,
        /// The reply slot.
        place: u64,
    },
    /// One part of a client's command over several slots or shards. `gather` numbers the command.
    Part {
        /// The client's connection.
        conn: ConnId,
        /// The command's number.
        gather: u64,
        /// The part's index.
        part: usize,
    },
    /// The coordinator's work with this number.
    Coordinator {
        /// The owner's number.
        number: u64,
        /// What was asked.
        request: CoordinatorRequest,
    },
    /// The blocked client with this number.
    Blocked {
        /// The owner's number.
        number: u64,
        /// What was asked.
        request: BlockedRequest,
    },
    /// The part with this index of a run of a client's scripts in their shard.
    Script {
        /// The client's connection.
        conn: ConnId,
        /// The run's number.
        run: u64,
        /// The part's index.
        part: usize,
    },
    /// The present round of a client's search.
    Search {
        /// The client's connection.
        conn: ConnId,
    },
    /// The drop of all search indexes, which ends the client's flush with this reply slot.
    Flush {
        /// The client's connection.
        conn: ConnId,
        /// The reply slot.
        place: u64,
    },
    /// A read of the metadata's version, with its number.
    Metadata {
        /// The owner's number.
        number: u64,
        /// Why the version is read.
        purpose: VersionRead,
    },
    /// The change of users with this number.
    Users {
        /// The owner's number.
        number: u64,
    },
    /// The transfer to the reader of changes with this connection.
    Feed {
        /// The reader's connection.
        replica: ConnId,
        /// What was asked.
        request: FeedRequest,
    },
    /// The round that makes the next tick of the stream of changes.
    Ticker,
    /// A read of the slot map, after a shard has refused a request.
    Map,
    /// The request with this number of the planner of keys.
    Planner {
        /// The owner's number.
        number: u64,
    },
    /// This node's check of the shard's quorum.
    QuorumCheck,
}

/// A request of the coordinator of commands over several shards; `node-coordinator/lib.rs` has the
/// terms (P16).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoordinatorRequest {
    /// `HOLD`: the shard locks the keys of the queries that follow, and lends their values.
    Borrow,
    /// `HOLD`: a secondary shard locks the keys of the commands that follow, and prepares.
    Prepare,
    /// `RUN`: the primary shard executes the commands that follow, and so commits.
    Commit,
    /// The transaction's command with this index.
    Command(u32),
    /// The keyspace events of a prepare.
    Events,
    /// The first query about the borrowed key with this index, such as `DUMP`.
    KeyValue(u32),
    /// The second query about the borrowed key with this index, such as `PEXPIRETIME`.
    KeyDetail(u32),
    /// `HOLD`: the shard locks the keys of a call that runs in its home.
    Lend,
    /// The request for the values of the call's group of keys with this index.
    Loan(u32),
    /// The call itself, whose entry in the home commits.
    Compute,
    /// A request of the second phase.
    Decision,
    /// A request of the second phase, with which a leader ends a transaction in its own shard.
    Recovery,
    /// A read that finds out whether the shard is within reach.
    Reachability,
    /// The command with this index of an optimistic read.
    Read(u32),
    /// The read version with this index of an optimistic read.
    Mark(u32),
    /// The parts of several cross-shard reads for one shard.
    ReadBatch,
    /// The request for a shard's barrier in a cut (P40).
    CutBegin,
    /// A read at that barrier.
    CutRead {
        /// Whether the node had room for a long reply when it sent the read.
        has_room: bool,
    },
    /// The release of that barrier.
    CutEnd,
    /// A shard's share of a `SCAN` page.
    ScanPage,
    /// A read of an exclusive computation.
    LockedRead,
    /// A step of a move of keys.
    Transfer,
    /// A request whose reply nobody needs.
    Ignored,
}

/// A request on behalf of a Redis replica or an archiver, which reads the stream of changes (P38).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedRequest {
    /// A read of the stored position.
    Reader,
    /// A read of a copy or of effects.
    Page,
    /// A write of the position.
    Position,
}

/// A request for a blocked client (P17).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockedRequest {
    /// The blocking command itself.
    Attempt,
    /// A read of the type of an awaited key.
    Probe,
    /// A read of the `$` stream id with this index.
    StreamEnd(u32),
}

/// The purpose of a read of the metadata's version (P19).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionRead {
    /// A starting node loads the metadata up to this version.
    Startup,
    /// The version includes a client's committed change.
    Change,
    /// The read only makes that of [`Self::Change`] wait for the meta shard's locks.
    Locks,
    /// A client loads a script or library that the node already has.
    Reload,
    /// The read carries the commit index to the followers before the next heartbeat.
    Commit,
}

impl ReplyTo {
    /// A 7-bit hash of the client or transaction. When a request has to wait, the shard uses the
    /// hash to keep that client's requests in order. Several clients share each value.
    #[inline]
    pub(crate) fn sender(self) -> u8 {
        let number = match self {
            Self::Client { conn, .. }
            | Self::Part { conn, .. }
            | Self::Script { conn, .. }
            | Self::Search { conn }
            | Self::Flush { conn, .. } => conn.0,
            Self::Coordinator { number, .. }
            | Self::Blocked { number, .. }
            | Self::Metadata { number, .. }
            | Self::Users { number } => number,
            Self::Feed { .. }
            | Self::Ticker
            | Self::Map
            | Self::Planner { .. }
            | Self::QuorumCheck => 0,
        };
        // The formats of entries and packets have seven bits for the sender.
        number as u8 & 0x7f
    }

    /// Whether the node may give up or postpone the request while its owner waits for the reply.
    ///
    /// A client's command may fail or wait. Blocked clients wait anyway. The node's work must go
    /// on, above all the requests that release locks or run under locks.
    pub(super) fn may_fail_or_postpone(self) -> bool {
        use CoordinatorRequest::{Decision, Ignored, LockedRead, Recovery, Transfer};
        match self {
            Self::Coordinator { request, .. } => {
                !matches!(request, Decision | Ignored | LockedRead | Recovery | Transfer)
            }
            _ => self.conn() != ConnId::NOBODY,
        }
    }

    /// Whether a long reply may wait for room. A cut must not, since it holds the shards' writes.
    pub(super) fn may_wait_for_room(self) -> bool {
        use CoordinatorRequest::{CutBegin, CutEnd, CutRead};
        match self {
            Self::Coordinator {
                request: CutBegin | CutEnd | CutRead { has_room: true }, ..
            } => false,
            _ => self.may_fail_or_postpone(),
        }
    }

    /// The client's connection, or `ConnId::NOBODY` for this node's own requests.
    #[inline]
    pub fn conn(self) -> ConnId {
        match self {
            Self::Client { conn, .. }
            | Self::Part { conn, .. }
            | Self::Script { conn, .. }
            | Self::Search { conn }
            | Self::Flush { conn, .. } => conn,
            _ => ConnId::NOBODY,
        }
    }
}
