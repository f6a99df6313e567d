//! The master of each group of client hosts: a map of last-writer-wins registers, which the nodes
//! merge. An entry changes only when its node no longer serves.
//!
//! Any node can be the master, since each serves every key. Host groups spread the clients over the
//! nodes, while all connections of one host get the same answer.
//!
//! An `Assignment` has an *epoch*, which rises with each new master of its group. The greater
//! assignment wins: by epoch, and then by node. So all nodes reach the same map, in whatever order
//! they learn the assignments. `mod.rs` exchanges them, and decides which nodes serve.

use std::collections::BTreeMap;

use flotilla_node_io::transport::codec::Assignment;
use flotilla_shard::NodeId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The number of groups, which limits the map.
const GROUPS: u64 = 1_024;

/// The assignments that a node knows, by group.
#[derive(Debug, Default)]
pub struct Masters(BTreeMap<u16, Assignment>);

impl Masters {
    /// Adopts an assignment if it is later than the known one. Returns whether the map has changed.
    pub(super) fn merge(&mut self, new: Assignment) -> bool {
        let is_later = self.0.get(&new.group).is_none_or(|known| *known < new);
        if is_later {
            self.0.insert(new.group, new);
        }
        is_later
    }

    /// The assignment of a group while these nodes serve: the known one, or else its successor;
    /// `None` if no node serves. The caller must merge a successor. Rendezvous hashing [Thaler and
    /// Ravishankar 1998] lets all nodes choose the same successor.
    ///
    /// A node that `is_fit` goes first. Among equals, the first sentinel that a group has `asked`
    /// is the last choice. Clients ask in the order of their lists, and redis-py retries a dead
    /// sentinel for seconds before it asks the next one. So one failure should not take both.
    pub fn choose(
        &self,
        (group, asked): (u16, NodeId),
        serving: &[NodeId],
        is_fit: impl Fn(NodeId) -> bool,
    ) -> Option<Assignment> {
        let known = self.0.get(&group).copied();
        known.filter(|known| serving.contains(&known.node)).or_else(|| {
            let asked = known.map_or(asked, |known| known.asked);
            let weight = |node: NodeId| xxh3_64_with_seed(&node.0.to_le_bytes(), group.into());
            let rank = |node: &NodeId| (is_fit(*node), *node != asked, weight(*node));
            let node = serving.iter().copied().max_by_key(rank)?;
            let epoch = known.map_or(0, |known| known.epoch.saturating_add(1));
            Some(Assignment { group, epoch, node, asked })
        })
    }

    /// The node that is announced for each group.
    pub fn all(&self) -> impl Iterator<Item = Assignment> {
        self.0.values().copied()
    }
}

/// The group of a client with this `ip:port`.
pub fn group_of(remote: &str) -> u16 {
    (xxh3_64(remote.rsplit_once(':').map_or(remote, |(ip, _)| ip).as_bytes()) % GROUPS) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn assign(masters: &mut Masters, group: u16, serving: &[NodeId]) -> Assignment {
        let chosen = masters.choose((group, NodeId(4)), serving, |_| true).expect("a node serves");
        masters.merge(chosen);
        chosen
    }

    #[test]
    fn hosts_spread_over_the_nodes() {
        let masters = &mut Masters::default();
        let groups = (0..255).map(|host| group_of(&format!("10.0.0.{host}:40000")));
        let chosen: Vec<_> = groups.map(|group| assign(masters, group, &NODES).node).collect();
        for node in NODES {
            assert!((60..110).contains(&chosen.iter().filter(|it| **it == node).count()));
        }
        assert_eq!(group_of("[::1]:40000"), group_of("[::1]:40001"));
    }

    #[test]
    fn a_group_stays_when_its_former_master_returns() {
        let masters = &mut Masters::default();
        let first = assign(masters, 7, &NODES);
        let others: Vec<_> = NODES.into_iter().filter(|node| *node != first.node).collect();
        let second = assign(masters, 7, &others);
        assert_ne!(second.node, first.node);
        assert!(!masters.merge(first), "the former master has an outdated map");
        assert_eq!(assign(masters, 7, &NODES), second);
    }

    #[test]
    fn one_failure_does_not_take_a_master_and_its_first_sentinel() {
        for group in 0..20 {
            let masters = &mut Masters::default();
            let first = masters.choose((group, NODES[0]), &NODES, |_| true).expect("a node serves");
            masters.merge(first);
            let others: Vec<_> = NODES.into_iter().filter(|node| *node != first.node).collect();
            assert!(![first.node, assign(masters, group, &others).node].contains(&NODES[0]));
        }
    }

    #[test]
    fn a_node_that_is_not_fit_is_the_last_choice() {
        let choose =
            |group, serving| Masters::default().choose((group, NodeId(3)), serving, |it| it.0 == 3);
        for group in 0..20 {
            assert_eq!(choose(group, &NODES).map(|it| it.node), Some(NodeId(3)));
            assert!(choose(group, &NODES[..2]).is_some());
        }
    }
}
