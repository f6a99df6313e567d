//! A leader's reads: confirms them with a quorum, and serves them from the table.
//!
//! A read waits for a quorum round (Raft's `ReadReady`), unless it carries a confirming term that
//! completes a quorum (P6), or the leader has a read lease. A read also waits for the entries with
//! earlier writes of its connection.
//!
//! [`super::read_queue`] keeps the reads in order while they wait.
//!
//! Invariant: a read sees every write that was acknowledged before the read arrived.
//!
//! The caller, `replica/reads.rs`, gets each read index from the Raft core.

use std::collections::BTreeSet;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Role, entry_of, resolve};
use flotilla_kv::entry::{Origin, WHOLE_SHARD};
use flotilla_kv::indexes::Query;
use flotilla_kv::machine::{LOOKED_AT, Machine, ReadOutcome};
use flotilla_kv::rare::Limit;
use flotilla_node_base::probe::{self, ReadId, Reply, Step};
use flotilla_node_io::transport::codec::ConfirmingTerm;
use flotilla_raft::{Index, RequestId, Time};
use flotilla_resp::encode;
use flotilla_shard::{META, ShardId};

use super::access_times::AccessTimes;
use super::barriers::Answers;
use super::cut_reads::finish_answer;
use super::heavy_reads::HeavyReads;
use super::hot_keys::HotKeys;
use super::read_queue::ReadGroup;
use super::{LeaderState, refuse};
use crate::cut::AGAIN_REPLY;
use crate::read_index::{ReadIndex, parse_request};
use crate::replies::{NO_WRITE, Replies, ShardAnswer, count_work};

/// The leader stops serving reads once the pending replies have this many bytes.
pub const SERVED_BYTES: usize = 4 << 20;
/// The simulator's substitute, which a few short replies reach.
const TINY_SERVED_BYTES: usize = 16;
/// The cost of an attempt at a read that turns out to be heavy, in reply bytes.
pub(super) const ATTEMPT_BYTES: usize = 128 << 10;

/// A write whose entry is uncommitted for this long may have been given up a second ago, since its
/// link may have taken the rest (P7).
pub(crate) const OVERDUE_MICROS: u64 = 250_000;

/// The reply to a read whose client has gone.
const ABANDONED: &[u8] = b"-ERR the client has closed its side of the connection while this read \
    waited for long work; keep the connection open until the reply\r\n";

/// A pending read at the leader.
#[derive(Clone, Debug)]
pub struct LeaderRead {
    /// The origin of the read's request queue.
    pub origin: Origin,
    /// The request queue's epoch.
    pub epoch: u64,
    /// The read's number in the request queue.
    pub id: u64,
    /// The command's slot, or `WHOLE_SHARD`.
    pub slot: u16,
    /// The slot's ownership generation when the read was routed.
    pub generation: u32,
    /// Whether the read must see earlier writes of its connection.
    pub after_writes: bool,
    /// Whether the connection is known to have no earlier read open in this shard.
    pub is_alone: bool,
    /// Whether this read and the next are served from the same state.
    pub joined: bool,
    /// A hash of the client's connection on the origin; 0 if unknown. Connections with the same
    /// hash count as one, which only orders more reads than necessary.
    pub sender: u8,
    /// The command.
    pub args: ArgsBuf,
    /// The staged batches with lower numbers must be proposed before the read is confirmed; 0 if
    /// the read needs none. Set by [`LeaderState::queue_read`].
    pub before: u64,
    /// The read's position in the lock queue, once it has had to wait for locked keys.
    pub behind: Option<u64>,
    /// The confirming term that the origin's replica sent with the read.
    pub confirming_term: Option<ConfirmingTerm>,
}

impl LeaderRead {
    /// Whether an exclusive call or a move has sent the read. Both read under their own locks.
    pub(super) fn is_of_lock_holder(&self) -> bool {
        self.slot == WHOLE_SHARD
            && entry_of(self.args.as_args()).is_some_and(|spec| spec.role == Role::Transfer)
    }

