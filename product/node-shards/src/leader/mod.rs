//! A leader's request state: write batches to propose and reads to serve.
//!
//! The state lasts for one term, and is not replicated. An origin sends its writes in numbered
//! *batches*. The leader *stages* each batch until the end of the turn, when all staged batches
//! become one Raft entry ([`group_commit`]). [`reads`] confirms and serves the reads.
//!
//! Invariants:
//! - The batches of an epoch enter the log in order, and without gaps (P8). After one refusal,
//!   [`epoch_gate`] refuses the rest of the epoch. Only the pop of a woken client, as in `BLPOP`,
//!   may overtake earlier batches of its origin (`reservations.rs`, `pushes.rs`).
//! - A staged batch is in no log. So a refusal proves that this attempt of its writes is not
//!   applied, and the origin may say so to its client.

mod access_times;
pub(crate) mod barriers;
pub mod clock;
mod cut_reads;
mod early_replies;
pub(crate) mod epoch_gate;
pub mod eviction;
pub(crate) mod group_commit;
pub(crate) mod heavy_reads;
pub mod hot_keys;
pub mod idle_entry;
pub mod preferred;
mod pushes;
mod read_queue;
pub mod reads;
pub(crate) mod reservations;
pub mod trackers;
pub mod trial;
pub mod wakeups;

use std::ops::Deref;

use crate::grants::Grants;
use flotilla_kv::command::table_version;
use flotilla_kv::entry::{Chunk, EntryWriter, Grant, Origin, Room};
use flotilla_kv::machine::Machine;
use flotilla_node_io::transport::codec::RefusalReason;
use flotilla_raft::{Index, Payload, ReplicaId, RequestId, Term, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::cut::BarrierId;
use crate::disk_full::Shortage;
use crate::forwarded::EncodedBatch;
use crate::leader::access_times::AccessTimes;
use crate::leader::clock::{Reading, ShardClock};
use crate::leader::epoch_gate::EpochGate;
use crate::leader::eviction::Eviction;
use crate::leader::group_commit::InFlight;
use crate::leader::hot_keys::HotKeys;
use crate::leader::pushes::Pushes;
use crate::leader::read_queue::ReadQueue;
use crate::leader::trackers::Trackers;
use crate::leader::trial::Trials;
use crate::leader::wakeups::WakeupRegistry;
use crate::replies::{NO_WRITE, Replies, ShardAnswer};

pub use reads::LeaderRead;

/// The longest batch of several writes that may use the reserve of a full disk to release locks.
const URGENT_BYTES_MAX: usize = 16 << 10;
/// A write batch that waits to be proposed.
#[derive(Debug)]
struct Staged {
    /// The arrival number among this leader's batches.
    number: u64,
    origin: Origin,
    epoch: u64,
    /// Whether the batch begins its epoch.
    begins: bool,
    /// The number of the first write in the origin's queue.
    first_seq: u64,
    /// A refusal of this batch tells the origin that the writes from this number on are in no log.
    /// The number is `first_seq`, unless the pop of a woken client has overtaken the batch.
    unlogged_from: u64,
    commands: usize,
    bytes: StagedBytes,
}

/// The encoded batch. It stays staged until the Raft core has accepted its entry.
#[derive(Debug)]
enum StagedBytes {
    Own(Vec<u8>),
    /// The end of an entry that was built in the batch's buffer.
    InEntry {
        entry: Payload,
        at: usize,
    },
}

impl Deref for StagedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(bytes) => bytes,
            Self::InEntry { entry, at } => &entry.bytes()[*at..],
        }
    }
}

