//! Snapshots in progress: created here, sent to a lagging follower, or received from a leader.
//!
//! Creation: when the log of all shards together has grown enough, in bytes or in the work of its
//! replay, the node snapshots every shard with new entries, one at a time. Each turn serializes a
//! slice of the table (P11) and skips the slots that have not changed since the last snapshot.
//! Transfer: chunk by chunk on a dedicated connection, into a file that is valid only once complete
//! and durable.
//!
//! Invariant: a node writes at most one snapshot file per shard at a time. A received snapshot
//! replaces one being created, but never one being finished.

pub(crate) mod catch_up;
pub(crate) mod create;
pub(crate) mod idle;
pub(crate) mod load;
pub(crate) mod on_request;
pub(crate) mod receive;
pub(crate) mod send;

use std::collections::VecDeque;

use flotilla_raft::{Index, ReplicaId, SnapshotMeta, Term, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::event::{ConnId, SnapshotChunk};
use crate::shards::replica::Replica;
use crate::shards::snapshots::idle::LogGrowth;
use crate::small_map::SmallMap;
use crate::transport::codec::{Snapshot, SnapshotOutcome, SnapshotReply};

/// The bytes serialized in one slice: at most about 200 µs.
pub(crate) const SLICE_BYTES: usize = 64 << 10;
/// The maximum number of chunks that the driver has yet to append; beyond, serialization waits.
pub(crate) const APPENDS_OPEN_MAX: u32 = 4;
/// The most slices of a turn, and chunks that the driver has yet to append, while a snapshot's old
/// values are about to outgrow the memory that is planned for them.
pub(crate) const HURRIED_SLICES: u32 = 32;
/// While a snapshot is being sent, a new one of its shard waits until the log reaches this multiple
/// of the threshold; otherwise the follower would never catch up.
pub(crate) const SENDING_FACTOR: u64 = 2;
/// Snapshots are written fast enough to finish before the log reaches this multiple of the snapshot
/// threshold.
pub(crate) const UNTHROTTLE_FACTOR: u64 = 2;
/// At this multiple of the snapshot threshold the log accepts no entries from leaders until the
/// snapshots are written.
pub(crate) const FULL_FACTOR: u64 = 3;
/// The maximum number of unacknowledged chunks; beyond, the sender waits.
pub(crate) const WINDOW_CHUNKS: u32 = 8;
/// The time without progress after which an incoming snapshot yields to another, microseconds.
pub(crate) const STALLED_MICROS: u64 = 2_000_000;
/// The minimum time for which a partly received snapshot is kept after its connection broke, if the
/// node wants to create its own, microseconds.
pub(crate) const KEPT_MICROS: u64 = 30_000_000;
/// A replica that has refused a snapshot is offered none for this long, microseconds.
pub(crate) const REFUSED_PAUSE_MICROS: u64 = 500_000;
/// A node that receives another shard is offered no snapshot for this long, microseconds.
pub(crate) const BUSY_PAUSE_MICROS: u64 = 100_000;
/// The sender's timeout for an answer, in election timeouts, plus the time that the largest chunk
/// takes on the slowest link. The sender then opens another connection and resumes after the chunks
/// that the receiver has.
pub(crate) const ANSWER_TIMEOUTS: u64 = 10;
/// The slowest link on which snapshots still arrive, bytes per second.
const SLOWEST_WIRE: u64 = 64 << 10;
/// The minimum pause between two rounds of snapshots while capacity is low, microseconds.
const ROUND_PAUSE_MICROS_MIN: u64 = 200_000;
/// The burst that a late sender may send to catch up, in microseconds of its rate.
const BURST_MICROS: u64 = 10_000;

/// A snapshot being created from this node's own table.
#[derive(Debug)]
pub(crate) struct Creating {
    /// The shard.
    pub(crate) shard: ShardId,
    /// The snapshot's metadata.
    pub(crate) meta: SnapshotMeta,
    /// The chunk being filled.
    pub(crate) chunk: Vec<u8>,
    /// The bytes of content written so far.
    pub(crate) written: u64,
    /// The number of chunks that the driver has yet to append.
    pub(crate) appends_open: u32,
    /// The memory of the last of them, bytes.
    pub(crate) append_bytes: usize,
    /// With this many such chunks, serialization waits.
    pub(crate) appends_max: u32,
    /// Whether the driver has yet to report the slots reused from the previous snapshot.
    pub(crate) waits: bool,
    /// The time at which the rate limit allows the next slice.
    pub(crate) next_slice_at: Time,
    /// Whether the rate limit is ignored, since the log has grown too large.
    pub(crate) is_unthrottled: bool,
    /// Whether the table is serialized and the file is being finished.
    pub(crate) finishing: bool,
}

impl Creating {
    /// Creates the state before the first slice.
    pub(crate) fn new(shard: ShardId, meta: SnapshotMeta, waits: bool) -> Self {
        Self {
            shard,
            meta,
            chunk: Vec::new(),
            written: 0,
            appends_open: 0,
            append_bytes: 0,
            appends_max: APPENDS_OPEN_MAX,
            waits,
            next_slice_at: Time(0),
            is_unthrottled: false,
            finishing: false,
        }
    }

    /// About the memory of the chunks that are not on the disk yet.
    pub(crate) fn chunk_bytes(&self) -> u64 {
        (self.chunk.capacity() + self.appends_open as usize * self.append_bytes) as u64
    }

    /// Whether the next slice can be serialized.
    pub(crate) fn can_serialize(&self) -> bool {
        !self.waits && !self.finishing && self.appends_open < self.appends_max
    }
}

/// A snapshot being sent to a follower.
#[derive(Debug)]
pub(crate) struct Sending {
    /// The transfer's connection.
    pub(crate) conn: ConnId,
    /// The sending replica.
    pub(crate) from: ReplicaId,
    /// The sender's term.
    pub(crate) term: Term,
    /// The snapshot's metadata.
    pub(crate) meta: SnapshotMeta,
    /// Whether the receiver has reported the chunk at which to resume.
    agreed: bool,
    /// The receiver has all chunks below this one.
    pub(crate) acked: u32,
    /// The number of all chunks; 0 until the first is read.
    pub(crate) chunks: u32,
    /// The next chunk to send.
    pub(crate) sent: u32,
    /// The next chunk to read from disk.
    pub(crate) next_read: u32,
    /// Whether the end was sent.
    pub(crate) ended: bool,
    /// Size of the chunk sent last, by which the next one is paced.
    pub(crate) chunk_bytes: u64,
    /// Size of the largest chunk sent.
    largest_chunk: u64,
    /// The time since which an answer is outstanding; `None` while the next step is the sender's.
    owed_since: Option<Time>,
}

impl Sending {
    /// Creates a transfer whose connection is dialled at `now`.
    pub(crate) fn new(
        conn: ConnId,
        from: ReplicaId,
        term: Term,
        meta: SnapshotMeta,
        now: Time,
    ) -> Self {
        Self {
            owed_since: Some(now),
            largest_chunk: 0,
            conn,
            from,
            term,
            meta,
            agreed: false,
            acked: 0,
            chunks: 0,
            sent: 0,
            next_read: 0,
            ended: false,
            chunk_bytes: 0,
        }
    }

    /// Whether the window allows another chunk in flight.
    pub(crate) fn has_room(&self) -> bool {
        let window = if self.agreed { WINDOW_CHUNKS } else { 1 };
        !self.ended && self.next_read - self.acked < window
    }

    /// Records that the connection is ready.
    pub(crate) fn on_linked(&mut self) {
        self.owed_since = None;
    }

    /// Records that a chunk or the end marker is sent, and returns its number.
    pub(crate) fn send(&mut self, chunk: Option<&SnapshotChunk>, now: Time) -> u32 {
        let number = self.sent;
        self.sent += 1;
        self.ended = chunk.is_none();
        self.chunk_bytes = chunk.map_or(0, |chunk| chunk.content.len() as u64);
        self.largest_chunk = self.largest_chunk.max(self.chunk_bytes);
        self.owed_since.get_or_insert(now);
        number
    }

    /// The deadline for the outstanding answer: `timeout` microseconds plus the transmission time
    /// of a chunk.
    pub(crate) fn late_at(&self, timeout: u64) -> Time {
        let transmission = self.largest_chunk.saturating_mul(1_000_000) / SLOWEST_WIRE;
        self.owed_since.map_or(Time::NEVER, |since| since + timeout + transmission)
    }

    /// Records that the receiver has all chunks below `number`, or will soon.
    pub(crate) fn answered(&mut self, number: u32, now: Time) {
        if !self.agreed {
            (self.agreed, self.acked, self.sent, self.next_read) = (true, number, number, number);
        }
        self.acked = self.acked.max(number.min(self.sent));
        self.owed_since = (self.acked < self.sent).then_some(now);
    }
}

/// A snapshot being received.
#[derive(Debug)]
pub(crate) struct Receiving {
    /// The transfer's connection, unless it has broken.
    pub(crate) conn: Option<ConnId>,
    /// The sending leader, or a later leader that has offered a snapshot since.
    pub(crate) from: ReplicaId,
    /// The receiving replica.
    to: ReplicaId,
    /// The term of the leader `from`.
    pub(crate) term: Term,
    /// The snapshot's metadata.
    pub(crate) meta: SnapshotMeta,
    /// The digest of the sender's whole file.
    pub(crate) digest: u64,
    /// The next chunk expected.
    pub(crate) number: u32,
    /// The number of chunks in the file.
    pub(crate) stored: u32,
    /// The time at which a chunk last arrived or was stored.
    pub(crate) moved_at: Time,
    /// Whether all chunks are in and the file is being finished.
    pub(crate) finishing: bool,
}

impl Receiving {
    /// Creates the state when a snapshot's first chunk arrives.
    pub(crate) fn new(conn: ConnId, first: &Snapshot<'_>, now: Time) -> Self {
        Self {
            conn: Some(conn),
            from: first.from_replica,
            to: first.to_replica,
            term: first.term,
            meta: first.meta.clone(),
            digest: first.digest,
            number: 0,
            stored: 0,
            moved_at: now,
            finishing: false,
        }
    }

    /// Resumes the transfer on `conn`, which offers the same file. Returns false for a late offer
    /// on a connection that a newer one has replaced, since no sender waits for answers there.
    pub(crate) fn resume(&mut self, conn: ConnId, now: Time) -> bool {
        if self.conn.is_some_and(|newer| newer > conn) {
            return false;
        }
        (self.conn, self.moved_at) = (Some(conn), now);
        true
    }

    /// Builds a reply to the sender.
    pub(crate) fn reply(
        &self,
        shard: ShardId,
        number: u32,
        outcome: SnapshotOutcome,
    ) -> SnapshotReply {
        SnapshotReply { shard, to_replica: self.to, index: self.meta.index, number, outcome }
    }

    /// Whether this is the next chunk.
    pub(crate) fn expects(&self, conn: ConnId, packet: &Snapshot<'_>) -> bool {
        let same = self.meta == packet.meta && self.digest == packet.digest;
        same && self.conn == Some(conn) && self.number == packet.number && !self.finishing
    }
}

/// Divides the rate at which this node sends snapshots among their receivers.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The time at which the next chunk may be read.
    next_at: Time,
    /// The waiting transfers, in arrival order.
    waiting: VecDeque<(ShardId, ReplicaId)>,
}

