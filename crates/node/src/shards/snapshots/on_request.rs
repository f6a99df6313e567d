//! Snapshots on request: a backup needs the state of a shard at one index.
//!
//! A requested snapshot is queued and written in slices like any other, compacts the log, and may
//! serve a follower as well. A durable snapshot that is recent enough is reused.

use flotilla_raft::Index;
use flotilla_shard::ShardId;

use crate::context::Context;
use crate::event::Output;
use crate::shards::Shards;

/// The status of a requested snapshot.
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

impl Shards {
    /// Requests a durable snapshot of the shard that includes the entry at `from`. The node does
    /// not store the request: the caller repeats it each turn until the answer is final.
    ///
    /// The snapshot contains only entries applied on this node, hence only committed ones.
    pub(crate) fn request_snapshot(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        from: Index,
    ) -> SnapshotAnswer {
        let Some(replica) = self.replicas.get(shard) else { return SnapshotAnswer::NotHere };
        let newest = replica.snapshot.index;
        if newest > Index(0) && newest >= from {
            return SnapshotAnswer::Durable(newest);
        }
        if !replica.has_table() {
            return not_now(shard, "the local replica is loading or halted");
        }
        if replica.applied < from.max(Index(1)) {
            return SnapshotAnswer::Behind(replica.applied);
        }
        let snapshots = &self.snapshots;
        if cx.last_now.time < snapshots.not_before {
            return not_now(shard, "the disk was too full for the last snapshot");
        }
        let creating = snapshots.creating.as_ref().is_some_and(|creating| creating.shard == shard);
        if creating || snapshots.due.contains(&shard) {
            return SnapshotAnswer::Underway;
        }
        // A newer snapshot would remove the file that is being sent to the follower.
        if snapshots.is_sending(shard) {
            return not_now(shard, "the local snapshot is being sent to a follower");
        }
        if !self.abort_abandoned(cx, shard, cx.last_now) {
            return not_now(shard, "the local replica is receiving a snapshot");
        }
        self.snapshots.due.push_back(shard);
        SnapshotAnswer::Underway
    }

    /// Fixes the next snapshot of a shard at its applied index, and returns that index. The table
    /// copies on write from now on; the file is queued for writing.
    pub(crate) fn pin_snapshot_index(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
    ) -> Result<Index, String> {
        let is_busy = self.snapshots.is_sending(shard) || self.snapshots.is_receiving(shard);
        let replica = self.replicas.get_mut(shard).filter(|it| it.machine().is_some() && !is_busy);
        let replica = replica.ok_or_else(|| format!("shard {shard} can't be copied here now"))?;
        let creating = self.snapshots.creating.as_ref().filter(|creating| creating.shard == shard);
        let applied = replica.applied;
        if applied == creating.map_or(replica.snapshot.index, |creating| creating.meta.index) {
            return Ok(applied);
        }
        if creating.is_some() && self.snapshots.abort_creating(shard) {
            cx.outputs.push(Output::SnapshotAbort { shard });
        }
        replica.cut = Some(replica.raft.snapshot_meta(applied));
        if let Some(machine) = replica.machine_mut() {
            machine.cancel_snapshot();
            machine.start_snapshot_in_parts(cx.options.snapshot_part_bytes);
        }
        if !self.snapshots.due.contains(&shard) {
            self.snapshots.due.push_back(shard);
        }
        Ok(applied)
    }
}

fn not_now(shard: ShardId, reason: &str) -> SnapshotAnswer {
    SnapshotAnswer::NotNow(format!("shard {shard}: {reason}"))
}
