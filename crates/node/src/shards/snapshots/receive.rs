//! Receives snapshots, and loads tables from snapshots on disk.
//!
//! The received chunks are kept when their connection breaks, and the transfer resumes when the
//! same file is offered again. While a file keeps arriving, no other file replaces it. A new
//! leader's offer is refused, but the arriving snapshot then counts as sent by the new leader. That
//! is safe, since the snapshot covers committed entries, which the new leader has [Raft §5.4].

use flotilla_raft::{Index, Input};
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::event::{ConnId, Notice, Now, Output, ReadChunk, SnapshotChunk};
use crate::shards::Shards;
use crate::shards::offload::TableChange;
use crate::shards::snapshots::{Creating, KEPT_MICROS, Receiving, STALLED_MICROS, WINDOW_CHUNKS};
use crate::transport::codec::{LinkError, PacketKind, Snapshot, SnapshotOutcome, SnapshotReply};

/// The outcome of the first chunk of a snapshot.
enum Arrival {
    /// The chunk must be stored.
    Begins,
    /// The chunk is already stored: the sender resumes at this chunk number.
    Resumes(u32),
    /// The snapshot is refused for now.
    Refused,
}

impl Shards {
    pub(crate) fn on_snapshot_appended(&mut self, cx: &mut Context, shard: ShardId, now: Now) {
        if self.snapshots.is_stale_append(shard) {
            return;
        }
        if let Some(receiving) = self.snapshots.receiving.get_mut(&shard) {
            receiving.stored += 1;
            receiving.moved_at = now.time;
            let (conn, number) = (receiving.conn, receiving.stored);
            let reply = receiving.reply(shard, number, SnapshotOutcome::Next);
            cx.reply_snapshot(conn, &reply, now);
        } else if let Some(creating) = &mut self.snapshots.creating
            && creating.shard == shard
        {
            creating.appends_open -= 1;
        }
    }

    pub(crate) fn on_snapshot_stored(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        index: Index,
        now: Now,
    ) {
        let received = self
            .snapshots
            .receiving
            .get(&shard)
            .is_some_and(|r| r.finishing && r.meta.index == index);
        if received {
            let Some(receiving) = self.snapshots.receiving.remove(&shard) else { return };
            let reply = receiving.reply(shard, receiving.number, SnapshotOutcome::Durable);
            let Receiving { conn, from, term, meta, .. } = receiving;
            self.snapshots.received += 1;
            cx.notice(Notice::Info(format!(
                "shard {shard}: received a snapshot at {}",
                meta.index
            )));
            let meta = Box::new(meta);
            self.step(cx, shard, Input::SnapshotReceived { from, term, meta }, now);
            cx.reply_snapshot(conn, &reply, now);
            return;
        }
        let made =
            |creating: &mut Creating| creating.shard == shard && creating.meta.index == index;
        if let Some(creating) = self.snapshots.creating.take_if(made)
            && let Some(replica) = self.replicas.get_mut(shard)
            && creating.meta.index > replica.snapshot.index
        {
            self.snapshots.on_disk.reset();
            replica.snapshot = creating.meta.clone();
            replica.replay_work.on_snapshot_durable();
            replica.snapshot_damaged = false;
            self.step(cx, shard, Input::Compact { meta: Box::new(creating.meta) }, now);
        }
    }

    /// Handles a closed snapshot connection: its outgoing transfer has failed.
    pub(crate) fn on_snapshot_link_lost(&mut self, cx: &mut Context, conn: ConnId, now: Now) {
        if let Some((shard, to)) = self.snapshots.sent_over(conn) {
            self.snapshots.sending.remove(&(shard, to));
            self.step(cx, shard, Input::SnapshotSent { to, delivered: None }, now);
        }
        for receiving in self.snapshots.receiving.values_mut() {
            if receiving.conn == Some(conn) {
                receiving.conn = None;
            }
        }
    }

    /// Aborts an incoming snapshot that has stalled for long, or for a short time if the replica
    /// has caught up by the log meanwhile. Returns true if no snapshot is being received any more.
    pub(crate) fn abort_abandoned(&mut self, cx: &mut Context, shard: ShardId, now: Now) -> bool {
        let Some(receiving) = self.snapshots.receiving.get(&shard) else { return true };
        let replica = self.replicas.get(shard);
        let needless = replica.is_some_and(|it| it.has_state_at(receiving.meta.index));
        let kept = if needless { STALLED_MICROS } else { KEPT_MICROS };
        let abandoned = (needless || receiving.conn.is_none())
            && !receiving.finishing
            && now.time.since(receiving.moved_at) >= kept;
        if abandoned {
            self.abort_receiving(cx, shard);
        }
        abandoned
    }

