//! The pending writes to the log, until the driver reports them durable.
//!
//! All shards of a node share one log on disk. During a turn, their Raft cores queue writes here.
//! At the turn's end the node [begins](LogWrites::begin) one write for all of them, a *frame*,
//! which costs one sync: group commit. A frame may also carry the node state.
//!
//! # Invariants
//! - The writes of one Raft core keep their order, and frames are reported in their order.
//! - A changed node state is in the next frame, and so is durable no later than all that depends on
//!   it.
//! - At most [`OPEN_WRITES_MAX`] frames are in flight. No frame begins while a long one, or one
//!   with the node state, is the newest in flight.

use std::collections::VecDeque;

use flotilla_raft::{Time, Write, WriteSeq};
use flotilla_shard::ShardId;
use smallvec::SmallVec;

use crate::event::WriteBatch;

/// The most writes to the log that are in flight.
pub const OPEN_WRITES_MAX: usize = 3;
/// No write begins beside one of this size, since the disk's bandwidth then counts.
const LONG_BYTES: usize = 256 << 10;

/// The queued and in-flight writes of a node.
#[derive(Debug)]
pub struct LogWrites {
    /// The Raft cores' queued writes, in order within a shard.
    pub waiting: Vec<(ShardId, Write)>,
    /// The shards that the next write removes.
    removed: Vec<ShardId>,
    /// The shards whose replica may have lost a vote or an acknowledgement with damaged data (P4).
    /// Their remaining data belongs to a new replica from the next write on.
    pub renewed: Vec<ShardId>,
    /// The encoded node state, if it has changed since the last write began.
    state: Option<Vec<u8>>,
    /// The writes in flight, oldest first.
    open: VecDeque<OpenWrite>,
    /// Whether a write may begin beside others, and so need not wait for their syncs (P36).
    pub may_overlap: bool,
    /// The sequence number of the newest write; 0 before the first.
    last: u64,
}

/// A write that the driver has not reported yet.
#[derive(Debug)]
pub struct OpenWrite {
    sequence: u64,
    began_at: Time,
    /// The length of the entries' payloads.
    bytes: usize,
    /// Whether the write includes the node state.
    pub node_state: bool,
    /// The shards that the write removes.
    removed: Vec<ShardId>,
    /// The cores' writes, each of which is reported to its core once this write is durable.
    pub seqs: SmallVec<(ShardId, WriteSeq), 3>,
}

impl LogWrites {
    /// Creates the queue of a starting node, whose first write stores `state`.
    pub fn new(state: Vec<u8>, removed: Vec<ShardId>) -> Self {
        Self {
            waiting: Vec::new(),
            removed,
            renewed: Vec::new(),
            state: Some(state),
            open: VecDeque::new(),
            may_overlap: false,
            last: 0,
        }
    }

    /// Adds the node state of the founding protocol to the next write.
    pub fn log_state(&mut self, state: Vec<u8>) {
        self.state = Some(state);
    }

    /// Whether the next write has a node state.
    pub fn has_state(&self) -> bool {
        self.state.is_some()
    }

    /// Makes the next write remove a shard from the log. The shard's Raft core is gone.
    pub fn remove(&mut self, shard: ShardId) {
        // A write behind the removal would bring a part of the shard back.
        self.waiting.retain(|(of, _)| *of != shard);
        self.renewed.retain(|of| *of != shard);
        self.removed.push(shard);
    }

    /// Whether the removal of a shard from the log is still pending.
    pub fn is_removing(&self, shard: ShardId) -> bool {
        self.removed
            .iter()
            .chain(self.open.iter().flat_map(|it| &it.removed))
            .any(|it| *it == shard)
    }

    /// Completes the oldest write in flight, which the driver has reported durable, and returns it.
    ///
    /// Returns `None` if no write is in flight. Panics if the driver breaks the order of its
    /// reports.
    pub fn end(&mut self, sequence: u64) -> Option<OpenWrite> {
        let open = self.open.pop_front()?;
        assert_eq!(open.sequence, sequence, "writes are reported in order");
        Some(open)
    }

    /// Whether the next write can begin, and there is something to write.
    pub fn is_due(&self) -> bool {
        let is_for_node = self.state.is_some() || !self.removed.is_empty();
        match self.open.back() {
            None => is_for_node || !self.waiting.is_empty(),
            Some(last) => {
                self.may_overlap
                    && !self.waiting.is_empty()
                    && self.open.len() < OPEN_WRITES_MAX
                    && last.bytes < LONG_BYTES
                    && !(is_for_node || last.node_state)
            }
        }
    }

    /// The start and the size of the oldest write in flight.
    pub fn oldest(&self) -> Option<(Time, usize)> {
        self.open.front().map(|it| (it.began_at, it.bytes))
    }

    /// Begins the next write: one frame of the log with the queued writes, up to `bytes_max`. A
    /// frame must fit in one segment, so an unbounded frame would need a file of its own. While
    /// that file is created more writes would queue up, and need a still larger one.
    pub fn begin(&mut self, bytes_max: usize, now: Time) -> WriteBatch {
        assert!(self.open.len() < OPEN_WRITES_MAX, "a write begins only if it is due");
        self.last += 1;
        let sequence = self.last;
        let node_state = self.state.take();
        let rest = self.waiting.split_off(self.fitting_count(bytes_max));
        let writes = std::mem::replace(&mut self.waiting, rest);
        let seqs = writes.iter().map(|(shard, write)| (*shard, write.seq)).collect();
        let removed = std::mem::take(&mut self.removed);
        let has_state = node_state.is_some();
        let bytes =
            writes.iter().flat_map(|(_, write)| &write.entries).map(|it| it.payload.len()).sum();
        self.open.push_back(OpenWrite {
            sequence,
            began_at: now,
            bytes,
            node_state: has_state,
            removed: removed.clone(),
            seqs,
        });
        let renewed = std::mem::take(&mut self.renewed);
        WriteBatch { sequence, node_state, removed, renewed, writes }
    }

    /// The number of queued writes in the next frame. The write that fills the frame is the last.
    fn fitting_count(&self, bytes_max: usize) -> usize {
        let mut bytes = 0;
        let fills = |(_, write): &(ShardId, Write)| {
            bytes += write.entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
            bytes >= bytes_max
        };
        let all = self.waiting.len();
        if all < 2 { all } else { self.waiting.iter().position(fills).map_or(all, |last| last + 1) }
    }
}