impl Pace {
    /// Reserves bandwidth for a chunk and returns true, or queues the transfer and returns false.
    pub(crate) fn take(
        &mut self,
        key: (ShardId, ReplicaId),
        bytes: u64,
        bytes_per_second: u64,
        now: Time,
    ) -> bool {
        if now < self.next_at {
            if !self.waiting.contains(&key) {
                self.waiting.push_back(key);
            }
            return false;
        }
        self.next_at = paced(self.next_at, bytes, bytes_per_second, now);
        true
    }

    /// Returns the first waiting transfer, once the rate allows it to continue.
    pub(crate) fn next(&mut self, now: Time) -> Option<(ShardId, ReplicaId)> {
        if now < self.next_at { None } else { self.waiting.pop_front() }
    }

    /// The time at which a waiting transfer may continue.
    pub(crate) fn deadline(&self) -> Time {
        if self.waiting.is_empty() { Time::NEVER } else { self.next_at }
    }
}

/// The time at which the rate allows more data after `bytes` were sent at `at` or `now`.
pub(crate) fn paced(at: Time, bytes: u64, bytes_per_second: u64, now: Time) -> Time {
    let least = Time(now.0.saturating_sub(BURST_MICROS));
    at.max(least) + bytes.saturating_mul(1_000_000) / bytes_per_second.max(1)
}

