//! The families of the mixed workload: short runs with busy sessions.

use flotilla_node::PortKind;

use crate::clock::{MILLI, SECOND};
use crate::config::{Config, Ending};
use crate::fault::{Fault, FaultMix};
use crate::features::Feature;
use crate::layout::local;
use crate::random::Random;

/// Lets some sessions of a run use cluster ports, and may add the scanner.
pub(super) fn add_cluster_clients(config: &mut Config, seed: u64) {
    // Runs without either feature are meant to be quick, and to leave shards idle.
    if !config.features.has(Feature::Commands) && !config.features.has(Feature::Collections) {
        return;
    }
    let random = &mut Random::new(seed ^ 0xc105_u64 << 40);
    // A single node is the primary of all slots.
    let has_peers = config.layout.nodes.len() > 1;
    let has_leases = config.features.has(Feature::Leases);
    if random.chance(if has_leases {
        60
    } else if has_peers {
        35
    } else {
        12
    }) {
        config.workload.cluster_session_percent = 50;
    }
    let is_changing = !config.plan.is_empty() || config.features.has(Feature::Moves);
    let percent = match (has_peers, is_changing) {
        (true, true) => 85,
        (false, false) => 0,
        _ => 15,
    };
    // The scanner's keys must stay.
    if random.chance(percent) && !config.has_flushes() {
        let is_plain = random.chance(if has_peers { 15 } else { 50 });
        config.workload.scanned_port =
            Some(if is_plain { PortKind::Plain } else { PortKind::Cluster });
    }
}

pub(super) fn calm(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let nodes = *random.pick(&[1, 3, 3, 3, 4]);
    config.layout = local(nodes, *random.pick(&[1, 1, 2, 3, 4]), nodes.min(3));
    config.latency = random.between(100, 400);
    config.disk_latency = random.between(50, 400);
    config.node.election_timeout_ms = 400;
    config.node.heartbeat_ms = 100;
    config.node.request_timeout_ms = 3_000;
    config.workload.plain_clients = 1;
    config.workload.cluster_clients = 0;
    config.workload.expiring_percent = 0;
    config.workload.session_rest = *random.pick(&[20, 40, 70]) * MILLI;
    config.faults_until = random.between(3, 4) * SECOND;
    config.fault_duration_max = 500 * MILLI;
    config.ending = Ending::Whole;
    mix.weights.clear();
}

pub(super) fn sickness(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    calm(config, mix, random);
    let (nodes, replicas) = *random.pick(&[(3, 3), (3, 3), (4, 3), (5, 5)]);
    config.layout = local(nodes, *random.pick(&[1, 1, 3]), replicas);
    // The server, too, writes to a slow disk on another thread.
    config.driver = crate::config::Driver::Threaded;
    // The preferred leaders lead before the fault, and a wrong return to a sick one comes in time.
    config.node.preferred_leader_delay_ms = 500;
    config.workload.session_rest = 250 * MILLI;
    config.faults_until = 0;
}

pub(super) fn orderly(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    calm(config, mix, random);
    config.layout = local(3, *random.pick(&[1, 1, 2, 3]), 3);
    config.joiners = random.position(3);
    config.replica_counts = &[3, 5];
    config.workload.session_rest = 70 * MILLI;
    config.faults_until = random.between(5, 9) * SECOND;
    mix.from = 1_500 * MILLI;
    mix.every = 300 * MILLI;
    mix.add(&[(Fault::Stop, 4)]);
    if config.joiners > 0 {
        mix.add(&[(Fault::Join, 8), (Fault::Leave, 6), (Fault::ChangeSetting, 1)]);
    }
}

pub(super) fn restarts(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.layout = local(*random.pick(&[3, 3, 3, 4]), *random.pick(&[1, 1, 2, 3]), 3);
    config.node.snapshot_log_bytes = *random.pick(&[4 << 10, 12 << 10, 48 << 10]);
    config.workload.plain_clients = 1;
    config.workload.cluster_clients = 0;
    config.workload.session_rest = *random.pick(&[40, 70]) * MILLI;
    config.faults_until = random.between(4, 7) * SECOND;
    config.fault_duration_max = random.between(100, 900) * MILLI;
    config.ending = Ending::Whole;
    mix.every = random.between(150, 600) * MILLI;
    mix.add(&[
        (Fault::Crash, 4),
        (Fault::CrashLeader, 4),
        (Fault::Kill, 2),
        (Fault::PowerLoss, 1),
        (Fault::WipedDisk, 2),
        (Fault::Isolate, 3),
        (Fault::LongPause, 2),
        (Fault::Reset, 4),
        (Fault::Clog, 2),
        (Fault::SlowLink, 2),
    ]);
}
