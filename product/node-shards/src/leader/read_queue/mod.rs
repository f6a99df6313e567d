//! The order of a leader's reads. Every read waits here, from its arrival until it is served.
//!
//! | a read waits | in | until |
//! |---|---|---|
//! | for a round | `pending_reads` | the earlier writes of its connection are proposed |
//! | for a quorum | `rounds` | a quorum has answered a round that began after the read arrived |
//! | for its index | `ready` | that index is applied, and no woken client has reserved its keys |
//! | for locks | [`locked`] | it returns to `ready` |
//! | for a job | [`heavy`] | it returns to `ready`, and then gets the table |
//! | for the index of a cut | [`barriers`](super::barriers) | it is served; it passes no other stage |
//!
//! Invariants:
//! - No group is served before its index is applied.
//! - The reads of a connection are served in arrival order. Of two such reads only the first may
//!   have to wait for an entry, and the second must not see an older state.
//! - Joined reads wait and leave together, and so see one state.
//!
//! Reads of different connections may overtake each other. So may the reads of an exclusive call or
//! a move of keys, which hold their own lock and belong to no connection.

mod heavy;
mod locked;

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use flotilla_kv::Machine;
use flotilla_kv::entry::Origin;
use flotilla_node_base::probe::{self, Probe, ReadId, Step};
use flotilla_node_io::transport::codec::ConfirmingTerm;
use flotilla_raft::{Index, RequestId};
use flotilla_shard::ShardId;

use self::heavy::HeavyQueue;
use self::locked::LockedReads;
use super::LeaderRead;
use super::barriers::Barriers;
use super::heavy_reads::HeavyReads;
use super::reservations::{ReadWait, Reservations};

/// The leader keeps room for at most this many reads of the next round.
const RESERVED_READS_MAX: usize = 256;
/// The index of a group of reads that waits for a clock entry which is not proposed yet. No applied
/// index reaches this value. [`ReadQueue::on_clock_entry`] puts the real index in its place.
const PENDING_CLOCK_ENTRY: Index = Index(u64::MAX);

/// All reads that a leader has not answered yet.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    /// The reads that wait for a quorum round to begin, in arrival order.
    pending_reads: Vec<LeaderRead>,
    /// The reads whose quorum round has begun, by the round's id.
    rounds: BTreeMap<RequestId, ReadGroup>,
    /// Confirmed reads that wait to be served. Each node's reads are in arrival order.
    ready: VecDeque<ReadGroup>,
    /// The confirmed reads that wait for a transaction's locks.
    locked: LockedReads,
    /// The confirmed reads that are too heavy for the event loop, and wait for a job.
    heavy_queue: HeavyQueue,
    /// The heavy reads that have the table. No other read is served meanwhile.
    heavy_reads: Option<HeavyReads>,
    /// The cuts through this shard, with their reads.
    pub(crate) barriers: Barriers,
}

/// Arrival and confirmation. A read that must see a write waits until all staged batches below its
/// number are proposed; `first_unproposed` is the lowest number of a staged batch.
impl ReadQueue {
    /// Adds a read of its origin's latest epoch.
    pub(super) fn push(&mut self, read: LeaderRead) {
        // After a read of the same epoch, no older one is left.
        let last = self.pending_reads.last();
        if last.is_none_or(|last| (last.origin, last.epoch) != (read.origin, read.epoch)) {
            self.drop_older(read.origin, read.epoch);
        }
        // A resent search needs no second scan of vectors while its first one is under way. Nor
        // does it need a second round: the first copy was confirmed after the client had asked.
        if !self.heavy_queue.is_empty() && self.heavy_queue.on_read(&read) {
            return;
        }
        self.pending_reads.push(read);
    }

    /// Drops an origin's unconfirmed reads of older epochs, which its new epoch resends.
    pub(super) fn drop_older(&mut self, origin: Origin, epoch: u64) {
        self.pending_reads.retain(|read| read.origin != origin || read.epoch >= epoch);
    }

    /// Makes the pending reads depend on the staged batches below the number `before`, and so on
    /// the whole log.
    #[cold]
    pub(super) fn await_writes(&mut self, before: u64) {
        for read in self.pending_reads.iter_mut().filter(|read| !read.after_writes) {
            read.after_writes = true;
            read.before = before;
        }
    }

