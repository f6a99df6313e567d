//! A leader's request state: write batches to propose and reads to serve.
//!
//! All batches of a turn become one Raft entry (P8). A read waits for a quorum round (Raft's
//! `ReadReady`), unless it carries a confirming term (`ConfirmingTerm`) that completes a quorum (P6). A read
//! also waits for the entries with earlier writes of its connection.
//!
//! The leader serves each node's reads in arrival order. Of two reads of one connection only the
//! first may have to wait for an entry, and the second must not see an older state.

pub(crate) mod clock;
pub(crate) mod epoch_gate;
pub(crate) mod group_commit;
pub(crate) mod hot_keys;
pub(crate) mod idle_entry;
pub(crate) mod locked_reads;
pub(crate) mod preferred;
pub(crate) mod wakeups;

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{resolve, table_version};
use flotilla_kv::entry::{Chunk, EntryWriter, Origin, WHOLE_SHARD};
use flotilla_kv::execute::MAX_REPLY_BYTES;
use flotilla_kv::machine::{LOOKED_AT, Machine, ReadOutcome};
use flotilla_raft::{Index, RequestId, Term, Time};
use flotilla_resp::encode;
use flotilla_shard::ShardId;

use crate::options::SERVED_BYTES_PER_TURN;
use crate::shards::disk_full::Shortage;
use crate::shards::forwarded::EncodedBatch;
use crate::shards::leader::clock::{Reading, ShardClock};
use crate::shards::leader::epoch_gate::EpochGate;
use crate::shards::leader::group_commit::InFlight;
use crate::shards::leader::hot_keys::HotKeys;
use crate::shards::leader::locked_reads::LockedReads;
use crate::shards::leader::wakeups::WakeupRegistry;
use crate::shards::replies::{Answer, Replies};
use crate::transport::codec::{ConfirmingTerm, RefusalReason};

/// The leader stops serving reads once the pending replies have this many bytes.
const SERVED_BYTES: usize = 4 << 20;
/// The cost of a `KEYS` and of a `SCAN`, in reply bytes.
const KEYS_BYTES: usize = SERVED_BYTES_PER_TURN;
const SCAN_BYTES: usize = 256 << 10;
/// The longest batch that may use the reserve of a full disk to release locks.
const URGENT_BYTES_MAX: usize = 16 << 10;
/// Placeholder for the index of a clock entry that is not proposed yet.
const PENDING_CLOCK_ENTRY: Index = Index(u64::MAX);

/// A write batch that waits to be proposed.
#[derive(Debug)]
struct Staged {
    /// The arrival number among this leader's batches.
    number: u64,
    origin: Origin,
    epoch: u64,
    first_seq: u64,
    commands: usize,
    bytes: Vec<u8>,
}

/// A pending read at the leader.
#[derive(Debug)]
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
    /// Whether this read and the next are served from the same state.
    pub(crate) joined: bool,
    /// A hash of the client's connection on the origin, if known.
    pub(crate) sender: u8,
    /// The command.
    pub(crate) args: ArgsBuf,
    /// Batches with lower numbers precede the read. Set by [`LeaderState::queue_read`].
    pub(crate) before: u64,
    /// The read's position in the lock queue, once it has had to wait for locked keys.
    pub(crate) behind: Option<u64>,
    /// The confirming term that the origin's replica sent with the read.
    pub(crate) confirming_term: Option<ConfirmingTerm>,
}

/// A batch of reads that wait for the same index.
#[derive(Debug)]
struct ReadGroup {
    reads: Vec<LeaderRead>,
    index: Index,
    /// Whether the group has waited for a clock entry; it then reads that entry's result.
    has_clock_entry: bool,
}

impl ReadGroup {
    /// Creates a group that waits until `index` is applied. If a read must see a write of its
    /// connection, the group waits for `last`, the end of the log.
    fn new(reads: Vec<LeaderRead>, index: Index, last: Index) -> Self {
        let after_writes = reads.iter().any(|read| read.after_writes);
        Self { reads, index: if after_writes { last } else { index }, has_clock_entry: false }
    }
}

