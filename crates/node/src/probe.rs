//! Shows a simulator each shortcut at the moment of its use.
//!
//! A read index that is too low harms a client only if a write falls into the gap. The simulator
//! knows all commits, and so finds the fault at its first use. The probe is thread-local, like the
//! [rare branches](flotilla_kv::rare). A server installs none.

use std::cell::Cell;

use flotilla_kv::{Args, Machine, Origin};
use flotilla_raft::Index;
use flotilla_shard::ShardId;

/// Receives the steps of a node's replicas.
pub type Probe = fn(ShardId, Step<'_>);

thread_local! {
    static PROBE: Cell<Option<Probe>> = const { Cell::new(None) };
}

/// A step of a replica.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// The replica has applied an entry to this table.
    Applied(&'a Machine),
    /// The replica relies on this index to cover all commits before the read.
    ReadIndex(ReadId, Index),
    /// The replica has answered a read outside the log.
    Replied(Reply<'a>),
}

/// Identifies a read of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadId {
    /// The read with this number in the request queue of its origin.
    Queued(Origin, u64),
    /// A read that has just arrived at a lease holder.
    Leased,
}

/// The reply to a read, and all that the reply depends on.
#[derive(Clone, Copy, Debug)]
pub struct Reply<'a> {
    /// The read.
    pub read: ReadId,
    /// The command.
    pub args: Args<'a>,
    /// The command's slot.
    pub slot: u16,
    /// The shard's time, as the replica knows it.
    pub clock_ms: u64,
    /// The table that was read.
    pub table: &'a Machine,
    /// Whether the read has passed the leader's queues, in which it waits for locks and expiry.
    pub is_of_leader: bool,
    /// The reply in RESP3.
    pub bytes: &'a [u8],
}

/// Sets or removes this thread's probe.
pub fn install(probe: Option<Probe>) {
    PROBE.set(probe);
}

/// This thread's probe.
#[inline]
pub(crate) fn installed() -> Option<Probe> {
    PROBE.get()
}
