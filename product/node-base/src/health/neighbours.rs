//! Chooses the links whose delay and loss are judged, so that their number per node stays small.
//!
//! Two nodes are *neighbours* if they vote in the same shard, since commits and the choice of a
//! leader depend on those links. One slow link does not show which end is at fault. So a node with
//! fewer than two such peers also gets the nodes next to it, in the circle of the nodes' numbers.
//!
//! `node/health_checks.rs` probes the links to the neighbours, and `slowness.rs` judges them. That
//! module *blames* a node, by a finding of slow links, if at least two and most of the node's links
//! are slow.
//!
//! Invariant: the relation is symmetric between nodes with the same membership. A link is judged
//! only if both ends report it, and the shorter of their two round trips counts. While two nodes
//! have different maps, their link may go unjudged.
//!
//! Only the neighbours from the circle have a fixed bound. The fellow voters grow in number with
//! the shards on a node.

use std::collections::BTreeSet;

use flotilla_shard::{Membership, NodeId};

/// The number of nodes on each side of the circle that count as next to a node.
const REACH: usize = 2;
/// The least number of slow links for which `slowness.rs` blames a node.
const LINKS_MIN: usize = 2;

/// Returns the neighbours of `me`; none if `me` is no member. In a cluster of up to five nodes,
/// these are all its peers.
pub fn neighbours(members: &Membership, me: NodeId) -> BTreeSet<NodeId> {
    let circle: Vec<NodeId> = members.node_ids().collect();
    let Some(own_place) = circle.iter().position(|node| *node == me) else {
        return BTreeSet::new();
    };
    if circle.len() <= 2 * REACH + 1 {
        return circle.into_iter().filter(|node| *node != me).collect();
    }
    let mut neighbours = fellow_voters(members, me);
    let lacks_links = neighbours.len() < LINKS_MIN;
    // An offset of `len - distance` goes `distance` places to the left.
    for offset in (1..=REACH).flat_map(|distance| [distance, circle.len() - distance]) {
        let node = circle[(own_place + offset) % circle.len()];
        // If the other node lacks links, that node picks this one. Symmetry requires the reverse.
        if lacks_links || fellow_voters(members, node).len() < LINKS_MIN {
            neighbours.insert(node);
        }
    }
    neighbours
}

/// Returns the other nodes that vote in a shard in which `node` votes.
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
