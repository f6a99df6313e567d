//! The rates of the whole cluster, for the graphs of the status page.
//!
//! Each node measures its own clients once a second, and tells its peers unless it was idle. So
//! every node can keep a history of the cluster, which outlasts the failure of any other node.

use std::collections::BTreeMap;

use flotilla_node_base::Durations;
use flotilla_node_io::transport::codec::Rates;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

/// The least time between two measurements.
const PERIOD_MICROS: u64 = 1_000_000;
/// A peer's rates count for this long.
const CURRENT_MICROS: u64 = 2_500_000;
/// The last bucket of latencies has no bound, so an hour stands in for it.
const LATENCY_MICROS_MAX: u64 = 3_600_000_000;

/// The latest rates of each node.
#[derive(Debug, Default)]
pub(crate) struct ClusterRates {
    /// The time and the counters of the last measurement.
    measured_at: Time,
    commands: u64,
    errors: u64,
    latencies: Durations,
    /// The rates of the nodes that are not idle, with the time of their arrival.
    by_node: BTreeMap<NodeId, (Time, Rates)>,
}

impl ClusterRates {
    /// This node's rates since the last measurement, if the next one is due.
    pub(crate) fn measure(
        &mut self,
        now: Time,
        commands: u64,
        errors: u64,
        latencies: &Durations,
    ) -> Option<Rates> {
        let micros = now.since(self.measured_at);
        if micros < PERIOD_MICROS {
            return None;
        }
        // `CONFIG RESETSTAT` lowers the counters.
        let rate =
            |now: u64, before: u64| (now.saturating_sub(before) * 1_000_000).div_ceil(micros);
        let rates = Rates {
            commands_per_second: rate(commands, self.commands),
            errors_per_second: rate(errors, self.errors),
            p99_micros: p99_since(latencies, &self.latencies),
        };
        self.measured_at = now;
        self.commands = commands;
        self.errors = errors;
        self.latencies.clone_from(latencies);
        Some(rates)
    }

    /// Stores a node's rates. Returns false if the node is idle, and was so before.
    pub(crate) fn note(&mut self, node: NodeId, rates: Rates, now: Time) -> bool {
        if rates == Rates::default() {
            return self.by_node.remove(&node).is_some();
        }
        self.by_node.insert(node, (now, rates));
        true
    }

    /// The rates of all nodes together.
    pub(crate) fn total(&self, now: Time) -> Rates {
        let current = self.by_node.values().filter(|(at, _)| now.since(*at) < CURRENT_MICROS);
        current.fold(Rates::default(), |sum, (_, rates)| Rates {
            commands_per_second: sum.commands_per_second.saturating_add(rates.commands_per_second),
            errors_per_second: sum.errors_per_second.saturating_add(rates.errors_per_second),
            p99_micros: sum.p99_micros.max(rates.p99_micros),
        })
    }
}

/// The 99th percentile of the latencies that `before` lacks, rounded up to a bucket's bound.
fn p99_since(all: &Durations, before: &Durations) -> u64 {
    let mut recent = Durations::default();
    for ((micros, count), (_, earlier)) in all.all_buckets().zip(before.all_buckets()) {
        recent.record(micros, count.saturating_sub(earlier));
    }
    recent.value_at((recent.count() * 99).div_ceil(100)).unwrap_or(0).min(LATENCY_MICROS_MAX)
}
