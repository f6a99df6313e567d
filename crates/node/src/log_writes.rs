//! The pending writes to the log, until the driver reports them durable.
//!
//! All shards of a node share one log on disk. During a turn, their Raft cores queue writes here.
//! At the turn's end the node [begins](LogWrites::begin) one write for all of them, a *frame*,
//! which costs one sync: group commit. A frame may also carry the *node state*: the disk's
//! identity, the founding record, and the count of starts.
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
pub(crate) struct LogWrites {
    /// The Raft cores' queued writes, in order within a shard.
    pub(crate) waiting: Vec<(ShardId, Write)>,
    /// The shards that the next write removes.
    removed: Vec<ShardId>,
    /// The shards whose replica may have lost a vote or an acknowledgement with damaged data (P4).
    /// Their remaining data belongs to a new replica from the next write on.
    pub(crate) renewed: Vec<ShardId>,
    /// The encoded node state, if it has changed since the last write began.
    state: Option<Vec<u8>>,
    /// The writes in flight, oldest first.
    open: VecDeque<OpenWrite>,
    /// Whether a write may begin beside others, and so need not wait for their syncs (P36).
    pub(crate) may_overlap: bool,
    /// The sequence number of the newest write; 0 before the first.
    last: u64,
}

/// A write that the driver has not reported yet.
#[derive(Debug)]
pub(crate) struct OpenWrite {
    sequence: u64,
    began_at: Time,
    /// The length of the entries' payloads.
    bytes: usize,
    /// Whether the write includes the node state.
    pub(crate) node_state: bool,
    /// The shards that the write removes.
    removed: Vec<ShardId>,
    /// The cores' writes, each of which is reported to its core once this write is durable.
    pub(crate) seqs: SmallVec<[(ShardId, WriteSeq); 3]>,
}

impl LogWrites {
    /// Creates the queue of a starting node, whose first write stores `state`.
    pub(crate) fn new(state: Vec<u8>, removed: Vec<ShardId>) -> Self {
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
    pub(crate) fn log_state(&mut self, state: Vec<u8>) {
        self.state = Some(state);
    }

    /// Whether the next write has a node state.
    pub(crate) fn has_state(&self) -> bool {
        self.state.is_some()
    }

    /// Makes the next write remove a shard from the log. The shard's Raft core is gone.
    pub(crate) fn remove(&mut self, shard: ShardId) {
        // A write behind the removal would bring a part of the shard back.
        self.waiting.retain(|(of, _)| *of != shard);
        self.renewed.retain(|of| *of != shard);
        self.removed.push(shard);
    }

    /// Whether the removal of a shard from the log is still pending.
    pub(crate) fn is_removing(&self, shard: ShardId) -> bool {
        self.removed
            .iter()
            .chain(self.open.iter().flat_map(|it| &it.removed))
            .any(|it| *it == shard)
    }

    /// Completes the oldest write in flight, which the driver has reported durable, and returns it.
    ///
    /// Returns `None` if no write is in flight. Panics if the driver breaks the order of its
    /// reports.
    pub(crate) fn end(&mut self, sequence: u64) -> Option<OpenWrite> {
        let open = self.open.pop_front()?;
        assert_eq!(open.sequence, sequence, "writes are reported in order");
        Some(open)
    }

    /// Whether the next write can begin, and there is something to write.
    pub(crate) fn is_due(&self) -> bool {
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
    pub(crate) fn oldest(&self) -> Option<(Time, usize)> {
        self.open.front().map(|it| (it.began_at, it.bytes))
    }

    /// Begins the next write: one frame of the log with the queued writes, up to `bytes_max`. A
    /// frame must fit in one segment, so an unbounded frame would need a file of its own. While
    /// that file is created more writes would queue up, and need a still larger one.
    pub(crate) fn begin(&mut self, bytes_max: usize, now: Time) -> WriteBatch {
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use flotilla_shard::{FEATURE_LEVEL, ShardId};

    use crate::cluster::founding::NodeState;
    use crate::event::Event;
    use crate::testing::{CLIENT, Host};

    /// Regression: while a long frame waited for its file, the entries that a follower received
    /// made the next frame longer still.
    #[test]
    fn what_fills_a_frame_leaves_the_rest_to_the_next() {
        let mut host = Host::start(None, BTreeMap::new());
        host.node.facts.options.max_write_bytes = 1;
        let bytes = b"SET a 1\r\nSET b 2\r\nSET c 3\r\nSET d 4\r\n";
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes });
        let write = host.node.end_turn(host.now, &mut Vec::new()).expect("a write is due");
        assert_eq!((write.writes.len(), host.node.unwritten().len()), (1, 1), "one of two shards");
        host.carry_out_all(Vec::new(), Some(write));
        host.wait(10_000);
        assert_eq!(host.take_answer(), "+OK\r\n".repeat(4));
        assert!(host.node.unwritten().is_empty());
    }

    /// Regression: an added shard's first vote was durable before the state that names its replica.
    #[test]
    fn a_state_that_changes_again_before_its_write_is_written_whole() {
        let mut host = Host::start(None, BTreeMap::new());
        for shard in [ShardId(8), ShardId(9)] {
            host.node.cluster.founding.set_replica(shard, Some(1));
            host.node.dispatch_notifications(host.now);
        }
        let write = host.node.end_turn(host.now, &mut Vec::new()).expect("a write is due");
        let state = NodeState::decode(&write.node_state.expect("a state"), FEATURE_LEVEL);
        assert!(state.expect("it is valid").replicas.contains_key(&ShardId(9)));
    }

    #[test]
    fn short_writes_overlap_only_between_machines_and_up_to_a_limit() {
        for (may_overlap, expected) in [(false, 1), (true, super::OPEN_WRITES_MAX)] {
            let mut host = Host::start(None, BTreeMap::new());
            (0..40).for_each(|_| host.ask("SET k 0"));
            host.node.shards.log_writes.may_overlap = may_overlap;
            let begun = (0..5).filter_map(|_| {
                host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: b"INCR k\r\n" });
                host.node.end_turn(host.now, &mut Vec::new())
            });
            assert_eq!(begun.count(), expected);
        }
    }
}
