//! A leader's reads: confirms them with a quorum, and serves them from the table.
//!
//! A read waits for a quorum round (Raft's `ReadReady`), unless it carries a confirming term that
//! completes a quorum (P6), or the leader has a read lease. A read also waits for the entries with
//! earlier writes of its connection.
//!
//! The leader serves each connection's reads in arrival order. Of two such reads only the first may
//! have to wait for an entry, and the second must not see an older state. Reads of different
//! connections may overtake each other. So may the reads of a *lock holder*, an exclusive call or a
//! move of keys that reads under its own lock, since they belong to no connection.
//!
//! | a read waits | in | until |
//! |---|---|---|
//! | for a round | `pending_reads` | the earlier writes of its connection are proposed |
//! | for a quorum | `rounds` | a quorum has answered a round that began after the read arrived |
//! | for its index | `ready` | that index is applied, and no woken client has reserved its keys |
//! | for locks, or for a job | `locked`, `heavy_queue` | it returns to `ready` |
//!
//! An *origin* is the node of a read's client, and an *epoch* is one attempt of that node's request
//! queue. A *confirming term* is the term of the forwarding node's replica. A *woken* client has
//! left its wait in `BLPOP` or the like, and its *attempt* to pop is a later entry
//! (`reservations.rs`). A *heavy* read would stall the event loop, so a *job* runs it on another
//! thread (`heavy_queue.rs`). Reads are *joined* if they must see one state. A *clock entry* only
//! advances the shard's clock, and so expires keys.
//!
//! Invariant: a read sees every write that was acknowledged before the read arrived.
//!
//! The caller, `shards/replica/reads.rs`, gets each read index from the Raft core. This file keeps
//! the invariant by serving no group before its index is applied.

use std::mem;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Cost, Role, entry_of, resolve};
use flotilla_kv::entry::{Origin, WHOLE_SHARD};
use flotilla_kv::indexes::Query;
use flotilla_kv::machine::{LOOKED_AT, Machine, ReadOutcome};
use flotilla_kv::rare::Limit;
use flotilla_raft::{Index, RequestId};
use flotilla_resp::encode;
use flotilla_shard::{META, ShardId};

use super::access_times::AccessTimes;
use super::hot_keys::HotKeys;
use super::reservations::ReadWait;
use super::{LeaderState, PENDING_CLOCK_ENTRY, refuse};
use crate::options::SERVED_BYTES_PER_TURN;
use crate::probe::{self, Probe, ReadId, Reply, Step};
use crate::shards::read_index::{ReadIndex, parse_request};
use crate::shards::replies::{NO_WRITE, Replies, ShardAnswer, count_work};
use crate::transport::codec::ConfirmingTerm;

/// The leader stops serving reads once the pending replies have this many bytes.
pub(crate) const SERVED_BYTES: usize = 4 << 20;
/// The simulator's substitute, which a few short replies reach.
const TINY_SERVED_BYTES: usize = 16;
/// The leader keeps room for at most this many reads of the next round.
const RESERVED_READS_MAX: usize = 256;
/// The cost of a `KEYS`, in reply bytes: a turn's whole budget, so that the turn ends after it.
const KEYS_BYTES: usize = SERVED_BYTES_PER_TURN;
/// The cost of a `SCAN` or a search, in reply bytes.
const SCAN_BYTES: usize = 256 << 10;
/// The cost of an attempt at a read that turns out to be heavy, in reply bytes.
const ATTEMPT_BYTES: usize = 128 << 10;

/// A pending read at the leader.
#[derive(Clone, Debug)]
pub(crate) struct LeaderRead {
    /// The origin of the read's request queue.
    pub(crate) origin: Origin,
    /// The request queue's epoch.
    pub(crate) epoch: u64,
    /// The read's number in the request queue.
    pub(crate) id: u64,
    /// The command's slot, or `WHOLE_SHARD`.
    pub(crate) slot: u16,
    /// The slot's ownership generation when the read was routed.
    pub(crate) generation: u32,
    /// Whether the read must see earlier writes of its connection.
    pub(crate) after_writes: bool,
    /// Whether the connection is known to have no earlier read open in this shard.
    pub(crate) is_alone: bool,
    /// Whether this read and the next are served from the same state.
    pub(crate) joined: bool,
    /// A hash of the client's connection on the origin; 0 if unknown. Connections with the same
    /// hash count as one, which only orders more reads than necessary.
    pub(crate) sender: u8,
    /// The command.
    pub(crate) args: ArgsBuf,
    /// The staged batches with lower numbers must be proposed before the read is confirmed; 0 if
    /// the read needs none. Set by [`LeaderState::queue_read`].
    pub(crate) before: u64,
    /// The read's position in the lock queue, once it has had to wait for locked keys.
    pub(crate) behind: Option<u64>,
    /// The confirming term that the origin's replica sent with the read.
    pub(crate) confirming_term: Option<ConfirmingTerm>,
}