/// The log's size on disk, from the oldest entry above a snapshot on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogOnDisk {
    /// The current size, bytes.
    bytes: u64,
    /// The smallest size since the last snapshot: space that a snapshot can't free does not count.
    least: u64,
}

impl LogOnDisk {
    /// Records the current size.
    pub(crate) fn note(&mut self, bytes: u64) {
        self.bytes = bytes;
        self.least = self.least.min(bytes);
    }

    /// Resets the baseline after a snapshot.
    pub(crate) fn reset(&mut self) {
        self.least = self.bytes;
    }

    /// The log's growth since the last snapshot, bytes.
    pub(crate) fn grown(&self) -> u64 {
        self.bytes - self.least
    }
}

/// The work that a start would repeat for a replica's entries beyond reading their payloads, in
/// bytes of payload that take as long. The work counts as log, since a short entry may be costly.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplayWork {
    /// The work of the entries above the durable snapshot.
    bytes: u64,
    /// The part that the snapshot in progress covers.
    covered_bytes: u64,
}

impl ReplayWork {
    /// Records the work of an applied entry.
    #[inline]
    pub(crate) fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Records that a snapshot of the present state begins.
    pub(crate) fn on_snapshot_begun(&mut self) {
        self.covered_bytes = self.bytes;
    }