/// The state of a shard's leader during one term.
#[derive(Debug)]
pub(crate) struct LeaderState {
    /// The leader's term.
    pub(crate) term: Term,
    /// Whether the first entry of the term is applied.
    pub(crate) open: bool,
    /// The shard's clock.
    pub(crate) clock: ShardClock,
    /// When the leader last proposed a clock entry.
    pub(crate) clock_entry_at: Time,
    /// How the leader reacts to a full disk.
    pub(crate) shortage: Shortage,
    /// An entry accepts no further batch once it has this many bytes.
    entry_bytes: usize,
    /// Whether writes wait, so that a replica can catch up.
    pub(crate) is_delayed: bool,
    gate: EpochGate,
    /// The Raft core rejected the last proposal as busy; staged batches wait until it has capacity.
    blocked: bool,
    staged: Vec<Staged>,
    /// The number of the next batch.
    next_batch: u64,
    /// The number of `staged` batches in the entry built last.
    in_entry: usize,
    /// The recent proposals, for group commit.
    pub(crate) in_flight: InFlight,
    pending_reads: Vec<LeaderRead>,
    rounds: BTreeMap<RequestId, ReadGroup>,
    /// Confirmed reads that wait to be served. Each node's reads are in arrival order.
    ready: VecDeque<ReadGroup>,
    locked: LockedReads,
    /// The wakeup registrations of clients blocked on this shard's keys.
    pub(crate) wakeups: WakeupRegistry,
    hot_keys: HotKeys,
    next_request: u64,
    /// The number of replica ids that this leader has assigned.
    pub(crate) admitted: u64,
    /// The last log index at the previous idle check.
    seen_last: Index,
    /// Whether the shard needs a no-op entry, because it is idle or must replace a snapshot.
    wants_entry: bool,
}

impl LeaderState {
    /// Creates the state for a new term. An entry accepts no further batch beyond `entry_bytes`.
    pub(crate) fn new(term: Term, entry_bytes: usize) -> Self {
        Self {
            term,
            entry_bytes,
            open: false,
            clock: ShardClock::default(),
            clock_entry_at: Time(0),
            shortage: Shortage::None,
            is_delayed: false,
            blocked: false,
            gate: EpochGate::default(),
            staged: Vec::new(),
            next_batch: 0,
            in_entry: 0,
            in_flight: InFlight::default(),
            pending_reads: Vec::new(),
            rounds: BTreeMap::new(),
            ready: VecDeque::new(),
            locked: LockedReads::default(),
            wakeups: WakeupRegistry::default(),
            hot_keys: HotKeys::default(),
            next_request: 1,
            admitted: 0,
            seen_last: Index(0),
            wants_entry: false,
        }
    }

    /// Stages a write batch, or replies with a rejection.
    pub(crate) fn stage_batch(
        &mut self,
        shard: ShardId,
        origin: Origin,
        batch: EncodedBatch,
        replies: &mut Replies,
    ) {
        let EncodedBatch { epoch, begins, first_seq, commands, is_urgent, bytes } = batch;
        if self.is_refusing() && !(is_urgent && bytes.len() <= URGENT_BYTES_MAX) {
            self.gate.refuse(origin, epoch);
            let reason = RefusalReason::DiskFull;
            replies.push(shard, origin, Answer::Refused { epoch, from_seq: first_seq, reason });
        } else if self.gate.admits(origin, epoch, begins) {
            // The new epoch resends the requests of older epochs that are still queued here.
            self.staged.retain(|staged| staged.origin != origin || staged.epoch >= epoch);
            self.pending_reads.retain(|read| read.origin != origin || read.epoch >= epoch);
            let number = self.next_batch;
            self.staged.push(Staged { number, origin, epoch, first_seq, commands, bytes });
            self.next_batch += 1;
        } else {
            refuse(shard, origin, epoch, first_seq, replies);
        }
    }

    /// Whether the leader rejects writes because its disk is full.
    pub(crate) fn is_refusing(&self) -> bool {
        self.shortage == Shortage::Refuses
    }

    /// Rejects all further requests of an epoch.
    pub(crate) fn refuse_epoch(&mut self, origin: Origin, epoch: u64) {
        self.gate.refuse(origin, epoch);
    }

