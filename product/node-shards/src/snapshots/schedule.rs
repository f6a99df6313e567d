//! The queue of the shards that wait for a snapshot, and the times at which none may begin.
//!
//! When the log is long, a round queues all shards with new entries, since the log is freed only
//! once all have their snapshots. A backup, a repair or a follower queues a single shard.
//! `rounds.rs` takes the shards from the queue, one at a time.
//!
//! Invariant: the queue has each shard at most once.

use std::collections::VecDeque;

use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::snapshots::log_size::LogSize;

/// The minimum pause between two rounds of snapshots while capacity is low, microseconds.
const ROUND_PAUSE_MICROS_MIN: u64 = 200_000;
/// The delay before retrying a snapshot that failed on a full disk, microseconds.
const SNAPSHOT_RETRY_MICROS: u64 = 5_000_000;

/// The snapshots that a node is going to create.
#[derive(Debug, Default)]
pub struct Schedule {
    /// The shards that wait for a snapshot.
    due: VecDeque<ShardId>,
    /// The log's size when those shards became due, bytes; 0 if the log's size was not the reason.
    log_before_round: u64,
    /// The start of the current round.
    round_began: Option<Time>,
    /// The earliest start of the next round while capacity is low.
    paused_until: Option<Time>,
    /// The earliest start of the next snapshot, after the last one failed on a full disk.
    not_before: Time,
    /// Whether the next snapshot is incremental even on a full disk. Toggles at each such failure.
    prefers_incremental: bool,
    /// Set while the log is full: replicas with at least this many committed bytes above their
    /// snapshots accept no entries.
    full_from: Option<u64>,
}

impl Schedule {
    /// Queues a shard, unless it is queued.
    pub fn add(&mut self, shard: ShardId) {
        if !self.contains(shard) {
            self.due.push_back(shard);
        }
    }

    /// Queues a shard ahead of all others, unless it is queued.
    pub(super) fn add_first(&mut self, shard: ShardId) {
        if !self.contains(shard) {
            self.due.push_front(shard);
        }
    }

    /// Queues a shard as a part of the round that begins now.
    pub(super) fn add_to_round(&mut self, shard: ShardId, now: Time) {
        self.add(shard);
        self.round_began = Some(now);
    }

    /// Removes the first shard from the queue.
    pub(super) fn take_next(&mut self) -> Option<ShardId> {
        self.due.pop_front()
    }

    /// Ends the last round once the queue is empty, and returns whether another round may begin.
    /// `size` is the log's size if snapshots are due.
    #[inline]
    pub(super) fn prepare_round(&mut self, size: Option<LogSize>, now: Time) -> bool {
        if !self.due.is_empty() {
            return false;
        }
        self.end_round(now);
        if self.paused_until.is_some() && size.is_some_and(|size| size.is_early) {
            return false;
        }
        self.log_before_round = size.map_or(0, |size| size.log);
        true
    }

    /// Ends the round, if one has begun, and pauses for as long as the round took. The pause holds
    /// back only rounds that a nearly full disk makes due, where each delete would else begin one.
    fn end_round(&mut self, now: Time) {
        if let Some(began) = self.round_began.take() {
            self.paused_until = Some(now + now.since(began).max(ROUND_PAUSE_MICROS_MIN));
        }
        self.paused_until.take_if(|until| *until <= now);
    }

    /// Delays the next snapshot after one has failed on a full disk.
    pub(super) fn on_full_disk(&mut self, now: Time) {
        // Alternate full and incremental snapshots: the latter need less space, but free less.
        self.prefers_incremental = !self.prefers_incremental;
        self.not_before = now + SNAPSHOT_RETRY_MICROS;
    }

    /// Sets the committed bytes from which a replica accepts no entries; `None` for no limit.
    pub(super) fn set_full_from(&mut self, bytes: Option<u64>) {
        self.full_from = bytes;
    }

    /// The committed bytes from which a replica accepts no entries; `None` unless the log is full.
    pub(super) fn full_from(&self) -> Option<u64> {
        self.full_from
    }

    /// The queued shards, in order.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.due.iter().copied()
    }

    pub(super) fn contains(&self, shard: ShardId) -> bool {
        self.due.contains(&shard)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// The log's size when the queued shards became due, bytes; 0 if its size was not the reason.
    pub(super) fn log_before_round(&self) -> u64 {
        self.log_before_round
    }

    /// The earliest start of the next snapshot, after the last one failed on a full disk.
    pub(super) fn not_before(&self) -> Time {
        self.not_before
    }

    /// Whether the next snapshot is incremental even on a full disk.
    pub(super) fn prefers_incremental(&self) -> bool {
        self.prefers_incremental
    }

    /// The time at which a round may begin after the present pause; never without a pause.
    pub(super) fn end_of_pause(&self) -> Time {
        self.paused_until.map_or(Time::NEVER, |until| until.max(self.not_before))
    }
}

/// States that tests start from.
impl Schedule {
    /// Lets no round begin before `at`.
    pub fn set_not_before(&mut self, at: Time) {
        self.not_before = at;
    }

    /// Pauses the current round until `at`.
    pub fn pause_until(&mut self, at: Time) {
        self.paused_until = Some(at);
    }
}