    pub(crate) fn abort_receiving(&mut self, cx: &mut Context, shard: ShardId) {
        if self.snapshots.abort_receiving(shard) {
            cx.outputs.push(Output::SnapshotAbort { shard });
        }
    }

    pub(crate) fn on_snapshot_chunk(
        &mut self,
        cx: &mut Context,
        (shard, index, number): (ShardId, Index, u32),
        result: Result<ReadChunk, String>,
        now: Now,
    ) {
        if result.is_err() {
            self.on_snapshot_damaged(shard, index);
        }
        for key in self.snapshots.senders_of(shard, index, number) {
            self.send_chunk(cx, key, &result, now);
        }
        let awaits =
            self.replicas.get(shard).is_some_and(|replica| replica.awaits_chunk(index, number));
        if awaits {
            self.load_chunk(cx, shard, index, number, result, now);
        }
    }

    /// Handles a snapshot chunk from a leader.
    pub(crate) fn on_snapshot(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        node: NodeId,
        body: &[u8],
        now: Now,
    ) -> Result<(), LinkError> {
        let packet = Snapshot::decode(body)?;
        if let Some((number, outcome)) = self.answer_to(cx, conn, node, &packet, now) {
            let reply = SnapshotReply {
                shard: packet.shard,
                to_replica: packet.to_replica,
                index: packet.meta.index,
                number,
                outcome,
            };
            cx.reply_snapshot(Some(conn), &reply, now);
        }
        Ok(())
    }

    /// Returns the immediate answer to a chunk: the number at which to resume, and the outcome. An
    /// accepted chunk is answered only once it is in the file. The sender waits for an answer, so
    /// it gets one even if the replica does not exist, or not yet.
    fn answer_to(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        node: NodeId,
        packet: &Snapshot<'_>,
        now: Now,
    ) -> Option<(u32, SnapshotOutcome)> {
        let number = packet.number;
        let replica = self.replicas.get(packet.shard).filter(|replica| {
            let theirs = replica.node_of(packet.from_replica) == Some(node);
            theirs && packet.to_replica == replica.id && !replica.is_halted()
        });
        let Some(replica) = replica else { return Some((number, SnapshotOutcome::Refused)) };
        if replica.has_state_at(packet.meta.index) {
            return Some((number, SnapshotOutcome::Durable));
        }
        // A node receives one shard at a time, so that its peers keep the log of few shards.
        let is_arriving = |(shard, other): (&ShardId, &Receiving)| {
            let moves = other.conn.is_some() && now.time.since(other.moved_at) < STALLED_MICROS;
            *shard != packet.shard && moves && !other.finishing
        };
        if number == 0 && self.snapshots.receiving.iter().any(is_arriving) {
            return Some((number, SnapshotOutcome::Busy));
        }
        let arrival =
            if number == 0 { self.on_first_chunk(cx, conn, packet, now) } else { Arrival::Begins };
        match arrival {
            Arrival::Begins if self.store_chunk(cx, conn, packet) => None,
            Arrival::Begins | Arrival::Refused => Some((number, SnapshotOutcome::Refused)),
            Arrival::Resumes(number) => Some((number, SnapshotOutcome::Next)),
        }
    }

    /// Stores a chunk if it is the next one. Returns whether the chunk was accepted.
    fn store_chunk(&mut self, cx: &mut Context, conn: ConnId, packet: &Snapshot<'_>) -> bool {
        let shard = packet.shard;
        let receiving = self.snapshots.receiving.get_mut(&shard);
        let Some(receiving) = receiving.filter(|r| r.expects(conn, packet)) else { return false };
        if let Some(chunk) = packet.chunk {
            if receiving.number - receiving.stored >= WINDOW_CHUNKS {
                return false;
            }
            receiving.number += 1;
            let chunk = SnapshotChunk { slots: chunk.slots, content: chunk.content.to_vec() };
            cx.outputs.push(Output::SnapshotAppend { shard, chunk });
        } else {
            receiving.finishing = true;
            cx.outputs.push(Output::SnapshotFinish { shard });
        }
        true
    }

