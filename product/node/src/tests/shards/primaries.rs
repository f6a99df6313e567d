//! Tests of `shards::primaries` in a whole node.

use std::collections::BTreeMap;

use flotilla_shard::{SLOTS, ShardId, SlotMap};

use crate::testing::{Host, PEER};

const OWN_SHARD: ShardId = ShardId(1);
const PEER_SHARD: ShardId = ShardId(2);

/// The shards that a node counts, each with its number of slots, if `owner` has all slots. The
/// node and its peer each lead one shard.
fn counted_shards(owner: ShardId) -> Vec<(ShardId, usize)> {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    host.ask("SET key value");
    let facts = &mut host.node.facts;
    let mut placement = facts.members.shards[1].clone();
    placement.voters = vec![PEER];
    facts.members.shards.push(placement);
    facts.data_shards.push(PEER_SHARD);
    facts.map = Some(SlotMap::from_owners(1, |_| Some(owner)));
    let counted = host.node.shards.counted_slots(&host.node.facts, &host.node.io);
    counted.iter().map(|(shard, slots)| (*shard, slots.len())).collect()
}

#[test]
fn shard_without_slots_counts_only_at_the_primary_of_slot_0() {
    let all = usize::from(SLOTS);
    assert_eq!(counted_shards(OWN_SHARD), [(OWN_SHARD, all), (PEER_SHARD, all)]);
    assert_eq!(counted_shards(PEER_SHARD), []);
}