impl LeaderRead {
    /// Whether an exclusive call or a move has sent the read. Both read under their own locks.
    fn is_of_lock_holder(&self) -> bool {
        self.slot == WHOLE_SHARD
            && entry_of(self.args.as_args()).is_some_and(|spec| spec.role == Role::Transfer)
    }

    /// Describes the reply to this read, for the simulator.
    pub(super) fn replied<'a>(
        &'a self,
        table: &'a Machine,
        clock_ms: u64,
        bytes: &'a [u8],
    ) -> Step<'a> {
        Step::Replied(Reply {
            read: ReadId::Queued(self.origin, self.id),
            args: self.args.as_args(),
            slot: self.slot,
            clock_ms,
            table,
            is_of_leader: true,
            bytes,
        })
    }
}

/// A batch of reads that wait for the same index.
#[derive(Debug)]
pub(super) struct ReadGroup {
    pub(super) reads: Vec<LeaderRead>,
    /// The entry that must be applied first; `PENDING_CLOCK_ENTRY` while that entry is not
    /// proposed.
    pub(super) index: Index,
    /// Whether the group has waited for a clock entry; it then reads that entry's result.
    pub(super) has_clock_entry: bool,
    /// The attempts of woken clients for which the group waits.
    wait: ReadWait,
    /// Whether the reads have passed the locks once. They then precede the locked reads of their
    /// connections; the reads of all other groups follow those.
    pub(super) has_passed_locks: bool,
    /// Whether the first read is heavy, and may have the table for its job.
    pub(super) has_turn: bool,
    /// Whether the reads were waiting when a heavy read's job ended. The leader serves them before
    /// it begins the next job.
    pub(super) goes_first: bool,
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

/// The start of a run of joined reads.
#[derive(Clone, Copy, Default)]
struct RunStart {
    /// The position of the run's first read in its group.
    first: usize,
    /// The number of answers before the run.
    items: usize,
    /// The bytes of replies before the run.
    bytes: usize,
}

impl LeaderState {
    /// Queues a read, or replies with a rejection.
    pub(crate) fn queue_read(
        &mut self,
        shard: ShardId,
        mut read: LeaderRead,
        replies: &mut Replies,
    ) {
        if self.gate.admits_read(read.origin, read.epoch, read.after_writes) {
            let origin = read.origin;
            let epoch = read.epoch;
            // A new epoch resends the origin's reads, so those of older epochs are dropped. After a
            // read of the same epoch, none of them is left.
            if self
                .pending_reads
                .last()
                .is_none_or(|last| (last.origin, last.epoch) != (origin, epoch))
            {
                self.pending_reads.retain(|read| read.origin != origin || read.epoch >= epoch);
            }
            // A resent search needs no second scan of vectors while its first one is under way. Nor
            // does it need a second round: the first copy was confirmed after the client had asked.
            if !self.heavy_queue.is_empty() && self.heavy_queue.on_read(&read) {
                return;
            }
            read.before = if read.after_writes { self.next_batch } else { 0 };
            self.pending_reads.push(read);
        } else {
            // The leader has missed or rejected a request of this epoch, so the read could miss a
            // write of its connection. The origin resends its requests in a new epoch.
            refuse(shard, read.origin, read.epoch, NO_WRITE, replies);
        }
    }

    /// Counts all keys as just used: the leader does not see the reads of lease holders.
    pub(crate) fn forget_access_times(&mut self) {
        self.access_times.on_any_use();
    }

    /// Whether a quorum round can begin for pending reads.
    pub(crate) fn has_reads_to_confirm(&self) -> bool {
        self.pending_reads.first().is_some_and(|read| read.before <= self.first_unproposed())
    }