    /// Describes the reply to this read, for the simulator.
    pub(super) fn reply<'a>(
        &'a self,
        table: &'a Machine,
        clock_ms: u64,
        bytes: &'a [u8],
    ) -> Reply<'a> {
        Reply {
            read: ReadId::Queued(self.origin, self.id),
            args: self.args.as_args(),
            slot: self.slot,
            clock_ms,
            table,
            is_of_leader: true,
            bytes,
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
    pub fn queue_read(&mut self, shard: ShardId, mut read: LeaderRead, replies: &mut Replies) {
        if !self.gate.admits_read(read.origin, read.epoch, read.after_writes) {
            // The leader has missed or rejected a request of this epoch, so the read could miss a
            // write of its connection. The origin resends its requests in a new epoch.
            refuse(shard, read.origin, read.epoch, NO_WRITE, replies);
        } else if read.cut_request().is_some() {
            self.on_cut_request(read, &mut Answers { shard, replies });
        } else {
            read.before = if read.after_writes { self.next_batch } else { 0 };
            self.reads.push(read);
        }
    }

    /// Makes the unconfirmed reads wait for all writes so far, if a commit is overdue. The client
    /// of such a write may have given up, and may now read to learn whether the write has happened.
    #[inline]
    pub(crate) fn await_overdue_writes(&mut self, committed: Index, now: Time) {
        if self.has_overdue_write(committed, now) {
            self.reads.await_writes(self.next_batch);
        }
    }

    /// Whether a client's write is uncommitted for [`OVERDUE_MICROS`].
    #[inline]
    pub(crate) fn has_overdue_write(&self, committed: Index, now: Time) -> bool {
        let since = self.in_flight.uncommitted_since(committed);
        since.is_some_and(|since| now.since(since) >= OVERDUE_MICROS)
    }

    /// Counts all keys as just used: the leader does not see the reads of lease holders.
    pub(crate) fn forget_access_times(&mut self) {
        self.access_times.on_any_use();
    }

    /// The lowest number of a staged batch; `u64::MAX` if none is staged. Reads that arrived after
    /// that batch may depend on it.
    fn first_unproposed(&self) -> u64 {
        self.staged.iter().map(|staged| staged.number).min().unwrap_or(u64::MAX)
    }

    /// Whether a quorum round can begin for pending reads.
    pub(crate) fn has_reads_to_confirm(&self) -> bool {
        self.reads.has_reads_to_confirm(self.first_unproposed())
    }

    /// Confirms reads without a quorum round if the sender's term confirms this leader; `index_by`
    /// returns the read index in that case. `last` is the log's last index.
    pub(crate) fn confirm_by_terms(
        &mut self,
        last: Index,
        index_by: impl Fn(ConfirmingTerm) -> Option<Index>,
    ) {
        let index_by = |term| index_by(term).map(|index| self.eviction.read_index(index));
        self.reads.confirm_by_terms(self.first_unproposed(), last, index_by);
    }

    /// Confirms the reads of all open rounds and the pending ones by the leader's read lease, whose
    /// read index is `index`.
    ///
    /// A node checks that a shard has a living quorum by a read of the whole shard (P4,
    /// `node/quorum_checks.rs`). So the lease confirms nothing while such a read
    /// waits. Searches, cuts and requests for a read index are never that check.
    pub(crate) fn confirm_by_lease(&mut self, last: Index, index: Index) {
        let needs_quorum = |read: &LeaderRead| {
            read.slot == WHOLE_SHARD
                && parse_request(read.args.as_args()).is_none()
                && !Query::is_in(read.args.as_args())
                && read.cut_request().is_none()
        };
        if !self.reads.unconfirmed().any(needs_quorum) {
            // This round never reaches the Raft core: the lease ends it below, after the older
            // rounds.
            self.begin_round(last);
            while let Some(id) = self.reads.oldest_round() {
                self.on_read_ready(id, index);
            }
        }
    }

    /// Begins a quorum round for the pending reads, and returns its id for the Raft core.
    pub(crate) fn begin_round(&mut self, last: Index) -> RequestId {
        let id = self.next_id();
        self.reads.begin_round(id, self.first_unproposed(), last);
        id
    }

    /// Ends the quorum round `id`: its reads may be served once `index` is applied.
    pub(crate) fn on_read_ready(&mut self, id: RequestId, index: Index) {
        self.reads.on_read_ready(id, self.eviction.read_index(index));
    }

    /// Whether reads can be served now.
    pub(crate) fn has_servable(&self, applied: Index) -> bool {
        self.reads.has_servable(applied, &self.wakeups.reservations)
    }

    /// Whether a heavy read waits, and the short requests that go first are served.
    pub(crate) fn is_heavy_turn_due(&mut self, applied: Index, last: Index, now: Time) -> bool {
        // A job would take the table, and the writes that a cut holds would miss their turn.
        if self.reads.barriers.hold_writes() && self.has_proposals() {
            return false;
        }
        self.reads.is_heavy_turn_due(applied, last, &self.wakeups.reservations, now)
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
        if self.reads.has_confirmed_end() {
            self.take_confirmed_ends(&mut Answers { shard, replies });
        }
        self.reads.resume_unlocked(machine, applied);
        let has_locks = machine.lock_queue_end().is_some() || self.reads.has_resumed_reads();
        let mut serving =
            Serving { shard, applied, machine, now_ms, elements_max, has_locks, work: 0, replies };
        while !serving.is_over() {
            let reservations = &mut self.wakeups.reservations;
            let next =
                self.reads.take_servable(shard, applied, machine, reservations, now_ms, &mut due);
            let Some(mut group) = next else { break };
            let served = self.serve_group(&mut group, &mut serving);
            self.reads.put_back(group, served);
        }
        if self.reads.has_barrier_work(applied) && self.reads.heavy_reads().is_none() {
            self.serve_barriers(&mut serving);
            self.reads.take_barrier_turn(applied, now_ms);
        }
    }

    /// Serves a group's reads until the budget is used, and sets the heavy ones aside. Returns the
    /// number of served reads, which are the group's first.
    #[inline]
    fn serve_group(&mut self, group: &mut ReadGroup, serving: &mut Serving<'_>) -> usize {
        let Serving { shard, machine, now_ms, .. } = *serving;
        let mut served = 0;
        // Whether the previous read is joined to this one, which then continues the `run`.
        let mut joined = false;
        let mut run = RunStart::default();
        while self.reads.heavy_reads().is_none()
            && let Some(read) = group.reads.get(served)
        {
            // Joined reads need one state, so a job serves a run that exceeds the budget.
            let is_over = serving.is_over();
            if !joined {
                if is_over {
                    break;
                }
                let Replies { items, bytes, .. } = &*serving.replies;
                run = RunStart { first: served, items: items.len(), bytes: bytes.len() };
            }
            // The keys of the next reads are prefetched together.
            if served.is_multiple_of(LOOKED_AT) && served + 1 < group.reads.len() {
                let next = group.reads[served..].iter().take(LOOKED_AT);
                machine.look_ahead_of(next.map(|read| (read.slot, read.args.as_args())));
            }
            if read.slot == WHOLE_SHARD && self.answer_follower(read, serving) {
                served += 1;
                continue;
            }
            // The barrier of this `end` is gone, or has got an earlier copy.
            if read.cut_request().is_some() {
                Answers { shard, replies: serving.replies }.send(read, AGAIN_REPLY);
                served += 1;
                continue;
            }
            let is_held_back = !joined && self.reads.holds_back(read);
            // The meta shard has no jobs, so its runs ignore the budget.
            let may_read = !is_held_back && (!is_over || shard == META);
            if may_read && self.try_answer(read, serving) {
                served += 1;
                joined = read.joined;
            } else {
                // The read is heavy, or must wait behind a heavy one. Its whole run goes to a job.
                serving.take_back(run, may_read);
                self.reads.set_aside(group, run.first, machine, now_ms);
                served = run.first;
                joined = false;
            }
        }
        served
    }

    /// Executes and answers a read. Returns false if the read turns out to be heavy.
    #[inline]
    fn try_answer(&mut self, read: &LeaderRead, serving: &mut Serving<'_>) -> bool {
        let Serving { shard, machine, now_ms, elements_max, .. } = *serving;
        let replies = &mut *serving.replies;
        let start = replies.bytes.len();
        let place = (read.slot, read.generation);
        let args = read.args.as_args();
        let mut work = 0;
        let read_now = || machine.try_read(args, place, now_ms, elements_max, &mut replies.bytes);
        let Some(outcome) = count_work(&mut work, read_now) else {
            serving.charge(work);
            return false;
        };
        if let Some(probe) = probe::installed() {
            probe(shard, Step::Replied(read.reply(machine, now_ms, &replies.bytes[start..])));
        }
        let uses = (&mut self.hot_keys, &mut self.access_times, now_ms);
        answer(shard, read, (outcome, start), uses, Some(machine), replies);
        serving.charge(work);
        true
    }

    /// Answers a follower that asks for a read index, to serve reads from its own table. Returns
    /// false for any other read.
    ///
    /// The request was confirmed like a read, so the applied index is at or above its read index.
    /// An empty reply declines, and the follower then forwards its reads.
    fn answer_follower(&mut self, read: &LeaderRead, serving: &mut Serving<'_>) -> bool {
        let Some((known, samples)) = parse_request(read.args.as_args()) else { return false };
        let Serving { shard, applied, now_ms, has_locks, .. } = *serving;
        let out = &mut serving.replies.bytes;
        let start = out.len();
        // The follower's reads must not overtake its earlier ones that wait here.
        let would_overtake = has_locks || self.reads.holds_back_node(read.origin.node);
        if !would_overtake && self.access_times.on_unknown_reads(now_ms) {
            samples.for_each(|sample| self.hot_keys.sample(sample, now_ms));
            let lagging = read.confirming_term.filter(|_| known < applied);
            self.lagging_readers.extend(lagging.map(|it| it.replica));
            let has_blocked_clients = self.wakeups.has_clients();
            ReadIndex { index: applied, clock_ms: now_ms, has_blocked_clients }.encode(out);
        }
        let reply = Some(start..out.len());
        let answer = ShardAnswer::Read { id: read.id, epoch: read.epoch, reply };
        serving.replies.push(shard, read.origin, answer);
        true
    }

    /// Answers with an error those of these reads that wait for their turn or their scan.
    pub(crate) fn abandon_reads(
        &mut self,
        shard: ShardId,
        origin: Origin,
        ids: &BTreeSet<u64>,
        replies: &mut Replies,
    ) {
        for LeaderRead { id, epoch, .. } in self.reads.take_waiting(origin, ids) {
            let reply = Some(replies.store(ABANDONED));
            replies.push(shard, origin, ShardAnswer::Read { id, epoch, reply });
        }
    }

    /// Asks the origin to repeat the heavy reads later, since it has no room for their replies.
    pub(crate) fn postpone_heavy_reads(&mut self, shard: ShardId, replies: &mut Replies) {
        if let Some(LeaderRead { origin, id, epoch, .. }) =
            self.reads.take_heavy_reads().and_then(|it| it.reads.into_iter().next())
        {
            // An empty reply tells the origin to repeat this read, and the later ones of its
            // client.
            replies.push(shard, origin, ShardAnswer::Read { id, epoch, reply: Some(0..0) });
        }
    }

    /// Answers the reads that a job has executed, unless they were rejected meanwhile.
    pub(crate) fn answer_heavy_reads(
        &mut self,
        shard: ShardId,
        done: HeavyReads,
        replies: &mut Replies,
    ) {
        if !self.reads.end_heavy_turn() {
            return;
        }
        // The job began only because its origin had room, so these replies are not postponed.
        replies.have_room = true;
        let mut later_bytes: usize = done.results.iter().map(|(_, reply)| reply.len()).sum();
        for (read, (outcome, reply)) in done.reads.iter().zip(done.results) {
            later_bytes -= reply.len();
            let start = replies.store_owned(reply);
            // The buffer grows once, and so does not copy a transaction's replies again.
            replies.reserve(later_bytes);
            if let Some((barrier, _)) = done.cut {
                finish_answer(shard, read, barrier, (outcome, start), replies);
            } else {
                let uses = (&mut self.hot_keys, &mut self.access_times, done.now_ms);
                answer(shard, read, (outcome, start), uses, None, replies);
            }
        }
    }
}