    /// Whether a quorum round can begin for pending reads.
    pub(super) fn has_reads_to_confirm(&self, first_unproposed: u64) -> bool {
        self.pending_reads.first().is_some_and(|read| read.before <= first_unproposed)
    }

    /// The number of pending reads before the first one that depends on an unproposed write.
    fn independent_prefix_len(&self, first_unproposed: u64) -> usize {
        let waits = self.pending_reads.iter().position(|read| first_unproposed < read.before);
        waits.unwrap_or(self.pending_reads.len())
    }

    /// Confirms reads without a quorum round if the sender's term confirms this leader; `index_by`
    /// returns the read index in that case. The confirmation also covers that node's earlier reads,
    /// in order. `last` is the log's last index.
    pub(super) fn confirm_by_terms(
        &mut self,
        first_unproposed: u64,
        last: Index,
        index_by: impl Fn(ConfirmingTerm) -> Option<Index>,
    ) {
        // The search goes from the newest read back, since one term confirms all earlier reads of
        // its origin. Only the reads before `end` are still candidates.
        let mut end = self.independent_prefix_len(first_unproposed);
        while let Some(at) =
            self.pending_reads[..end].iter().rposition(|read| read.confirming_term.is_some())
        {
            let LeaderRead { origin, confirming_term, .. } = self.pending_reads[at];
            let Some(index) = confirming_term.and_then(&index_by) else {
                // Skip the reads that arrived with the same confirming term.
                let other = self.pending_reads[..at]
                    .iter()
                    .rposition(|read| read.confirming_term != confirming_term);
                end = other.map_or(0, |other| other + 1);
                continue;
            };
            let is_confirmed = |read: &mut LeaderRead| read.origin == origin;
            // The node's earlier reads in open rounds go first, to keep each connection's order.
            let open = self.rounds.values_mut();
            let mut reads: Vec<LeaderRead> =
                open.flat_map(|group| group.reads.extract_if(.., is_confirmed)).collect();
            let had_rounds = reads.len();
            reads.extend(self.pending_reads.extract_if(..=at, is_confirmed));
            // The reads of other origins before `at` remain, and have moved up.
            end = at + 1 - (reads.len() - had_rounds);
            self.ready.push_back(ReadGroup::new(reads, index, last));
        }
    }

    /// Begins a quorum round for the pending reads, up to the first one that depends on an
    /// unproposed write. `last` is the log's last index.
    pub(super) fn begin_round(&mut self, id: RequestId, first_unproposed: u64, last: Index) {
        let rest = self.pending_reads.split_off(self.independent_prefix_len(first_unproposed));
        let reads = mem::replace(&mut self.pending_reads, rest);
        // The next round is probably as large, and growing to that size would copy its reads.
        self.pending_reads.reserve(reads.len().min(RESERVED_READS_MAX));
        // The read index is not known yet. `on_read_ready` sets it before the group joins `ready`.
        self.rounds.insert(id, ReadGroup::new(reads, Index(0), last));
    }

    /// Ends the quorum round `id`: its reads may be served once `index` is applied.
    pub(super) fn on_read_ready(&mut self, id: RequestId, index: Index) {
        if let Some(mut group) = self.rounds.remove(&id)
            && !group.reads.is_empty()
        {
            group.index = group.index.max(index);
            self.ready.push_back(group);
        }
    }

    /// The reads that wait for a round or for a quorum.
    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = &LeaderRead> {
        self.rounds.values().flat_map(|group| &group.reads).chain(&self.pending_reads)
    }

    /// The oldest quorum round that has not ended.
    pub(super) fn oldest_round(&self) -> Option<RequestId> {
        self.rounds.keys().next().copied()
    }
}

/// Serving.
impl ReadQueue {
    /// Whether reads can be served now.
    pub(super) fn has_servable(&self, applied: Index, reservations: &Reservations) -> bool {
        let is_free =
            |group: &ReadGroup| !reservations.holds(group.wait) || self.has_lock_holders(applied);
        let is_ready = self.ready.front().is_some_and(|it| it.index <= applied && is_free(it));
        let is_of_cut = self.has_barrier_work(applied) || self.has_confirmed_end();
        (is_ready || is_of_cut || self.locked.needs_check(applied)) && self.heavy_reads.is_none()
    }