    /// Rejects the queued requests and their epochs, because the shard is loading its data. None of
    /// these requests was proposed.
    pub(crate) fn refuse_waiting(&mut self, shard: ShardId, replies: &mut Replies) {
        let locked = self.locked.take();
        if self.staged.is_empty()
            && self.pending_reads.is_empty()
            && self.ready.is_empty()
            && locked.is_empty()
        {
            return;
        }
        self.gate.refuse_all();
        let mut refuse = |origin, epoch, from_seq| {
            let reason = RefusalReason::Loading;
            replies.push(shard, origin, Answer::Refused { epoch, from_seq, reason });
        };
        for staged in self.staged.drain(..) {
            refuse(staged.origin, staged.epoch, staged.first_seq);
        }
        let groups = self.ready.drain(..).flat_map(|group| group.reads);
        for read in self.pending_reads.drain(..).chain(groups).chain(locked) {
            refuse(read.origin, read.epoch, u64::MAX);
        }
    }

    /// Queues a read, or replies with a rejection.
    pub(crate) fn queue_read(
        &mut self,
        shard: ShardId,
        mut read: LeaderRead,
        replies: &mut Replies,
    ) {
        if self.gate.admits_read(read.origin, read.epoch, read.after_writes) {
            let (origin, epoch) = (read.origin, read.epoch);
            // Skip the scan after a read of the same epoch: older epochs are already removed.
            if self
                .pending_reads
                .last()
                .is_none_or(|last| (last.origin, last.epoch) != (origin, epoch))
            {
                self.pending_reads.retain(|read| read.origin != origin || read.epoch >= epoch);
            }
            read.before = if read.after_writes { self.next_batch } else { 0 };
            self.pending_reads.push(read);
        } else {
            refuse(shard, read.origin, read.epoch, u64::MAX, replies);
        }
    }

    /// Whether staged batches can be proposed now.
    pub(crate) fn has_staged(&self) -> bool {
        !self.blocked && !self.is_delayed && !self.staged.is_empty()
    }

    /// The number of staged commands that can be proposed now.
    pub(crate) fn staged_commands(&self) -> usize {
        let staged = if self.blocked || self.is_delayed { &[][..] } else { &self.staged };
        staged.iter().map(|staged| staged.commands).sum()
    }

    /// Whether reads wait for writes that are not proposed yet.
    pub(crate) fn has_blocked_reads(&self) -> bool {
        !self.staged.is_empty() && self.independent_prefix_len() < self.pending_reads.len()
    }

    /// Whether a quorum round can begin for pending reads.
    pub(crate) fn has_reads_to_confirm(&self) -> bool {
        self.pending_reads.first().is_some_and(|read| !self.has_staged_before(read))
    }

    /// Whether a write that may have to precede `read` is not proposed yet.
    fn has_staged_before(&self, read: &LeaderRead) -> bool {
        self.staged.first().is_some_and(|first| first.number < read.before)
    }

    /// Allows proposals again, since the Raft core may have capacity.
    pub(crate) fn unblock(&mut self) {
        self.blocked = false;
    }

    /// Builds the payload of one entry from the staged batches, up to the size limit, in the format
    /// of feature level `level`. Follow with [`LeaderState::on_proposed`], which removes the batches, or
    /// [`LeaderState::on_busy`].
    pub(crate) fn entry(
        &mut self,
        clock: Option<Reading>,
        machine: &Machine,
        level: u8,
    ) -> Vec<u8> {
        let (mut count, mut bytes) = (0, 0);
        while count < self.staged.len() && bytes < self.entry_bytes {
            bytes += self.staged[count].bytes.len();
            count += 1;
        }
        let (timestamp, ahead_ms) = self.clock.timestamp(clock, machine);
        let check = machine.checkpoint();
        let version = table_version(level);
        let mut entry = EntryWriter::with_room(version, timestamp, check, (count, bytes));
        if let Some(ahead_ms) = ahead_ms {
            entry.set_ahead_ms(ahead_ms);
        }
        for staged in &self.staged[..count] {
            entry.push_chunk(&staged.bytes);
            self.hot_keys.count_writes(Chunk::validated(&staged.bytes), timestamp);
        }
        self.in_entry = count;
        entry.finish()
    }

    /// Removes the batches of the entry that was appended at `index`.
    pub(crate) fn on_proposed(&mut self, index: Index, now: Time) {
        let proposed = self.staged.drain(..self.in_entry);
        self.in_flight.add(index, proposed.map(|staged| staged.commands).sum(), now);
    }

    /// Handles a proposal that the Raft core rejected as busy. The batches stay staged; the
    /// origins' limits on uncompleted requests bound their size.
    pub(crate) fn on_busy(&mut self) {
        self.blocked = true;
    }

