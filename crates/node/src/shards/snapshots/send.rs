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

use flotilla_raft::{Index, Input, ReplicaId, Term, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::event::{ConnId, Notice, Now, Output, ReadChunk};
use crate::shards::Shards;
use crate::shards::snapshots::{ANSWER_TIMEOUTS, BUSY_PAUSE_MICROS, REFUSED_PAUSE_MICROS, Sending};
use crate::transport::codec::{
    ChunkView, LinkError, PacketKind, Purpose, Snapshot, SnapshotOutcome, SnapshotReply,
};

impl Shards {
    /// Begins to send a snapshot to a follower, over a dedicated connection.
    pub(crate) fn send_snapshot(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        to: ReplicaId,
        term: Term,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get(shard) else { return };
        let (from, meta) = (replica.id, replica.snapshot.clone());
        let repairs = term.is_of_repair();
        if repairs && self.snapshots.sending.contains_key(&(shard, to)) {
            // A snapshot is already being sent, and serves the repair as well.
            return;
        }
        let node = replica.node_of(to).filter(|node| cx.peers.is_linked(*node));
        if let Some(old) = self.snapshots.sending.remove(&(shard, to)) {
            cx.links.remove(old.conn);
            cx.outputs.push(Output::Close { conn: old.conn });
        }
        let refused = self.snapshots.refused.get(&(shard, to));
        let pauses = refused.is_some_and(|at| now.time.since(*at) < REFUSED_PAUSE_MICROS);
        let node = node.filter(|node| repairs || self.may_send(shard, *node, now.time));
        let dialed = node.filter(|_| !pauses).and_then(|node| cx.dial(node, Purpose::Snapshots));
        let Some(conn) = dialed else {
            self.step(cx, shard, Input::SnapshotSent { to, delivered: None }, now);
            return;
        };
        self.snapshots.awaited.take_if(|(awaited, _)| *awaited == shard);
        let sending = Sending::new(conn, from, term, meta, now.time);
        self.snapshots.sending.insert((shard, to), sending);
    }

    /// Whether a copy may begin now. A node sends one shard at a time, so that it keeps the log of
    /// few shards. A node does not send a snapshot that the one being created is about to replace.
    fn may_send(&mut self, shard: ShardId, node: NodeId, now: Time) -> bool {
        let snapshots = &mut self.snapshots;
        let is_busy =
            snapshots.busy.get(&node).is_some_and(|at| now.since(*at) < BUSY_PAUSE_MICROS);
        if is_busy || snapshots.sending.keys().any(|key| key.0 != shard) {
            return false;
        }
        let is_creating =
            snapshots.creating.as_ref().is_some_and(|creating| creating.shard == shard);
        if is_creating {
            snapshots.awaited = Some((shard, now));
        }
        !is_creating
    }

    /// Reads the first chunk once a snapshot connection is ready.
    pub(crate) fn on_snapshot_link(&mut self, cx: &mut Context, conn: ConnId, now: Now) {
        let Some(key) = self.snapshots.sent_over(conn) else { return };
        if let Some(sending) = self.snapshots.sending.get_mut(&key) {
            sending.on_linked();
        }
        self.read_ahead(cx, key, now);
    }

    /// The time at which a transfer may continue, or its receiver times out.
    pub(crate) fn next_sending_at(&self, cx: &Context) -> Time {
        let timeout = answer_timeout(cx);
        let late = self.snapshots.sending.values().map(|sending| sending.late_at(timeout)).min();
        self.snapshots.pace.deadline().min(late.unwrap_or(Time::NEVER))
    }

    /// Aborts the transfers whose answer is overdue; the Raft core requests them again.
    pub(crate) fn abort_late_transfers(&mut self, cx: &mut Context, now: Now) {
        if self.snapshots.sending.is_empty() {
            return;
        }
        let timeout = answer_timeout(cx);
        let late = |(key, sending): (&(ShardId, ReplicaId), &Sending)| {
            (sending.late_at(timeout) <= now.time).then_some(*key)
        };
        let late: Vec<_> = self.snapshots.sending.iter().filter_map(late).collect();
        for key in late {
            self.end_sending(cx, key, None, now);
        }
    }

    /// Continues the transfers that have waited for the rate limit.
    pub(crate) fn resume_snapshot_transfers(&mut self, cx: &mut Context, now: Now) {
        while let Some(key) = self.snapshots.pace.next(now.time) {
            self.read_ahead(cx, key, now);
        }
    }

    /// Requests chunk reads, as far as the window and the rate allow.
    fn read_ahead(&mut self, cx: &mut Context, key: (ShardId, ReplicaId), now: Now) {
        let rate = self.sending_rate(cx);
        while let Some(sending) = self.snapshots.sending.get_mut(&key)
            && sending.has_room()
        {
            if !self.snapshots.pace.take(key, sending.chunk_bytes, rate, now.time) {
                return;
            }
            let (shard, index, number) = (key.0, sending.meta.index, sending.next_read);
            sending.next_read += 1;
            cx.outputs.push(Output::SnapshotRead { shard, index, number });
        }
    }

    /// Sends a chunk that was read from disk, or aborts the transfer after a read error.
    pub(crate) fn send_chunk(
        &mut self,
        cx: &mut Context,
        key: (ShardId, ReplicaId),
        result: &Result<ReadChunk, String>,
        now: Now,
    ) {
        let (shard, to) = key;
        let Some(sending) = self.snapshots.sending.get_mut(&key) else { return };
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
                cx.send_packet(conn, PacketKind::Snapshot, now, |out| packet.encode(out));
            }
            Err(reason) => {
                cx.notice(Notice::Warning(format!(
                    "a snapshot of shard {shard} can't be sent: {reason}"
                )));
                self.end_sending(cx, key, None, now);
            }
        }
    }

    fn end_sending(
        &mut self,
        cx: &mut Context,
        key: (ShardId, ReplicaId),
        delivered: Option<Index>,
        now: Now,
    ) {
        let (shard, to) = key;
        if let Some(sending) = self.snapshots.sending.remove(&key) {
            cx.links.remove(sending.conn);
            cx.outputs.push(Output::Close { conn: sending.conn });
            self.step(cx, shard, Input::SnapshotSent { to, delivered }, now);
        }
    }

    pub(crate) fn on_snapshot_reply(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        body: &[u8],
        now: Now,
    ) -> Result<(), LinkError> {
        let reply = SnapshotReply::decode(body)?;
        let key = (reply.shard, reply.to_replica);
        let Some(sending) = self.snapshots.sending.get_mut(&key) else { return Ok(()) };
        if sending.conn != conn || sending.meta.index != reply.index {
            return Ok(());
        }
        match reply.outcome {
            SnapshotOutcome::Next => {
                let is_first = sending.acked == 0;
                sending.answered(reply.number, now.time);
                if is_first && !sending.term.is_of_repair() {
                    self.catch_up.begin(key, now.time);
                }
                self.read_ahead(cx, key, now);
            }
            SnapshotOutcome::Durable => self.end_sending(cx, key, Some(reply.index), now),
            SnapshotOutcome::Busy => {
                let node = cx.links.get(conn).and_then(|link| link.node);
                self.snapshots.busy.extend(node.map(|node| (node, now.time)));
                self.end_sending(cx, key, None, now);
            }
            SnapshotOutcome::Refused => {
                self.snapshots.refused.insert(key, now.time);
                self.end_sending(cx, key, None, now);
            }
        }
        Ok(())
    }
}

/// The timeout for a receiver's answer, microseconds.
fn answer_timeout(cx: &Context) -> u64 {
    ANSWER_TIMEOUTS * cx.options.election_timeout_ms * 1_000
}