    /// Whether a barrier has reads for the event loop, or the turn for a heavy read.
    #[inline]
    pub(super) fn has_barrier_work(&self, applied: Index) -> bool {
        self.barriers.have_servable(applied) || self.heavy_queue.barrier_turn.is_some()
    }

    /// Whether a quorum has confirmed the `end` of a cut. No other request of a cut comes here.
    #[inline]
    pub(super) fn has_confirmed_end(&self) -> bool {
        let mut reads = self.ready.iter().flat_map(|group| &group.reads);
        self.barriers.await_end() && reads.any(|read| read.cut_request().is_some())
    }

    /// Removes and returns those requests.
    pub(super) fn take_confirmed_ends(&mut self) -> Vec<LeaderRead> {
        let is_end = |read: &mut LeaderRead| read.cut_request().is_some();
        let groups = self.ready.iter_mut();
        let ends = groups.flat_map(|group| group.reads.extract_if(.., is_end)).collect();
        self.ready.retain(|group| !group.reads.is_empty());
        ends
    }

    /// Makes the reads ready that no longer wait for locks, in the order of their connections.
    #[inline]
    pub(super) fn resume_unlocked(&mut self, machine: &Machine, applied: Index) {
        if !self.locked.needs_check(applied) {
            return;
        }
        let reads = self.locked.take_unblocked(machine, applied);
        if !reads.is_empty() {
            let place = self.ready.iter().take_while(|group| group.has_passed_locks).count();
            self.ready.insert(place, ReadGroup::resumed(reads));
        }
    }

    /// Takes the next group whose reads may be served now, in their order. The caller serves a
    /// prefix, and gives the rest to [`Self::put_back`].
    ///
    /// `is_expiring` says whether a read's key expires between the applied clock and `now_ms`.
    #[inline]
    pub(super) fn take_servable(
        &mut self,
        shard: ShardId,
        applied: Index,
        machine: &Machine,
        reservations: &mut Reservations,
        now_ms: u64,
        is_expiring: impl FnMut(&LeaderRead) -> bool,
    ) -> Option<ReadGroup> {
        // A heavy read must get the table in the state that its checks have seen.
        if self.heavy_reads.is_some() {
            return None;
        }
        let group = loop {
            let group = self.ready.front_mut().filter(|group| group.index <= applied)?;
            // No read may see an element between its push and the pop of a woken client (P17).
            if !reservations.delays(machine, &group.reads, &mut group.wait) {
                break group;
            }
            if !self.has_lock_holders(applied) {
                return None;
            }
            self.put_lock_holders_first(applied);
        };
        if let Some(probe) = probe::installed() {
            group.show_index(probe, shard);
        }
        self.locked.take_from(&mut group.reads, machine);
        group.has_passed_locks = true;
        // A key expires by an entry, so that no later leader shows it again. One entry is enough: a
        // group that waited for each new expiry could starve.
        if !group.has_clock_entry && group.reads.iter().any(is_expiring) {
            group.index = PENDING_CLOCK_ENTRY;
            return None;
        }
        if group.has_turn {
            self.heavy_reads = group.take_turn(now_ms);
        }
        self.ready.pop_front()
    }

    /// Takes a group back, of which so many reads were served. The others stay first in line.
    #[inline]
    pub(super) fn put_back(&mut self, mut group: ReadGroup, served: usize) {
        group.reads.drain(..served);
        if !group.reads.is_empty() {
            assert!(group.has_passed_locks, "only a group that was taken comes back");
            self.ready.push_front(group);
        }
    }

    /// Whether reads that have waited for locks stand behind the first group.
    pub(super) fn has_resumed_reads(&self) -> bool {
        self.ready.get(1).is_some_and(|group| group.has_passed_locks)
    }

    /// Whether a read of a lock holder has reached its index.
    fn has_lock_holders(&self, applied: Index) -> bool {
        let groups = self.ready.iter().take_while(|group| group.index <= applied);
        groups.flat_map(|group| &group.reads).any(LeaderRead::is_of_lock_holder)
    }