    /// The number of pending reads before the first one that depends on an unproposed write.
    fn independent_prefix_len(&self) -> usize {
        let waits = self.pending_reads.iter().position(|read| self.has_staged_before(read));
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
            let open = self.rounds.values_mut();
            let mut reads: Vec<LeaderRead> =
                open.flat_map(|group| group.reads.extract_if(.., is_confirmed)).collect();
            let had_rounds = reads.len();
            reads.extend(self.pending_reads.extract_if(..=at, is_confirmed));
            end = at + 1 - (reads.len() - had_rounds);
            self.ready.push_back(ReadGroup::new(reads, index, last));
        }
    }

    /// Begins a quorum round for the pending reads, up to the first one that depends on an
    /// unproposed write. `last` is the log's last index.
    pub(crate) fn begin_round(&mut self, last: Index) -> RequestId {
        let rest = self.pending_reads.split_off(self.independent_prefix_len());
        let reads = mem::replace(&mut self.pending_reads, rest);
        let id = self.next_id();
        self.rounds.insert(id, ReadGroup::new(reads, Index(0), last));
        id
    }

    /// A request id that this term has not used.
    pub(crate) fn next_id(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request)
    }

    /// Ends the quorum round `id`: its reads may be served once `index` is applied.
    pub(crate) fn on_read_ready(&mut self, id: RequestId, index: Index) {
        if let Some(mut group) = self.rounds.remove(&id)
            && !group.reads.is_empty()
        {
            group.index = group.index.max(index);
            self.ready.push_back(group);
        }
    }

    /// Serves the reads whose index is applied, in order, up to a byte budget. If a read's key
    /// expires between the applied clock and the leader's clock, the read's group first waits for
    /// one clock entry (P9).
    pub(crate) fn serve(
        &mut self,
        shard: ShardId,
        applied: Index,
        machine: &Machine,
        clock_ms: Option<u64>,
        replies: &mut Replies,
    ) {
        let mut expiring = clock_ms.map(|clock| machine.expiring_by(clock));
        let mut due = |read: &LeaderRead| {
            expiring.as_mut().is_some_and(|expiring| expiring.is_read_by(read.args.as_args()))
        };
        let now_ms = machine.clock_ms().max(clock_ms.unwrap_or(0));
        let mut work = 0;
        if self.locked.needs_check(applied) {
            let reads = self.locked.take_unblocked(machine, applied);
            self.ready.push_front(ReadGroup { reads, index: Index(0), has_clock_entry: false });
        }
        while let Some(group) = self.ready.front_mut() {
            if group.index > applied || replies.bytes.len() + work >= SERVED_BYTES {
                return;
            }
            self.locked.take_from(&mut group.reads, machine);
            if !group.has_clock_entry && group.reads.iter().any(&mut due) {
                group.index = PENDING_CLOCK_ENTRY;
                return;
            }
            let (mut served, mut joined) = (0, false);
            while let Some(read) = group.reads.get(served) {
                // Joined reads may exceed the budget, up to the limit at which their whole reply is
                // rejected.
                let more = if joined { MAX_REPLY_BYTES } else { 0 };
                if replies.bytes.len() + work >= SERVED_BYTES + more {
                    break;
                }
                if served.is_multiple_of(LOOKED_AT) && served + 1 < group.reads.len() {
                    let next = group.reads[served..].iter().take(LOOKED_AT);
                    machine.look_ahead_of(next.map(|read| (read.slot, read.args.as_args())));
                }
                serve_one(shard, read, (machine, &mut self.hot_keys), now_ms, replies);
                (served, joined) = (served + 1, read.joined);
                let more = work_of(read);
                (work, replies.work) = (work + more, replies.work + more);
            }
            group.reads.drain(..served);
            if group.reads.is_empty() {
                self.ready.pop_front();
            }
        }
    }

    /// Requests a no-op entry if the log has not grown since the last check. `last` is the log's
    /// last index.
    pub(crate) fn request_noop_if_idle(&mut self, last: Index) {
        self.wants_entry |= self.seen_last == last;
        self.seen_last = last;
    }

    /// Requests an entry with any content.
    pub(crate) fn request_entry(&mut self) {
        self.wants_entry = true;
    }

    /// Whether a clock entry is needed and can be proposed. On a full disk only reads justify one;
    /// an idle shard does not.
    pub(crate) fn wants_clock_entry(&self) -> bool {
        let waits = (self.wants_entry && self.shortage == Shortage::None)
            || self.ready.iter().any(|group| group.index == PENDING_CLOCK_ENTRY);
        waits && !self.blocked
    }

    /// Whether the leader has work to do now, apart from proposing staged batches.
    pub(crate) fn has_work(&self, applied: Index) -> bool {
        self.has_reads_to_confirm() || self.wants_clock_entry() || self.has_servable(applied)
    }

    /// Whether reads can be served now.
    pub(crate) fn has_servable(&self, applied: Index) -> bool {
        self.ready.front().is_some_and(|group| group.index <= applied)
            || self.locked.needs_check(applied)
    }

    /// Records that the requested clock entry was appended at `index`.
    pub(crate) fn on_clock_entry(&mut self, index: Index) {
        if std::mem::take(&mut self.wants_entry) {
            self.seen_last = index;
        }
        for group in &mut self.ready {
            if group.index == PENDING_CLOCK_ENTRY {
                group.index = index;
                group.has_clock_entry = true;
            }
        }
    }

    /// Rejects all queued requests after a loss of leadership. Writes that are already in the log
    /// may still commit.
    pub(crate) fn give_up(mut self, shard: ShardId, replies: &mut Replies) {
        let locked = self.locked.take();
        for staged in self.staged {
            let Staged { origin, epoch, first_seq, .. } = staged;
            refuse(shard, origin, epoch, first_seq, replies);
        }
        let groups = self.rounds.into_values().chain(self.ready);
        let groups = groups.flat_map(|group| group.reads);
        for read in self.pending_reads.into_iter().chain(groups).chain(locked) {
            refuse(shard, read.origin, read.epoch, u64::MAX, replies);
        }
    }
}

