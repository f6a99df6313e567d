//! The reads that wait for a job of their shard, or for their scan of vectors (P15).
//!
//! A leader sets each heavy read aside, and goes on with the short ones. The connections then take
//! turns, one heavy read each. After a job the queue pauses until the requests that have arrived
//! during the job are served. So a short command waits for one heavy read at most.
//!
//! Invariant: no read overtakes an earlier read of its connection. A read that is set aside has
//! reached its index, and passes the checks for locks and expiry again in its turn.

use std::collections::{BTreeSet, VecDeque};

use flotilla_kv::entry::Origin;
use flotilla_kv::indexes::Query;
use flotilla_lua::Interrupt;
use flotilla_raft::{Index, Time};

use super::LeaderRead;

/// A leader's heavy reads, apart from the one that has the table.
#[derive(Debug, Default)]
pub(crate) struct HeavyQueue {
    /// Each turn is a heavy read, and the later reads of its connection.
    turns: VecDeque<Vec<LeaderRead>>,
    /// The searches whose scans are under way, each with the means to stop its scan.
    scanning: Vec<(LeaderRead, Interrupt)>,
    pub(super) pause: Pause,
}

/// The state of the requests that go before the next turn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Pause {
    #[default]
    None,
    /// A job has ended, and the leader has yet to propose and confirm the waiting requests.
    Begins,
    /// The entries up to this index go first, and so do the marked groups of reads. A log that
    /// stalls ends the pause at this time.
    Until(Index, Time),
}

impl HeavyQueue {
    /// Sets aside a read with the reads that are joined to it.
    pub(super) fn push(&mut self, reads: Vec<LeaderRead>) {
        match self.turns.iter_mut().find(|turn| may_share_connection(&turn[0], &reads[0])) {
            Some(turn) => turn.extend(reads),
            None => self.turns.push_back(reads),
        }
    }

    pub(super) fn next_turn(&mut self) -> Option<Vec<LeaderRead>> {
        self.turns.pop_front()
    }

    /// Keeps a search until its scan has ended. Returns the means to stop that scan.
    pub(crate) fn begin_scan(&mut self, read: LeaderRead) -> Interrupt {
        let interrupt = Interrupt::default();
        self.scanning.push((read, interrupt.clone()));
        interrupt
    }

    /// Gives the next turn to a search whose scan has ended. Returns whether that search waits.
    pub(crate) fn end_scan(&mut self, origin: Origin, id: u64) -> bool {
        let is_own = |(read, _): &(LeaderRead, _)| read.origin == origin && read.id == id;
        let Some(place) = self.scanning.iter().position(is_own) else { return false };
        self.turns.push_front(vec![self.scanning.remove(place).0]);
        true
    }

    /// Handles a read of an origin's latest epoch, which replaces that origin's older reads.
    /// Returns whether a scan under way answers this read too.
    #[cold]
    pub(super) fn on_read(&mut self, new: &LeaderRead) -> bool {
        let is_older = |read: &LeaderRead| read.origin == new.origin && read.epoch < new.epoch;
        for turn in &mut self.turns {
            if is_older(&turn[0]) {
                turn.retain(|read| !is_older(read));
            }
        }
        self.turns.retain(|turn| !turn.is_empty());
        let mut scanning = self.scanning.iter_mut().map(|(read, _)| read);
        let Some(copy) = scanning.find(|read| is_older(read) && read.id == new.id) else {
            return false;
        };
        copy.epoch = new.epoch;
        true
    }

    /// Removes and returns these reads of an origin, and stops their scans.
    pub(super) fn take_some(&mut self, origin: Origin, ids: &BTreeSet<u64>) -> Vec<LeaderRead> {
        self.take_if(|read| read.origin == origin && ids.contains(&read.id))
    }

    /// Removes and returns all reads, and stops their scans.
    pub(super) fn take(&mut self) -> Vec<LeaderRead> {
        self.take_if(|_| true)
    }

    fn take_if(&mut self, is_wanted: impl Fn(&LeaderRead) -> bool) -> Vec<LeaderRead> {
        let mut taken = Vec::new();
        for turn in &mut self.turns {
            taken.extend(turn.extract_if(.., |read| is_wanted(read)));
        }
        self.turns.retain(|turn| !turn.is_empty());
        for (read, interrupt) in self.scanning.extract_if(.., |(read, _)| is_wanted(read)) {
            interrupt.raise();
            taken.push(read);
        }
        taken
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.turns.is_empty() && self.scanning.is_empty()
    }

    pub(super) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Whether an earlier read of this read's connection may be set aside.
    #[inline]
    pub(super) fn holds_back(&self, read: &LeaderRead) -> bool {
        !self.turns.is_empty()
            && !read.is_alone
            && self.turns.iter().any(|turn| may_share_connection(&turn[0], read))
    }

    /// Whether a read is set aside that a later read at this node must not overtake.
    pub(super) fn holds_back_node(&self, node: u32) -> bool {
        self.turns.iter().any(|turn| turn[0].origin.node == node && !is_search(&turn[0]))
    }
}

/// Several connections share each sender. A search runs alone on its connection.
pub(super) fn may_share_connection(one: &LeaderRead, other: &LeaderRead) -> bool {
    one.from() == other.from() && !is_search(one) && !is_search(other)
}

fn is_search(read: &LeaderRead) -> bool {
    Query::is_in(read.args.as_args())
}

#[cfg(test)]
mod tests;
