//! A shard's state for cross-shard transactions, which use two-phase commit (P16).
//!
//! The client's node is the coordinator, and stores nothing (`node-coordinator/src`). The primary
//! shard's log decides the transaction. The secondary shards prepare: they lock the transaction's
//! keys and compute the replies, but change nothing yet. The primary then executes its own part and
//! records the transaction as committed, which is the decision. Finally the secondaries receive the
//! request to commit their parts, or to abort.
//!
//! If the coordinator dies, *recovery* on another node asks the primary. The primary reports a
//! commit, or else records an abort.
//!
//! [`Transactions`] holds a shard's lock queue, and the shard's decisions as a primary. Both are
//! replicated: only entries change them, and snapshots and the state hash cover them. This module
//! only stores; `machine/groups.rs` and `machine/two_phase.rs` take the steps.

mod id;
mod lock_queue;
mod outcomes;
mod state;

pub(crate) use id::number;
pub use id::{TransactionId, WatchCheck};
pub(crate) use lock_queue::{LockQueue, LockSet, Prepared, QueuedGroup, ReplayContext, State};
pub(crate) use state::Transactions;

/// A cross-shard transaction in which a shard participates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The transaction's id.
    pub id: TransactionId,
    /// When this shard has prepared or committed, in milliseconds on its clock.
    pub since_ms: u64,
    /// The shard's role in the transaction.
    pub role: TransactionRole,
}

/// A shard's role in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionRole {
    /// A participant that holds locks. The shard with this number is the primary.
    Prepared(u32),
    /// The primary, which has committed; these shards may not know the decision yet.
    Committed(Vec<u32>),
}
