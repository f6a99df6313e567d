//! The metrics of the node's *health assessment*: its view of which nodes are sick, and why
//! (`node-base/health`).
//!
//! Each node reports all nodes and shards, so queries take the `max` over instances, and no sum.
//! `metrics.rs` calls [`write()`] for each scrape, and `docs/metrics.md` lists the names.

use std::collections::BTreeSet;
use std::fmt;

use flotilla_node::{Health, HealthState, NodeHealth, ShardHealth};

use super::{Families, label, seconds};

/// The name and the help text of a metric, and its value.
type Row<Of, Value> = (&'static str, &'static str, fn(&Of) -> Value);

/// The gauges with the label `node`. `None` omits a value that is unknown.
const OF_NODES: [Row<NodeHealth, Option<f64>>; 5] = [
    ("flotilla_round_trip_seconds", "Usual round trip from this node to another", |it| {
        it.round_trip_micros.map(seconds)
    }),
    ("flotilla_round_trip_max_seconds", "Longest such round trip of the last seconds", |it| {
        it.round_trip_max_micros.map(seconds)
    }),
    ("flotilla_round_trip_loss_ratio", "Share of those round trips that lose a packet", |it| {
        it.round_trip_micros.map(|_| it.loss_permille as f64 / 1e3)
    }),
    ("flotilla_node_sync_seconds", "Usual sync time of a node, or the age of a hung sync", |it| {
        Some(seconds(it.sync_micros))
    }),
    ("flotilla_node_pause_seconds", "Mean wait of a node's events for a processor", |it| {
        Some(seconds(it.pause_micros))
    }),
];

/// The gauges with the label `shard`.
const OF_SHARDS: [Row<ShardHealth, u64>; 4] = [
    ("flotilla_shard_keys", "Keys of a shard", |it| it.keys),
    ("flotilla_shard_bytes", "Size of a shard's keys and values", |it| it.bytes),
    ("flotilla_shard_writes_per_second", "Commands that a shard logs", |it| it.writes_per_second),
    ("flotilla_shard_reads_per_second", "Keys that are read in a shard", |it| it.reads_per_second),
];

pub(super) fn write(health: &Health, to: &mut Families<'_>) -> fmt::Result {
    verdict(health, to)?;
    for (name, help, value) in OF_NODES {
        let values = health.nodes.iter().filter_map(|it| Some((label("node", it.id), value(it)?)));
        to.gauges(name, help, values)?;
    }
    OF_SHARDS.into_iter().try_for_each(|(name, help, value)| {
        to.gauges(name, help, health.shards.iter().map(|it| (label("shard", it.id), value(it))))
    })
}

/// Writes the cluster's state, the sick nodes, and the failures that the cluster would survive.
fn verdict(health: &Health, to: &mut Families<'_>) -> fmt::Result {
    let states =
        HealthState::ALL.map(|it| (label("state", it.name()), u64::from(it == health.state)));
    to.gauges("flotilla_health", "1 for the state of the cluster, as this node sees it", states)?;
    // A finding about a link names a peer too, and counts for both nodes.
    let sick = health.findings.iter().flat_map(|finding| {
        finding.peer.into_iter().chain([finding.node]).map(|node| (node, finding.cause))
    });
    // Several findings may name one node and cause, but a set of labels may occur only once.
    let sick = sick
        .collect::<BTreeSet<_>>()
        .into_iter()
        .map(|(node, cause)| ([label("node", node), label("cause", cause.name())].concat(), 1_u64));
    to.gauges("flotilla_node_sick", "1 for each sick node and its cause", sick)?;
    let Some(tolerance) = &health.tolerance else { return Ok(()) };
    let help = "How many more nodes may fail, whichever they are";
    to.gauge("flotilla_nodes_may_fail", help, u64::from(tolerance.nodes))?;
    let zones =
        tolerance.zones.iter().map(|(zone, may_fail)| (label("zone", zone), u64::from(*may_fail)));
    to.gauges("flotilla_zone_may_fail", "Whether all shards would survive a zone's loss", zones)
}
