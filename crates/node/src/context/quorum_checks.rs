//! The results of the quorum reads (P4).

use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::small_map::SmallMap;

/// The reads with which this node has checked the shards' quorums.
#[derive(Debug, Default)]
pub(crate) struct QuorumChecks {
    /// The time of the next reads, if a disk waits.
    pub(crate) due: Time,
    /// The time at which each unanswered read was sent.
    pub(crate) pending: SmallMap<ShardId, Time>,
    /// The time at which the last successful read of each shard was sent.
    confirmed: SmallMap<ShardId, Time>,
}

impl QuorumChecks {
    /// Records a shard's reply, or the error that ends a read without one.
    pub(crate) fn on_reply(&mut self, shard: ShardId, is_error: bool) {
        if let Some(sent_at) = self.pending.remove(&shard).filter(|_| !is_error) {
            self.confirmed.insert(shard, sent_at);
        }
    }

    /// Whether a shard has had a leader with a quorum at some moment from `since` on.
    pub(crate) fn had_quorum(&self, shard: ShardId, since: Time) -> bool {
        self.confirmed.get(&shard).is_some_and(|sent_at| *sent_at >= since)
    }
}
