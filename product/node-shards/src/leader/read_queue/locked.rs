//! Reads of keys that a cross-shard transaction has locked (P16).
//!
//! A read waits only for the requests that were in its keys' lock queue when the read became
//! servable, so a busy key cannot starve it. Later reads of the same connection wait behind it,
//! because a client must not see an older state after a newer one. A read of several keys also
//! waits for a later transaction, if one of its keys has changed since that transaction was
//! prepared; so does any read of a held key that has expired since. So a read that has left this
//! queue may return, ahead of its connection's later reads.
//!
//! Each group of confirmed reads passes through this queue before it is served.
//!
//! A shard's lock queue has places with rising numbers. A read takes no place: it only notes where
//! the queue ended, in `LeaderRead::behind`.

use std::collections::BTreeSet;

use flotilla_kv::Machine;
use flotilla_kv::command::{Role, entry_of};
use flotilla_raft::Index;

use crate::leader::LeaderRead;
use crate::read_index::parse_request;

/// Reads that wait for locked keys, each connection's in the order sent.
#[derive(Debug, Default)]
pub(super) struct LockedReads {
    reads: Vec<LeaderRead>,
    /// The applied index at the last check.
    seen: Index,
}

impl LockedReads {
    /// Moves the reads that must wait from `reads` into this queue.
    pub(super) fn take_from(&mut self, reads: &mut Vec<LeaderRead>, machine: &Machine) {
        let Some(end) = machine.lock_queue_end() else { return };
        // The set spares most reads the search for an earlier read of their connection.
        let mut senders: BTreeSet<_> = self.reads.iter().map(LeaderRead::from).collect();
        let mut at = 0;
        while at < reads.len() {
            let next = end_of_joined(reads, at);
            let joined = &reads[at..next];
            let is_behind = senders.contains(&joined[0].from())
                && self.reads.iter().any(|read| read.precedes(&joined[0]));
            if !ignores_locks(&joined[0]) && (is_behind || has_to_wait(joined, machine, end)) {
                senders.insert(joined[0].from());
                // A read that returns goes ahead of its connection's later reads.
                let later = self.reads.iter().position(|read| joined[0].precedes(read));
                let place = later.unwrap_or(self.reads.len());
                let held = reads.drain(at..next);
                self.reads.splice(
                    place..place,
                    held.map(|read| LeaderRead {
                        behind: Some(read.behind.unwrap_or(end)),
                        ..read
                    }),
                );
            } else {
                at = next;
            }
        }
    }

    /// Whether entries were applied since the last check, so that a read may be unblocked.
    pub(super) fn needs_check(&self, applied: Index) -> bool {
        !self.reads.is_empty() && self.seen < applied
    }

    /// Removes and returns the reads that are no longer blocked.
    pub(super) fn take_unblocked(&mut self, machine: &Machine, applied: Index) -> Vec<LeaderRead> {
        self.seen = applied;
        // The connections with a read that still waits, and those with a read that is free.
        let mut senders = BTreeSet::new();
        let mut freed = BTreeSet::new();
        let mut free = Vec::new();
        let mut at = 0;
        while at < self.reads.len() {
            let next = end_of_joined(&self.reads, at);
            let joined = &self.reads[at..next];
            let from = joined[0].from();
            // Each read here has its position, so the default of 0 is not used.
            if senders.contains(&from) || has_to_wait(joined, machine, 0) {
                senders.insert(from);
                at = next;
            } else {
                if freed.insert(from) {
                    self.requeue_later_reads(machine, at, next);
                }
                free.extend(self.reads.drain(at..next));
            }
        }
        free
    }

    /// Moves a connection's later reads to the end of the lock queue, if they could otherwise go
    /// back in time.
    ///
    /// The freed reads `at..next` may see a write that follows a transaction which still holds
    /// locks here. The later reads must then see that transaction too, although it came after them.
    fn requeue_later_reads(&mut self, machine: &Machine, at: usize, next: usize) {
        let from = self.reads[at].from();
        let own = self.reads[at..].iter().filter(|read| read.from() == from);
        if machine.may_miss_transaction(own.map(|read| read.args.as_args())) {
            let later = self.reads[next..].iter_mut().filter(|read| read.from() == from);
            later.for_each(|read| read.behind = machine.lock_queue_end());
        }
    }

    /// Removes and returns all reads.
    pub(super) fn take(&mut self) -> Vec<LeaderRead> {
        std::mem::take(&mut self.reads)
    }
}

impl LeaderRead {
    /// The node that sent the read, and the hash of the client's connection there.
    pub(super) fn from(&self) -> (u32, u8) {
        (self.origin.node, self.sender)
    }

    /// Whether the same connection has sent this read before `other`.
    fn precedes(&self, other: &Self) -> bool {
        self.from() == other.from()
            && (self.origin, self.epoch, self.id) < (other.origin, other.epoch, other.id)
    }
}

/// The end (exclusive) of the run of joined reads that starts at `at`.
pub(super) fn end_of_joined(reads: &[LeaderRead], at: usize) -> usize {
    let last = reads[at..].iter().position(|read| !read.joined);
    last.map_or(reads.len(), |last| at + last + 1)
}

/// Whether a read never waits here. A read batch, which has the parts of many reads over several
/// shards, skips the locked keys by itself. A move of keys reads under its own lock. Neither
/// belongs to a connection. A follower's request for a read index needs no wait, since the leader
/// declines it while there are locks.
fn ignores_locks(read: &LeaderRead) -> bool {
    entry_of(read.args.as_args())
        .is_some_and(|spec| matches!(spec.role, Role::ReadBatch | Role::Transfer))
        || parse_request(read.args.as_args()).is_some()
}

/// Whether joined reads must wait for a transaction. A read without a position in the lock queue
/// takes the position `end`.
fn has_to_wait(joined: &[LeaderRead], machine: &Machine, end: u64) -> bool {
    let waits = |read: &LeaderRead| {
        machine.has_lock_conflict(
            read.from(),
            read.args.as_args(),
            read.slot,
            read.behind.unwrap_or(end),
        )
    };
    joined.iter().any(waits)
        || machine.may_miss_transaction(joined.iter().map(|read| read.args.as_args()))
}