    /// Records that this snapshot is durable.
    pub(crate) fn on_snapshot_durable(&mut self) {
        self.bytes -= std::mem::take(&mut self.covered_bytes);
    }

    /// The work of the entries above the durable snapshot.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// All snapshots in progress on this node.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// The shards that wait for a snapshot.
    pub(crate) due: VecDeque<ShardId>,
    /// The log's size when those shards became due, bytes; 0 if the log's size was not the reason.
    pub(crate) begun_at: u64,
    /// The snapshot being created.
    pub(crate) creating: Option<Creating>,
    /// The snapshots being sent, by shard and receiver.
    pub(crate) sending: SmallMap<(ShardId, ReplicaId), Sending>,
    /// The time of each receiver's last refusal.
    pub(crate) refused: SmallMap<(ShardId, ReplicaId), Time>,
    /// The time at which each node last reported that it receives another shard.
    pub(crate) busy: SmallMap<NodeId, Time>,
    /// The shard whose next snapshot a follower waits for, and when the core last asked for it.
    pub(crate) awaited: Option<(ShardId, Time)>,
    /// The number of snapshots that this node has received since its start.
    pub(crate) received: u64,
    /// The rate limiter for sending.
    pub(crate) pace: Pace,
    /// The snapshots being received.
    pub(crate) receiving: SmallMap<ShardId, Receiving>,
    /// The earliest start of the next snapshot, after the last one failed on a full disk.
    pub(crate) not_before: Time,
    /// Whether the next snapshot is incremental even on a full disk. Toggles at each such failure.
    pub(crate) prefers_incremental: bool,
    /// The start of the current round of snapshots of all shards.
    pub(crate) round_began: Option<Time>,
    /// The earliest start of the next round while capacity is low.
    pub(crate) paused_until: Option<Time>,
    /// The number of outstanding driver answers for aborted files.
    stale_appends: SmallMap<ShardId, u32>,
    /// The log's growth on disk, where small entries take more space than their payloads.
    pub(crate) on_disk: LogOnDisk,
    /// The last growth of the log.
    pub(crate) log_growth: LogGrowth,
    /// Set while the log is full: replicas with at least this many committed bytes above their
    /// snapshots accept no entries.
    pub(crate) full_from: Option<u64>,
}

impl Snapshots {
    /// Whether the node writes a snapshot of its own.
    pub(crate) fn is_creating(&self) -> bool {
        self.creating.is_some()
    }

    /// Ends a round when no snapshot is due, and pauses for as long as the round took. Otherwise,
    /// with low capacity, each delete would make the next round due.
    pub(crate) fn end_round(&mut self, now: Time) {
        if let Some(began) = self.round_began.take() {
            self.paused_until = Some(now + now.since(began).max(ROUND_PAUSE_MICROS_MIN));
        }
        self.paused_until.take_if(|until| *until <= now);
    }

    /// Aborts the snapshot being created for `shard`, unless it is being finished. Returns whether
    /// the shard's file is free now.
    pub(crate) fn abort_creating(&mut self, shard: ShardId) -> bool {
        match &self.creating {
            Some(creating) if creating.shard == shard => {
                if creating.finishing {
                    return false;
                }
                *self.stale_appends.get_or_default(shard) += creating.appends_open;
                self.creating = None;
                true
            }
            _ => true,
        }
    }

    /// Aborts the snapshot being received for `shard`. Returns whether there was one.
    pub(crate) fn abort_receiving(&mut self, shard: ShardId) -> bool {
        let Some(receiving) = self.receiving.remove(&shard) else { return false };
        let open = receiving.number - receiving.stored + u32::from(receiving.finishing);
        *self.stale_appends.get_or_default(shard) += open;
        true
    }

