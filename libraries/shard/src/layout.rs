//! The initial layout of a cluster: the nodes' addresses, and the nodes that hold each data shard.
//!
//! The command line yields a layout, and the founding record stores it (`founding.rs`). Nodes found
//! a cluster together only if their layouts have the same [`Layout::digest`]. Later joins and moves
//! change the cluster map, never the layout. A *lane* is one of several nodes in a process.
//!
//! Invariants of a valid layout, checked by [`Layout::validate`]: at least one node and one shard;
//! no address twice; every shard has at least one replica, no node twice, and only nodes that
//! exist.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{NodeId, ShardId};

/// The maximum number of data shards. Each has 16 tokens on the hash ring, so this many shards have
/// as many tokens as there are slots.
pub const MAX_SHARDS: usize = 1024;

/// The nodes and shards a cluster is founded with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layout {
    /// The address `ip:port` of each node, in the order of [`NodeId`]s.
    pub nodes: Vec<String>,
    /// The replicas of data shards 1, 2, … in order. A shard's first replica is its preferred
    /// initial leader.
    pub shards: Vec<Vec<NodeId>>,
}

impl Layout {
    /// Places `shards` shards with `replicas` replicas each on the nodes at `addresses`. Replicas
    /// and preferred leaders are spread evenly.
    pub fn local(
        addresses: &[String],
        shards: usize,
        replicas: usize,
    ) -> Result<Self, LayoutError> {
        Self::in_processes(addresses, 1, shards, replicas)
    }

    /// Places shards on nodes that share processes, with `lanes` nodes per process. Nodes are
    /// assigned round-robin: the first of three processes runs nodes 1, 4, 7 and so on. A shard's
    /// replicas are in different processes, and in the same lane of each.
    pub fn in_processes(
        addresses: &[String],
        lanes: usize,
        shards: usize,
        replicas: usize,
    ) -> Result<Self, LayoutError> {
        let nodes = addresses.len();
        if lanes == 0 || !nodes.is_multiple_of(lanes) {
            return Err(LayoutError::Lanes { lanes, nodes });
        }
        let processes = nodes / lanes;
        if replicas == 0 || replicas > processes {
            return Err(LayoutError::Replicas { replicas, nodes: processes });
        }
        if shards > MAX_SHARDS {
            return Err(LayoutError::TooManyShards { shards });
        }
        let replicas_of = |shard: usize| {
            // Shards take the lanes in turn. The nodes of one lane have consecutive numbers.
            let first = shard % lanes * processes;
            let nodes = spread(shard / lanes, processes, replicas);
            nodes.map(|node| NodeId::at(first + node)).collect()
        };
        let layout =
            Self { nodes: addresses.to_vec(), shards: (0..shards).map(replicas_of).collect() };
        layout.validate()?;
        Ok(layout)
    }

    /// Makes each shard's lowest-numbered node its preferred leader, so that a few nodes lead all
    /// shards. The replicas stay where they are. Meant for nodes that share one machine: each
    /// leading node costs all nodes packets, wake-ups and writes, and spreading the leaders gains
    /// nothing.
    pub fn with_leaders_together(mut self) -> Self {
        self.shards.iter_mut().for_each(|replicas| replicas.sort_unstable());
        self
    }

    /// Creates one shard per inner list, on that list's addresses. Nodes are numbered in list
    /// order.
    pub fn from_lists(lists: &[Vec<String>]) -> Result<Self, LayoutError> {
        let mut nodes = Vec::new();
        let mut shards = Vec::new();
        for list in lists {
            let positions = nodes.len()..nodes.len() + list.len();
            shards.push(positions.map(NodeId::at).collect());
            nodes.extend(list.iter().cloned());
        }
        let layout = Self { nodes, shards };
        layout.validate()?;
        Ok(layout)
    }

    /// Checks the invariants of a layout. The error names the first violation.
    pub fn validate(&self) -> Result<(), LayoutError> {
        if self.nodes.is_empty() {
            return Err(LayoutError::NoNodes);
        }
        if self.shards.is_empty() {
            return Err(LayoutError::NoShards);
        }
        if self.shards.len() > MAX_SHARDS {
            return Err(LayoutError::TooManyShards { shards: self.shards.len() });
        }
        let mut seen = BTreeSet::new();
        if let Some(address) = self.nodes.iter().find(|address| !seen.insert(*address)) {
            return Err(LayoutError::AddressTwice { address: address.clone() });
        }
        self.shard_ids().try_for_each(|shard| self.validate_shard(shard))
    }

