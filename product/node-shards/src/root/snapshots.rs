//! Joins the snapshots with the Raft cores, the driver's files, and the peers' connections.
//!
//! Invariants: a core learns of a snapshot, its own or a received one, only once the file is
//! durable. A core that has asked for a transfer learns of its end by `SnapshotSent`, unless a
//! newer transfer to the same receiver replaces it. After a failure the core asks again.
//!
//! A *transfer* sends one snapshot to one replica. The leader then keeps the log for the rest of
//! the copy (`snapshots/catch_up.rs`).

use flotilla_node_base::event::{ConnId, Now, ReadChunk};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{LinkError, Snapshot, SnapshotReply};
use flotilla_raft::{Index, Input, ReplicaId, Term, Time};
use flotilla_shard::{NodeId, ShardId, Slot};

use crate::Shards;
use crate::cut::CutSnapshot;
use crate::leader::barriers::Answers;
use crate::snapshots::Snapshots;
use crate::snapshots::load::ArrivedChunk;
use crate::snapshots::on_request::SnapshotAnswer;
use crate::snapshots::receive::Received;
use crate::snapshots::send::TransferStep;

impl Shards {
    /// Serializes one slice of the current snapshot, or begins the next one that is due.
    pub fn walk_snapshot(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        self.snapshots.walk(facts, io, &mut self.replicas, &self.growth, now.time);
    }

    /// Requests a durable snapshot of the shard that includes the entry at `from`.
    pub fn request_snapshot(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        from: Index,
    ) -> SnapshotAnswer {
        self.snapshots.request(facts, io, &self.replicas, shard, from)
    }

    /// Fixes the next snapshot of a shard at its applied index, and returns that index.
    pub fn pin_snapshot_index(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
    ) -> Result<Index, String> {
        self.snapshots.pin_index(facts, io, &mut self.replicas, shard)
    }

    /// Begins the snapshot that backups have asked for at the applied index, and answers them.
    #[cold]
    pub(super) fn begin_snapshots_of_cuts(&mut self, facts: &Facts, io: &mut Io, shard: ShardId) {
        let begun = self.pin_snapshot_index(facts, io, shard);
        let Some(lead) = self.replicas.lead_mut(shard) else { return };
        let mut answers = Answers { shard, replies: &mut self.replies };
        for (barrier, read) in lead.snapshot_reads.drain(..) {
            match &begun {
                Ok(index) => {
                    let snapshot = CutSnapshot { node: facts.me, index: *index };
                    answers.send_at(barrier, &read, &snapshot.encode());
                }
                Err(reason) => answers.send(&read, format!("-ERR {reason}\r\n").as_bytes()),
            }
        }
    }

    /// Schedules a snapshot for a peer that has lost its state and needs a newer one than this node
    /// has. The snapshot is sent when the core requests it again.
    pub(super) fn schedule_snapshot_for(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        to: ReplicaId,
        now: Now,
    ) {
        self.snapshots.schedule_for(facts, &mut self.replicas, shard, to, now);
        self.step(facts, io, shard, Input::SnapshotSent { to, delivered: None }, now);
    }

    /// Handles the driver's report of the slots reused from the previous snapshot.
    pub fn on_snapshot_reused(&mut self, shard: ShardId, index: Index, slots: &[(Slot, Slot)]) {
        self.snapshots.creator.on_reused(&mut self.replicas, shard, index, slots);
    }

    /// Handles the driver's answer that a chunk is in a shard's file.
    pub fn on_snapshot_appended(&mut self, io: &mut Io, shard: ShardId, now: Now) {
        self.snapshots.on_appended(io, shard, now);
    }

    /// Handles a snapshot append or finish that failed on a full disk.
    pub fn on_snapshot_failed(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, now: Now) {
        self.snapshots.on_failed(facts, io, &mut self.replicas, &self.growth, shard, now);
    }

    /// Handles the driver's answer that a snapshot file is durable.
    pub fn on_snapshot_stored(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        index: Index,
        now: Now,
    ) {
        if let Some(Received { input, conn, reply }) =
            self.snapshots.receiver.take_stored(io, shard, index)
        {
            self.step(facts, io, shard, input, now);
            io.reply_snapshot(conn, &reply, now);
        } else if let Some(meta) = self.snapshots.on_created(&mut self.replicas, shard, index) {
            self.step(facts, io, shard, Input::Compact { meta: Box::new(meta) }, now);
        }
    }

    /// Hands a chunk that the driver has read to the transfers and to the load that wait for it.
    pub fn on_snapshot_chunk(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        (shard, index, number): (ShardId, Index, u32),
        result: Result<ReadChunk, String>,
        now: Now,
    ) {
        // A transfer may be the first to find the damage, while the table is still in memory.
        if result.is_err() {
            self.on_snapshot_damaged(shard, index);
        }
        for key in self.snapshots.sender.senders_of(shard, index, number) {
            if !self.snapshots.sender.send_chunk(io, key, &result, now) {
                self.end_sending(facts, io, key, None, now);
            }
        }
        self.loading.arrived.push_back(ArrivedChunk { shard, index, number, result });
        self.load_arrived(facts, io, now);
    }

