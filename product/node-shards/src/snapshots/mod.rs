//! Snapshots in progress: created here, sent to a lagging follower, or received from a leader.
//!
//! | part | owns |
//! |---|---|
//! | [`log_size`] | the size of the log, which makes snapshots due |
//! | [`schedule`] | the shards that wait for a snapshot, and the pauses between rounds |
//! | [`create`] | the one snapshot that is being written from a local table |
//! | [`send`], [`receive`] | the transfers, each on its own connection |
//! | [`catch_up`] | the log that a leader keeps for a follower that gets a snapshot |
//! | [`load`] | the reads that turn a snapshot into a table |
//!
//! [`Snapshots`] joins all but the last: here, in [`rounds`], which decides when a snapshot begins
//! and how fast it is written, and in [`on_request`]. The driver writes the files, and answers each
//! append and each finish of a shard's file in order.
//!
//! Invariant: a node writes at most one snapshot file per shard at a time. A received snapshot
//! replaces one being created, but never one being finished.

pub mod catch_up;
pub mod create;
mod idle;
pub mod load;
pub mod log_size;
pub mod on_request;
mod pace;
pub mod receive;
pub(super) mod replay_work;
pub(super) mod rounds;
pub mod schedule;
pub mod send;
mod stale_answers;

use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Index, ReplicaId, SnapshotMeta};
use flotilla_shard::ShardId;

use crate::growth::Growth;
use crate::replicas::Replicas;
use crate::snapshots::catch_up::CatchUp;
use crate::snapshots::create::Creator;
use crate::snapshots::log_size::LogMeter;
use crate::snapshots::receive::Receiver;
use crate::snapshots::schedule::Schedule;
use crate::snapshots::send::Sender;

/// The time without progress after which an incoming snapshot yields to another, microseconds.
pub const STALLED_MICROS: u64 = 2_000_000;
/// The maximum number of unacknowledged chunks; beyond, the sender waits.
const WINDOW_CHUNKS: u32 = 8;

/// All snapshots in progress on this node.
#[derive(Debug, Default)]
pub struct Snapshots {
    /// Measures the shared log, to tell when a snapshot is due.
    pub log: LogMeter,
    /// Queues the shards that wait for a snapshot, and spaces the rounds.
    pub schedule: Schedule,
    /// Makes snapshots.
    pub creator: Creator,
    /// Sends snapshots to followers.
    pub sender: Sender,
    /// Receives snapshots from leaders.
    pub receiver: Receiver,
    /// Follows the replicas that are catching up.
    pub catch_up: CatchUp,
}

impl Snapshots {
    /// Handles the driver's answer that a chunk is in a shard's file.
    pub(super) fn on_appended(&mut self, io: &mut Io, shard: ShardId, now: Now) {
        if !self.take_stale_answer(shard) && !self.receiver.on_appended(io, shard, now) {
            self.creator.on_appended(shard);
        }
    }

    /// Handles a durable snapshot of a local table. Returns its metadata, if the Raft core may now
    /// compact its log up to there.
    pub(super) fn on_created(
        &mut self,
        replicas: &mut Replicas,
        shard: ShardId,
        index: Index,
    ) -> Option<SnapshotMeta> {
        let meta = self.creator.take_stored(shard, index)?;
        let replica = replicas.get_mut(shard)?;
        if meta.index <= replica.snapshot.index {
            return None;
        }
        self.log.on_snapshot_durable();
        replica.on_snapshot_durable(meta.clone());
        Some(meta)
    }

    /// Handles a snapshot append or finish that failed on a full disk; the file is gone. This event
    /// replaces the answer that was due.
    pub(super) fn on_failed(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &mut Replicas,
        growth: &Growth,
        shard: ShardId,
        now: Now,
    ) {
        if self.take_stale_answer(shard) || self.receiver.on_failed(io, shard, now) {
            return;
        }
        if !self.creator.on_failed(io, replicas, shard) {
            return;
        }
        // A requester that still needs the snapshot asks again.
        if self.log.due_size(facts, replicas, growth).is_some() {
            self.schedule.add_first(shard);
        }
        self.schedule.on_full_disk(now.time);
    }

    /// Consumes an answer of the driver, if that answer is about an aborted file.
    fn take_stale_answer(&mut self, shard: ShardId) -> bool {
        self.creator.take_stale_answer(shard) || self.receiver.take_stale_answer(shard)
    }

    /// Schedules a snapshot for a peer that has lost its state and needs a newer one than this node
    /// has.
    pub(super) fn schedule_for(
        &mut self,
        facts: &Facts,
        replicas: &mut Replicas,
        shard: ShardId,
        to: ReplicaId,
        now: Now,
    ) {
        // While the peer catches up from the log, this node defers its snapshots to keep that log.
        // The peer needs a snapshot instead, so that wait must end.
        self.catch_up.forget(facts, replicas, (shard, to), now.time);
        if !self.is_due(shard) {
            self.schedule.add(shard);
        }
    }

    /// Aborts all work on a shard's snapshots, except for a file that is being finished.
    pub(super) fn abort_all(&mut self, io: &mut Io, shard: ShardId) {
        self.creator.abort(io, shard);
        self.receiver.abort_unless_finishing(io, shard);
        self.sender.close_all(io, shard);
    }

    /// Aborts the snapshot of a shard's own table, unless its file is being finished.
    pub(super) fn abort_own(&mut self, io: &mut Io, shard: ShardId) {
        self.creator.abort(io, shard);
    }

    /// The index of the shard's snapshot that can't be aborted any more, if there is one.
    pub(super) fn finishing_index(&self, shard: ShardId) -> Option<Index> {
        let own = self.creator.meta_of(shard).filter(|_| self.creator.is_finishing(shard));
        own.or(self.receiver.finishing(shard)).map(|meta| meta.index)
    }

    /// Whether the node writes a snapshot file of this shard.
    pub(super) fn has_open_file(&self, shard: ShardId) -> bool {
        self.creator.meta_of(shard).is_some() || self.receiver.has_file(shard)
    }

    /// Whether a snapshot of this shard is being created or is queued.
    fn is_due(&self, shard: ShardId) -> bool {
        self.schedule.contains(shard) || self.creator.meta_of(shard).is_some()
    }

    /// The rate at which this node sends snapshots, bytes per second. There is no limit once the
    /// next snapshots are due or the budget is being used.
    pub fn sending_rate(&self, facts: &Facts, replicas: &Replicas, growth: &Growth) -> u64 {
        let (left, budget) = self.catch_up.budget(facts, replicas, &self.log);
        if self.log.due_size(facts, replicas, growth).is_some() || left < budget {
            return u64::MAX;
        }
        let rate =
            facts.members.settings.copy_rate.unwrap_or(facts.options.snapshot_bytes_per_second);
        self.catch_up.slowed(rate)
    }
}