/// The state of a shard's leader during one term.
#[derive(Debug)]
pub struct LeaderState {
    /// The leader's term.
    pub term: Term,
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
    pub is_delayed: bool,
    /// Whether writes wait until snapshots hold fewer old values.
    pub(crate) awaits_snapshot: bool,
    /// Whether writes wait until an archiver has more of the shard's effects.
    pub(crate) awaits_archiver: bool,
    pub(crate) grants: Grants,
    /// Admits the batches of each epoch in order.
    gate: EpochGate,
    /// The Raft core rejected the last proposal as busy; staged batches wait until it has capacity.
    blocked: bool,
    /// The batches that are in no entry yet.
    staged: Vec<Staged>,
    /// The number of the next batch.
    next_batch: u64,
    /// The proposal of the entry built last, and the number of `staged` batches in that entry.
    in_entry: Option<(RequestId, usize)>,
    /// The recent proposals, for the commit times.
    pub(crate) in_flight: InFlight,
    pub(crate) reads: ReadQueue,
    /// The wakeup registrations of clients blocked on this shard's keys.
    pub wakeups: WakeupRegistry,
    /// The unapplied pushes that may wake those clients.
    pub(crate) pushes: Pushes,
    /// The nodes whose clients cache values of this shard.
    pub(crate) trackers: Trackers,
    pub(crate) eviction: Eviction,
    /// The long script that occupies the shard, if any.
    pub trials: Trials,
    /// The version of the search indexes' definitions when this leader first knew them to be
    /// current; `None` until then. No other replica has answered from an index of a later version.
    pub catalog_version: Option<u64>,
    /// The followers that have got a read index above their applied index. The node sends them the
    /// missing entries at once, so that they can serve their reads.
    pub(crate) lagging_readers: Vec<ReplicaId>,
    /// The reads that ask for a snapshot at their barrier. The node begins those snapshots before
    /// it applies another entry.
    pub(crate) snapshot_reads: Vec<(BarrierId, LeaderRead)>,
    /// The entries that may wake blocked clients, and so must not commit early.
    waking: early_replies::Waking,
    pub(crate) hot_keys: HotKeys,
    access_times: AccessTimes,
    /// The id of the last request to the Raft core.
    next_request: u64,
    /// The number of replica ids that this leader has assigned.
    pub admitted: u64,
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
            awaits_snapshot: false,
            awaits_archiver: false,
            grants: Grants::default(),
            blocked: false,
            gate: EpochGate::default(),
            staged: Vec::new(),
            next_batch: 0,
            in_entry: None,
            in_flight: InFlight::default(),
            reads: ReadQueue::default(),
            wakeups: WakeupRegistry::default(),
            pushes: Pushes::default(),
            trackers: Trackers::default(),
            eviction: Eviction::default(),
            trials: Trials::default(),
            catalog_version: None,
            lagging_readers: Vec::new(),
            snapshot_reads: Vec::new(),
            waking: early_replies::Waking::default(),
            hot_keys: HotKeys::default(),
            access_times: AccessTimes::default(),
            next_request: 1,
            admitted: 0,
            seen_last: Index(0),
            wants_entry: false,
        }
    }

    /// Stages a write batch, or replies with a rejection.
    pub fn stage_batch(
        &mut self,
        shard: ShardId,
        origin: Origin,
        batch: EncodedBatch,
        replies: &mut Replies,
    ) {
        let EncodedBatch { epoch, begins, first_seq, commands, is_urgent, bytes } = batch;
        // On a full disk, only a short batch that releases locks may use the log's reserve.
        if self.is_refusing() && !(is_urgent && (commands == 1 || bytes.len() <= URGENT_BYTES_MAX))
        {
            self.gate.refuse(origin, epoch);
            let reason = RefusalReason::DiskFull;
            replies.push(
                shard,
                origin,
                ShardAnswer::Refused { epoch, from_seq: first_seq, reason },
            );
        } else if self.gate.admits(origin, epoch, begins) {
            // The new epoch resends the requests of older epochs that are still queued here.
            if begins {
                self.staged.retain(|staged| staged.origin != origin || staged.epoch >= epoch);
                self.reads.drop_older(origin, epoch);
            }
            self.wakeups.reservations.on_staged(NodeId(origin.node), first_seq);
            self.staged.push(Staged {
                number: self.next_batch,
                origin,
                epoch,
                begins,
                first_seq,
                unlogged_from: first_seq,
                commands,
                bytes: StagedBytes::Own(bytes),
            });
            self.next_batch += 1;
        } else {
            refuse(shard, origin, epoch, first_seq, replies);
        }
    }

    /// Whether the leader rejects writes because its disk is full.
    pub fn is_refusing(&self) -> bool {
        self.shortage == Shortage::Refuses
    }

    /// Rejects all further requests of an epoch.
    pub(crate) fn refuse_epoch(&mut self, origin: Origin, epoch: u64) {
        self.gate.refuse(origin, epoch);
    }

    /// Rejects the queued requests and their epochs, because the shard is loading its data. None of
    /// these requests was proposed.
    pub(crate) fn refuse_waiting(&mut self, shard: ShardId, replies: &mut Replies) {
        self.refuse_queued(shard, RefusalReason::Loading, replies);
    }

    /// Rejects all staged batches, and all reads but those in an open quorum round. Those are
    /// served when their round ends, or rejected by a later call.
    fn refuse_queued(&mut self, shard: ShardId, reason: RefusalReason, replies: &mut Replies) {
        let reads = self.reads.take_all_but_rounds();
        if self.staged.is_empty() && reads.is_empty() {
            return;
        }
        // A later request of these epochs must not overtake the rejected ones.
        self.gate.refuse_all();
        let mut refuse = |origin, epoch, from_seq| {
            replies.push(shard, origin, ShardAnswer::Refused { epoch, from_seq, reason });
        };
        for staged in self.staged.drain(..) {
            refuse(staged.origin, staged.epoch, staged.unlogged_from);
        }
        for read in reads {
            refuse(read.origin, read.epoch, NO_WRITE);
        }
    }

    /// Whether staged batches can be proposed now.
    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty() && !self.is_held()
    }

    /// Whether staged batches must wait: for the Raft core, a lagging replica, a snapshot, an
    /// archiver, the verdict on a long script, an eviction, a push that may wake a client, that
    /// client's pop, a grant of memory, or a cut.
    fn is_held(&self) -> bool {
        self.blocked
            || self.is_delayed
            || self.awaits_snapshot
            || self.awaits_archiver
            || self.trials.blocks_proposals()
            || self.grants.hold_proposals()
            || self.eviction.holds_writes
            || self.pushes.holds_writes()
            || self.wakeups.reservations.holds_writes()
            || self.reads.barriers.hold_writes()
    }

    /// Allows proposals again, since the Raft core may have capacity.
    pub(crate) fn unblock(&mut self) {
        self.blocked = false;
    }

    /// Builds the payload of one entry from the staged batches, up to the size limit, in the format
    /// of feature level `level`, and returns the payload with the id of its proposal. Follow with
    /// [`LeaderState::on_proposed`], which removes the batches, or [`LeaderState::on_busy`].
    ///
    /// `clock` is `None` while the shard's clock stands still. `room` limits the memory that each
    /// batch may take when it is applied. The caller decides by [`LeaderState::has_staged`] whether
    /// batches justify an entry. An entry that is due for the clock takes along even the batches
    /// that wait for a snapshot, a copy or an eviction.
    pub(crate) fn entry(
        &mut self,
        clock: Option<Reading>,
        machine: &Machine,
        level: u8,
        room: Option<Room>,
        grant: Option<Grant>,
    ) -> (RequestId, Payload) {
        if !self.wakeups.reservations.is_empty() {
            self.stage_attempts_first();
        }
        let mut count = 0;
        let mut bytes = 0;
        // A clock entry may be due while the batches wait for a woken client or an archiver.
        let must_stay = self.wakeups.reservations.holds_writes() || self.awaits_archiver;
        let mut ready = if must_stay { 0 } else { self.staged.len() };
        let may_wake = ready > 0 && self.wakeups.has_clients();
        if may_wake {
            ready = self.stage_until_taker(machine);
        }
        while count < ready && bytes < self.entry_bytes {
            let batch_bytes = self.staged[count].bytes.len();
            // A batch that fills an entry goes alone, and then needs no copy.
            if count > 0 && batch_bytes >= self.entry_bytes {
                break;
            }
            bytes += batch_bytes;
            count += 1;
        }
        if may_wake {
            self.note_pushes(machine, count, ready);
        }
        let (timestamp, ahead_ms) = self.clock.timestamp(clock, machine);
        // A replica whose state hash differs from this one halts (P12).
        let check = machine.checkpoint();
        let version = table_version(level);
        let is_long = count == 1 && bytes >= self.entry_bytes;
        // The batches and the bytes for which the entry's own buffer needs room. A long batch keeps
        // its buffer, and the entry is built around it.
        let copied = if is_long { (0, 0) } else { (count, bytes) };
        let mut entry = EntryWriter::with_room(version, timestamp, check, copied);
        if let Some(ahead_ms) = ahead_ms {
            entry.set_ahead_ms(ahead_ms);
        }
        if let Some(room) = room {
            entry.set_room(room);
        }
        if let Some(grant) = grant {
            entry.set_grant(grant);
        }
        for staged in &self.staged[..count] {
            let batch = Chunk::validated(&staged.bytes);
            self.hot_keys.count_writes(batch, timestamp);
            self.access_times.on_writes(batch, timestamp);
        }
        let id = self.next_id();
        self.in_entry = Some((id, count));
        let payload = if is_long { self.wrap_first(entry) } else { self.copy_first(entry, count) };
        (id, payload)
    }

    /// Completes an entry with copies of the first `count` batches.
    #[inline]
    fn copy_first(&self, mut entry: EntryWriter, count: usize) -> Payload {
        if self.wakeups.reservations.is_empty() {
            self.staged[..count].iter().for_each(|staged| entry.push_chunk(&staged.bytes));
        } else {
            self.entry_order(count).iter().for_each(|staged| entry.push_chunk(&staged.bytes));
        }
        Payload::new(entry.finish())
    }

    /// Completes an entry in the buffer of the first batch, which saves the copy of a long batch.
    /// If the Raft core has refused such an entry before, that entry has the buffer, and the batch
    /// is copied.
    #[cold]
    fn wrap_first(&mut self, entry: EntryWriter) -> Payload {
        let first = &mut self.staged[0].bytes;
        let StagedBytes::Own(batch) = first else { return self.copy_first(entry, 1) };
        let batch_bytes = batch.len();
        let payload = Payload::new(entry.finish_around(std::mem::take(batch)));
        *first = StagedBytes::InEntry { entry: payload.clone(), at: payload.len() - batch_bytes };
        payload
    }

    /// Removes the batches of the entry that was appended at `index`. Other proposals, such as a
    /// cluster map, hold no batches.
    pub(crate) fn on_proposed(&mut self, id: RequestId, index: Index, now: Time) {
        let Some((_, count)) = self.in_entry.take_if(|(own, _)| *own == id) else { return };
        self.pushes.on_proposed(index);
        self.grants.on_proposed(index);
        let proposed = self.staged.drain(..count);
        self.in_flight.add(index, proposed.map(|staged| staged.commands).sum(), now);
    }

    /// Handles a proposal that the Raft core rejected as busy. The batches stay staged; the
    /// origins' limits on uncompleted requests bound their size.
    pub(crate) fn on_busy(&mut self) {
        self.blocked = true;
    }

    /// A request id that this term has not used.
    pub fn next_id(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request)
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
        let waits =
            (self.wants_entry && self.shortage == Shortage::None) || self.reads.wants_clock_entry();
        waits
            && !self.blocked
            && !self.trials.blocks_proposals()
            && !self.grants.hold_proposals()
            && !self.reads.barriers.hold_writes()
    }

    /// Whether the leader has work to do now, apart from proposing staged batches.
    pub(crate) fn has_work(&self, applied: Index) -> bool {
        self.has_reads_to_confirm()
            || self.wants_clock_entry()
            || self.has_servable(applied)
            || self.pushes.may_release(applied)
            || self.reads.barriers.have_done()
    }

    /// Records that an entry was appended at `index`. Every entry has a timestamp, so any entry
    /// serves as the requested clock entry.
    pub(crate) fn on_clock_entry(&mut self, index: Index) {
        if std::mem::take(&mut self.wants_entry) {
            self.seen_last = index;
        }
        self.reads.on_clock_entry(index);
    }

    /// Rejects all queued requests after a loss of leadership. Writes that are already in the log
    /// may still commit.
    pub(crate) fn give_up(self, shard: ShardId, replies: &mut Replies) {
        for staged in self.staged {
            let Staged { origin, epoch, unlogged_from, .. } = staged;
            refuse(shard, origin, epoch, unlogged_from, replies);
        }
        for read in self.reads.into_reads() {
            refuse(shard, read.origin, read.epoch, NO_WRITE, replies);
        }
    }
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
    replies.push(shard, origin, ShardAnswer::Refused { epoch, from_seq, reason });
}

#[cfg(test)]
mod tests;
