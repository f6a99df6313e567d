//! Families that test transactions over several shards.

use super::membership::without_faults;
use crate::clock::MILLI;
use crate::config::Config;
use crate::fault::{Fault, FaultMix};
use crate::layout::{layout, local};
use crate::random::Random;

/// Links between nodes break and nodes are lost while transactions over several shards go on.
pub(super) fn transactions(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.layout = layout(*random.pick(&[3, 5]), random);
    config.workload.groups_percent = 80;
    mix.every = random.between(20, 150) * MILLI;
    mix.add(&[
        (Fault::Reset, 12),
        (Fault::Flapping, 3),
        (Fault::Clog, 3),
        (Fault::SlowLink, 2),
        (Fault::Isolate, 2),
        (Fault::Kill, 2),
        (Fault::CrashLeader, 1),
    ]);
}

/// The same, with workers that block on queues and listen to channels.
pub(super) fn queues(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    transactions(config, mix, random);
    config.workload.has_workers = true;
    config.workload.collections_percent = 50;
}

/// Transactions contend for a few lists in several shards, while their coordinators restart and
/// replicas load snapshots.
pub(super) fn appends(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    transactions(config, mix, random);
    contention(config, random);
    config.node.snapshot_log_bytes = *random.pick(&[4 << 10, 16 << 10, 1 << 20]);
    config.fault_duration_max = random.between(20, 600) * MILLI;
    mix.every = random.between(100, 600) * MILLI;
    mix.add(&[(Fault::Kill, 8), (Fault::Crash, 4)]);
}

/// The same load without faults, for the scenarios about locks.
pub(super) fn locks(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    without_faults(config, mix);
    contention(config, random);
    config.node.request_timeout_ms = 3_000;
    config.workload.expiring_percent = 0;
    config.latency = random.between(100, 400);
    config.disk_latency = random.between(50, 400);
}

/// Two shards on three nodes, with no clients but those of the scenarios.
pub(super) fn idle(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    locks(config, mix, random);
    config.layout = local(3, 2, 3);
    config.workload.plain_clients = 0;
    let usual = flotilla_node::Options::default();
    config.node = flotilla_node::Options {
        heartbeat_ms: 100,
        preferred_leader_delay_ms: 500,
        max_script_instructions: crate::features::SCRIPT_INSTRUCTIONS_MAX,
        snapshot_log_bytes: 8 << 10,
        snapshot_part_bytes: config.node.snapshot_part_bytes,
        max_inline_elements: *random.pick(&[0, usual.max_inline_elements]),
        ..usual
    };
}

fn contention(config: &mut Config, random: &mut Random) {
    config.layout = local(3, random.between(2, 3) as usize, 3);
    config.workload.appends_percent = 70;
    config.workload.collections_percent = 50;
    config.workload.keys = random.between(3, 6) as usize;
    config.workload.rest = random.between(5, 30) * MILLI;
    config.workload.cluster_clients = 0;
}