    /// Whether an answer about an appended chunk belongs to an aborted file; if so, consumes it.
    pub(crate) fn is_stale_append(&mut self, shard: ShardId) -> bool {
        match self.stale_appends.get_mut(&shard) {
            Some(count) if *count > 0 => {
                *count -= 1;
                true
            }
            _ => false,
        }
    }

    /// The shard and receiver of the snapshot being sent over `conn`.
    pub(crate) fn sent_over(&self, conn: ConnId) -> Option<(ShardId, ReplicaId)> {
        self.sending.iter().find(|(_, sending)| sending.conn == conn).map(|(key, _)| *key)
    }

    /// The transfers that wait for this chunk of a snapshot file.
    pub(crate) fn senders_of(
        &self,
        shard: ShardId,
        index: Index,
        number: u32,
    ) -> Vec<(ShardId, ReplicaId)> {
        let wanted = |(key, sending): (&(ShardId, ReplicaId), &Sending)| {
            let requested = sending.sent == number && number < sending.next_read && !sending.ended;
            (requested && key.0 == shard && sending.meta.index == index).then_some(*key)
        };
        self.sending.iter().filter_map(wanted).collect()
    }

    /// Whether a snapshot of this shard is being created or is queued.
    pub(crate) fn is_due(&self, shard: ShardId) -> bool {
        self.due.contains(&shard)
            || self.creating.as_ref().is_some_and(|creating| creating.shard == shard)
    }

    /// Whether a snapshot of this shard is arriving over an open connection.
    pub(crate) fn is_receiving(&self, shard: ShardId) -> bool {
        self.receiving.get(&shard).is_some_and(|receiving| receiving.conn.is_some())
    }

    /// Whether a snapshot is arriving that the replica still needs. The sender of a needless one
    /// may have died without closing its connection.
    pub(crate) fn is_awaited_by(&self, replica: &Replica) -> bool {
        let receiving = self.receiving.get(&replica.shard);
        receiving.is_some_and(|it| it.conn.is_some() && !replica.has_state_at(it.meta.index))
    }

