//! The reads that wait for a job of their shard, or for their scan of vectors (P15).
//!
//! A leader sets each heavy read aside, and goes on with the short ones. The connections then take
//! turns, one heavy read each. After a job the queue pauses until the requests that have arrived
//! during the job are served. So a short command waits for one heavy read at most.
//!
//! Invariant: no read overtakes an earlier read of its connection. A read that is set aside has
//! reached its index, and passes the checks for locks and expiry again in its turn.
//!
//! A job runs a heavy read with the shard's table. A search may also scan vectors without the table
//! (`searches.rs`).

use std::collections::{BTreeSet, VecDeque};

use flotilla_kv::Machine;
use flotilla_kv::entry::Origin;
use flotilla_kv::indexes::Query;
use flotilla_lua::Interrupt;
use flotilla_raft::{Index, Time};

use super::locked::end_of_joined;
use super::{ReadGroup, ReadQueue};
use crate::leader::LeaderRead;
use crate::leader::barriers::BarrierRead;
use crate::leader::heavy_reads::HeavyReads;
use crate::leader::reservations::Reservations;
use crate::read_index::parse_request;

/// A heavy read waits at most this long for the writes that go first, microseconds.
const PAUSE_MICROS_MAX: u64 = 500_000;

/// A leader's heavy reads, apart from the one that has the table.
#[derive(Debug, Default)]
pub(super) struct HeavyQueue {
    /// Each turn is a heavy read, and the later reads of its connection; never empty. A turn here
    /// is a read's turn at the table, not an iteration of the event loop.
    turns: VecDeque<Vec<LeaderRead>>,
    /// The searches whose scans are under way, each with the means to stop its scan.
    scanning: Vec<(LeaderRead, Interrupt)>,
    pause: Pause,
    /// The time at which a barrier's heavy read has got the turn, until that read has the table.
    pub(super) barrier_turn: Option<Time>,
    /// Whether a barrier has had the last turn. Barriers and `turns` alternate.
    was_barrier_last: bool,
}

/// The state of the requests that go before the next turn.
#[derive(Clone, Copy, Debug, Default)]
enum Pause {
    #[default]
    None,
    /// A job has ended, and the leader has yet to propose and confirm the waiting requests.
    Begins,
    /// The entries up to this index go first, and so do the groups of reads with `goes_first`. A
    /// log that stalls ends the pause at this time.
    Until(Index, Time),
}

impl HeavyQueue {
    /// Takes the read at `first` out of a group's reads, with those that must wait behind it.
    fn set_aside(&mut self, group: &mut Vec<LeaderRead>, first: usize) {
        let end = end_of_pipeline(group, first);
        let reads: Vec<LeaderRead> = group.drain(first..end).collect();
        assert!(!reads.is_empty(), "each turn has a read");
        match self.turns.iter_mut().find(|turn| may_share_connection(&turn[0], &reads[0])) {
            Some(turn) => turn.extend(reads),
            None => self.turns.push_back(reads),
        }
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
        // The origin ignores a reply in the older epoch.
        copy.epoch = new.epoch;
        true
    }

    /// Removes and returns all reads, and stops their scans.
    pub(super) fn take(&mut self) -> Vec<LeaderRead> {
        self.barrier_turn = None;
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
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty() && self.scanning.is_empty()
    }
}

impl ReadGroup {
    /// Takes the heavy read that has the turn, unless that read now waits for a lock.
    #[cold]
    pub(super) fn take_turn(&mut self, now_ms: u64) -> Option<HeavyReads> {
        self.has_turn = false;
        (!self.reads.is_empty()).then(|| self.take_run(0, now_ms))
    }

    /// Takes the read at `first` for a job, with the reads that are joined to it.
    #[cold]
    fn take_run(&mut self, first: usize, now_ms: u64) -> HeavyReads {
        let end = end_of_joined(&self.reads, first);
        HeavyReads::new(self.reads.drain(first..end).collect(), now_ms)
    }
}

impl ReadQueue {
    /// Whether a heavy read has the table, or its turn to get it.
    pub(crate) fn has_heavy_turn(&self) -> bool {
        self.heavy_reads.is_some()
            || self.heavy_queue.barrier_turn.is_some()
            || self.ready.iter().any(|group| group.has_turn)
    }