    /// Lets the reads of lock holders overtake the reads that wait for a woken client.
    ///
    /// Otherwise a cycle could last until the reservation's timeout: the first group waits for the
    /// client's pop, the pop waits for the lock, and the lock's holder waits for its read behind
    /// that group. Only reads that have reached their index move, so none misses a write.
    #[cold]
    fn put_lock_holders_first(&mut self, applied: Index) {
        // Without its turn, a heavy read would be set aside again and again.
        let has_turn = self.ready.front().is_some_and(|group| {
            group.has_turn && group.reads.first().is_some_and(LeaderRead::is_of_lock_holder)
        });
        let mut reads = Vec::new();
        for group in self.ready.iter_mut().take_while(|group| group.index <= applied) {
            reads.extend(group.reads.extract_if(.., |read| read.is_of_lock_holder()));
        }
        self.ready.retain(|group| !group.reads.is_empty());
        let group = ReadGroup::new(reads, applied, applied);
        self.ready.push_front(ReadGroup { wait: ReadWait::OVER, has_turn, ..group });
    }

    /// Whether reads wait for a clock entry that is not proposed yet.
    pub(super) fn wants_clock_entry(&self) -> bool {
        self.ready.iter().any(|group| group.index == PENDING_CLOCK_ENTRY)
    }

    /// Lets those reads wait for the entry that was appended at `index`.
    pub(super) fn on_clock_entry(&mut self, index: Index) {
        for group in &mut self.ready {
            if group.index == PENDING_CLOCK_ENTRY {
                group.index = index;
                group.has_clock_entry = true;
            }
        }
    }

    /// Removes all reads but those in an open quorum round, which join `ready` when it ends.
    pub(super) fn take_all_but_rounds(&mut self) -> Vec<LeaderRead> {
        let mut reads: Vec<LeaderRead> = mem::take(&mut self.pending_reads);
        reads.extend(self.ready.drain(..).flat_map(|group| group.reads));
        reads.extend(self.heavy_reads.take().into_iter().flat_map(|heavy| heavy.reads));
        reads.extend(self.heavy_queue.take());
        reads.extend(self.locked.take());
        reads.extend(self.barriers.take_requests());
        reads
    }

    /// Returns all reads.
    pub(super) fn into_reads(mut self) -> Vec<LeaderRead> {
        for group in mem::take(&mut self.rounds).into_values() {
            self.pending_reads.extend(group.reads);
        }
        self.take_all_but_rounds()
    }
}

/// A batch of reads that wait for the same index.
#[derive(Debug)]
pub(super) struct ReadGroup {
    pub(super) reads: Vec<LeaderRead>,
    /// The entry that must be applied first; `PENDING_CLOCK_ENTRY` while that entry is not
    /// proposed.
    index: Index,
    /// Whether the group has waited for a clock entry; it then reads that entry's result.
    has_clock_entry: bool,
    /// The attempts of woken clients for which the group waits.
    wait: ReadWait,
    /// Whether the reads have passed the locks once. They then precede the locked reads of their
    /// connections; the reads of all other groups follow those.
    has_passed_locks: bool,
    /// Whether the first read is heavy, and may have the table for its job.
    has_turn: bool,
    /// Whether the reads were waiting when a heavy read's job ended. The leader serves them before
    /// it begins the next job.
    goes_first: bool,
}

impl ReadGroup {
    /// Creates a group that waits until `index` is applied. If a read must see a write of its
    /// connection, the group waits for `last`, the end of the log.
    fn new(reads: Vec<LeaderRead>, index: Index, last: Index) -> Self {
        let after_writes = reads.iter().any(|read| read.after_writes);
        // The caller has proposed those writes. No read index lies above the end of the log, so
        // `last` includes `index`.
        let index = if after_writes { last } else { index };
        Self {
            reads,
            index,
            has_clock_entry: false,
            wait: ReadWait::default(),
            has_passed_locks: false,
            has_turn: false,
            goes_first: false,
        }
    }

    /// Creates a group of reads that have reached their index, and were then set aside. The applied
    /// index has only risen since, so the group waits for none.
    pub(super) fn resumed(reads: Vec<LeaderRead>) -> Self {
        Self { has_passed_locks: true, ..Self::new(reads, Index(0), Index(0)) }
    }

    /// Shows the group's read index to the simulator.
    #[cold]
    fn show_index(&self, probe: Probe, shard: ShardId) {
        // Reads that return from the locks have reached their index before.
        if !self.has_passed_locks {
            for read in &self.reads {
                probe(shard, Step::ReadIndex(ReadId::Queued(read.origin, read.id), self.index));
            }
        }
    }
}
