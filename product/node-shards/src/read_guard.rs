//! The guard of all reads that bypass the leader's queues: follower reads (P6), leased reads (P37).
//!
//! The caller proves that a replica's table has all committed writes of the keys. That is not
//! enough, because the leader also delays reads for locks, blocked clients and expiry. A guarded
//! read never waits. Wherever the leader might wait or know better, the guard refuses, and the
//! caller sends the read to the leader. A refusal is therefore always safe.
//!
//! | step | when | refuses |
//! |---|---|---|
//! | [`ReadGuard::new`] | once for a table | a shard with locks |
//! | [`ReadGuard::check_blocked_clients`] | before each read | elements that may be reserved |
//! | [`ReadGuard::read`] | for each read | expiring keys, too much work, moved slots, errors |

use flotilla_kv::command::{Family, Spec, entry_of};
use flotilla_kv::{Args, Expiring, Machine, ReadOutcome};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::probe;
use flotilla_node_base::probe::{ReadId, Reply, Step};
use flotilla_raft::Index;
use flotilla_shard::ShardId;

use crate::replica::offload::ENTRY_PER_READ;

/// A replica's table (its state machine) in which no key is locked.
pub struct ReadGuard<'a> {
    shard: ShardId,
    machine: &'a Machine,
    /// Whether the leader may be reserving elements for blocked clients.
    may_wake_clients: bool,
    /// The number of elements that one read may process on the event loop.
    elements_max: usize,
}

impl<'a> ReadGuard<'a> {
    /// Opens a table for reads, unless its shard has locks.
    #[inline]
    pub fn new(
        facts: &Facts,
        shard: ShardId,
        machine: &'a Machine,
        may_wake_clients: bool,
    ) -> Result<Self, NeedsLeader> {
        // A transaction that holds locks here may have committed in another shard, and its client
        // may have the reply, while this table still has the old values (P16).
        if machine.lock_queue_end().is_some() {
            return Err(NeedsLeader::Locks);
        }
        // The option limits a log entry, which may take `ENTRY_PER_READ` times as long as a read.
        let elements_max = facts.options.inline_elements_max(shard) / ENTRY_PER_READ;
        Ok(Self { shard, machine, may_wake_clients, elements_max })
    }

    /// Refuses a command that could see an element between its push and a blocked client's pop.
    /// Redis does both in one step, so no client sees such an element (P17).
    #[inline]
    pub fn check_blocked_clients(&self, args: Args<'_>) -> Result<(), NeedsLeader> {
        if self.may_wake_clients && entry_of(args).is_none_or(may_read_queue) {
            return Err(NeedsLeader::BlockedClients);
        }
        Ok(())
    }

    /// Appends the reply to `out`. After a refusal, the caller must ignore the appended bytes.
    #[inline]
    pub fn read(
        &self,
        read: LocalRead<'_>,
        clock: &mut ReadClock<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), NeedsLeader> {
        let LocalRead { args, slot, generation } = read;
        // A key expires by an entry of the leader, so that no replica shows the key again (P9).
        if clock.expiring.is_read_by(args) {
            return Err(NeedsLeader::Expiry);
        }
        let start = out.len();
        match self.machine.try_read(args, (slot, generation), clock.now_ms, self.elements_max, out)
        {
            // The read would stall the event loop, and only the leader runs reads as jobs (P15).
            None => return Err(NeedsLeader::TooLarge),
            Some(ReadOutcome::NotOwner) => return Err(NeedsLeader::NotOwner),
            Some(ReadOutcome::Done) => {}
        }
        // The leader replaces some errors, such as that of `OBJECT IDLETIME`, with its own answer.
        if out.get(start) == Some(&b'-') {
            return Err(NeedsLeader::ErrorReply);
        }
        Ok(())
    }

    /// Shows a served read to the simulator, which checks that `index` covers all earlier commits.
    #[inline]
    pub fn probe(
        &self,
        id: ReadId,
        index: Index,
        read: LocalRead<'_>,
        clock_ms: u64,
        bytes: &[u8],
    ) {
        let Some(probe) = probe::installed() else { return };
        let reply = Reply {
            read: id,
            args: read.args,
            slot: read.slot,
            clock_ms,
            table: self.machine,
            is_of_leader: false,
            bytes,
        };
        probe(self.shard, Step::ReadIndex(id, index));
        probe(self.shard, Step::Replied(reply));
    }
}

/// A client's read of keys of one slot.
#[derive(Clone, Copy, Debug)]
pub struct LocalRead<'a> {
    /// The command.
    pub args: Args<'a>,
    /// The slot of the command's keys.
    pub slot: u16,
    /// The generation of the shard's slots by which the node has routed the read (P14).
    pub generation: u32,
}

/// The leader's clock, as far as the reading replica knows that clock.
#[derive(Debug)]
pub struct ReadClock<'a> {
    /// The time from which the reply's TTLs count, Unix milliseconds.
    pub now_ms: u64,
    /// The keys that are alive in the table, and may have expired by the leader's clock.
    pub expiring: Expiring<'a>,
}

/// The reason why a read must go through the leader's queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NeedsLeader {
    /// The node has no replica, or its table is not at hand, as during a job.
    NoTable,
    /// The replica can't prove that it is up to date.
    NoLease,
    /// The table may lack a committed write.
    Stale,
    /// A transaction or a script holds locks in the shard.
    Locks,
    /// The read could see an element that is reserved for a blocked client.
    BlockedClients,
    /// A key may have expired by the leader's clock.
    Expiry,
    /// The leader must count the read, to rank keys for eviction.
    Eviction,
    /// The reply may depend on more than the keys that the command names.
    UnsupportedCommand,
    /// The work or the reply is too large for one turn of the event loop.
    TooLarge,
    /// The table and the node disagree on the slot's owner.
    NotOwner,
    /// The reply would be an error, which only the leader gives.
    ErrorReply,
    /// The simulator has forced the refusal.
    Forced,
}

/// Whether a read may see a list, a sorted set or a stream, the types on which clients block.
fn may_read_queue(spec: &Spec) -> bool {
    !matches!(spec.family, Family::String | Family::Bitmap | Family::Hash | Family::Set)
}
