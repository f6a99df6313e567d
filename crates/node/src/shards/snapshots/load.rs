//! Loads a table from a snapshot, after a start or a snapshot transfer: reads chunks ahead, reports
//! the progress, and rejects the requests that would wait too long.
//!
//! Snapshots are loaded one at a time, the lowest shard first. So the read-ahead memory is bounded
//! whatever the number of shards, and the first shards serve early.
//!
//! A request for a loading table waits like a request without a leader. After
//! [`REJECT_AFTER_MICROS`] the leader rejects its queued requests, none of which it has proposed,
//! and clients get `LOADING`.

use flotilla_kv::snapshot::DetachedPart;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::context::Context;
use crate::event::{Notice, Now, Output};
use crate::shards::Shards;
use crate::shards::replica::{Replica, State};

/// The number of chunks requested before they are needed, so that the disk and the decompressing
/// thread work while the lane loads.
const READ_AHEAD: u32 = 8;
/// The parts that a job thread builds or has waiting, so that it stays busy during a turn.
const PARTS_OF_THREAD: usize = 4;
/// The loading time after which clients get `LOADING`, microseconds. Shorter than the silence after
/// which a request queue considers its leader unreachable.
const REJECT_AFTER_MICROS: u64 = 500_000;
/// The interval between progress notices, microseconds.
const NOTICE_MICROS: u64 = 1_000_000;

/// The timing and the jobs of the current loading phase.
#[derive(Debug, Default)]
pub(crate) struct Loading {
    /// The time since which some table has been loading.
    since: Option<Time>,
    /// The time of the last progress notice.
    reported_at: Option<Time>,
    /// The parts that jobs are to build.
    pub(crate) detached: Vec<(ShardId, DetachedPart)>,
    /// The event loop builds the tables of a part itself while jobs have this many parts.
    pub(crate) detached_max: usize,
}

impl Shards {
    /// Begins to load the next pending snapshot, unless one is being loaded.
    pub(crate) fn load_next(&mut self, cx: &mut Context) {
        if self.replicas.values().any(Replica::is_reading) {
            return;
        }
        let Some(replica) = self.replicas.values().find(|replica| replica.must_read()) else {
            return;
        };
        let shard = replica.shard;
        self.request_chunks(cx, shard);
    }

    /// Requests the read-ahead chunks of the snapshot being loaded.
    pub(crate) fn request_chunks(&mut self, cx: &mut Context, shard: ShardId) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        self.loading.detached_max = PARTS_OF_THREAD * cx.options.job_threads;
        while let Some((index, number)) = replica.next_chunk_to_read(READ_AHEAD) {
            cx.outputs.push(Output::SnapshotRead { shard, index, number });
        }
    }

    /// Adds the keys that a job has built to the table that is being loaded.
    pub(crate) fn attach_part(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        part: DetachedPart,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard).filter(|it| it.is_reading()) else {
            return;
        };
        let State::Loading { restorer, .. } = &mut replica.state else { return };
        if let Err(error) = restorer.attach(part) {
            self.lose_state(cx, shard, &error.to_string(), now);
            self.load_next(cx);
        } else {
            self.request_chunks(cx, shard);
        }
    }

    /// Rejects queued requests and notifies the operator if loading takes long.
    pub(crate) fn watch_loading(&mut self, cx: &mut Context, now: Now) {
        if !self.replicas.summary().is_loading {
            (self.loading.since, self.loading.reported_at) = (None, None);
            return;
        }
        let since = *self.loading.since.get_or_insert(now.time);
        if now.time.since(since) < REJECT_AFTER_MICROS {
            return;
        }
        let loading = self.replicas.values_mut().filter(|replica| replica.is_loading());
        for replica in loading {
            if let Some(lead) = &mut replica.lead {
                lead.refuse_waiting(replica.shard, &mut self.replies);
            }
        }
        if self.loading.reported_at.is_none_or(|last| now.time.since(last) >= NOTICE_MICROS) {
            self.loading.reported_at = Some(now.time);
            let percent = self.loaded_percent().unwrap_or(100);
            cx.notice(Notice::Loading { percent });
        }
    }

    /// The combined progress of all tables, if any is loading.
    pub(crate) fn loaded_percent(&self) -> Option<u8> {
        let percents = || self.replicas.values().map(Replica::loaded_percent);
        let any = percents().any(|percent| percent.is_some());
        let sum: u32 = percents().map(|percent| percent.map_or(100, u32::from)).sum();
        let count =
            u32::try_from(self.replicas.len()).expect("a node has fewer than 2^32 replicas");
        any.then(|| u8::try_from(sum / count).expect("a mean of percents is at most 100"))
    }
}

#[cfg(test)]
mod tests;