    /// Whether a barrier's heavy read waits for the table at `applied`, and no read is about to
    /// take the table. A group with the turn may be waiting for an entry behind the barrier.
    pub(crate) fn has_barrier_waiting(&self, applied: Index) -> bool {
        self.barriers.have_heavy_read(applied)
            && self.heavy_reads.is_none()
            && self.heavy_queue.barrier_turn.is_none()
    }

    /// Advances the pause, and returns whether a heavy read waits and the short requests that go
    /// first are served. `last` is the log's last index.
    pub(in crate::leader) fn is_heavy_turn_due(
        &mut self,
        applied: Index,
        last: Index,
        reservations: &Reservations,
        now: Time,
    ) -> bool {
        if self.has_heavy_turn() {
            return false;
        }
        if let Pause::Begins = self.heavy_queue.pause {
            // The entries behind a barrier wait for its heavy reads.
            let last = self.barriers.pinned_index().unwrap_or(last);
            self.heavy_queue.pause = Pause::Until(last, now + PAUSE_MICROS_MAX);
            self.rounds.values_mut().chain(&mut self.ready).for_each(|it| it.goes_first = true);
        }
        if let Pause::Until(index, end) = self.heavy_queue.pause {
            // Only a group that can be served now prolongs the pause. A group that waits for a
            // woken client may depend on a heavy read, and both would stand still.
            let servable = self.ready.front().filter(|_| self.has_servable(applied, reservations));
            let awaits_entries = applied < index && now < end;
            if awaits_entries || self.rounds.values().chain(servable).any(|it| it.goes_first) {
                return false;
            }
            self.heavy_queue.pause = Pause::None;
        }
        !self.heavy_queue.turns.is_empty() || self.barriers.have_heavy_read(applied)
    }

    /// Makes the next heavy read servable, ahead of the later reads of its connection.
    pub(crate) fn begin_heavy_turn(&mut self, applied: Index, now: Time) {
        let has_group_turn = self.has_heavy_turn();
        let queue = &mut self.heavy_queue;
        queue.was_barrier_last = self.barriers.have_heavy_read(applied)
            && (queue.turns.is_empty() || !queue.was_barrier_last || has_group_turn);
        if queue.was_barrier_last {
            queue.barrier_turn = Some(now);
        } else if let Some(mut reads) = self.heavy_queue.turns.pop_front() {
            // If the heavy read meets a lock, the connection's later reads must wait behind it.
            for group in self.ready.iter_mut().filter(|group| group.has_passed_locks) {
                let later = group.reads.extract_if(.., |read| may_follow(&reads[0], read));
                let later: Vec<LeaderRead> = later.collect();
                reads.extend(later);
            }
            let mut group = ReadGroup::resumed(reads);
            group.has_turn = true;
            self.ready.push_front(group);
        }
    }

    /// Gives the table to a barrier's heavy read, if the barriers have the turn.
    pub(in crate::leader) fn take_barrier_turn(&mut self, applied: Index, now_ms: u64) {
        if let Some(now) = self.heavy_queue.barrier_turn.take()
            && let Some((barrier, waiting)) = self.barriers.take_heavy_read(applied, now)
        {
            let BarrierRead { read, history } = waiting;
            let mut reads = HeavyReads::new(vec![read], now_ms);
            reads.cut = Some((barrier, history));
            self.heavy_reads = Some(reads);
        }
    }

    /// Ends the turn of the heavy reads, and begins the pause. Returns false if they were rejected
    /// meanwhile.
    pub(crate) fn end_heavy_turn(&mut self) -> bool {
        self.heavy_queue.pause = Pause::Begins;
        self.take_heavy_reads().is_some()
    }

    /// Sets the run of joined reads at `first` aside, since it is heavy or must wait behind a heavy
    /// read.
    pub(in crate::leader) fn set_aside(
        &mut self,
        group: &mut ReadGroup,
        first: usize,
        machine: &Machine,
        now_ms: u64,
    ) {
        assert!(self.heavy_reads.is_none(), "no read is served while a heavy one has the table");
        // A turn may never come, if the reads that have them all wait for this lock.
        if group.reads[first].is_of_lock_holder() && machine.is_locked_whole() {
            self.heavy_reads = Some(group.take_run(first, now_ms));
        } else {
            self.heavy_queue.set_aside(&mut group.reads, first);
        }
    }

