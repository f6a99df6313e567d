//! The addresses of the machines, and the layouts of simulated clusters.

use std::collections::BTreeMap;

use flotilla_shard::{META, NodeId, ShardId};

use crate::config::Config;

/// Of meta's replicas so many vote.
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
