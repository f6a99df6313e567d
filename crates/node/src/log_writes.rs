//! What is to be written to the log, until the driver says that it is durable.
//!
//! Invariants: one write is open at a time; what the cores want is written in their order; what the
//! node itself remembers is in the next write, and so before or with all that follows from it.

use flotilla_raft::{Write, WriteSeq};
use flotilla_shard::ShardId;
use smallvec::SmallVec;

use crate::event::WriteBatch;

/// The writes of a node.
#[derive(Debug)]
pub(crate) struct Writing {
    /// What the cores want, in order within a shard.
    pub(crate) waiting: Vec<(ShardId, Write)>,
    /// Shards to be forgotten, and lost ones that begin anew, with the next write.
    removed: Vec<ShardId>,
    pub(crate) renewed: Vec<ShardId>,
    state: Option<Vec<u8>>,
    open: Option<OpenWrite>,
    last: u64,
}

/// The write that the driver has not reported yet.
#[derive(Debug)]
pub(crate) struct OpenWrite {
    sequence: u64,
    /// Whether it had what the node itself remembers.
    pub(crate) node_state: bool,
    /// The shards that it forgets.
    removed: Vec<ShardId>,
    /// The cores' writes.
    pub(crate) seqs: SmallVec<[(ShardId, WriteSeq); 3]>,
}

impl Writing {
    /// A node starts, and remembers this.
    pub(crate) fn new(state: Vec<u8>, removed: Vec<ShardId>) -> Self {
        let (waiting, renewed) = (Vec::new(), Vec::new());
        Self { waiting, removed, renewed, state: Some(state), open: None, last: 0 }
    }

    /// What the founding has for the disk is part of the next write.
    pub(crate) fn log_state(&mut self, state: Vec<u8>) {
        self.state = Some(state);
    }

    /// The next write makes the log forget a shard, whose core is gone.
    pub(crate) fn remove(&mut self, shard: ShardId) {
        self.waiting.retain(|(of, _)| *of != shard);
        self.renewed.retain(|of| *of != shard);
        self.removed.push(shard);
    }

    /// Whether the log has yet to forget a shard.
    pub(crate) fn is_removing(&self, shard: ShardId) -> bool {
        self.removed
            .iter()
            .chain(self.open.iter().flat_map(|it| &it.removed))
            .any(|it| *it == shard)
    }

    /// The driver says that the open write is durable: gives what was in it.
    pub(crate) fn end(&mut self, sequence: u64) -> Option<OpenWrite> {
        let open = self.open.take()?;
        assert_eq!(open.sequence, sequence, "writes are reported in order");
        Some(open)
    }

    /// Whether the next write can begin, and there is something to write.
    pub(crate) fn is_due(&self) -> bool {
        self.open.is_none()
            && (!self.waiting.is_empty() || self.state.is_some() || !self.removed.is_empty())
    }

    /// One frame of the log: all that waits, or what fills it. A frame is whole in one segment, so
    /// one without limit would need a file of its own; while that is made still more would gather,
    /// and need a larger one.
    pub(crate) fn begin(&mut self, bytes_max: usize) -> WriteBatch {
        self.last += 1;
        let (sequence, node_state) = (self.last, self.state.take());
        let rest = self.waiting.split_off(self.how_many_fit(bytes_max));
        let writes = std::mem::replace(&mut self.waiting, rest);
        let seqs = writes.iter().map(|(shard, write)| (*shard, write.seq)).collect();
        let (removed, has_state) = (std::mem::take(&mut self.removed), node_state.is_some());
        self.open =
            Some(OpenWrite { sequence, node_state: has_state, removed: removed.clone(), seqs });
        let renewed = std::mem::take(&mut self.renewed);
        WriteBatch { sequence, node_state, removed, renewed, writes }
    }

    /// The write that fills the frame is the last in it.
    fn how_many_fit(&self, bytes_max: usize) -> usize {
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

    use crate::event::Event;
    use crate::single_node::{CLIENT, Host};

    /// What a follower was sent while a long frame waited for its file made the next one longer,
    /// and so on.
    #[test]
    fn what_fills_a_frame_leaves_the_rest_to_the_next() {
        let mut host = Host::start(None, BTreeMap::new());
        host.node.cx.options.max_write_bytes = 1;
        let bytes = b"SET a 1\r\nSET b 2\r\nSET c 3\r\nSET d 4\r\n";
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes });
        let write = host.node.end_turn(host.now, &mut Vec::new()).expect("there is something");
        assert_eq!((write.writes.len(), host.node.unwritten().len()), (1, 1), "one of two shards");
        host.carry_out_all(Vec::new(), Some(write));
        host.wait(10_000);
        assert_eq!(host.take_answer(), "+OK\r\n".repeat(4));
        assert!(host.node.unwritten().is_empty());
    }
}
