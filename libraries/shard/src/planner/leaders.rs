//! Balances the preferred leaders of the data shards. No data is copied.
//!
//! This file only reorders each shard's voters in the cluster map, and the nodes then transfer the
//! leadership. `planner.rs` calls this file while no replica moves.
//!
//! The node that leads the fewest shards may have no replica of any shard that the busiest node
//! leads. A chain of leadership transfers bridges the gap: each node along the chain takes over one
//! shard and gives up another.

use std::collections::{BTreeMap, VecDeque};

use crate::{Membership, NodeId};

/// Changes preferred leaders until no chain connects a node to one that leads at least two shards
/// fewer. Only nodes that `is_up` accepts take part. A shard whose preferred leader is not among
/// them keeps that preference, since the node may return. If the operator wants the leaders in one
/// zone, the caller's `is_up` accepts only the nodes there.
pub(super) fn even_out(members: &mut Membership, is_up: impl Fn(NodeId) -> bool) {
    let nodes = members.node_ids().filter(|node| is_up(*node));
    // The positions of the shards that each node leads. Position 0 is the meta shard.
    let mut led: BTreeMap<NodeId, Vec<usize>> = nodes.map(|node| (node, Vec::new())).collect();
    for (at, placement) in members.shards.iter().enumerate().skip(1) {
        led.entry(placement.voters[0]).and_modify(|shards| shards.push(at));
    }
    loop {
        let mut nodes: Vec<NodeId> = led.keys().copied().collect();
        nodes.sort_by_key(|node| led[node].len());
        let fewest = nodes.first().map_or(0, |node| led[node].len());
        // Each chain narrows a gap of at least two, so the loop ends.
        let mut givers = nodes.iter().rev().filter(|node| led[node].len() >= fewest + 2);
        let Some(chain) = givers.find_map(|node| chain_from(members, &led, *node)) else { return };
        for (at, to) in chain {
            let voters = &mut members.shards[at].voters;
            led.entry(voters[0]).and_modify(|shards| shards.retain(|shard| *shard != at));
            led.entry(to).or_default().push(at);
            // The new leader moves to the front, and the other voters keep their order.
            voters.sort_by_key(|node| *node != to);
        }
    }
}

/// The shortest chain from `first` to a node that leads at least two shards fewer: the position of
/// each shard, and its new leader. `None` if a breadth-first search finds no such node.
fn chain_from(
    members: &Membership,
    led: &BTreeMap<NodeId, Vec<usize>>,
    first: NodeId,
) -> Option<Vec<(usize, NodeId)>> {
    let mut chains = BTreeMap::from([(first, Vec::new())]);
    let mut queue = VecDeque::from([first]);
    while let Some(from) = queue.pop_front() {
        if led[&from].len() + 2 <= led[&first].len() {
            return chains.remove(&from);
        }
        for &at in &led[&from] {
            for &to in &members.shards[at].voters {
                if led.contains_key(&to) && !chains.contains_key(&to) {
                    chains.insert(to, [&chains[&from][..], &[(at, to)]].concat());
                    queue.push_back(to);
                }
            }
        }
    }
    None
}