/// The state and the budget with which one call serves reads.
pub(super) struct Serving<'a> {
    pub(super) shard: ShardId,
    pub(super) applied: Index,
    pub(super) machine: &'a Machine,
    pub(super) now_ms: u64,
    pub(super) elements_max: usize,
    /// Whether reads may wait for locks, or have just returned from that wait.
    has_locks: bool,
    /// The cost of the reads so far beyond their replies, in reply bytes.
    work: usize,
    pub(super) replies: &'a mut Replies,
}

impl Serving<'_> {
    /// Whether the budget is used.
    #[inline]
    pub(super) fn is_over(&self) -> bool {
        self.replies.bytes.len() + self.work
            >= Limit::ServedBytes.of(SERVED_BYTES, TINY_SERVED_BYTES)
    }

    #[inline]
    pub(super) fn charge(&mut self, work: usize) {
        self.work += work;
        self.replies.work += work;
    }

    /// Drops the replies of a run, and charges for them. A read that `was_tried` has also worked up
    /// to its limit of elements.
    fn take_back(&mut self, run: RunStart, was_tried: bool) {
        self.charge(usize::from(was_tried) * ATTEMPT_BYTES + self.replies.bytes.len() - run.bytes);
        self.replies.items.truncate(run.items);
        self.replies.bytes.truncate(run.bytes);
    }
}

/// Counts and answers an executed read, whose reply begins at `start` of the reply bytes.
///
/// `machine` is `None` for a read that a job has executed.
#[inline]
fn answer(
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
