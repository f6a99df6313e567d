//! Receives snapshots from leaders, into files that are valid only once complete and durable.
//!
//! The received chunks are kept when their connection breaks, and the transfer resumes when the
//! same file is offered again. While a file keeps arriving, no other file replaces it. A new
//! leader's offer is refused, but the arriving snapshot then counts as sent by the new leader. That
//! is safe, since the snapshot covers committed entries, which the new leader has [Raft §5.4].
//!
//! The first chunk of a transfer is its *offer*, and `send.rs` is the other end. A repair may come
//! from any replica. The driver writes the file, and answers each append and the finish in their
//! order. A file is *finishing* from the last chunk until the driver reports it durable.
//!
//! Invariant: a shard has one open snapshot file on a node, whether received or created.

use flotilla_node_base::event::{ConnId, Notice, Now, Output, SnapshotChunk};
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Snapshot, SnapshotOutcome, SnapshotReply};
use flotilla_raft::{Index, Input, ReplicaId, SnapshotMeta, Term, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::replica::Replica;
use crate::replica::offload::TableChange;
use crate::replicas::Replicas;
use crate::snapshots::create::Creator;
use crate::snapshots::stale_answers::StaleAnswers;
use crate::snapshots::{STALLED_MICROS, WINDOW_CHUNKS};

/// The minimum time for which a partly received snapshot is kept after its connection broke, if the
/// node wants to create its own, microseconds.
pub const KEPT_MICROS: u64 = 30_000_000;

/// The snapshots that this node receives.
#[derive(Debug, Default)]
pub struct Receiver {
    receiving: SmallMap<ShardId, Receiving>,
    /// The number of snapshots that this node has received since its start.
    received: u64,
    stale_answers: StaleAnswers,
}

/// A received snapshot that is durable.
pub(crate) struct Received {
    /// The news for the Raft core.
    pub(crate) input: Input,
    /// The transfer's connection, unless it has broken.
    pub(crate) conn: Option<ConnId>,
    /// The sender's answer, which follows that input.
    pub(crate) reply: SnapshotReply,
}

impl Receiver {
    /// Returns the immediate answer to a chunk: the number at which to resume, and the outcome.
    /// Returns `None` for an accepted chunk, which is answered only once it is in the file. The
    /// sender waits for an answer, so it gets one even if the replica does not exist, or not yet.
    pub fn on_chunk(
        &mut self,
        io: &mut Io,
        replicas: &mut Replicas,
        creator: &mut Creator,
        (conn, node): (ConnId, NodeId),
        packet: &Snapshot<'_>,
        now: Time,
    ) -> Option<(u32, SnapshotOutcome)> {
        let number = packet.number;
        // The sender must be on the link's node, and the receiver must be this replica, not a
        // former one of this node.
        let replica = replicas.get(packet.shard).filter(|replica| {
            let theirs = replica.node_of(packet.from_replica) == Some(node);
            theirs && packet.to_replica == replica.id && !replica.has_diverged()
        });
        let Some(replica) = replica else { return Some((number, SnapshotOutcome::Refused)) };
        // An older snapshot must not replace a newer state. `Durable` lets the sender go on with
        // the log.
        if replica.has_state_at(packet.meta.index) {
            return Some((number, SnapshotOutcome::Durable));
        }
        // A node receives one shard at a time, so that its peers keep the log of few shards.
        let is_arriving = |(shard, other): (&ShardId, &Receiving)| {
            let moves = other.conn.is_some() && now.since(other.moved_at) < STALLED_MICROS;
            *shard != packet.shard && moves && !other.finishing
        };
        if number == 0 && self.receiving.iter().any(is_arriving) {
            return Some((number, SnapshotOutcome::Busy));
        }
        let arrival = if number == 0 {
            self.on_first_chunk(io, replicas, creator, conn, packet, now)
        } else {
            Arrival::Begins
        };
        match arrival {
            Arrival::Begins if self.store_chunk(io, conn, packet) => None,
            Arrival::Begins | Arrival::Refused => Some((number, SnapshotOutcome::Refused)),
            Arrival::Resumes(number) => Some((number, SnapshotOutcome::Next)),
        }
    }

    /// Stores a chunk if it is the next one. Returns whether the chunk was accepted.
    fn store_chunk(&mut self, io: &mut Io, conn: ConnId, packet: &Snapshot<'_>) -> bool {
        let shard = packet.shard;
        let receiving = self.receiving.get_mut(&shard);
        let Some(receiving) = receiving.filter(|r| r.expects(conn, packet)) else { return false };
        if let Some(chunk) = packet.chunk {
            // A sender that ignores its window must not fill this node's memory.
            if receiving.number - receiving.stored >= WINDOW_CHUNKS {
                return false;
            }
            receiving.number += 1;
            let chunk = SnapshotChunk { slots: chunk.slots, content: chunk.content.to_vec() };
            io.outputs.push(Output::SnapshotAppend { shard, chunk });
        } else {
            receiving.finishing = true;
            io.outputs.push(Output::SnapshotFinish { shard });
        }
        true
    }

    /// Handles the offer of a snapshot.
    pub fn on_first_chunk(
        &mut self,
        io: &mut Io,
        replicas: &mut Replicas,
        creator: &mut Creator,
        conn: ConnId,
        packet: &Snapshot<'_>,
        now: Time,
    ) -> Arrival {
        let shard = packet.shard;
        if let Some(old) = self.receiving.get_mut(&shard) {
            // A repair snapshot may come from any replica, so its term proves no leadership.
            let newer =
                !packet.term.is_of_repair() && (old.term.is_of_repair() || packet.term > old.term);
            if newer {
                old.from = packet.from_replica;
                old.term = packet.term;
            }
            // The file may become durable at any moment, and can't be aborted.
            if old.finishing {
                return Arrival::Refused;
            }
            if (&old.meta, old.digest) == (&packet.meta, packet.digest) {
                let resumed = old.resume(conn, now);
                return if resumed { Arrival::Resumes(old.number) } else { Arrival::Refused };
            }
            // Two senders must not replace each other's files for ever.
            if old.conn.is_some() && now.since(old.moved_at) < STALLED_MICROS {
                return Arrival::Refused;
            }
            self.abort(io, shard);
        }
        // A shard has one file at a time. The received snapshot replaces the node's own.
        if creator.is_finishing(shard) {
            return Arrival::Refused;
        }
        if creator.abort(io, shard) {
            replicas.change_table(shard, TableChange::CancelSnapshot);
        }
        assert!(creator.meta_of(shard).is_none(), "a shard has one snapshot file at a time");
        let meta = Box::new(packet.meta.clone());
        io.outputs.push(Output::SnapshotBegin { shard, meta, upon: None });
        self.receiving.insert(shard, Receiving::new(conn, packet, now));
        Arrival::Begins
    }

    /// Acknowledges a chunk that is in the file. Returns false if no snapshot of the shard arrives.
    pub(super) fn on_appended(&mut self, io: &mut Io, shard: ShardId, now: Now) -> bool {
        let Some(receiving) = self.receiving.get_mut(&shard) else { return false };
        receiving.stored += 1;
        receiving.moved_at = now.time;
        let reply = receiving.reply(shard, receiving.stored, SnapshotOutcome::Next);
        io.reply_snapshot(receiving.conn, &reply, now);
        true
    }

    /// Ends the transfer whose file the driver reports durable. Returns `None` for any other file.
    pub(crate) fn take_stored(
        &mut self,
        io: &mut Io,
        shard: ShardId,
        index: Index,
    ) -> Option<Received> {
        if !self.receiving.get(&shard).is_some_and(|it| it.finishing && it.meta.index == index) {
            return None;
        }
        let receiving = self.receiving.remove(&shard)?;
        let reply = receiving.reply(shard, receiving.number, SnapshotOutcome::Durable);
        let Receiving { conn, from, term, meta, .. } = receiving;
        self.received += 1;
        io.notice(Notice::Info(format!("shard {shard}: received a snapshot at {index}")));
        let input = Input::SnapshotReceived { from, term, meta: Box::new(meta) };
        Some(Received { input, conn, reply })
    }

    /// Refuses a snapshot whose file has failed on a full disk. Returns false if no snapshot of the
    /// shard arrives.
    pub(super) fn on_failed(&mut self, io: &mut Io, shard: ShardId, now: Now) -> bool {
        let Some(receiving) = self.receiving.get(&shard) else { return false };
        let conn = receiving.conn;
        let reply = receiving.reply(shard, receiving.number, SnapshotOutcome::Refused);
        self.abort(io, shard);
        // The abort has counted all open operations on the file, which fail as well. This failure
        // is the first of their answers.
        self.stale_answers.take(shard);
        io.reply_snapshot(conn, &reply, now);
        true
    }

    /// Keeps the chunks that have come over a closed connection, for the next offer of their file.
    pub(crate) fn on_link_lost(&mut self, conn: ConnId) {
        for receiving in self.receiving.values_mut() {
            if receiving.conn == Some(conn) {
                receiving.conn = None;
            }
        }
    }

    /// Aborts an incoming snapshot that has stalled for long, or for a short time if the replica
    /// has caught up by the log meanwhile. Returns true if no snapshot is being received any more.
    pub fn abort_abandoned(
        &mut self,
        io: &mut Io,
        replicas: &Replicas,
        shard: ShardId,
        now: Time,
    ) -> bool {
        let Some(receiving) = self.receiving.get(&shard) else { return true };
        let replica = replicas.get(shard);
        let needless = replica.is_some_and(|it| it.has_state_at(receiving.meta.index));
        let kept = if needless { STALLED_MICROS } else { KEPT_MICROS };
        let abandoned = (needless || receiving.conn.is_none())
            && !receiving.finishing
            && now.since(receiving.moved_at) >= kept;
        if abandoned {
            self.abort(io, shard);
        }
        abandoned
    }

    /// Aborts a shard's incoming snapshot, unless its file is being finished.
    pub(crate) fn abort_unless_finishing(&mut self, io: &mut Io, shard: ShardId) {
        if self.receiving.get(&shard).is_some_and(|it| !it.finishing) {
            self.abort(io, shard);
        }
    }

    /// Aborts a shard's incoming snapshot, if there is one.
    fn abort(&mut self, io: &mut Io, shard: ShardId) {
        let Some(receiving) = self.receiving.remove(&shard) else { return };
        // The driver still answers each chunk that is not stored, and the finish.
        let open = receiving.number - receiving.stored + u32::from(receiving.finishing);
        self.stale_answers.add(shard, open);
        io.outputs.push(Output::SnapshotAbort { shard });
    }

    /// Consumes an answer of the driver, if that answer is about a file that was aborted here.
    pub(super) fn take_stale_answer(&mut self, shard: ShardId) -> bool {
        self.stale_answers.take(shard)
    }

    /// The number of snapshots that this node has received since its start.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Whether the node has a part of a snapshot of this shard, with or without a connection.
    pub fn has_file(&self, shard: ShardId) -> bool {
        self.receiving.contains_key(&shard)
    }

    /// The snapshot of a shard that has arrived, and whose file is being finished.
    pub(super) fn finishing(&self, shard: ShardId) -> Option<&SnapshotMeta> {
        self.receiving.get(&shard).filter(|it| it.finishing).map(|it| &it.meta)
    }

    /// Whether a snapshot of this shard is arriving over an open connection.
    pub(super) fn is_receiving(&self, shard: ShardId) -> bool {
        self.receiving.get(&shard).is_some_and(|receiving| receiving.conn.is_some())
    }

    /// Whether a snapshot is arriving that the replica still needs. The sender of a needless one
    /// may have died without closing its connection.
    pub fn is_awaited_by(&self, replica: &Replica) -> bool {
        let receiving = self.receiving.get(&replica.shard);
        receiving.is_some_and(|it| it.conn.is_some() && !replica.has_state_at(it.meta.index))
    }
}

/// States that tests start from.
impl Receiver {
    /// Replaces a shard's transfer by one that has only begun. `conn` is `None` if it has broken.
    pub fn pretend(&mut self, conn: Option<ConnId>, first: &Snapshot<'_>, now: Time) {
        self.receiving
            .insert(first.shard, Receiving { conn, ..Receiving::new(ConnId(0), first, now) });
    }
}

/// A snapshot being received.
#[derive(Debug)]
struct Receiving {
    /// The transfer's connection, unless it has broken.
    conn: Option<ConnId>,
    /// The sending leader, or a later leader that has offered a snapshot since.
    from: ReplicaId,
    /// The receiving replica.
    to: ReplicaId,
    /// The term of the leader `from`.
    term: Term,
    /// The snapshot's metadata.
    meta: SnapshotMeta,
    /// The digest of the sender's whole file.
    digest: u64,
    /// The next chunk expected. Always `stored <= number`.
    number: u32,
    /// The number of chunks in the file.
    stored: u32,
    /// The time at which a chunk last arrived or was stored.
    moved_at: Time,
    /// Whether all chunks are in and the file is being finished.
    finishing: bool,
}

impl Receiving {
    /// Creates the state when a snapshot's first chunk arrives.
    fn new(conn: ConnId, first: &Snapshot<'_>, now: Time) -> Self {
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
    fn resume(&mut self, conn: ConnId, now: Time) -> bool {
        // The driver numbers accepted connections upwards.
        if self.conn.is_some_and(|newer| newer > conn) {
            return false;
        }
        self.conn = Some(conn);
        self.moved_at = now;
        true
    }

    /// Builds a reply to the sender.
    fn reply(&self, shard: ShardId, number: u32, outcome: SnapshotOutcome) -> SnapshotReply {
        SnapshotReply { shard, to_replica: self.to, index: self.meta.index, number, outcome }
    }

    /// Whether this is the next chunk.
    fn expects(&self, conn: ConnId, packet: &Snapshot<'_>) -> bool {
        // Two replicas' files at one index have the same state, but may have other chunks.
        let same = self.meta == packet.meta && self.digest == packet.digest;
        same && self.conn == Some(conn) && self.number == packet.number && !self.finishing
    }
}

/// The outcome of the first chunk of a snapshot.
pub enum Arrival {
    /// The chunk must be stored.
    Begins,
    /// The chunk is already stored: the sender resumes at this chunk number.
    Resumes(u32),
    /// The snapshot is refused for now.
    Refused,
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