    /// Whether a snapshot of this shard is being sent to a follower.
    pub(crate) fn is_sending(&self, shard: ShardId) -> bool {
        self.sending.keys().any(|(of, _)| *of == shard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: (ShardId, ReplicaId) = (ShardId(1), ReplicaId(2));
    const OTHER: (ShardId, ReplicaId) = (ShardId(1), ReplicaId(3));

    fn sending() -> Sending {
        let mut sending =
            Sending::new(ConnId(1), ReplicaId(1), Term(1), SnapshotMeta::default(), Time(0));
        sending.on_linked();
        sending
    }

    const CHUNK: SnapshotChunk = SnapshotChunk { slots: None, content: Vec::new() };

    /// Reads and sends as many chunks as the window allows.
    fn send_all(sending: &mut Sending) {
        while sending.has_room() {
            sending.next_read += 1;
            sending.send(Some(&CHUNK), Time(0));
        }
    }

    #[test]
    fn only_an_answer_that_is_owed_can_be_late() {
        let mut sending =
            Sending::new(ConnId(1), ReplicaId(1), Term(1), SnapshotMeta::default(), Time(5));
        assert_eq!(sending.late_at(10), Time(15), "the other side's hello");
        sending.on_linked();
        assert_eq!(sending.late_at(10), Time::NEVER, "the chunk is still being read");
        sending.send(Some(&CHUNK), Time(20));
        assert_eq!(sending.late_at(10), Time(30));
        sending.answered(1, Time(21));
        assert_eq!(sending.late_at(10), Time::NEVER);
        sending.send(Some(&CHUNK), Time(40));
        sending.send(None, Time(45));
        assert_eq!(sending.late_at(10), Time(50), "since the oldest unanswered chunk");
        sending.answered(2, Time(48));
        assert_eq!(sending.late_at(10), Time(58), "the end marker is unanswered");
        let content = vec![0; 2 * SLOWEST_WIRE as usize];
        sending.send(Some(&SnapshotChunk { slots: None, content }), Time(60));
        assert_eq!(sending.late_at(10), Time(58 + 2_000_000), "a large chunk takes its time");
    }

    #[test]
    fn the_first_chunk_goes_alone_and_then_a_window() {
        let mut sending = sending();
        send_all(&mut sending);
        assert_eq!(sending.sent, 1, "the resume position is not known yet");
        sending.answered(1, Time(0));
        send_all(&mut sending);
        assert_eq!(sending.sent, 1 + WINDOW_CHUNKS);
        sending.answered(3, Time(0));
        send_all(&mut sending);
        assert_eq!(sending.sent, 3 + WINDOW_CHUNKS);
    }

    /// Two receivers are at the same chunk of one file, and one of them has not asked for it yet.
    #[test]
    fn a_chunk_goes_to_those_who_asked_for_it() {
        let mut snapshots = Snapshots::default();
        for key in [TO, OTHER] {
            snapshots.sending.insert(key, sending());
        }
        let senders_of = |snapshots: &Snapshots| snapshots.senders_of(TO.0, Index(0), 0);
        let asks = |snapshots: &mut Snapshots, key| {
            snapshots.sending.get_mut(&key).expect("the transfer exists").next_read = 1;
        };
        asks(&mut snapshots, TO);
        assert_eq!(senders_of(&snapshots), [TO], "the other receiver would get it twice");
        asks(&mut snapshots, OTHER);
        assert_eq!(senders_of(&snapshots), [TO, OTHER], "one read is enough for both");
        snapshots.sending.get_mut(&TO).expect("the transfer exists").send(Some(&CHUNK), Time(0));
        assert_eq!(senders_of(&snapshots), [OTHER], "the first receiver has the chunk");
    }

    #[test]
    fn what_the_receiver_has_is_not_sent_again() {
        let mut sending = sending();
        send_all(&mut sending);
        sending.answered(40, Time(0));
        send_all(&mut sending);
        assert_eq!((sending.sent, sending.next_read), (40 + WINDOW_CHUNKS, 40 + WINDOW_CHUNKS));
        // An answer that names a chunk that was never sent changes nothing.
        sending.answered(1_000, Time(0));
        assert_eq!(sending.acked, 40 + WINDOW_CHUNKS);
    }

    #[test]
    fn what_comes_late_over_an_older_connection_takes_no_answers_with_it() {
        let (from_replica, to_replica) = (ReplicaId(1), ReplicaId(2));
        let (shard, term, meta) = (ShardId(1), Term(1), SnapshotMeta::default());
        let first = Snapshot {
            shard,
            from_replica,
            to_replica,
            term,
            meta,
            digest: 9,
            number: 0,
            chunk: None,
        };
        let mut receiving = Receiving::new(ConnId(4), &first, Time(1));
        assert!(receiving.resume(ConnId(6), Time(2)), "the sender has begun again");
        assert!(!receiving.resume(ConnId(5), Time(3)), "a late offer on an older connection");
        assert!(receiving.expects(ConnId(6), &first));
        receiving.conn = None;
        assert!(receiving.resume(ConnId(5), Time(4)), "no newer connection is left");
    }

    #[test]
    fn chunks_go_at_the_rate_and_in_turns() {
        let mut pace = Pace::default();
        let (bytes, rate) = (64 << 10, 64 << 20);
        let (mut now, mut taken) = (Time(5_000_000), [0_u64; 2]);
        let began = now;
        // Both have more to send whenever they may.
        let mut send_on = |pace: &mut Pace, key, now| {
            while pace.take(key, bytes, rate, now) {
                taken[usize::from(key == OTHER)] += 1;
            }
        };
        send_on(&mut pace, TO, now);
        send_on(&mut pace, OTHER, now);
        for _ in 0..1_000 {
            now = pace.deadline();
            while let Some(key) = pace.next(now) {
                send_on(&mut pace, key, now);
            }
        }
        let micros = now.since(began);
        let at_rate = (taken[0] + taken[1]) * bytes * 1_000_000 / rate;
        // Each of the thousand pauses is rounded to a microsecond.
        let least = at_rate - BURST_MICROS - at_rate / 500;
        assert!(micros >= least, "{micros} µs, {at_rate} at that rate");
        assert!(micros < at_rate * 11 / 10, "{micros} µs, {at_rate} at that rate");
        assert!(taken[0].abs_diff(taken[1]) < 30, "{taken:?}");
    }

    #[test]
    fn only_what_the_log_grew_by_on_disk_since_a_snapshot_counts() {
        let mut on_disk = LogOnDisk::default();
        on_disk.note(100);
        assert_eq!(on_disk.grown(), 100);
        on_disk.reset();
        on_disk.note(140);
        assert_eq!(on_disk.grown(), 40);
        on_disk.note(30);
        on_disk.note(50);
        assert_eq!(on_disk.grown(), 20);
    }
}