    /// Handles the offer of a snapshot.
    fn on_first_chunk(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        packet: &Snapshot<'_>,
        now: Now,
    ) -> Arrival {
        let shard = packet.shard;
        if let Some(old) = self.snapshots.receiving.get_mut(&shard) {
            let newer =
                !packet.term.is_of_repair() && (old.term.is_of_repair() || packet.term > old.term);
            if newer {
                (old.from, old.term) = (packet.from_replica, packet.term);
            }
            if old.finishing {
                return Arrival::Refused;
            }
            if (&old.meta, old.digest) == (&packet.meta, packet.digest) {
                let resumed = old.resume(conn, now.time);
                return if resumed { Arrival::Resumes(old.number) } else { Arrival::Refused };
            }
            if old.conn.is_some() && now.time.since(old.moved_at) < STALLED_MICROS {
                return Arrival::Refused;
            }
            self.abort_receiving(cx, shard);
        }
        let creating =
            self.snapshots.creating.as_ref().is_some_and(|creating| creating.shard == shard);
        if !self.snapshots.abort_creating(shard) {
            return Arrival::Refused;
        }
        if creating {
            cx.outputs.push(Output::SnapshotAbort { shard });
            self.change_table(shard, TableChange::CancelSnapshot);
        }
        let meta = Box::new(packet.meta.clone());
        cx.outputs.push(Output::SnapshotBegin { shard, meta, upon: None });
        self.snapshots.receiving.insert(shard, Receiving::new(conn, packet, now.time));
        Arrival::Begins
    }

    fn load_chunk(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        index: Index,
        number: u32,
        result: Result<ReadChunk, String>,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let loaded = result.and_then(|read| {
            replica.load(index, number, read.chunks, read.chunk, &mut self.loading)
        });
        match loaded {
            Ok(Some(_)) => self.request_chunks(cx, shard),
            // Later turns apply the entries that were committed meanwhile.
            Ok(None) => {
                self.on_loaded(cx, shard, now);
                self.load_next(cx);
            }
            Err(reason) => {
                self.lose_state(cx, shard, &reason, now);
                self.load_next(cx);
            }
        }
    }
}

impl Context {
    pub(crate) fn reply_snapshot(&mut self, conn: Option<ConnId>, reply: &SnapshotReply, now: Now) {
        if let Some(conn) = conn {
            self.send_packet(conn, PacketKind::SnapshotReply, now, |out| reply.encode(out));
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft::{ReplicaId, SnapshotMeta, Term};

    use super::*;
    use crate::node::Node;
    use crate::testing::{Host, PEER};

    fn offer(shard: ShardId) -> Snapshot<'static> {
        Snapshot {
            shard,
            from_replica: ReplicaId(1),
            to_replica: ReplicaId(2),
            term: Term(1),
            meta: SnapshotMeta::default(),
            digest: 9,
            number: 0,
            chunk: None,
        }
    }

    /// Both would write the same file.
    #[test]
    fn a_snapshot_is_never_made_and_received_at_once() {
        let ((mut host, conn), shard) = (Host::with_peer(), ShardId(1));
        let Node { cx, shards, .. } = &mut host.node;
        shards.snapshots.due.push_back(shard);
        shards.walk_snapshot(cx, host.now);
        assert!(shards.snapshots.creating.is_some());
        shards.on_first_chunk(cx, conn, &offer(shard), host.now);
        let is_received = shards.snapshots.receiving.contains_key(&shard);
        assert_ne!(shards.snapshots.creating.is_some(), is_received);
    }

    /// The sender waits for an answer, and the replica may be about to start.
    #[test]
    fn what_is_sent_to_a_replica_that_is_not_there_is_answered() {
        let (mut host, conn) = Host::with_peer();
        let mut body = Vec::new();
        offer(ShardId(7)).encode(&mut body);
        assert_eq!(host.sent.get(&conn), None);
        let Node { cx, shards, .. } = &mut host.node;
        shards.on_snapshot(cx, conn, PEER, &body, host.now).expect("the packet is valid");
        host.wait(10_000);
        assert!(host.sent.contains_key(&conn));
    }
}
