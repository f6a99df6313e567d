//! Tests of `shards::primaries` in a whole node.

use std::collections::BTreeMap;

use flotilla_shard::{ShardId, SlotMap};

use crate::node::Node;
use crate::testing::{Host, PEER};

const OWN_SHARD: ShardId = ShardId(1);
const PEER_SHARD: ShardId = ShardId(2);

/// A node and its peer that each lead one shard. `owner` has all slots.
fn host_with_slots_in(owner: ShardId) -> Host {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    host.ask("SET key value");
    let facts = &mut host.node.facts;
    let mut placement = facts.members.shards[1].clone();
    placement.voters = vec![PEER];
    facts.members.shards.push(placement);
    facts.data_shards.push(PEER_SHARD);
    facts.map = Some(SlotMap::from_owners(1, |_| Some(owner)));
    host
}

#[test]
fn shard_without_slots_counts_only_at_the_primary_of_slot_0() {
    for (owner, primary) in [(OWN_SHARD, None), (PEER_SHARD, Some(PEER))] {
        let Node { facts, io, shards, .. } = &host_with_slots_in(owner).node;
        // The leader of a shard without slots is no primary, but a replica.
        assert_eq!(shards.own_primary(facts, io), primary);
        assert_eq!(shards.listed_shards(facts, io), [OWN_SHARD, PEER_SHARD]);
    }
}
