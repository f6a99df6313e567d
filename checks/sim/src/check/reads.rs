//! A read outside the log sees every entry that was committed anywhere when the read began.
//!
//! - Each read index covers these entries, whether or not they change the read's keys.
//! - A queued read is answered from a table that has applied them. `state_machine.rs` compares
//!   that table with all others of its index.
//! - A lease holder's table may lack some. Its reply is compared with the next table that has
//!   applied exactly these entries.
//! - No read sees a key that has expired by the read's clock, unless a clock entry has preceded it.
//! - The leader serves no key that was locked when the read began, and other replicas none that is.
//! - A search has the reply of a search without the index.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::command::{Role, entry_of};
use flotilla_kv::indexes::Query;
use flotilla_kv::{Args, ArgsBuf, Machine, Origin, WHOLE_SHARD};
use flotilla_node::probe::{ReadId, Reply};
use flotilla_raft::Index;
use flotilla_shard::Slot;

use crate::clock::Micros;

/// The simulator tries so many recent reads at lease holders, in turn.
const RECENT_MAX: usize = 4;

/// The reads and the commits of one shard.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The highest commit index of any replica before the running turn.
    committed: Index,
    /// The last entry that any replica has applied, also in the running turn.
    applied: Index,
    /// The end of the lock queue after each entry that has left locks.
    lock_queue_ends: BTreeMap<u64, u64>,
    /// The reads that have reached their index in the running turn, and so no clock entry.
    released: Vec<ReadId>,
    /// Whether a holder has asked for a recent read; the last reads of keys, with their slots.
    is_sampled: bool,
    recent: VecDeque<(u16, ArgsBuf)>,
    /// By the nonce of a node's boot: its reads so far, oldest first.
    begun: BTreeMap<u64, Vec<Begun>>,
    /// The leased replies that wait for a table with this applied index.
    leased: BTreeMap<u64, Vec<LeasedReply>>,
}

/// Reads of one node that began in the same turn.
#[derive(Debug)]
struct Begun {
    /// The number after that of the last of these reads.
    end: u64,
    start: Start,
}

/// The moment at which a read began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub(super) at: Micros,
    /// The highest commit index of any replica.
    pub(super) committed: Index,
}

#[derive(Debug)]
struct LeasedReply {
    args: ArgsBuf,
    slot: u16,
    clock_ms: u64,
    bytes: Vec<u8>,
    is_trial: bool,
}

impl Reads {
    /// Records that a node has begun all reads below `end`. Call this before the turn's commits.
    pub(super) fn on_begun(&mut self, origin: Origin, end: u64, now: Micros) {
        let begun = self.begun.entry(origin.nonce).or_default();
        if begun.last().is_none_or(|last| last.end < end) {
            begun.push(Begun { end, start: Start { at: now, committed: self.committed } });
        }
    }

    /// Records a replica's commit index after its turn. Returns whether the commit is new.
    pub(super) fn on_commit(&mut self, index: Index) -> bool {
        let is_new = index > self.committed;
        self.committed = self.committed.max(index);
        is_new
    }

    /// Records that a read has reached its index.
    pub(super) fn on_released(&mut self, read: ReadId) {
        self.released.push(read);
    }

    pub(super) fn end_turn(&mut self) {
        self.released.clear();
    }

    /// Keeps a client's read for [`Self::next_recent`].
    pub(super) fn remember(&mut self, reply: Reply<'_>) {
        if self.is_sampled && reply.slot != WHOLE_SHARD && is_repeatable(reply.args) {
            if self.recent.len() == RECENT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back((reply.slot, reply.args.into()));
        }
    }

    /// Returns one of the recent reads with its slot, each in turn.
    pub(super) fn next_recent(&mut self) -> Option<(u16, ArgsBuf)> {
        self.is_sampled = true;
        let read = self.recent.pop_front()?;
        self.recent.push_back(read.clone());
        Some(read)
    }

    /// The highest commit index of any replica before the running turn.
    pub(super) fn committed(&self) -> Index {
        self.committed
    }

    /// The same, with the entries that the running turn has applied so far.
    pub(super) fn committed_by_now(&self) -> Index {
        self.committed.max(self.applied)
    }

    pub(super) fn on_read_index(&self, read: ReadId, index: Index) -> Result<(), String> {
        let committed = self.committed_before(read);
        if index < committed {
            return Err(format!(
                "{read:?} reads at index {index}, after the commit of {committed}"
            ));
        }
        Ok(())
    }

    pub(super) fn on_reply(&mut self, reply: Reply<'_>, is_trial: bool) -> Result<(), String> {
        let Reply { read, args, slot, clock_ms, table, bytes, .. } = reply;
        let applied = Index(table.applied_index());
        if read != ReadId::Leased {
            self.on_read_index(read, applied)?;
        } else if applied < self.committed {
            let waiting =
                LeasedReply { args: args.into(), slot, clock_ms, bytes: bytes.to_vec(), is_trial };
            self.leased.entry(self.committed.0).or_default().push(waiting);
        }
        if reply.is_of_leader {
            self.check_waits(reply)?;
        }
        check_locks(reply)?;
        compare(reply)
    }

    /// Checks that the leader has waited for the earlier locks, and for a clock entry that is due.
    fn check_waits(&self, reply: Reply<'_>) -> Result<(), String> {
        let Reply { read, args, slot, table, .. } = reply;
        if reads_expired_key(reply) && self.released.contains(&read) {
            return failure(reply, "the key has expired, and the read awaits no clock entry");
        }
        // A read batch skips locked keys by itself, and a move reads under its own lock.
        let ignores_locks = || {
            entry_of(args).is_none_or(|spec| matches!(spec.role, Role::ReadBatch | Role::Transfer))
        };
        if table.lock_queue_end().is_some()
            && !ignores_locks()
            && let Some(end) = self.lock_queue_ends.get(&self.committed_before(read).0)
            && table.has_lock_conflict((0, 0), args, slot, *end)
        {
            return failure(reply, "the key was locked before the read began, and still is");
        }
        Ok(())
    }