/// The extra cost of a read, in reply bytes: a short reply may follow a scan of many keys.
fn work_of(read: &LeaderRead) -> usize {
    match read.args.as_args().get(0) {
        Some(name) if read.slot == WHOLE_SHARD && name.eq_ignore_ascii_case(b"KEYS") => KEYS_BYTES,
        Some(name) if read.slot == WHOLE_SHARD && name.eq_ignore_ascii_case(b"SCAN") => SCAN_BYTES,
        _ => 0,
    }
}

/// Serves one read. Remaining TTLs are computed from `now_ms`.
fn serve_one(
    shard: ShardId,
    read: &LeaderRead,
    (machine, hot_keys): (&Machine, &mut HotKeys),
    now_ms: u64,
    replies: &mut Replies,
) {
    let start = replies.bytes.len();
    let args = read.args.as_args();
    let outcome = machine.read(args, read.slot, read.generation, now_ms, &mut replies.bytes);
    hot_keys.count_read(args, now_ms);
    // The state machine refuses `OBJECT FREQ` of an existing key: only the leader has counts.
    if replies.bytes.get(start) == Some(&b'-')
        && resolve(args).is_ok_and(|spec| spec.name == "object|freq")
        && let Some(key) = args.get(2)
    {
        replies.bytes.truncate(start);
        encode::integer(
            &mut replies.bytes,
            hot_keys.frequency(args.database(), key, now_ms).into(),
        );
    }
    let reply = match outcome {
        ReadOutcome::Done => Some(start..replies.bytes.len()),
        ReadOutcome::NotOwner => None,
    };
    replies.push(shard, read.origin, Answer::Read { id: read.id, epoch: read.epoch, reply });
}

/// Tells an origin that its epoch is rejected from `from_seq` on.
pub(crate) fn refuse(
    shard: ShardId,
    origin: Origin,
    epoch: u64,
    from_seq: u64,
    replies: &mut Replies,
) {
    let reason = RefusalReason::NotLeader;
    replies.push(shard, origin, Answer::Refused { epoch, from_seq, reason });
}

#[cfg(test)]
mod tests {
    use flotilla_kv::ArgsBuf;
    use flotilla_kv::entry::{ChunkHead, ChunkWriter};
    use flotilla_raft::ReplicaId;
    use flotilla_shard::{Slot, slot_of};

    use super::*;

    const SHARD: ShardId = ShardId(1);

