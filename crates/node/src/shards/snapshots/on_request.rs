//! A snapshot at somebody's request: for a backup, which needs the state of a shard at one index.
//!
//! It is made like any other, in its turn and in slices, compacts the log like any other, and may
//! serve a follower as well. A durable one that is recent enough is not made again.

use flotilla_raft::Index;
use flotilla_shard::ShardId;

use crate::context::Context;
use crate::event::Output;
use crate::shards::Shards;
use crate::shards::replica::State;

/// What has become of a snapshot that was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotAnswer {
    /// It is being made, or will be; ask again after the next turn.
    Underway,
    /// The durable snapshot at this index will do.
    Durable(Index),
    /// The replica here has applied only so much, and may have more soon; ask again after the next
    /// turn.
    Behind(Index),
    /// No replica of the shard is on this node.
    NotHere,
    /// Not now, for this reason; another replica or a later attempt may do better.
    NotNow(String),
}

impl Shards {
    /// Asks for a durable snapshot of the shard that has the entry at `from` in it. Nothing is
    /// remembered of the request: whoever asks does so again each turn until there is an answer.
    ///
    /// Only what is applied here gets into it, hence only what is committed.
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
        if !matches!(replica.state, State::Serving(_)) {
            return not_now(shard, "its replica here can't be read");
        }
        if replica.applied < from.max(Index(1)) {
            return SnapshotAnswer::Behind(replica.applied);
        }
        let snapshots = &self.snapshots;
        if cx.last_now.time < snapshots.not_before {
            return not_now(shard, "there was no room for a snapshot just now");
        }
        let making = snapshots.making.as_ref().is_some_and(|making| making.shard == shard);
        if making || snapshots.due.contains(&shard) {
            return SnapshotAnswer::Underway;
        }
        // A newer one would take the file away that the follower is being sent.
        if snapshots.is_sending(shard) {
            return not_now(shard, "its snapshot here is on its way to a follower");
        }
        if !self.give_up_abandoned(cx, shard, cx.last_now) {
            return not_now(shard, "its replica here is being sent a snapshot");
        }
        self.snapshots.due.push_back(shard);
        SnapshotAnswer::Underway
    }

    /// Fixes the next snapshot of a shard at its applied index, and returns that index. The table
    /// copies on write from now on; the file is written in its turn.
    pub(crate) fn cut_snapshot(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
    ) -> Result<Index, String> {
        let is_busy = self.snapshots.is_sending(shard) || self.snapshots.is_receiving(shard);
        let replica = self.replicas.get_mut(shard).filter(|it| it.machine().is_some() && !is_busy);
        let replica = replica.ok_or_else(|| format!("shard {shard} can't be copied here now"))?;
        let making = self.snapshots.making.as_ref().filter(|making| making.shard == shard);
        let applied = replica.applied;
        if applied == making.map_or(replica.snapshot.index, |making| making.meta.index) {
            return Ok(applied);
        }
        if making.is_some() && self.snapshots.give_up_making(shard) {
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
