//! Chooses the links whose delay and loss are judged, so that their number per node stays small.
//!
//! Two nodes are *neighbours* if they vote in the same shard, since commits and the choice of a
//! leader depend on those links. One slow link does not show which end is at fault. So a node with
//! fewer than two such peers also gets the nodes next to it, in the circle of the nodes' numbers.
//!
//! Invariant: the relation is symmetric, since a link is only as slow as both ends say.

use std::collections::BTreeSet;

use flotilla_shard::{Membership, NodeId};

/// The nodes next to a node, on each side of the circle.
const REACH: usize = 2;
/// A node can be blamed for its slow links if it has this many.
const LINKS_MIN: usize = 2;

/// The neighbours of a node. In a cluster of up to five nodes, these are all its peers.
pub(crate) fn neighbours(members: &Membership, me: NodeId) -> BTreeSet<NodeId> {
    let circle: Vec<NodeId> = members.node_ids().collect();
    let Some(own_place) = circle.iter().position(|node| *node == me) else {
        return BTreeSet::new();
    };
    if circle.len() <= 2 * REACH + 1 {
        return circle.into_iter().filter(|node| *node != me).collect();
    }
    let mut neighbours = fellow_voters(members, me);
    let lacks_links = neighbours.len() < LINKS_MIN;
    for offset in (1..=REACH).flat_map(|distance| [distance, circle.len() - distance]) {
        let node = circle[(own_place + offset) % circle.len()];
        if lacks_links || fellow_voters(members, node).len() < LINKS_MIN {
            neighbours.insert(node);
        }
    }
    neighbours
}

fn fellow_voters(members: &Membership, node: NodeId) -> BTreeSet<NodeId> {
    let voters = members.votes_of(node).flat_map(|shard| members.voters_of(shard));
    voters.copied().filter(|voter| *voter != node).collect()
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{FoundingRecord, Layout, StorageId};

    use super::*;

    #[test]
    fn neighbours_are_mutual_and_few_but_enough_to_blame_a_node() {
        for (nodes, shards, replicas) in
            [(3, 1, 1), (6, 1, 3), (30, 30, 1), (64, 21, 3), (64, 64, 3)]
        {
            let addresses: Vec<String> = (1..=nodes).map(|it| format!("n{it}:1")).collect();
            let layout = Layout::local(&addresses, shards, replicas).expect("the layout is valid");
            let disks = (1..=nodes).map(|byte| StorageId([byte; 16])).collect();
            let members = Membership::founded(&FoundingRecord::build(layout, disks));
            for node in members.node_ids() {
                let own = neighbours(&members, node);
                assert!((LINKS_MIN..=10).contains(&own.len()), "{node} of {nodes}: {own:?}");
                assert!(own.iter().all(|peer| neighbours(&members, *peer).contains(&node)));
            }
        }
    }
}
