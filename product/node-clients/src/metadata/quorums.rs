//! The sets of nodes whose grants of the metadata lease count (P19).
//!
//! A majority of any shard and half of the voters of every shard always share a node. So a node
//! with the word of the one set knows something about each holder of grants from the other.

use flotilla_node_base::facts::Facts;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, ShardId};

use super::{MetadataState, grantors_of, voters_of};

impl MetadataState {
    /// The time until which half of the voters of every shard have granted this node a lease.
    pub(crate) fn granted_by_each_shard_until(&self, facts: &Facts, now: Time) -> Time {
        let until = |node: &NodeId| self.lease.granted_by_until(facts.me, *node, now);
        let ends = all_shards(facts).map(|shard| voters_of(facts, shard).of_half(until));
        ends.min().unwrap_or_default()
    }
}

/// Whether the nodes that `is_in` selects include a majority of some shard's voters.
pub(crate) fn has_majority_of_a_shard(
    facts: &Facts,
    shards: &Shards,
    is_in: impl Fn(NodeId) -> bool,
) -> bool {
    all_shards(facts).any(|shard| grantors_of(facts, shards, shard).of_majority(|it| is_in(*it)))
}

/// Whether the nodes that `is_in` selects include half of the voters of every shard.
pub(crate) fn has_half_of_each_shard(facts: &Facts, is_in: impl Fn(NodeId) -> bool) -> bool {
    all_shards(facts).all(|shard| voters_of(facts, shard).of_half(|it| is_in(*it)))
}

fn all_shards(facts: &Facts) -> impl Iterator<Item = ShardId> {
    facts.data_shards.iter().copied().chain([META])
}
