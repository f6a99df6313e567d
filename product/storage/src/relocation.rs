//! The queue of existing entries that the log must write again.
//!
//! Relocation is log cleaning. A few entries can keep an old segment live when their shard takes no
//! snapshot (the shard has no quorum, or is idle). The log reads these entries and rewrites them in
//! new frames, which frees the segment. Relocation changes only an entry's location. A hole is
//! relocated as a hole. A repaired entry is relocated too, and fills its hole.
//!
//! While an item waits here, its shard may truncate the log, take a snapshot or leave the node. So
//! [`RelocationQueue::take`] checks each item against the shard's current log, and drops the dead
//! parts. `Log::append` puts the result into a frame at once.

use std::collections::{BTreeMap, VecDeque};

use flotilla_raft::{Entry, Index};
use flotilla_shard::ShardId;

use crate::live::ShardLog;
use crate::load::{RelocationLoad, RelocationPiece};
use crate::table::Identities;

/// The maximum number of holes in one record.
const HOLES_MAX: usize = 512;

/// An item that is queued for a frame.
#[derive(Clone, Debug)]
enum Waiting {
    /// Entries that were read from an old segment.
    Loaded(RelocationPiece),
    /// The holes in this range must be recorded again.
    Holes { shard: ShardId, first: Index, last: Index },
    /// Repaired entries, whose payloads fill holes.
    Repaired { shard: ShardId, entries: Vec<Entry> },
}

/// Contiguous entries of one shard for one frame.
#[derive(Clone, Debug)]
pub(crate) enum RelocatedRun {
    Holes(Identities),
    Entries(Vec<Entry>),
}

/// The items that are queued for the next frames.
#[derive(Clone, Debug, Default)]
pub(crate) struct RelocationQueue {
    queue: VecDeque<Waiting>,
    /// The number of the segment that a helper thread is reading. The log does not reuse that
    /// segment meanwhile.
    pub(crate) loading: Option<u64>,
}

impl RelocationQueue {
    /// Queues the entries that a chore has read.
    pub(crate) fn loaded(&mut self, load: &RelocationLoad) {
        assert_eq!(self.loading, Some(load.id.number), "a load was asked for");
        self.loading = None;
        self.queue.extend(load.wanted.iter().cloned().map(Waiting::Loaded));
    }

    /// Queues the holes in `first..=last` to be recorded again.
    pub(crate) fn record_holes(&mut self, shard: ShardId, first: Index, last: Index) {
        self.queue.push_back(Waiting::Holes { shard, first, last });
    }

    /// Queues repaired entries that fill holes.
    pub(crate) fn repaired(&mut self, shard: ShardId, entries: Vec<Entry>) {
        self.queue.push_back(Waiting::Repaired { shard, entries });
    }

    /// Whether the queue is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether the queue is empty and no segment is being read.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.loading.is_none()
    }

    /// Dequeues the runs to relocate in one frame: at least one piece, and about `limit` bytes.
    /// Holes come first, because a repair in the same frame may fill them. The caller must put the
    /// result into the next frame, before any other change of `shards`.
    pub(crate) fn take(
        &mut self,
        limit: usize,
        shards: &BTreeMap<ShardId, ShardLog>,
    ) -> Vec<(ShardId, RelocatedRun)> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < limit {
            let Some(waiting) = self.queue.pop_front() else { break };
            match waiting {
                Waiting::Loaded(piece) => bytes += take_loaded(&piece, shards, &mut taken),
                Waiting::Holes { shard, first, last } => {
                    let Some(log) = shards.get(&shard) else { continue };
                    let mut runs = log.holes_within(first, last, HOLES_MAX).into_iter();
                    let Some(run) = runs.next() else { continue };
                    // The rest of the range stays first in the queue.
                    if runs.next().is_some() {
                        let first = run.last().next();
                        self.queue.push_front(Waiting::Holes { shard, first, last });
                    }
                    // A hole has no payload. Counting a byte for each still bounds the frame.
                    bytes += run.iter().count();
                    taken.push((shard, RelocatedRun::Holes(run)));
                }
                Waiting::Repaired { shard, entries } => {
                    let Some(log) = shards.get(&shard) else { continue };
                    for run in fitting(log, entries) {
                        bytes += run.iter().map(|entry| entry.payload.len()).sum::<usize>();
                        taken.push((shard, RelocatedRun::Entries(run)));
                    }
                }
            }
        }
        // The sort is stable, and `false` comes first.
        taken.sort_by_key(|(_, relocated)| matches!(relocated, RelocatedRun::Entries(_)));
        taken
    }
}

/// Adds to `taken` the entries of a piece that are still live in the frame they were read from.
/// Returns their size in bytes.
fn take_loaded(
    piece: &RelocationPiece,
    shards: &BTreeMap<ShardId, ShardLog>,
    taken: &mut Vec<(ShardId, RelocatedRun)>,
) -> usize {
    let Some(log) = shards.get(&piece.shard) else { return 0 };
    let mut bytes = 0;
    // An index that was overwritten or relocated since the read is in another frame by now.
    for extent in log.extents_at(piece.place, piece.first, piece.last).filter(|e| e.whole) {
        let first = extent.first.max(piece.first);
        let last = extent.last.min(piece.last);
        let from = first.0 - piece.first.0;
        let to = last.0 - piece.first.0;
        let entries = piece.entries[from as usize..=to as usize].to_vec();
        for entry in &entries {
            let same = log.term_at(entry.index) == Some(entry.term);
            assert!(same, "a relocated entry has the term that the log records");
        }
        bytes += extent.bytes as usize;
        add_run(taken, piece.shard, entries);
    }
    bytes
}

/// Appends entries to the previous run if they continue that run, or else starts a new run. Entries
/// from many small frames thus merge, so neither the log nor replay handles them one by one.
fn add_run(taken: &mut Vec<(ShardId, RelocatedRun)>, shard: ShardId, entries: Vec<Entry>) {
    match taken.last_mut() {
        Some((last, RelocatedRun::Entries(run)))
            if *last == shard && run[run.len() - 1].index.next() == entries[0].index =>
        {
            run.extend(entries);
        }
        _ => taken.push((shard, RelocatedRun::Entries(entries))),
    }
}

/// Returns the entries that match a hole in index and term, as contiguous runs.
fn fitting(log: &ShardLog, mut entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    entries
        .retain(|entry| log.is_hole(entry.index) && log.term_at(entry.index) == Some(entry.term));
    let runs = entries.chunk_by(|a, b| a.index.next() == b.index);
    runs.map(<[Entry]>::to_vec).collect()
}
