//! A read outside the log sees every entry that was committed anywhere when the read began.
//!
//! - Each read index covers these entries, whether or not they change the read's keys.
//! - A queued read is answered from a table that has applied them. `state_machine.rs` compares
//!   that table with all others of its index.
//! - A lease holder's table may lack some. Its reply is compared with the next table that has
//!   applied exactly these entries.
//! - A search has the reply of a search without the index.

use std::collections::BTreeMap;

use flotilla_kv::command::entry_of;
use flotilla_kv::indexes::Query;
use flotilla_kv::{Args, ArgsBuf, Machine, Origin};
use flotilla_node::probe::{ReadId, Reply};
use flotilla_raft::Index;
use flotilla_shard::Slot;

/// The reads and the commits of one shard.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The highest commit index of any replica before the running turn.
    committed: Index,
    /// By the nonce of a node's boot: its reads so far, oldest first.
    begun: BTreeMap<u64, Vec<Begun>>,
    /// The leased replies that wait for a table with this applied index.
    leased: BTreeMap<u64, Vec<LeasedReply>>,
}

/// Reads of one node that began at the same commit index.
#[derive(Debug)]
struct Begun {
    /// The number after that of the last of these reads.
    end: u64,
    committed: Index,
}

#[derive(Debug)]
struct LeasedReply {
    args: ArgsBuf,
    slot: u16,
    clock_ms: u64,
    bytes: Vec<u8>,
}

impl Reads {
    /// Records that a node has begun all reads below `end`. Call this before the turn's commits.
    pub(super) fn on_begun(&mut self, origin: Origin, end: u64) {
        let begun = self.begun.entry(origin.nonce).or_default();
        if begun.last().is_none_or(|last| last.end < end) {
            begun.push(Begun { end, committed: self.committed });
        }
    }

    /// Records a replica's commit index after its turn. Returns whether the commit is new.
    pub(super) fn on_commit(&mut self, index: Index) -> bool {
        let is_new = index > self.committed;
        self.committed = self.committed.max(index);
        is_new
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

    pub(super) fn on_reply(&mut self, reply: Reply<'_>) -> Result<(), String> {
        let Reply { read, args, slot, clock_ms, table, bytes, .. } = reply;
        let applied = Index(table.applied_index());
        if read != ReadId::Leased {
            self.on_read_index(read, applied)?;
        } else if applied < self.committed {
            let waiting = LeasedReply { args: args.into(), slot, clock_ms, bytes: bytes.to_vec() };
            self.leased.entry(self.committed.0).or_default().push(waiting);
        }
        check_locks(reply)?;
        compare(reply)
    }

    /// Checks the leased replies that have waited for this table, and returns their number.
    pub(super) fn on_applied(&mut self, table: &Machine) -> Result<u64, String> {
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
        Ok(replies.len() as u64)
    }

    fn committed_before(&self, read: ReadId) -> Index {
        let ReadId::Queued(origin, number) = read else { return self.committed };
        let begun = self.begun.get(&origin.nonce).map_or(&[][..], Vec::as_slice);
        // A read without a record has begun in the running turn.
        let own = begun.get(begun.partition_point(|reads| reads.end <= number));
        own.map_or(self.committed, |reads| reads.committed)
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
fn compare(reply: Reply<'_>) -> Result<(), String> {
    let Reply { args, slot, clock_ms, table, is_of_leader, bytes, .. } = reply;
    if !is_of_leader && table.expiring_by(clock_ms).is_read_by(args) {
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
        reads.on_begun(origin, 2);
        reads.on_commit(Index(9));
        let lowest = |read| (0..20).find(|index| reads.on_read_index(read, Index(*index)).is_ok());
        assert_eq!(lowest(ReadId::Queued(origin, 1)), Some(5));
        assert_eq!(lowest(ReadId::Queued(origin, 2)), Some(9));
        assert_eq!(lowest(ReadId::Leased), Some(9));
    }
}
