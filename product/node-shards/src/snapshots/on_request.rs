//! Snapshots that a backup asks for.
//!
//! Both functions run on the event loop:
//! - `request` gives a durable snapshot at a given index *or later*. A durable snapshot that is
//!   recent enough is reused.
//! - `pin_index` begins a snapshot at exactly the applied index. A leader calls it at the barrier
//!   of a backup's cut (P25).
//!
//! Both only queue the shard. `rounds.rs` then has the snapshot written like any other, a little in
//! each turn; the snapshot compacts the log, and may serve a follower as well. Nothing here keeps
//! the file from being replaced: the caller holds it in the log for as long as the backup reads.
//!
//! Rules: a snapshot is made from the table, and so has only committed entries. A request is
//! refused while the shard's snapshot is being sent or received.

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::Index;
use flotilla_shard::ShardId;

use crate::replicas::Replicas;
use crate::snapshots::Snapshots;

/// The status of a requested snapshot. All but `Underway` and `Behind` are final.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotAnswer {
    /// The snapshot is being created or is queued; ask again after the next turn.
    Underway,
    /// The durable snapshot at this index satisfies the request.
    Durable(Index),
    /// The local replica has applied only up to this index so far; ask again after the next turn.
    Behind(Index),
    /// No replica of the shard is on this node.
    NotHere,
    /// No snapshot is possible now, for this reason; another replica or a retry may succeed.
    NotNow(String),
}

impl Snapshots {
    /// Requests a durable snapshot of the shard that includes the entry at `from`. The node does
    /// not store the request: the caller repeats it each turn until the answer is final.
    ///
    /// The snapshot contains only entries applied on this node, hence only committed ones.
    pub(crate) fn request(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &Replicas,
        shard: ShardId,
        from: Index,
    ) -> SnapshotAnswer {
        let Some(replica) = replicas.get(shard) else { return SnapshotAnswer::NotHere };
        let newest = replica.snapshot.index;
        if newest > Index(0) && newest >= from {
            return SnapshotAnswer::Durable(newest);
        }
        // The table is being loaded, or an entry has failed and halted the replica. A table that
        // another thread has for heavy work counts as present: the queued snapshot waits for it.
        if !replica.has_table() {
            return not_now(shard, "the local replica is loading or halted");
        }
        // A snapshot needs at least one entry.
        if replica.applied < from.max(Index(1)) {
            return SnapshotAnswer::Behind(replica.applied);
        }
        // After a snapshot has failed on a full disk, none begins for some seconds. The backup can
        // turn to another replica meanwhile.
        if facts.last_now.time < self.schedule.not_before() {
            return not_now(shard, "the disk was too full for the last snapshot");
        }
        // A snapshot is queued or being written. If that one ends below `from`, or leaves the queue
        // unwritten, a later repetition of the request gets past this point.
        if self.is_due(shard) {
            return SnapshotAnswer::Underway;
        }
        // A newer snapshot would remove the file that is being sent to the follower.
        if self.sender.is_sending(shard) {
            return not_now(shard, "the local snapshot is being sent to a follower");
        }
        // A shard has one open snapshot file. The call aborts an incoming snapshot that has
        // stalled, which would else block backups for ever, and returns whether no file is left.
        if !self.receiver.abort_abandoned(io, replicas, shard, facts.last_now.time) {
            return not_now(shard, "the local replica is receiving a snapshot");
        }
        self.schedule.add(shard);
        SnapshotAnswer::Underway
    }

    /// Fixes the next snapshot of a shard at its applied index, and returns that index. The table
    /// copies on write from now on; the file is queued for writing.
    ///
    /// Fails if the shard has no replica here, if a snapshot of the shard is being sent or
    /// received, or if the table is loading, halted or with another thread. Unlike `request`, this
    /// function can't wait for the table: the copy on write must begin in this turn.
    ///
    /// Success promises no file at that index. On a full disk the file begins late, and may fail.
    /// A later call for the shard replaces the snapshot. `rounds.rs` cancels it if a transfer is in
    /// the way by then, such as a partly received file whose sender may still return. The backup
    /// then gets a later snapshot from `request`, and makes a new cut.
    pub(crate) fn pin_index(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &mut Replicas,
        shard: ShardId,
    ) -> Result<Index, String> {
        let is_busy = self.sender.is_sending(shard) || self.receiver.is_receiving(shard);
        let replica = replicas.get_mut(shard).filter(|it| it.machine().is_some() && !is_busy);
        let replica = replica.ok_or_else(|| format!("shard {shard} can't be copied here now"))?;
        let applied = replica.applied;
        let newest = self.creator.meta_of(shard).unwrap_or(&replica.snapshot);
        // The snapshot being written, or else the durable one, has the present state already. A
        // replica that has applied nothing returns 0 here, and gets no file.
        if applied == newest.index {
            return Ok(applied);
        }
        // A table copies on write for one snapshot at a time, so the older one gives way. A file
        // that is being finished needs the table no more, and is not aborted.
        self.creator.abort(io, shard);
        replica.begin_cut(facts.options.snapshot_part_bytes);
        self.schedule.add(shard);
        Ok(applied)
    }
}

fn not_now(shard: ShardId, reason: &str) -> SnapshotAnswer {
    SnapshotAnswer::NotNow(format!("shard {shard}: {reason}"))
}