    /// The lowest number of a staged batch; `u64::MAX` if none is staged. Reads that arrived after
    /// that batch may depend on it.
    fn first_unproposed(&self) -> u64 {
        self.staged.iter().map(|staged| staged.number).min().unwrap_or(u64::MAX)
    }

    /// The number of pending reads before the first one that depends on an unproposed write.
    fn independent_prefix_len(&self) -> usize {
        let first = self.first_unproposed();
        let waits = self.pending_reads.iter().position(|read| first < read.before);
        waits.unwrap_or(self.pending_reads.len())
    }

    /// Confirms reads without a quorum round if the sender's term confirms this leader; `index_by`
    /// returns the read index in that case. The confirmation also covers that node's earlier reads,
    /// in order. `last` is the log's last index.
    pub(crate) fn confirm_by_terms(
        &mut self,
        last: Index,
        index_by: impl Fn(ConfirmingTerm) -> Option<Index>,
    ) {
        // The search goes from the newest read back, since one term confirms all earlier reads of
        // its origin. Only the reads before `end` are still candidates.
        let mut end = self.independent_prefix_len();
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
            self.ready.push_back(ReadGroup::new(reads, self.eviction.read_index(index), last));
        }
    }

    /// Confirms the reads of all open rounds and the pending ones by the leader's read lease, whose
    /// read index is `index`.
    ///
    /// A node checks that a shard has a living quorum by a read of the whole shard (P4,
    /// `quorum_checks.rs` in the crate's root). So the lease confirms nothing while such a read
    /// waits. Searches and requests for a read index are never that check.
    pub(crate) fn confirm_by_lease(&mut self, last: Index, index: Index) {
        let needs_quorum = |read: &LeaderRead| {
            read.slot == WHOLE_SHARD
                && parse_request(read.args.as_args()).is_none()
                && !Query::is_in(read.args.as_args())
        };
        let open = self.rounds.values().flat_map(|group| &group.reads);
        if !open.chain(&self.pending_reads).any(needs_quorum) {
            // This round never reaches the Raft core: the lease ends it below, after the older
            // rounds.
            self.begin_round(last);
            while let Some(&id) = self.rounds.keys().next() {
                self.on_read_ready(id, index);
            }
        }
    }

    /// Begins a quorum round for the pending reads, up to the first one that depends on an
    /// unproposed write. `last` is the log's last index.
    ///
    /// Returns the round's id, which the caller passes to the Raft core.
    pub(crate) fn begin_round(&mut self, last: Index) -> RequestId {
        let rest = self.pending_reads.split_off(self.independent_prefix_len());
        let reads = mem::replace(&mut self.pending_reads, rest);
        // The next round is probably as large, and growing to that size would copy its reads.
        self.pending_reads.reserve(reads.len().min(RESERVED_READS_MAX));
        let id = self.next_id();
        // The read index is not known yet. `on_read_ready` sets it before the group joins `ready`.
        self.rounds.insert(id, ReadGroup::new(reads, Index(0), last));
        id
    }

    /// Ends the quorum round `id`: its reads may be served once `index` is applied.
    pub(crate) fn on_read_ready(&mut self, id: RequestId, index: Index) {
        if let Some(mut group) = self.rounds.remove(&id)
            && !group.reads.is_empty()
        {
            group.index = group.index.max(self.eviction.read_index(index));
            self.ready.push_back(group);
        }
    }