    fn validate_shard(&self, shard: ShardId) -> Result<(), LayoutError> {
        let replicas = self.replicas(shard);
        if replicas.is_empty() {
            return Err(LayoutError::NoReplicas { shard });
        }
        let mut seen = BTreeSet::new();
        for &node in replicas {
            if self.address(node).is_none() {
                return Err(LayoutError::UnknownNode { shard, node });
            }
            if !seen.insert(node) {
                return Err(LayoutError::NodeTwice { shard, node });
            }
        }
        Ok(())
    }

    /// The address of `node`, if it exists.
    pub fn address(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(node.position()?).map(String::as_str)
    }

    /// The node at `address`, if it is listed.
    pub fn node_at(&self, address: &str) -> Option<NodeId> {
        self.nodes.iter().position(|listed| listed == address).map(NodeId::at)
    }

    /// Every node, in order.
    pub fn node_ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.nodes.len()).map(NodeId::at)
    }

    /// Every data shard, in order.
    pub fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..=self.shards.len() as u32).map(ShardId)
    }

    /// The nodes with a replica of data shard `shard`, starting with the preferred initial leader.
    /// Empty for the meta shard and for shards that don't exist.
    pub fn replicas(&self, shard: ShardId) -> &[NodeId] {
        // For the meta shard this wraps to a position that no list has.
        let position = (shard.0 as usize).wrapping_sub(1);
        self.shards.get(position).map_or(&[], Vec::as_slice)
    }

    /// Returns the canonical encoding of this layout: JSON without white space.
    pub fn canonical_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a layout has only strings and numbers")
    }

    /// SHA-256 of [`Layout::canonical_bytes`]: equal on nodes that were given the same layout.
    pub fn digest(&self) -> [u8; 32] {
        Sha256::digest(self.canonical_bytes()).into()
    }
}

/// The reason why a layout is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// No address.
    #[error("a cluster needs at least one node")]
    NoNodes,
    /// No data shard.
    #[error("a cluster needs at least one shard")]
    NoShards,
    /// More than [`MAX_SHARDS`] data shards.
    #[error("{shards} shards are too many: the limit is {MAX_SHARDS}")]
    TooManyShards {
        /// The number of shards requested.
        shards: usize,
    },
    /// A number of replicas that the nodes can't hold.
    #[error("{replicas} replicas on {nodes} nodes: a shard has between 1 and {nodes}")]
    Replicas {
        /// The number of replicas requested.
        replicas: usize,
        /// The number of nodes.
        nodes: usize,
    },
    /// The nodes cannot be divided evenly among the processes.
    #[error("{nodes} nodes can't be in processes with {lanes} in each")]
    Lanes {
        /// The number of nodes per process.
        lanes: usize,
        /// The number of nodes.
        nodes: usize,
    },
    /// Two nodes have the same address.
    #[error("{address} is listed twice")]
    AddressTwice {
        /// The address.
        address: String,
    },
    /// A shard has no replica.
    #[error("shard {shard} has no replica")]
    NoReplicas {
        /// The shard.
        shard: ShardId,
    },
    /// A shard has a replica on a node that is not listed.
    #[error("shard {shard} names node {node}, which does not exist")]
    UnknownNode {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: NodeId,
    },
    /// A shard has two replicas on one node.
    #[error("shard {shard} has two replicas on node {node}")]
    NodeTwice {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: NodeId,
    },
}

