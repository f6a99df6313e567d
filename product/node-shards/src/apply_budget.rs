//! Bounds the entries that one turn applies, so that a long log does not stall the event loop.
//!
//! A turn applies entries as they are committed, until its budget is used. The other committed
//! entries are a backlog, of which the next turn applies a slice from a second budget of the same
//! size. The shards take turns at that budget, so that none starves.

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::Index;
use flotilla_shard::ShardId;
use smallvec::SmallVec;

use crate::replica::{Failure, Replica};
use crate::replicas::Replicas;
use crate::replies::Replies;

/// The bytes of entries applied per turn as they are committed. The same amount again is applied
/// from the backlog of earlier turns. Short writes to large collections take 30 ns for each byte.
pub(super) const APPLIED_PER_TURN: usize = 256 << 10;

/// The rest of a turn's budget, and the order of the backlog.
#[derive(Debug)]
pub struct ApplyBudget {
    /// Bytes of entries that may still be applied in this turn as soon as they are committed.
    bytes_left: usize,
    /// The shard whose backlog is applied next.
    next_backlog: ShardId,
    /// The shards whose job has applied an entry in this turn. They apply no further one, which
    /// could take the table away again before the turn has served their reads.
    resting: SmallVec<ShardId, 4>,
}

impl Default for ApplyBudget {
    fn default() -> Self {
        Self { bytes_left: APPLIED_PER_TURN, next_backlog: ShardId(0), resting: SmallVec::new() }
    }
}

impl ApplyBudget {
    /// Restores the whole budget, once in each turn.
    pub fn renew(&mut self) {
        self.bytes_left = APPLIED_PER_TURN;
        self.resting.clear();
    }

    /// Lets a shard apply nothing more in this turn.
    pub(super) fn rest(&mut self, shard: ShardId) {
        self.resting.push(shard);
    }

    /// Applies a replica's newly committed entries, as far as the budget lasts. Returns the last
    /// applied index, if any.
    #[inline]
    pub(super) fn apply(
        &mut self,
        facts: &Facts,
        io: &Io,
        replica: &mut Replica,
        replies: &mut Replies,
    ) -> Result<Option<Index>, Failure> {
        if self.resting.contains(&replica.shard) {
            return Ok(None);
        }
        replica.apply_some(facts, io, &mut self.bytes_left, replies)
    }

    /// Makes the next slice of the backlog begin at this shard.
    pub(super) fn resume_backlog_at(&mut self, shard: ShardId) {
        self.next_backlog = shard;
    }

    /// The shards with a backlog, in the order in which they take turns.
    pub(super) fn backlog_order(&self, replicas: &Replicas) -> SmallVec<ShardId, 16> {
        let behind = replicas.values().filter(|replica| replica.has_backlog());
        let mut shards: SmallVec<ShardId, 16> = behind.map(|replica| replica.shard).collect();
        shards.retain(|shard| !self.resting.contains(shard));
        let first = shards.partition_point(|shard| *shard < self.next_backlog);
        shards.rotate_left(first);
        shards
    }
}