    /// Serves the reads whose index is applied, in order, up to a byte budget. If a read's key
    /// expires between the applied clock and the leader's clock, the read's group first waits for
    /// one clock entry (P9). A read of more than `elements_max` elements is set aside for a job.
    ///
    /// `clock_ms` is the shard's clock at the leader; `None` while the leader can't read that
    /// clock. No read then waits for an expiry, since no entry could advance the clock. `machine`
    /// must have applied exactly `applied`.
    pub(crate) fn serve(
        &mut self,
        shard: ShardId,
        applied: Index,
        machine: &Machine,
        (clock_ms, elements_max): (Option<u64>, usize),
        replies: &mut Replies,
    ) {
        let mut expiring = clock_ms.map(|clock| machine.expiring_by(clock));
        let mut due = |read: &LeaderRead| {
            expiring.as_mut().is_some_and(|expiring| expiring.is_read_by(read.args.as_args()))
        };
        let now_ms = machine.clock_ms().max(clock_ms.unwrap_or(0));
        // The cost of this call's reads beyond their replies, in reply bytes.
        let mut work = 0;
        if self.locked.needs_check(applied) {
            self.resume_unlocked(machine, applied);
        }
        // A follower that gets a read index serves reads from its own table. Those must not
        // overtake its earlier reads that wait here for locks, or have just returned from that
        // wait.
        let has_locks = machine.lock_queue_end().is_some()
            || self.ready.get(1).is_some_and(|it| it.has_passed_locks);
        // A heavy read must get the table in the state that its checks have seen.
        while self.heavy_reads.is_none()
            && let Some(group) = self.ready.front_mut()
        {
            if group.index > applied
                || replies.bytes.len() + work
                    >= Limit::ServedBytes.of(SERVED_BYTES, TINY_SERVED_BYTES)
            {
                return;
            }
            // No read may see an element between its push and the pop of a woken client (P17).
            if self.wakeups.reservations.delays(machine, &group.reads, &mut group.wait) {
                if !self.has_lock_holders(applied) {
                    return;
                }
                self.put_lock_holders_first(applied);
                continue;
            }
            if let Some(probe) = probe::installed() {
                group.show_index(probe, shard);
            }
            self.locked.take_from(&mut group.reads, machine);
            group.has_passed_locks = true;
            // A key expires by an entry, so that no later leader shows it again. One entry is
            // enough: a group that waited for each new expiry could starve.
            if !group.has_clock_entry && group.reads.iter().any(&mut due) {
                group.index = PENDING_CLOCK_ENTRY;
                return;
            }
            if group.has_turn {
                self.heavy_reads = group.take_turn(now_ms);
            }
            let mut served = 0;
            // Whether the previous read is joined to this one, which then continues the `run`.
            let mut joined = false;
            let mut run = RunStart::default();
            while self.heavy_reads.is_none()
                && let Some(read) = group.reads.get(served)
            {
                // Joined reads need one state, so a job serves a run that exceeds the budget.
                let is_over = replies.bytes.len() + work
                    >= Limit::ServedBytes.of(SERVED_BYTES, TINY_SERVED_BYTES);
                if !joined {
                    if is_over {
                        break;
                    }
                    run = RunStart {
                        first: served,
                        items: replies.items.len(),
                        bytes: replies.bytes.len(),
                    };
                }
                // The keys of the next reads are prefetched together.
                if served.is_multiple_of(LOOKED_AT) && served + 1 < group.reads.len() {
                    let next = group.reads[served..].iter().take(LOOKED_AT);
                    machine.look_ahead_of(next.map(|read| (read.slot, read.args.as_args())));
                }
                let start = replies.bytes.len();
                let place = (read.slot, read.generation);
                let args = read.args.as_args();
                let out = &mut replies.bytes;
                // A follower asks for a read index, to serve reads from its own table. An empty
                // reply declines, and the follower then forwards those reads. The request was
                // confirmed like a read, so `applied` is at or above its read index.
                if read.slot == WHOLE_SHARD
                    && let Some((known, samples)) = parse_request(args)
                {
                    let would_overtake =
                        has_locks || self.heavy_queue.holds_back_node(read.origin.node);
                    if !would_overtake && self.access_times.on_unknown_reads(now_ms) {
                        samples.for_each(|sample| self.hot_keys.sample(sample, now_ms));
                        let lagging = read.confirming_term.filter(|_| known < applied);
                        self.lagging_readers.extend(lagging.map(|it| it.replica));
                        let has_blocked_clients = self.wakeups.has_clients();
                        ReadIndex { index: applied, clock_ms: now_ms, has_blocked_clients }
                            .encode(out);
                    }
                    let reply = Some(start..out.len());
                    replies.push(
                        shard,
                        read.origin,
                        ShardAnswer::Read { id: read.id, epoch: read.epoch, reply },
                    );
                    served += 1;
                    continue;
                }

                let mut more = work_of(read);
                let read_now = || {
                    count_work(&mut more, || {
                        machine.try_read(args, place, now_ms, elements_max, out)
                    })
                };
                let is_held_back = !joined && self.heavy_queue.holds_back(read);
                // The meta shard has no jobs, so its runs ignore the budget.
                let may_read = !is_held_back && (!is_over || shard == META);
                let Some(outcome) = may_read.then(read_now).flatten() else {
                    // The read is heavy, or must wait behind a heavy one. Its whole run goes to a
                    // job, so the replies of that run are taken back.
                    let RunStart { first, items, bytes } = run;
                    // A read that turns out to be heavy has worked up to its limit of elements.
                    // The budget is charged for this work and for the dropped replies.
                    let wasted =
                        usize::from(may_read) * ATTEMPT_BYTES + replies.bytes.len() - bytes;
                    work += wasted;
                    replies.work += wasted;
                    replies.items.truncate(items);
                    replies.bytes.truncate(bytes);
                    // A turn may never come, if the reads that have them all wait for this lock.
                    if read.is_of_lock_holder() && machine.is_locked_whole() {
                        self.heavy_reads = Some(group.take_run(first, now_ms));
                    } else {
                        self.heavy_queue.set_aside(&mut group.reads, first);
                    }
                    served = first;
                    joined = false;
                    continue;
                };
                if let Some(probe) = probe::installed() {
                    probe(shard, read.replied(machine, now_ms, &replies.bytes[start..]));
                }
                let uses = (&mut self.hot_keys, &mut self.access_times, now_ms);
                answer(shard, read, (outcome, start), uses, Some(machine), replies);
                served += 1;
                joined = read.joined;
                work += more;
                replies.work += more;
            }
            group.reads.drain(..served);
            if group.reads.is_empty() {
                self.ready.pop_front();
            }
        }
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

    /// Makes the reads ready that no longer wait for locks, in the order of their connections.
    #[cold]
    fn resume_unlocked(&mut self, machine: &Machine, applied: Index) {
        let reads = self.locked.take_unblocked(machine, applied);
        if !reads.is_empty() {
            let place = self.ready.iter().take_while(|group| group.has_passed_locks).count();
            self.ready.insert(place, ReadGroup::resumed(reads));
        }
    }

    /// Whether reads can be served now.
    pub(crate) fn has_servable(&self, applied: Index) -> bool {
        let is_free = |group: &ReadGroup| {
            !self.wakeups.reservations.holds(group.wait) || self.has_lock_holders(applied)
        };
        let is_ready = self.ready.front().is_some_and(|it| it.index <= applied && is_free(it));
        (is_ready || self.locked.needs_check(applied)) && self.heavy_reads.is_none()
    }
}

/// The extra cost of a read, in reply bytes: a short reply may follow a scan of many keys.
fn work_of(read: &LeaderRead) -> usize {
    if read.slot != WHOLE_SHARD {
        return 0;
    }
    match entry_of(read.args.as_args()).map(|spec| spec.cost) {
        Some(Cost::Shard) => KEYS_BYTES,
        Some(Cost::Page) => SCAN_BYTES,
        _ => 0,
    }
}

/// Counts and answers an executed read, whose reply begins at `start` of the reply bytes.
///
/// `machine` is `None` for a read that a job has executed.
#[inline]
pub(super) fn answer(
    shard: ShardId,
    read: &LeaderRead,
    (outcome, start): (ReadOutcome, usize),
    (hot_keys, access_times, now_ms): (&mut HotKeys, &mut AccessTimes, u64),
    machine: Option<&Machine>,
    replies: &mut Replies,
) {
    let args = read.args.as_args();
    hot_keys.count_read(args, now_ms);
    access_times.on_read(args, now_ms);
    // The table answers `OBJECT FREQ` and `OBJECT IDLETIME` of an existing key with an error, since
    // only the leader sees all uses. The leader's estimate replaces that error.
    if replies.bytes.get(start) == Some(&b'-')
        && let (Ok(spec), Some(key)) = (resolve(args), args.get(2))
        && let Some(number) = match spec.role {
            Role::Frequency => {
                let uses = machine.map_or(0, |machine| machine.recent_uses(key));
                Some(uses.max(hot_keys.frequency(args.database(), key, now_ms).into()).into())
            }
            Role::IdleTime => Some(access_times.idle_seconds(key, now_ms).into()),
            _ => None,
        }
    {
        replies.bytes.truncate(start);
        encode::integer(&mut replies.bytes, number);
    }
    let reply = match outcome {
        ReadOutcome::Done => Some(start..replies.bytes.len()),
        ReadOutcome::NotOwner => None,
    };
    replies.push(shard, read.origin, ShardAnswer::Read { id: read.id, epoch: read.epoch, reply });
}