    /// Handles a snapshot chunk from a leader.
    pub fn on_snapshot(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        node: NodeId,
        body: &[u8],
        now: Now,
    ) -> Result<(), LinkError> {
        let packet = Snapshot::decode(body)?;
        let Snapshots { receiver, creator, .. } = &mut self.snapshots;
        let answer =
            receiver.on_chunk(io, &mut self.replicas, creator, (conn, node), &packet, now.time);
        if let Some((number, outcome)) = answer {
            let reply = SnapshotReply {
                shard: packet.shard,
                to_replica: packet.to_replica,
                index: packet.meta.index,
                number,
                outcome,
            };
            io.reply_snapshot(Some(conn), &reply, now);
        }
        Ok(())
    }

    /// Begins to send a snapshot to a follower, over a dedicated connection.
    pub(super) fn send_snapshot(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        to: ReplicaId,
        term: Term,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get(shard) else { return };
        let Snapshots { sender, creator, .. } = &mut self.snapshots;
        if replica.has_outdated_snapshot()
            || !sender.begin(io, replica, creator, to, term, now.time)
        {
            self.step(facts, io, shard, Input::SnapshotSent { to, delivered: None }, now);
        }
    }

    /// Reads the first chunk once a snapshot connection is ready.
    pub fn on_snapshot_link(&mut self, facts: &Facts, io: &mut Io, conn: ConnId, now: Now) {
        if let Some(key) = self.snapshots.sender.on_link(conn) {
            self.read_ahead(facts, io, key, now);
        }
    }

    /// Handles a closed snapshot connection: its outgoing transfer has failed.
    pub fn on_snapshot_link_lost(&mut self, facts: &Facts, io: &mut Io, conn: ConnId, now: Now) {
        if let Some((shard, to)) = self.snapshots.sender.on_link_lost(conn) {
            self.step(facts, io, shard, Input::SnapshotSent { to, delivered: None }, now);
        }
        self.snapshots.receiver.on_link_lost(conn);
    }

    /// Handles a receiver's answer to a chunk.
    pub fn on_snapshot_reply(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        conn: ConnId,
        body: &[u8],
        now: Now,
    ) -> Result<(), LinkError> {
        let reply = SnapshotReply::decode(body)?;
        let key = (reply.shard, reply.to_replica);
        match self.snapshots.sender.on_reply(io, conn, &reply, now.time) {
            Some(TransferStep::Continue { begins_copy }) => {
                if begins_copy {
                    self.snapshots.catch_up.begin(key, now.time);
                }
                self.read_ahead(facts, io, key, now);
            }
            Some(TransferStep::End { delivered }) => {
                self.end_sending(facts, io, key, delivered, now);
            }
            None => {}
        }
        Ok(())
    }

    /// Aborts the transfers whose answer is overdue; the Raft core requests them again.
    pub fn abort_late_transfers(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        if self.snapshots.sender.is_idle() {
            return;
        }
        for key in self.snapshots.sender.late_transfers(facts, now.time) {
            self.end_sending(facts, io, key, None, now);
        }
    }

    /// Continues the transfers that have waited for the rate limit.
    pub fn resume_snapshot_transfers(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        while let Some(key) = self.snapshots.sender.next_resumed(now.time) {
            self.read_ahead(facts, io, key, now);
        }
    }

    /// Requests chunk reads, as far as the window and the rate allow.
    fn read_ahead(&mut self, facts: &Facts, io: &mut Io, key: (ShardId, ReplicaId), now: Now) {
        let rate = self.snapshots.sending_rate(facts, &self.replicas, &self.growth);
        self.snapshots.sender.read_ahead(io, key, rate, now.time);
    }

    /// Ends a transfer, and tells the Raft core the index that was `delivered`, if any.
    fn end_sending(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        key: (ShardId, ReplicaId),
        delivered: Option<Index>,
        now: Now,
    ) {
        let (shard, to) = key;
        if self.snapshots.sender.close(io, key) {
            self.step(facts, io, shard, Input::SnapshotSent { to, delivered }, now);
        }
    }

    /// Ends copies that are done or hopeless, and delays writes where the budget runs out.
    pub fn watch_copies(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        let Snapshots { catch_up, sender, log, .. } = &mut self.snapshots;
        catch_up.watch_rate(&self.commit_times, now.time);
        catch_up.watch(facts, io, &mut self.replicas, sender, log, now.time);
    }

    /// Panics if an invariant of the copies to lagging replicas is broken.
    pub fn check_copies(&self, facts: &Facts) {
        self.snapshots.catch_up.check(facts, &self.replicas);
    }

    /// Whether a replica accepts no entries from its leader now.
    pub fn has_full_log(&self, shard: ShardId) -> bool {
        self.snapshots.has_full_log(&self.replicas, shard)
    }

    /// The time of the next slice, or of the start of the next snapshot.
    pub fn next_snapshot_slice_at(&self) -> Time {
        self.snapshots.next_slice_at(&self.replicas)
    }

    /// The time at which a transfer may continue, or its receiver times out.
    pub fn next_sending_at(&self, facts: &Facts) -> Time {
        self.snapshots.sender.deadline(facts)
    }
}
