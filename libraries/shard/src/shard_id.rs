//! The id of a shard. It is stored in logs and sent between nodes, and so stays a JSON number.

use core::fmt;

/// A shard: one Raft group and the slots it owns. The meta shard, [`META`], has the number 0; data
/// shards count from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "placement", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "placement", serde(transparent))]
pub struct ShardId(pub u32);

/// The meta shard, whose state is the cluster map. This shard owns no slot.
pub const META: ShardId = ShardId(0);

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