/// The positions, leader first, of a data shard's replicas among `nodes` nodes or processes.
/// `shard` is the shard's position. Leaders are assigned round-robin, and the followers come after
/// the leader. Each round of leaders gets different followers than the round before.
///
/// `replicas` must be from 1 to `nodes`. A single node then has no followers, and nothing is
/// divided by zero.
fn spread(shard: usize, nodes: usize, replicas: usize) -> impl Iterator<Item = usize> {
    let leader = shard % nodes;
    let round = shard / nodes;
    let followers = (0..replicas - 1).map(move |position| {
        let step = (round * (replicas - 1) + position) % (nodes - 1);
        (leader + 1 + step) % nodes
    });
    core::iter::once(leader).chain(followers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(count: usize) -> Vec<String> {
        (1..=count).map(|node| format!("127.0.0.1:{}", 7000 + node)).collect()
    }

    #[test]
    fn a_local_layout_spreads_replicas_and_leaders() {
        for (nodes, shards, replicas) in [(3, 3, 3), (5, 10, 3), (5, 7, 2), (4, 12, 1), (1, 4, 1)] {
            let layout = Layout::local(&addresses(nodes), shards, replicas).expect("valid");
            let count = |matches: &dyn Fn(&[NodeId], NodeId) -> bool| {
                let held = |node| layout.shards.iter().filter(|shard| matches(shard, node)).count();
                let counts: Vec<usize> = layout.node_ids().map(held).collect();
                counts.iter().max().expect("nodes") - counts.iter().min().expect("nodes")
            };
            assert!(count(&|shard, node| shard[0] == node) <= 1, "{nodes} {shards} {replicas}");
            assert!(count(&|shard, node| shard.contains(&node)) <= replicas, "{layout:?}");
            assert!(layout.shards.iter().all(|shard| shard.len() == replicas));
        }
    }

    #[test]
    fn replicas_are_in_different_processes() {
        let layout = Layout::in_processes(&addresses(6), 2, 6, 2).expect("valid");
        assert_eq!(layout.shards[..3], [[1, 2], [4, 5], [2, 3]].map(|nodes| nodes.map(NodeId)));
        let process = |node: &NodeId| (node.0 - 1) % 3;
        assert!(layout.shards.iter().all(|shard| process(&shard[0]) != process(&shard[1])));
        let used: BTreeSet<&NodeId> = layout.shards.iter().flatten().collect();
        assert_eq!(used.len(), 6);
        let refused = |nodes, lanes, replicas| {
            let layout = Layout::in_processes(&addresses(nodes), lanes, 1, replicas);
            layout.expect_err("wrong").to_string()
        };
        assert_eq!(refused(6, 2, 4), "4 replicas on 3 nodes: a shard has between 1 and 3");
        for lanes in [0, 2, 6] {
            let why = format!("5 nodes can't be in processes with {lanes} in each");
            assert_eq!(refused(5, lanes, 2), why);
        }
    }

    #[test]
    fn the_default_layout_is_known() {
        let layout = Layout::local(&addresses(3), 3, 3).expect("valid");
        let text = String::from_utf8(layout.canonical_bytes()).expect("JSON");
        assert_eq!(
            text,
            r#"{"nodes":["127.0.0.1:7001","127.0.0.1:7002","127.0.0.1:7003"],"#.to_owned()
                + r#""shards":[[1,2,3],[2,3,1],[3,1,2]]}"#
        );
        let back: Layout = serde_json::from_str(&text).expect("reads back");
        assert_eq!(back.digest(), layout.digest());
    }

    #[test]
    fn leaders_can_be_together() {
        let together = |nodes, shards, replicas| {
            let spread = Layout::local(&addresses(nodes), shards, replicas).expect("valid");
            let layout = spread.clone().with_leaders_together();
            for (shard, before) in layout.shards.iter().zip(&spread.shards) {
                assert!(before.iter().all(|node| shard.contains(node)), "the replicas stay");
            }
            layout.shards.iter().map(|shard| shard[0].0).collect::<Vec<_>>()
        };
        assert_eq!(together(3, 4, 3), [1, 1, 1, 1]);
        assert_eq!(together(5, 5, 3), [1, 2, 3, 1, 1]);
    }

    #[test]
    fn each_list_is_a_shard() {
        let all = addresses(5);
        let layout = Layout::from_lists(&[all[..3].to_vec(), all[3..].to_vec()]).expect("valid");
        assert_eq!(layout.nodes, all);
        assert_eq!(layout.replicas(ShardId(2)), [NodeId(4), NodeId(5)]);
        assert_eq!(layout.node_at("127.0.0.1:7004"), Some(NodeId(4)));
        assert_eq!(layout.address(NodeId(0)), None);
        assert_eq!(layout.replicas(crate::META), []);
    }

    #[test]
    fn what_is_wrong_is_named() {
        let all = addresses(3);
        let refused = |lists: &[Vec<String>]| Layout::from_lists(lists).expect_err("wrong");
        assert_eq!(refused(&[]), LayoutError::NoNodes);
        assert_eq!(refused(&[all.clone(), vec![]]), LayoutError::NoReplicas { shard: ShardId(2) });
        assert_eq!(
            refused(&[all.clone(), vec![all[1].clone()]]),
            LayoutError::AddressTwice { address: all[1].clone() }
        );
        let text = Layout::local(&all, 3, 4).expect_err("too many replicas").to_string();
        assert_eq!(text, "4 replicas on 3 nodes: a shard has between 1 and 3");
        assert_eq!(Layout::local(&all, 0, 3), Err(LayoutError::NoShards));
        let twice = Layout { nodes: all, shards: vec![vec![NodeId(1), NodeId(1)]] };
        let error = LayoutError::NodeTwice { shard: ShardId(1), node: NodeId(1) };
        assert_eq!(twice.validate(), Err(error));
    }
}
