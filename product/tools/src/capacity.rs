//! Makes sure that a restore or an import fits, before it writes a key.
//!
//! By default, a new cluster begins with one shard, and would split only after the data has
//! arrived. So a cluster with `shards` set to `auto` splits here first, if its memory is short. The
//! check assumes that the data spreads evenly over the slots, and ignores nodes without a memory
//! limit.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use flotilla_cli::login::Login;
use flotilla_cli::progress::{Progress, mib};
use flotilla_shard::{Growth, SLOTS, Site};

use crate::members::Cluster;
use crate::sharding::{report, request, settle, store};
use crate::status::{self, look_at_founded};
use crate::view::{ClusterView, NodeView};

/// The longest wait for one move of keys.
const PATIENCE: Duration = Duration::from_mins(1);
/// A cluster splits first unless so many times the data would fit.
const AMPLE_FACTOR: u64 = 4;
const MORE_MEMORY: &str =
    "Raise --max-memory to 1.25 times the data, or add nodes and run `flotilla set shards`";

/// Fails unless data of `bytes` in one copy fits into each node. A cluster that would split later
/// by itself splits now if it is short of room, into at least `shards_min` shards. With `None`, no
/// cluster splits.
pub(crate) fn prepare(
    at: &str,
    login: &Login,
    bytes: u64,
    shards_min: Option<u32>,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let mut cluster = Cluster::new(at, login.clone())?;
    let view = &cluster.view;
    let running = view.nodes.iter().filter(|it| it.up && view.is_active(it.id));
    let sites: Vec<Site> = running.map(site_of).collect();
    // The first data shard follows the meta shard.
    let replicas = view.shards.get(1).map_or(sites.len(), |it| it.replicas.len());
    let growth = Growth::of(&sites, replicas, None);
    let shards = shards_min.map_or(0, |least| growth.even(least));
    // `growth.even(n)` is the number of shards, from `n` on, that spreads the data best over these
    // machines. A split needs three things: more than one shard helps, the memory is not ample, and
    // the cluster is on `auto` with fewer shards. Without `shards_min`, `shards` is 0, and the last
    // test fails.
    if growth.even(1) > 1
        && too_small(view, AMPLE_FACTOR * bytes).is_some()
        && report(view, login).is_ok_and(|it| it.sharding.is_auto && it.sharding.shards < shards)
    {
        progress
            .say(&format!("splitting into {shards} shards first, to use the memory of all nodes"));
        // The number starts the split, and `auto` lets the cluster grow later as before.
        for value in [&shards.to_string(), "auto"] {
            store(&mut cluster, vec![request(&["SET", "shards", value])])?;
        }
        settle(&mut cluster, PATIENCE, &mut |line| progress.show(|| line.to_owned()))?;
        cluster.look();
    }
    if let Some((node, needed)) = too_small(&cluster.view, bytes) {
        bail!(
            "no key was written: {} would get at least {} of data, and its memory limit is {}. \
             {MORE_MEMORY}",
            node.address,
            mib(needed),
            mib(node.max_memory)
        );
    }
    Ok(())
}

/// Fails if the bytes of some `databases` exceed their quotas. If the data is an `addition` of so
/// many bytes to the cluster's keys, it must also fit beside those that can't be evicted.
pub(crate) fn check_beside_others(
    at: &str,
    login: &Login,
    databases: &BTreeMap<u8, u64>,
    addition: Option<u64>,
) -> anyhow::Result<()> {
    let view = look_at_founded(at, login)?;
    for node in view.nodes.iter().filter(|node| node.up) {
        // The import goes on without a node that has just failed.
        let Ok(says) = status::ask(&node.address, login) else { continue };
        for quota in &says.cache.quotas {
            let Some(bytes) = databases.get(&quota.database) else { continue };
            let needed = bytes + addition.map_or(0, |_| quota.bytes);
            ensure!(
                needed <= quota.quota,
                "no key was written: database {} would have at least {}, and its quota is {}. \
                 Raise it with `flotilla set quota`",
                quota.database,
                mib(needed),
                mib(quota.quota)
            );
        }
        let Some(bytes) = addition.filter(|_| node.max_memory > 0) else { continue };
        let held = says.data_memory.saturating_sub(says.cache.evictable_bytes);
        let share = share_of(&view, node, bytes);
        ensure!(
            held + share <= room_of(node),
            "no key was written: {} has {} of data, would get at least {} more, and its memory \
             limit is {}. {MORE_MEMORY}",
            node.address,
            mib(held),
            mib(share),
            mib(node.max_memory)
        );
    }
    Ok(())
}

/// A node's zone, machine and process, as the planner of replicas knows them.
fn site_of(node: &NodeView) -> Site {
    let (host, _) = node.address.rsplit_once(':').unwrap_or_default();
    Site {
        zone: node.zone.clone(),
        machine: host.to_owned(),
        process: format!("{host} {}", node.process),
    }
}

/// A node whose share of `bytes` exceeds its room for data, and that share.
fn too_small(view: &ClusterView, bytes: u64) -> Option<(&NodeView, u64)> {
    let limited = view.nodes.iter().filter(|node| node.max_memory > 0);
    limited
        .map(|node| (node, share_of(view, node, bytes)))
        .find(|(node, share)| *share > room_of(node))
}

/// The part of data of `bytes` in one copy that a node's process gets.
fn share_of(view: &ClusterView, node: &NodeView, bytes: u64) -> u64 {
    // The lanes of a process share its limit.
    let is_here = |id| {
        view.nodes.iter().any(|it| it.id == id && site_of(it).process == site_of(node).process)
    };
    // For each shard, its slots times its voters in this process.
    let copies = view.shards.iter().map(|it| {
        u64::from(it.slots)
            * it.replicas.iter().filter(|it| it.voter && is_here(it.node)).count() as u64
    });
    bytes / u64::from(SLOTS) * copies.sum::<u64>()
}

/// The memory that a node has for data.
fn room_of(node: &NodeView) -> u64 {
    // A node keeps a sixteenth of its limit for buffers (`product/node-base/src/budget.rs`).
    node.max_memory - node.max_memory / 16
}
