//! Shows a simulator each shortcut at the moment of its use.
//!
//! A *shortcut* is a way to answer without the full protocol, such as a read by a lease or a read
//! over several shards in one round. A fault in one rarely reaches a client: a read index that is
//! too low does harm only if a write falls into the gap. The simulator knows all commits, and so
//! finds the fault at its first use.
//!
//! The probe is thread-local, like the [rare branches](flotilla_kv::rare). A probe only observes,
//! and a server installs none.

use std::cell::Cell;

use flotilla_kv::scripts::Message;
use flotilla_kv::{Answers, Args, Machine, Origin};
use flotilla_raft::Index;
use flotilla_shard::{NodeId, ShardId};

/// Receives the steps of a node, each with its shard.
pub type Probe = fn(ShardId, Step<'_>);

thread_local! {
    static PROBE: Cell<Option<Probe>> = const { Cell::new(None) };
}

/// A step of a node.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// The replica has applied an entry with this payload to this table.
    Applied(&'a Machine, &'a [u8]),
    /// The entry at this index has executed these writes.
    Executed(Index, &'a Answers),
    /// The replica relies on this index to cover all commits before the read.
    ReadIndex(ReadId, Index),
    /// The replica has answered a read outside the log.
    Replied(Reply<'a>),
    /// The leader has answered a read at the barrier of a cut, which may yet prove invalid.
    RepliedAtCut(Reply<'a>),
    /// The node passes a shard's reply to a client.
    Delivered(Delivery),
    /// The read over several shards with this number begins, and needs this shard.
    ReadBegan(u64),
    /// The read with this number ends after one round, with this read version of the shard.
    ReadUnvalidated(u64, &'a [u8]),
    /// The node withholds a message from a peer without a subscriber. The step names the meta
    /// shard.
    Filtered(NodeId, &'a Message),
}

/// A reply on its way from a request queue to a client.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    /// The origin of the request queue.
    pub origin: Origin,
    /// The client's connection.
    pub conn: u64,
    /// The position of the command among those of its connection.
    pub place: u64,
    /// The answered request.
    pub request: RequestId,
}

/// Identifies a request within its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RequestId {
    /// The request for the log with this sequence number. Only one attempt can be in the log.
    Write(u64),
    /// The read with this number.
    Read(u64),
}

/// A blocked client, as the leader of a shard knows it.
#[derive(Clone, Copy, Debug)]
pub struct BlockedClient<'a> {
    /// The client's node.
    pub node: NodeId,
    /// A number that is unique within that node's process.
    pub number: u64,
    /// The client's command.
    pub args: Args<'a>,
    /// The number of the client's reservation, if the client has one.
    pub reservation: Option<u64>,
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
pub fn installed() -> Option<Probe> {
    PROBE.get()
}
