//! The addresses of the machines, and the layouts of simulated clusters.

use std::collections::BTreeMap;

use flotilla_shard::Layout;
use flotilla_shard::{META, NodeId, ShardId};

use crate::config::Config;
use crate::random::Random;

/// The maximum number of voters of shard 0.
pub(crate) const META_VOTERS: usize = 5;

/// The plain port of every machine.
pub(crate) const PLAIN_PORT: u16 = 7_000;

/// The cluster port of every machine.
pub(crate) const CLUSTER_PORT: u16 = 8_000;

/// The address of a machine's plain port.
pub(crate) fn address(at: usize) -> String {
    format!("10.0.0.{}:{PLAIN_PORT}", at + 1)
}

pub(crate) fn voters(config: &Config) -> BTreeMap<ShardId, Vec<usize>> {
    let layout = &config.layout;
    let meta = (0..layout.nodes.len().min(META_VOTERS)).collect();
    let data = layout.shard_ids().map(|shard| {
        let nodes = layout.replicas(shard).iter();
        (shard, nodes.map(|node| node.position().expect("nodes count from 1")).collect())
    });
    std::iter::once((META, meta)).chain(data).collect()
}

/// The position of a node in the layout.
pub(crate) fn position(node: NodeId) -> usize {
    node.position().expect("nodes count from 1")
}

/// Either a local layout or the static list form: one shard per list.
pub(crate) fn layout(nodes: usize, random: &mut Random) -> Layout {
    if random.chance(20) {
        let addresses: Vec<String> = (0..nodes).map(address).collect();
        let cut = if nodes > 3 && random.chance(50) { 3 } else { nodes };
        let (first, second) = addresses.split_at(cut);
        let lists: Vec<Vec<String>> =
            [first, second].iter().filter(|l| !l.is_empty()).map(|l| l.to_vec()).collect();
        return Layout::from_lists(&lists).expect("the numbers fit");
    }
    let shards = *random.pick(&[1, 1, 1, 2, 3]);
    let replicas = if nodes >= 3 { *random.pick(&[3, 3, nodes]) } else { nodes };
    local(nodes, shards, replicas)
}

/// A local layout with these numbers of nodes, shards and replicas per shard.
pub(crate) fn local(nodes: usize, shards: usize, replicas: usize) -> Layout {
    let addresses: Vec<String> = (0..nodes).map(address).collect();
    Layout::local(&addresses, shards, replicas).expect("the numbers fit")
}