    const ORIGIN: Origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };

    /// A batch of one write.
    fn batch(begins: bool) -> EncodedBatch {
        let head = ChunkHead { origin: ORIGIN, epoch: 1, acked: 0, floor: 0, unsettled: None };
        let mut writer = ChunkWriter::begin(&head);
        writer.push(1, slot_of(b"k").0, 0, false, ArgsBuf::from_slices(&[b"INCR", b"k"]).as_args());
        EncodedBatch {
            epoch: 1,
            begins,
            first_seq: 1,
            commands: 1,
            is_urgent: false,
            bytes: writer.finish(),
        }
    }

    fn read(id: u64) -> LeaderRead {
        let (origin, args) = (ORIGIN, ["GET", "k"]);
        let args = ArgsBuf::from_slices(&args.map(str::as_bytes));
        let slot = slot_of(b"k").0;
        let (after_writes, joined) = (false, false);
        let (generation, before, behind) = (0, 0, None);
        let (epoch, confirming_term) = (1, None);
        LeaderRead {
            origin,
            epoch,
            id,
            slot,
            generation,
            after_writes,
            joined,
            sender: 0,
            args,
            before,
            behind,
            confirming_term,
        }
    }

    /// The ids of the reads answered since the last call.
    fn served(replies: &mut Replies) -> Vec<u64> {
        let id = |answer| match answer {
            Answer::Read { id, .. } => id,
            other => panic!("{other:?}"),
        };
        replies.items.drain(..).map(|(.., answer)| id(answer)).collect()
    }

    #[test]
    fn a_batch_waits_for_a_busy_core_and_is_not_sent_again() {
        let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        let mut lead = LeaderState::new(Term(1), usize::MAX);
        let mut replies = Replies::default();
        lead.stage_batch(SHARD, ORIGIN, batch(true), &mut replies);
        let entry = lead.entry(None, &machine, 0);
        lead.on_busy();
        assert!(replies.items.is_empty(), "its origin would send everything again");
        assert!(!lead.has_staged(), "the core is still busy");
        lead.unblock();
        assert!(lead.has_staged());
        assert_eq!(lead.entry(None, &machine, 0), entry);
    }

    /// The first of two pipelined reads waits for an earlier write. The second was sent after that
    /// write's reply, and must not be served at an earlier index than the first.
    #[test]
    fn a_later_read_waits_with_an_earlier_one() {
        let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        let mut lead = LeaderState::new(Term(1), usize::MAX);
        let mut replies = Replies::default();
        for (id, index) in [(1, Index(7)), (2, Index(6))] {
            lead.queue_read(SHARD, read(id), &mut replies);
            let round = lead.begin_round(Index(0));
            lead.on_read_ready(round, index);
        }
        assert!(!lead.has_servable(Index(6)));
        lead.serve(SHARD, Index(6), &machine, None, &mut replies);
        assert!(replies.items.is_empty(), "the second must not overtake the first");
        assert!(lead.has_servable(Index(7)));
        lead.serve(SHARD, Index(7), &machine, None, &mut replies);
        assert_eq!(served(&mut replies), [1, 2]);
    }

    /// The first read waits for a quorum round and the third needs none. The third's confirming
    /// term was sent after the first read arrived, so it covers both.
    #[test]
    fn a_read_that_is_confirmed_confirms_those_before_it() {
        let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        let mut lead = LeaderState::new(Term(1), usize::MAX);
        let mut replies = Replies::default();
        let another = Origin { node: 2, ..ORIGIN };
        lead.queue_read(SHARD, read(1), &mut replies);
        lead.queue_read(SHARD, LeaderRead { origin: another, ..read(2) }, &mut replies);
        let round = lead.begin_round(Index(0));
        let confirming_term = Some(ConfirmingTerm { replica: ReplicaId(7), term: Term(1) });
        lead.queue_read(SHARD, LeaderRead { confirming_term, ..read(3) }, &mut replies);
        lead.queue_read(SHARD, LeaderRead { origin: another, ..read(4) }, &mut replies);
        lead.confirm_by_terms(Index(9), |_| Some(Index(5)));
        assert!(lead.has_reads_to_confirm() && !lead.has_servable(Index(4)));
        lead.serve(SHARD, Index(5), &machine, None, &mut replies);
        assert_eq!(served(&mut replies), [1, 3], "another node's read is not confirmed");
        let next = lead.begin_round(Index(9));
        lead.on_read_ready(round, Index(5));
        lead.on_read_ready(next, Index(5));
        lead.serve(SHARD, Index(5), &machine, None, &mut replies);
        assert_eq!(served(&mut replies), [2, 4]);
    }

    /// Two of five are no quorum, and nodes without a replica send no confirming term.
    #[test]
    fn reads_that_no_term_confirms_share_a_quorum_round() {
        let mut lead = LeaderState::new(Term(1), usize::MAX);
        let mut replies = Replies::default();
        let with = |node, id| {
            let confirming_term = Some(ConfirmingTerm { replica: ReplicaId(node), term: Term(1) });
            LeaderRead {
                origin: Origin { node: node as u32, ..ORIGIN },
                confirming_term,
                ..read(id)
            }
        };
        for read in [read(1), with(2, 2), with(2, 3), with(3, 4), with(2, 5), read(6), with(4, 7)] {
            lead.queue_read(SHARD, read, &mut replies);
        }
        lead.confirm_by_terms(Index(9), |confirming_term| {
            (confirming_term.replica == ReplicaId(3)).then_some(Index(5))
        });
        assert_eq!(
            lead.pending_reads.iter().map(|read| read.id).collect::<Vec<_>>(),
            [1, 2, 3, 5, 6, 7]
        );
        let _ = lead.begin_round(Index(9));
        assert!(!lead.has_reads_to_confirm());
    }

    /// A shard must answer reads even when writes arrive faster than its disk takes them.
    #[test]
    fn reads_wait_for_no_writes_but_their_own() {
        let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        let mut lead = LeaderState::new(Term(1), 1);
        let mut replies = Replies::default();
        let write = |lead: &mut LeaderState, begins| {
            lead.stage_batch(SHARD, ORIGIN, batch(begins), &mut Replies::default());
        };
        write(&mut lead, true);
        lead.queue_read(SHARD, read(1), &mut replies);
        lead.queue_read(SHARD, LeaderRead { after_writes: true, ..read(2) }, &mut replies);
        assert!(lead.has_reads_to_confirm());
        let round = lead.begin_round(Index(7));
        lead.on_read_ready(round, Index(0));
        lead.serve(SHARD, Index(0), &machine, None, &mut replies);
        assert_eq!(served(&mut replies), [1]);
        assert!(!lead.has_reads_to_confirm(), "its write is not in the log");
        write(&mut lead, false);
        let _ = lead.entry(None, &machine, 0);
        lead.on_proposed(Index(8), Time(0));
        assert!(lead.has_staged() && lead.has_reads_to_confirm(), "the other write came later");
        let round = lead.begin_round(Index(8));
        lead.on_read_ready(round, Index(0));
        assert!(!lead.has_servable(Index(7)) && lead.has_servable(Index(8)));
    }

    /// One turn must not serve thousands of `KEYS` just because their replies are empty.
    #[test]
    fn a_turn_looks_at_all_keys_once() {
        let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        let mut lead = LeaderState::new(Term(1), usize::MAX);
        let mut replies = Replies::default();
        let words: [&[u8]; 2] = [b"KEYS", b"nosuch"];
        let args = ArgsBuf::from_slices(&words);
        for id in 1..=3 {
            let whole = LeaderRead { slot: WHOLE_SHARD, args: args.clone(), ..read(id) };
            lead.queue_read(SHARD, whole, &mut replies);
        }
        let round = lead.begin_round(Index(0));
        lead.on_read_ready(round, Index(0));
        for id in 1..=3 {
            lead.serve(SHARD, Index(0), &machine, None, &mut replies);
            assert_eq!(served(&mut replies), [id]);
            replies.clear();
        }
    }

    /// An MGET over several slots must not see a write between two of its parts.
    #[test]
    fn parts_of_a_command_are_served_at_one_moment() {
        let machine = Machine::new(1, &[(Slot(0), Slot(16_383))]);
        let mut lead = LeaderState::new(Term(1), usize::MAX);
        let mut replies = Replies::default();
        for (id, joined) in [(1, true), (2, true), (3, false), (4, false)] {
            lead.queue_read(SHARD, LeaderRead { joined, ..read(id) }, &mut replies);
        }
        let round = lead.begin_round(Index(0));
        lead.on_read_ready(round, Index(0));
        replies.bytes = vec![b'x'; SERVED_BYTES - 1];
        lead.serve(SHARD, Index(0), &machine, None, &mut replies);
        assert_eq!(served(&mut replies), [1, 2, 3]);
    }
}
