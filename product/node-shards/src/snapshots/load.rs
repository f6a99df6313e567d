//! Loads a table from a snapshot, after a start or a snapshot transfer: reads chunks ahead, reports
//! the progress, and rejects the requests that would wait too long.
//!
//! Snapshots are loaded one at a time, the lowest shard first. So the read-ahead memory is bounded
//! whatever the number of shards, and the first shards serve early.
//!
//! A request for a loading table waits like a request without a leader. After
//! [`REJECT_AFTER_MICROS`] the leader rejects its queued requests, none of which it has proposed,
//! and clients get `LOADING`.
//!
//! A *part* is a chunk with the keys of some slots. A job builds the part, and the event loop
//! attaches the result to the table. `root/lifecycle.rs` calls [`Loading::load_next`] whenever a
//! load ends or becomes possible.
//!
//! No job can build the chunks of a long key, and each may have 100,000 elements. So the event loop
//! loads only one such chunk in a turn.

use std::collections::VecDeque;

use flotilla_kv::snapshot::DetachedPart;
use flotilla_node_base::event::{Notice, Output, ReadChunk};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Index, Time};
use flotilla_shard::ShardId;

use crate::replica::Replica;
use crate::replicas::{Flags, Replicas};
use crate::replies::Replies;

/// The number of chunks requested before they are needed, so that the disk and the decompressing
/// thread work while the event loop loads.
pub const READ_AHEAD: u32 = 8;
/// The parts that a job thread builds or has waiting, so that it stays busy during a turn.
const PARTS_OF_THREAD: usize = 4;
/// The loading time after which clients get `LOADING`, microseconds. Shorter than the silence after
/// which a request queue considers its leader unreachable.
pub const REJECT_AFTER_MICROS: u64 = 500_000;
/// The interval between progress notices, microseconds.
const NOTICE_MICROS: u64 = 1_000_000;

/// A chunk that the driver has read.
#[derive(Debug)]
pub(crate) struct ArrivedChunk {
    pub(crate) shard: ShardId,
    /// The index of the snapshot.
    pub(crate) index: Index,
    pub(crate) number: u32,
    pub(crate) result: Result<ReadChunk, String>,
}

/// The timing and the jobs of the current loading phase.
#[derive(Debug, Default)]
pub struct Loading {
    /// The time since which some table has been loading.
    since: Option<Time>,
    /// The time of the last progress notice.
    reported_at: Option<Time>,
    /// The parts that jobs are to build.
    detached: Vec<(ShardId, DetachedPart)>,
    /// While jobs have this many parts of a table, the event loop loads the next part itself.
    detached_max: usize,
    /// The chunks that wait for the event loop.
    pub(crate) arrived: VecDeque<ArrivedChunk>,
    /// Whether this turn has loaded a chunk of a long key.
    pub(crate) is_turn_used: bool,
}

impl Loading {
    /// Begins to load the next pending snapshot, unless one is being loaded.
    pub(crate) fn load_next(&mut self, facts: &Facts, io: &mut Io, replicas: &mut Replicas) {
        // One load at a time bounds the memory of chunks that are read ahead.
        if replicas.values().any(Replica::is_reading) {
            return;
        }
        let Some(replica) = replicas.values().find(|replica| replica.must_read()) else {
            return;
        };
        let shard = replica.shard;
        self.request_chunks(facts, io, replicas, shard);
    }

    /// Requests the read-ahead chunks of the snapshot being loaded.
    pub(crate) fn request_chunks(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &mut Replicas,
        shard: ShardId,
    ) {
        let Some(replica) = replicas.get_mut(shard) else { return };
        self.detached_max = PARTS_OF_THREAD * facts.options.job_threads;
        while let Some((index, number)) = replica.next_chunk_to_read(READ_AHEAD) {
            io.outputs.push(Output::SnapshotRead { shard, index, number });
        }
    }

    /// Rejects queued requests and notifies the operator if loading takes long.
    #[inline]
    pub(crate) fn watch(
        &mut self,
        io: &mut Io,
        replicas: &mut Replicas,
        replies: &mut Replies,
        now: Time,
    ) {
        if !replicas.summary().has(Flags::LOADING) {
            self.since = None;
            self.reported_at = None;
            return;
        }
        let since = *self.since.get_or_insert(now);
        if now.since(since) < REJECT_AFTER_MICROS {
            return;
        }
        let loading = replicas.values_mut().filter(|replica| replica.is_loading());
        for replica in loading {
            if let Some(lead) = &mut replica.lead {
                lead.refuse_waiting(replica.shard, replies);
            }
        }
        if self.reported_at.is_none_or(|last| now.since(last) >= NOTICE_MICROS) {
            self.reported_at = Some(now);
            let percent = replicas.loaded_percent().unwrap_or(100);
            io.notice(Notice::Loading { percent });
        }
    }

    /// The time of the next turn: `now`, if chunks wait.
    pub fn deadline(&self, now: Time) -> Time {
        if self.arrived.is_empty() { Time::NEVER } else { now }
    }

    /// Leaves a part of a shard's snapshot to a job.
    pub(crate) fn add_job(&mut self, shard: ShardId, part: DetachedPart) {
        self.detached.push((shard, part));
    }

    /// Returns the next part for a job.
    pub fn take_job(&mut self) -> Option<(ShardId, DetachedPart)> {
        self.detached.pop()
    }

    /// Whether a job may get another part of a table of which jobs have this many `parts`.
    pub(crate) fn has_room(&self, parts: usize) -> bool {
        parts < self.detached_max
    }
}