    /// The heavy reads that have the table.
    #[inline]
    pub(crate) fn heavy_reads(&self) -> Option<&HeavyReads> {
        self.heavy_reads.as_ref()
    }

    /// The same, to set their limits.
    pub(crate) fn heavy_reads_mut(&mut self) -> Option<&mut HeavyReads> {
        self.heavy_reads.as_mut()
    }

    /// Takes the table from the heavy reads, and begins no pause.
    pub(in crate::leader) fn take_heavy_reads(&mut self) -> Option<HeavyReads> {
        self.barriers.running = None;
        self.heavy_reads.take()
    }

    /// Whether reads wait for a job, or for their scan.
    #[inline]
    pub(crate) fn has_waiting_heavy_reads(&self) -> bool {
        !self.heavy_queue.is_empty() || self.barriers.have_heavy_reads()
    }

    /// Removes those of these reads that wait so, and stops their scans.
    pub(in crate::leader) fn take_waiting(
        &mut self,
        origin: Origin,
        ids: &BTreeSet<u64>,
    ) -> Vec<LeaderRead> {
        self.heavy_queue.take_if(|read| read.origin == origin && ids.contains(&read.id))
    }

    /// Keeps a search until its scan has ended. Returns the means to stop that scan.
    pub(crate) fn begin_scan(&mut self, read: LeaderRead) -> Interrupt {
        let interrupt = Interrupt::default();
        self.heavy_queue.scanning.push((read, interrupt.clone()));
        interrupt
    }

    /// Removes and returns a search whose scan has ended, if that search still waits.
    pub(crate) fn end_scan(&mut self, origin: Origin, id: u64) -> Option<LeaderRead> {
        let is_own = |(read, _): &(LeaderRead, _)| read.origin == origin && read.id == id;
        let place = self.heavy_queue.scanning.iter().position(is_own)?;
        Some(self.heavy_queue.scanning.remove(place).0)
    }

    /// Gives the next turn to such a search.
    pub(crate) fn resume_search(&mut self, read: LeaderRead) {
        self.heavy_queue.turns.push_front(vec![read]);
    }

    /// Whether an earlier read of this read's connection may be set aside.
    #[inline]
    pub(crate) fn holds_back(&self, read: &LeaderRead) -> bool {
        !self.heavy_queue.turns.is_empty()
            && !read.is_alone
            && self.heavy_queue.turns.iter().any(|turn| may_share_connection(&turn[0], read))
    }

    /// Whether a read is set aside that a later read at this node must not overtake.
    pub(crate) fn holds_back_node(&self, node: u32) -> bool {
        self.heavy_queue
            .turns
            .iter()
            .any(|turn| turn[0].origin.node == node && !is_search(&turn[0]))
    }
}

/// Whether a read may be a later one of this heavy read's connection.
///
/// A follower's request for a read index belongs to no connection.
fn may_follow(heavy: &LeaderRead, read: &LeaderRead) -> bool {
    may_share_connection(heavy, read) && parse_request(read.args.as_args()).is_none()
}

/// The end of the reads that must wait with the one at `first`, as far as they are its neighbours.
fn end_of_pipeline(reads: &[LeaderRead], first: usize) -> usize {
    let mut end = end_of_joined(reads, first);
    while reads.get(end).is_some_and(|next| !next.is_alone && may_follow(&reads[first], next)) {
        end = end_of_joined(reads, end);
    }
    end
}

/// Whether two reads may be of one connection. Several connections share each `sender` hash. A
/// search runs alone on its connection, so no other read follows it there.
fn may_share_connection(one: &LeaderRead, other: &LeaderRead) -> bool {
    one.from() == other.from() && !is_search(one) && !is_search(other)
}

fn is_search(read: &LeaderRead) -> bool {
    Query::is_in(read.args.as_args())
}
