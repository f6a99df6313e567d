//! Sends a snapshot to a lagging replica: chunk by chunk on a dedicated connection, at a bounded
//! rate, a few chunks ahead of the answers.
//!
//! The first chunk is sent alone; its answer says where to resume. So chunks of the same file that
//! a broken connection or a previous leader has delivered are not sent again. If an answer is long
//! overdue, the sender closes the connection and resumes in the same way, so no sender waits for
//! ever.
//!
//! Differs: [`flotilla_raft::chunks`] cuts a file of bytes into chunks of one size. A snapshot here
//! may lie in several files, its chunks are of any size, already checked and numbered, and only
//! their content is sent. This module shares these ideas with that one: naming by digest, resuming
//! after the stored chunks, a window, and replacing a transfer only once it has stalled.
//!
//! `receive.rs` is the other end. A *repair* is a snapshot for a replica that has lost its state.
//! Such a snapshot may come from any replica, and its term says so. A transfer changes no state of
//! Raft here: the caller tells the core of each end (`root/snapshots.rs`).

use flotilla_node_base::event::{ConnId, Notice, Now, Output, ReadChunk, SnapshotChunk};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    ChunkView, PacketKind, Purpose, Snapshot, SnapshotOutcome, SnapshotReply,
};
use flotilla_raft::{Index, ReplicaId, SnapshotMeta, Term, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::replica::Replica;
use crate::snapshots::create::Creator;
use crate::snapshots::pace::Pace;
use crate::snapshots::{STALLED_MICROS, WINDOW_CHUNKS};

/// A replica that has refused a snapshot is offered none for this long, microseconds.
pub const REFUSED_PAUSE_MICROS: u64 = 500_000;
/// A node that receives another shard is offered no snapshot for this long, microseconds.
pub const BUSY_PAUSE_MICROS: u64 = 100_000;
/// The sender's timeout for an answer, in election timeouts, plus the time that the largest chunk
/// takes on the slowest link. The sender then opens another connection and resumes after the chunks
/// that the receiver has.
const ANSWER_TIMEOUTS: u64 = 10;
/// The slowest link on which snapshots still arrive, bytes per second.
const SLOWEST_WIRE: u64 = 64 << 10;

/// The snapshots that this node sends. The key of a transfer is its shard and its receiver.
#[derive(Debug, Default)]
pub struct Sender {
    /// The transfers under way, by shard and receiving replica.
    pub sending: SmallMap<(ShardId, ReplicaId), Sending>,
    /// The time of each receiver's last refusal.
    refused: SmallMap<(ShardId, ReplicaId), Time>,
    /// The time at which each node last reported that it receives another shard.
    busy: SmallMap<NodeId, Time>,
    /// The shard whose next snapshot a follower waits for, and when the core last asked for it.
    awaited: Option<(ShardId, Time)>,
    pace: Pace,
}

/// The meaning of a receiver's answer for its transfer.
pub enum TransferStep {
    /// The window may have room for more chunks. `begins_copy` holds at the first answer of a
    /// follower that lags, for which the leader then keeps its log.
    Continue {
        /// Whether the leader now keeps its log for this follower.
        begins_copy: bool,
    },
    /// The transfer must end. `delivered` is the snapshot's index, if the receiver has that state.
    End {
        /// The snapshot's index, if the receiver has that state.
        delivered: Option<Index>,
    },
}

impl Sender {
    /// Begins to send a replica's snapshot to `to`, over a dedicated connection. Returns false if
    /// no transfer can begin now; the caller then tells the Raft core, which asks again.
    pub fn begin(
        &mut self,
        io: &mut Io,
        replica: &Replica,
        creator: &Creator,
        to: ReplicaId,
        term: Term,
        now: Time,
    ) -> bool {
        let shard = replica.shard;
        let repairs = term.is_of_repair();
        if repairs && self.sending.contains_key(&(shard, to)) {
            // A snapshot is already being sent, and serves the repair as well.
            return true;
        }
        let node = replica.node_of(to).filter(|node| io.peers.is_linked(*node));
        // The core has asked again, so an earlier transfer is obsolete.
        self.close(io, (shard, to));
        let Some(node) = node else { return false };
        // A repair does not wait for its turn.
        if !repairs && !self.may_send(creator, shard, node, now) {
            return false;
        }
        let refused = self.refused.get(&(shard, to));
        if refused.is_some_and(|at| now.since(*at) < REFUSED_PAUSE_MICROS) {
            return false;
        }
        let Some(conn) = io.dial(node, Purpose::Snapshots) else { return false };
        self.awaited.take_if(|(awaited, _)| *awaited == shard);
        let sending = Sending::new(conn, replica.id, term, replica.snapshot.clone(), now);
        self.sending.insert((shard, to), sending);
        true
    }

    /// Whether a transfer may begin now. Records a follower that waits for the snapshot being
    /// created. A node sends one shard at a time, so that it keeps the log of few shards. A node
    /// does not send a snapshot that the one being created is about to replace.
    fn may_send(&mut self, creator: &Creator, shard: ShardId, node: NodeId, now: Time) -> bool {
        let is_busy = self.busy.get(&node).is_some_and(|at| now.since(*at) < BUSY_PAUSE_MICROS);
        if is_busy || self.sending.keys().any(|key| key.0 != shard) {
            return false;
        }
        let is_creating = creator.meta_of(shard).is_some();
        if is_creating {
            self.awaited = Some((shard, now));
        }
        !is_creating
    }

    /// Records that a connection is ready. Returns its transfer, which may now read a chunk.
    pub(crate) fn on_link(&mut self, conn: ConnId) -> Option<(ShardId, ReplicaId)> {
        let key = self.sent_over(conn)?;
        self.sending.get_mut(&key)?.on_linked();
        Some(key)
    }

    /// Forgets the transfer of a closed connection, and returns that transfer.
    pub(crate) fn on_link_lost(&mut self, conn: ConnId) -> Option<(ShardId, ReplicaId)> {
        let key = self.sent_over(conn)?;
        self.sending.remove(&key);
        Some(key)
    }

    /// Returns a transfer that has waited for the rate limit, and may now read on.
    pub(crate) fn next_resumed(&mut self, now: Time) -> Option<(ShardId, ReplicaId)> {
        self.pace.next(now)
    }

    /// Requests chunk reads, as far as the window and the `rate` in bytes per second allow.
    pub(crate) fn read_ahead(
        &mut self,
        io: &mut Io,
        key: (ShardId, ReplicaId),
        rate: u64,
        now: Time,
    ) {
        while let Some(sending) = self.sending.get_mut(&key)
            && sending.has_room()
        {
            if !self.pace.take(key, sending.chunk_bytes, rate, now) {
                return;
            }
            let shard = key.0;
            let index = sending.meta.index;
            let number = sending.next_read;
            sending.next_read += 1;
            io.outputs.push(Output::SnapshotRead { shard, index, number });
        }
    }

    /// Sends a chunk that was read from disk. Returns false if the read has failed, and the
    /// transfer must end.
    pub(crate) fn send_chunk(
        &mut self,
        io: &mut Io,
        key: (ShardId, ReplicaId),
        result: &Result<ReadChunk, String>,
        now: Now,
    ) -> bool {
        let (shard, to) = key;
        let Some(sending) = self.sending.get_mut(&key) else { return true };
        match result {
            Ok(ReadChunk { digest, chunk, chunks }) => {
                sending.chunks = *chunks;
                let number = sending.send(chunk.as_ref(), now.time);
                let conn = sending.conn;
                let packet = Snapshot {
                    shard,
                    from_replica: sending.from,
                    to_replica: to,
                    term: sending.term,
                    meta: sending.meta.clone(),
                    digest: *digest,
                    number,
                    chunk: chunk
                        .as_ref()
                        .map(|chunk| ChunkView { slots: chunk.slots, content: &chunk.content }),
                };
                io.send_packet(conn, PacketKind::Snapshot, now, |out| packet.encode(out));
                true
            }
            Err(reason) => {
                io.notice(Notice::Warning(format!(
                    "a snapshot of shard {shard} can't be sent: {reason}"
                )));
                false
            }
        }
    }

    /// Handles a receiver's answer. Returns `None` if the answer is about an earlier transfer.
    pub fn on_reply(
        &mut self,
        io: &Io,
        conn: ConnId,
        reply: &SnapshotReply,
        now: Time,
    ) -> Option<TransferStep> {
        let key = (reply.shard, reply.to_replica);
        let sending = self.sending.get_mut(&key)?;
        if sending.conn != conn || sending.meta.index != reply.index {
            return None;
        }
        Some(match reply.outcome {
            SnapshotOutcome::Next => {
                let is_first = sending.acked == 0;
                sending.answered(reply.number, now);
                TransferStep::Continue { begins_copy: is_first && !sending.term.is_of_repair() }
            }
            SnapshotOutcome::Durable => TransferStep::End { delivered: Some(reply.index) },
            SnapshotOutcome::Busy => {
                let node = io.links.get(conn).and_then(|link| link.node);
                self.busy.extend(node.map(|node| (node, now)));
                TransferStep::End { delivered: None }
            }
            SnapshotOutcome::Refused => {
                self.refused.insert(key, now);
                TransferStep::End { delivered: None }
            }
        })
    }

    /// Ends a transfer and closes its connection. Returns whether there was such a transfer.
    pub fn close(&mut self, io: &mut Io, key: (ShardId, ReplicaId)) -> bool {
        let Some(sending) = self.sending.remove(&key) else { return false };
        io.links.remove(sending.conn);
        io.outputs.push(Output::Close { conn: sending.conn });
        true
    }

    /// Ends all transfers of a shard.
    pub(super) fn close_all(&mut self, io: &mut Io, shard: ShardId) {
        for (_, sending) in self.sending.take_where(|key| key.0 == shard) {
            io.links.remove(sending.conn);
            io.outputs.push(Output::Close { conn: sending.conn });
        }
    }

    /// The time at which a transfer may continue, or its receiver times out.
    pub(crate) fn deadline(&self, facts: &Facts) -> Time {
        let timeout = answer_timeout(facts);
        let late = self.sending.values().map(|sending| sending.late_at(timeout)).min();
        self.pace.deadline().min(late.unwrap_or(Time::NEVER))
    }

    /// Whether no snapshot is being sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.sending.is_empty()
    }

    /// The transfers whose answer is overdue.
    pub(crate) fn late_transfers(&self, facts: &Facts, now: Time) -> Vec<(ShardId, ReplicaId)> {
        let timeout = answer_timeout(facts);
        let late = self.sending.iter().filter(|(_, sending)| sending.late_at(timeout) <= now);
        late.map(|(key, _)| *key).collect()
    }

    /// The shard and receiver of the snapshot being sent over `conn`.
    fn sent_over(&self, conn: ConnId) -> Option<(ShardId, ReplicaId)> {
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

    /// Whether a snapshot of this shard is being sent to a follower.
    pub(crate) fn is_sending(&self, shard: ShardId) -> bool {
        self.sending.keys().any(|(of, _)| *of == shard)
    }

    /// Whether a follower has lately waited for the shard's snapshot that was being created.
    pub(super) fn is_awaited(&self, shard: ShardId, now: Time) -> bool {
        self.awaited.is_some_and(|(of, at)| of == shard && now.since(at) < STALLED_MICROS)
    }

    /// The number of chunks that a receiver has; 0 without a transfer.
    pub(super) fn acked_chunks(&self, key: (ShardId, ReplicaId)) -> u32 {
        self.sending.get(&key).map_or(0, |sending| sending.acked)
    }

    /// The progress of a shard's first transfer; `None` until the snapshot's size is known.
    pub fn copied_percent(&self, shard: ShardId) -> Option<u8> {
        let (_, sending) = self.sending.iter().find(|(key, _)| key.0 == shard)?;
        let percent = (u64::from(sending.acked) * 100).checked_div(sending.chunks.into())?;
        Some(percent.min(100) as u8)
    }
}

/// A snapshot being sent to a follower.
#[derive(Debug)]
pub struct Sending {
    /// The transfer's connection.
    pub conn: ConnId,
    /// The sending replica.
    from: ReplicaId,
    /// The sender's term.
    term: Term,
    /// The snapshot's metadata.
    meta: SnapshotMeta,
    /// Whether the receiver has reported the chunk at which to resume.
    agreed: bool,
    /// The receiver has all chunks below this one.
    acked: u32,
    /// The number of all chunks; 0 until the first is read.
    chunks: u32,
    /// The next chunk to send.
    sent: u32,
    /// The next chunk to read from disk.
    next_read: u32,
    /// Whether the end was sent.
    ended: bool,
    /// Size of the chunk sent last, by which the next one is paced.
    chunk_bytes: u64,
    /// Size of the largest chunk sent.
    largest_chunk: u64,
    /// The time since which an answer is outstanding; `None` while the next step is the sender's.
    owed_since: Option<Time>,
}

impl Sending {
    /// Creates a transfer whose connection is dialled at `now`.
    fn new(conn: ConnId, from: ReplicaId, term: Term, meta: SnapshotMeta, now: Time) -> Self {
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
    fn has_room(&self) -> bool {
        let window = if self.agreed { WINDOW_CHUNKS } else { 1 };
        !self.ended && self.next_read - self.acked < window
    }

    /// Records that the connection is ready. The next step, the first chunk, is the sender's.
    fn on_linked(&mut self) {
        self.owed_since = None;
    }

    /// Records that a chunk or the end marker is sent, and returns its number.
    fn send(&mut self, chunk: Option<&SnapshotChunk>, now: Time) -> u32 {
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
    fn late_at(&self, timeout: u64) -> Time {
        let transmission = self.largest_chunk.saturating_mul(1_000_000) / SLOWEST_WIRE;
        self.owed_since.map_or(Time::NEVER, |since| since + timeout + transmission)
    }

    /// Records that the receiver has all chunks below `number`, or will soon.
    fn answered(&mut self, number: u32, now: Time) {
        // The first answer says where to resume.
        if !self.agreed {
            (self.agreed, self.acked, self.sent, self.next_read) = (true, number, number, number);
        }
        // The number comes from a peer, and counts only for chunks that were sent.
        self.acked = self.acked.max(number.min(self.sent));
        self.owed_since = (self.acked < self.sent).then_some(now);
    }
}

/// The timeout for a receiver's answer, microseconds.
fn answer_timeout(facts: &Facts) -> u64 {
    ANSWER_TIMEOUTS * facts.options.election_timeout_ms * 1_000
}

#[cfg(test)]
mod tests;
