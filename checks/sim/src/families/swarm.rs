//! Swarm testing: each seed omits most classes of faults and takes extreme values for the rest,
//! since an even mix never gets far in any direction [Groce et al., 2012].

use crate::clock::{MILLI, Micros, SECOND};
use crate::config::Config;
use crate::fault::{Fault, FaultMix};
use crate::layout::local;
use crate::random::Random;

/// Topologies with their weights: small ones are quicker, and find as much.
const NODES: [(usize, u64); 7] = [(1, 3), (2, 3), (3, 75), (4, 4), (5, 10), (6, 2), (7, 3)];

const SHARDS: [(usize, u64); 8] =
    [(1, 75), (2, 10), (3, 5), (4, 3), (5, 2), (6, 2), (7, 1), (8, 2)];

/// Faults that are drawn after everything else, so that they do not shift a seed's other draws.
const LATER: [Fault; 4] =
    [Fault::CrashAtMoment, Fault::TornTransfer, Fault::ClocksAhead, Fault::SyncError];

/// Draws a run's topology, faults, times and sizes.
pub(super) fn swarm(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let nodes = weighted(&NODES, random);
    let shards = weighted(&SHARDS, random);
    let replicas = random.between((nodes as u64).min(3), nodes as u64) as usize;
    config.layout = local(nodes, shards, replicas);
    let percent = *random.pick(&[10, 25, 50, 90]);
    mix.weights.clear();
    let is_early = |fault: &Fault| !LATER.contains(fault) && !fault.is_opt_in();
    for fault in Fault::ALL.into_iter().filter(is_early) {
        if random.chance(percent) {
            mix.weights.push((fault, 1 << random.below(4)));
        }
    }
    mix.every = *random.pick(&[60, 200, 500, 1_500, 4_000]) * MILLI;
    config.fault_duration_max = *random.pick(&[100, 400, 1_000, 2_500]) * MILLI;
    config.faults_until = random.between(5, 26) * SECOND;
    times(config, random);
    sizes(config, random);
    // Add new draws at the end, so that a seed keeps its other values.
    if random.chance(percent) {
        mix.weights.push((Fault::CrashAtMoment, 1 << random.below(4)));
    }
    config.workload.keys = *random.pick(&[1, 3, 3, 3]);
    if random.chance(percent) {
        mix.weights.push((Fault::TornTransfer, 1 << random.below(3)));
    }
    config.node.preferred_leader_delay_ms = *random.pick(&[300, 2_000, 10_000]);
    config.node.idle_entry_ms = *random.fork().pick(&[500, 1_000, 3_000]);
    config.turn_delay = *random.pick(&[60, 60, 1_000, 3_000]);
    config.workload.together = random.chance(50);
    let mut forked = random.fork();
    if forked.chance(percent) {
        mix.weights.push((Fault::ClocksAhead, 2));
    }
    if forked.chance(percent) {
        mix.weights.push((Fault::SyncError, 2));
    }
}

fn times(config: &mut Config, random: &mut Random) {
    config.latency = *random.pick(&[50, 300, 1_000, 4_000]);
    config.disk_latency = *random.pick(&[30, 150, 1_000, 5_000]);
    config.skew_ms = *random.pick(&[0, 150, 500]);
    config.drift_ppm = *random.pick(&[0, 200, 200_000, 200_000]);
    config.node.election_timeout_ms = *random.pick(&[120, 250, 400, 400]);
    config.node.heartbeat_ms = config.node.election_timeout_ms / *random.pick(&[3, 4, 10]);
    config.node.request_timeout_ms = *random.pick(&[300, 1_000, 3_000]);
}

fn sizes(config: &mut Config, random: &mut Random) {
    config.node.max_append_bytes = *random.pick(&[64, 2 << 10, 128 << 10, 128 << 10]);
    config.node.snapshot_log_bytes = *random.pick(&[12 << 10, 64 << 10, 256 << 10, 1 << 30]);
    config.storage.segment_bytes = *random.pick(&[48 << 10, 128 << 10, 256 << 10]);
    config.storage.max_segments = *random.pick(&[3, 6, 12]);
    config.workload.filler = *random.pick(&[0, 0, 0, 300, 2_000]);
    config.workload.expiring_percent = *random.pick(&[0, 0, 10, 40]);
    config.workload.read_percent = *random.pick(&[5, 40, 90]);
    config.workload.eager_percent = *random.pick(&[0, 0, 0, 30]);
    config.workload.pipeline_max = *random.pick(&[2, 4, 8]);
    // Most runs have little more than the 50 operations per second that make a run busy: bugs need
    // faults, and a second at full load costs as much CPU as four others.
    let clients = config.workload.plain_clients + config.workload.cluster_clients;
    config.workload.rest = clients as Micros * *random.pick(&[20, 40, 40, 40]) * MILLI;
}

fn weighted(items: &[(usize, u64)], random: &mut Random) -> usize {
    let total = items.iter().map(|(_, weight)| weight).sum();
    let mut drawn = random.below(total);
    for (item, weight) in items {
        if drawn < *weight {
            return *item;
        }
        drawn -= weight;
    }
    items[0].0
}

/// The benchmark of the simulator: a swarm run with three nodes, one shard, and just enough load to
/// count as busy.
pub(super) fn speed(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    swarm(config, mix, random);
    config.layout = local(3, 1, 3);
    let clients = config.workload.plain_clients + config.workload.cluster_clients;
    config.workload.rest = clients as Micros * 40 * MILLI;
}