    /// Checks the leased replies that have waited for this table, and counts those to clients.
    pub(super) fn on_applied(&mut self, table: &Machine) -> Result<u64, String> {
        self.applied = self.applied.max(Index(table.applied_index()));
        if let Some(end) = table.lock_queue_end() {
            self.lock_queue_ends.insert(table.applied_index(), end);
        }
        let replies = self.leased.remove(&table.applied_index()).unwrap_or_default();
        for reply in &replies {
            let reply = Reply {
                read: ReadId::Leased,
                args: reply.args.as_args(),
                slot: reply.slot,
                clock_ms: reply.clock_ms,
                table,
                is_of_leader: false,
                bytes: &reply.bytes,
            };
            // A long read-only script in the missing entries locks keys too, but changes none.
            if table.queued_transactions().next().is_some()
                || table.is_locked_for_change(reply.args)
            {
                check_locks(reply)?;
            }
            compare(reply)?;
        }
        Ok(replies.iter().filter(|reply| !reply.is_trial).count() as u64)
    }

    /// The start of a read, given the time of the running turn.
    pub(super) fn start_of(&self, read: ReadId, now: Micros) -> Start {
        self.recorded_start(read).unwrap_or(Start { at: now, committed: self.committed })
    }

    fn committed_before(&self, read: ReadId) -> Index {
        self.recorded_start(read).map_or(self.committed, |start| start.committed)
    }

    /// `None` for a read that has begun in the running turn.
    fn recorded_start(&self, read: ReadId) -> Option<Start> {
        let ReadId::Queued(origin, number) = read else { return None };
        let begun = self.begun.get(&origin.nonce)?;
        let own = begun.get(begun.partition_point(|reads| reads.end <= number))?;
        Some(own.start)
    }
}

fn failure(reply: Reply<'_>, wrong: &str) -> Result<(), String> {
    let Reply { read, args, table, .. } = reply;
    let words = args.iter().collect::<Vec<_>>().join(&b' ');
    let index = table.applied_index();
    Err(format!("{read:?} of {} after entry {index}: {wrong}", words.escape_ascii()))
}

/// Only the leader's queues may serve a read of a locked key.
fn check_locks(reply: Reply<'_>) -> Result<(), String> {
    let Reply { args, slot, table, is_of_leader, .. } = reply;
    if !is_of_leader && table.has_lock_conflict((0, 0), args, slot, u64::MAX) {
        return failure(reply, "the key is locked");
    }
    Ok(())
}

/// Compares a reply with a plain read of its table.
pub(super) fn compare(reply: Reply<'_>) -> Result<(), String> {
    let Reply { args, slot, clock_ms, table, is_of_leader, bytes, .. } = reply;
    if !is_of_leader && reads_expired_key(reply) {
        return failure(reply, "the key has expired");
    }
    if Query::is_in(args) {
        return table.audit_search(args, bytes).or_else(|wrong| failure(reply, &wrong));
    }
    // A leader also refuses reads, for their size or for an old map.
    let is_refused = is_of_leader && bytes.first().is_none_or(|first| *first == b'-');
    if is_refused || !is_repeatable(args) {
        return Ok(());
    }
    let mut expected = Vec::new();
    table.read(args, slot, table.generation(Slot(0)), clock_ms, &mut expected);
    if bytes == expected {
        return Ok(());
    }
    failure(
        reply,
        &format!("the reply is {}, not {}", bytes.escape_ascii(), expected.escape_ascii()),
    )
}

/// Whether a read names a key that is alive in the table, and has expired by the read's clock.
fn reads_expired_key(reply: Reply<'_>) -> bool {
    let Reply { args, clock_ms, table, .. } = reply;
    if table.next_expiry_ms().is_none_or(|expiry_ms| expiry_ms > clock_ms) {
        return false;
    }
    let mut expiring = table.expiring_by(clock_ms);
    let Some(spec) = entry_of(args).filter(|spec| spec.has_keys()) else {
        return expiring.is_read_by(args);
    };
    // The check asks for each key, and so does not rely on the node's walk over the keys.
    spec.keys(args).into_iter().flatten().any(|(_, key)| {
        let mut exists = ArgsBuf::from_slices(&[b"EXISTS", key]);
        exists.set_database(args.database());
        expiring.is_read_by(exists.as_args())
    })
}

/// Whether a second read must have the same reply. Internal reads, as of a move, take their pages.
fn is_repeatable(args: Args<'_>) -> bool {
    entry_of(args)
        .is_some_and(|spec| !spec.is_own() && !spec.tips.contains(&"nondeterministic_output"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_index_must_cover_the_commits_before_the_read_and_no_later_ones() {
        let origin = Origin { node: 1, incarnation: 1, nonce: 7, lane: 0 };
        let mut reads = Reads::default();
        reads.on_commit(Index(5));
        reads.on_begun(origin, 2, 0);
        reads.on_commit(Index(9));
        let lowest = |read| (0..20).find(|index| reads.on_read_index(read, Index(*index)).is_ok());
        assert_eq!(lowest(ReadId::Queued(origin, 1)), Some(5));
        assert_eq!(lowest(ReadId::Queued(origin, 2)), Some(9));
        assert_eq!(lowest(ReadId::Leased), Some(9));
    }
}
