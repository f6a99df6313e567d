//! The results of the reads by which `quorum_checks` proves a quorum (P4).
//!
//! A successful read proves a quorum at some moment between its sending and its reply. So only the
//! time of sending is recorded: a late reply must not pass for a recent quorum. Each shard has at
//! most one pending read, so a reply belongs to exactly one such time.

use flotilla_node_base::small_map::SmallMap;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

/// The reads with which this node has checked the shards' quorums.
#[derive(Debug, Default)]
pub struct QuorumChecks {
    /// The time of the next reads, if any are needed.
    pub due: Time,
    /// The time at which each unanswered read was sent.
    pending: SmallMap<ShardId, Time>,
    /// The time at which the last successful read of each shard was sent.
    confirmed: SmallMap<ShardId, Time>,
}

impl QuorumChecks {
    /// Whether a read of a shard is unanswered.
    pub fn is_pending(&self, shard: ShardId) -> bool {
        self.pending.contains_key(&shard)
    }

    /// Records that a read was sent to a shard.
    pub fn on_sent(&mut self, shard: ShardId, now: Time) {
        assert!(!self.is_pending(shard), "a shard has at most one pending quorum read");
        self.pending.insert(shard, now);
    }

    /// Records a shard's reply, or the error that ends a read without one.
    pub fn on_reply(&mut self, shard: ShardId, is_error: bool) {
        let Some(sent_at) = self.pending.remove(&shard) else { return };
        // An error, such as a timeout, proves no quorum.
        if is_error {
            return;
        }
        self.confirmed.insert(shard, sent_at);
    }

    /// Whether a shard has had a leader with a quorum at some moment from `since` on.
    pub(crate) fn had_quorum(&self, shard: ShardId, since: Time) -> bool {
        self.confirmed.get(&shard).is_some_and(|sent_at| *sent_at >= since)
    }
}
