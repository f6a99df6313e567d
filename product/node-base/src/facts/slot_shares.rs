//! Divides a shard's slots among its voters, so that cluster clients use every node (P10).
//!
//! A cluster client sends each key to the primary of its slot. If only leaders were primaries, one
//! node of three would serve all connections of a shard. So a voter that is the preferred leader of
//! no shard gets a *share* of one shard's slots, and forwards their commands in batches.
//!
//! Invariants: a shard is divided whole or not at all. The shares follow from replicated state
//! alone, so nodes with the same maps agree on them, and an election changes none.

use std::collections::BTreeMap;

use flotilla_shard::{MemberState, Membership, NodeId, ShardId, Slot, SlotMap};

use crate::facts::Facts;

/// A range of one shard's slots, both ends included, and a node that serves it to cluster clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The first slot of the range.
    pub first: Slot,
    /// The last slot of the range.
    pub last: Slot,
    /// The shard that owns the slots.
    pub shard: ShardId,
    /// The node that is announced as their primary.
    pub node: NodeId,
}

impl Facts {
    /// Computes the shares again, after a change of a map or the leader zone.
    pub fn divide_slots(&mut self) {
        if let Some(map) = &self.map {
            self.slot_shares =
                divide(map, &self.members, self.cluster_settings.leader_zone.as_deref());
        }
    }

    /// The share that has a slot; `None` if the slot's shard is not divided.
    pub fn share_of(&self, slot: Slot) -> Option<Share> {
        let at = self.slot_shares.partition_point(|share| share.last < slot);
        self.slot_shares.get(at).copied().filter(|share| share.first <= slot)
    }
}

/// The shares of all divided shards, ascending by slot.
fn divide(map: &SlotMap, members: &Membership, leader_zone: Option<&str>) -> Vec<Share> {
    let mut shares = Vec::new();
    for (shard, mut nodes) in holders(map, members, leader_zone) {
        if nodes.len() > 1 {
            nodes.sort_unstable();
            shares.extend(equal_shares(shard, &map.ranges_of(shard), &nodes));
        }
    }
    shares.sort_unstable_by_key(|share| share.first);
    shares
}

/// For each shard with slots: its preferred leader, and the voters that get a share of it.
fn holders(
    map: &SlotMap,
    members: &Membership,
    leader_zone: Option<&str>,
) -> BTreeMap<ShardId, Vec<NodeId>> {
    let with_leader = |shard| Some((shard, vec![*members.voters_of(shard).first()?]));
    let mut holders: BTreeMap<_, _> =
        map.slot_counts().into_keys().filter_map(with_leader).collect();
    let leader_zone = leader_zone.filter(|zone| members.zones().contains(zone));
    // A node serves one shard's slots: that of its shards which has the fewest holders so far.
    for (member, node) in members.nodes.iter().zip((0..).map(NodeId::at)) {
        // The operator has put the leaders near the clients, for whom another zone is a detour.
        let is_distant = leader_zone.is_some_and(|zone| member.site.zone != zone);
        let has_slots = holders.values().any(|nodes| nodes.contains(&node));
        if is_distant || has_slots || member.state != MemberState::Active {
            continue;
        }
        let own = holders.iter_mut().filter(|(it, _)| members.voters_of(**it).contains(&node));
        if let Some((_, nodes)) = own.min_by_key(|(_, nodes)| nodes.len()) {
            nodes.push(node);
        }
    }
    holders
}

/// Divides a shard's ranges among nodes, in order and in equal parts.
fn equal_shares(shard: ShardId, ranges: &[(Slot, Slot)], nodes: &[NodeId]) -> Vec<Share> {
    let total: usize = ranges.iter().map(|(first, last)| usize::from(last.0 - first.0) + 1).sum();
    let mut rest: Vec<_> = ranges.iter().rev().copied().collect();
    let mut shares = Vec::new();
    for (number, &node) in nodes.iter().enumerate() {
        // These quotients differ by at most one, and add up to `total`.
        let mut missing = ((total + number) / nodes.len()) as u16;
        while missing > 0
            && let Some((first, end)) = rest.pop()
        {
            let last = end.min(Slot(first.0 + missing - 1));
            shares.push(Share { first, last, shard, node });
            missing -= last.0 - first.0 + 1;
            if last < end {
                rest.push((Slot(last.0 + 1), end));
            }
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use flotilla_raft::SplitMix64;
    use flotilla_shard::{FoundingRecord, Layout, StorageId};

    use super::*;

    fn three_nodes(shards: usize) -> (SlotMap, Membership) {
        let addresses = [1, 2, 3].map(|node| format!("host{node}:7000"));
        let layout = Layout::local(&addresses, shards, 3).expect("the numbers fit");
        let record = FoundingRecord::build(layout, [1, 2, 3].map(|it| StorageId([it; 16])).into());
        (record.map.clone(), Membership::founded(&record))
    }

    #[test]
    fn a_new_preferred_leader_changes_no_share_of_a_trio() {
        let (map, mut members) = three_nodes(1);
        let shares = divide(&map, &members, None);
        let ends: Vec<_> = shares.iter().map(|share| (share.last.0, share.node.0)).collect();
        assert_eq!(ends, [(5_460, 1), (10_921, 2), (16_383, 3)]);
        members.shards[1].voters.reverse();
        assert_eq!(divide(&map, &members, None), shares);
    }

    #[test]
    fn leaders_and_nodes_outside_the_leader_zone_get_no_share() {
        let (map, members) = three_nodes(3);
        assert_eq!(divide(&map, &members, None), []);
        let (map, mut members) = three_nodes(1);
        members.nodes[0].site.zone = "near".to_owned();
        assert_eq!(divide(&map, &members, Some("near")), []);
        assert_eq!(divide(&map, &members, Some("without nodes")).len(), 3);
    }

    #[test]
    fn shares_cover_any_ranges_once_and_evenly() {
        let mut random = SplitMix64::new(1);
        for _ in 0..300 {
            let nodes: Vec<_> = (0..=random.below(7) as usize).map(NodeId::at).collect();
            let starts = (0..=random.below(4) as u16).map(|range| 20 * range);
            let ranges: Vec<_> =
                starts.map(|first| (Slot(first), Slot(first + random.below(15) as u16))).collect();
            let shares = equal_shares(ShardId(1), &ranges, &nodes);
            let slots = |share: &Share| share.first.0..=share.last.0;
            let all = ranges.iter().flat_map(|(first, last)| first.0..=last.0);
            assert!(shares.iter().flat_map(slots).eq(all.clone()));
            for node in &nodes {
                let own = shares.iter().filter(|share| share.node == *node).flat_map(slots);
                assert!(own.count().abs_diff(all.clone().count() / nodes.len()) <= 1);
            }
        }
    }
}
