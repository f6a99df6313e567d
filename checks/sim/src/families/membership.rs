//! The families of runs in which machines move to other addresses, stop, join and leave.

use crate::clock::{MILLI, SECOND};
use crate::config::{Config, Ending};
use crate::fault::{Fault, FaultMix};
use crate::layout::local;
use crate::random::Random;
use crate::scenario::Scenario;

/// A cluster of `run` whose machines change and swap addresses, stop cleanly, and lose their disks.
/// Clients can use up the budget for copies.
pub(super) fn moving(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let nodes = *random.pick(&[3, 3, 5]);
    config.layout = local(nodes, random.between(1, 3) as usize, 3);
    config.ending = Ending::Whole;
    config.node.snapshot_log_bytes = random.between(3, 24) << 10;
    config.node.snapshot_bytes_per_second = random.between(96, 400) << 10;
    config.node.catch_up_bytes = *random.pick(&[8 << 10, 32 << 10, 256 << 20]);
    config.workload.filler = 600;
    config.workload.cluster_clients = 0;
    config.faults_until = random.between(8, 14) * SECOND;
    mix.add(&[
        (Fault::NewAddress, 8),
        (Fault::Stop, 6),
        (Fault::WipedDisk, 8),
        (Fault::CrashLeader, 2),
        (Fault::Isolate, 1),
    ]);
}

/// A cluster of `serve` that machines join and leave while others crash, move and are cut off.
pub(super) fn elastic(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let nodes = *random.pick(&[1, 3, 3, 3]);
    config.layout = local(nodes, *random.pick(&[1, 1, 1, 2, 3, 5]), nodes);
    config.joiners = random.between(4, 7) as usize - nodes;
    config.ending = Ending::Whole;
    config.node.snapshot_log_bytes = *random.pick(&[6 << 10, 24 << 10, 1 << 20]);
    config.node.election_timeout_ms = random.between(120, 200);
    config.node.heartbeat_ms = 30;
    config.workload.filler = 300;
    config.workload.cluster_clients = 0;
    config.faults_until = random.between(10, 20) * SECOND;
    mix.every = random.between(150, 600) * MILLI;
    mix.add(&[
        (Fault::Join, 8),
        (Fault::Leave, 8),
        (Fault::ChangeSetting, 3),
        (Fault::NewAddress, 2),
        (Fault::Stop, 2),
        (Fault::Kill, 1),
        (Fault::Crash, 2),
        (Fault::CrashLeader, 3),
        (Fault::CrashWriter, 2),
        (Fault::Isolate, 2),
        (Fault::IsolateLeader, 2),
        (Fault::Halves, 1),
        (Fault::LongPause, 2),
        (Fault::Clog, 1),
        (Fault::SlowDisk, 1),
    ]);
    // A disk is lost only where no shard ever has a single replica.
    if nodes == 3 && random.chance(60) {
        config.replica_counts = &[3, 5];
        mix.add(&[(Fault::WipedDisk, 6)]);
    } else {
        config.replica_counts = &[1, 3, 5];
    }
}

/// A node is away while another one changes its address.
pub(super) fn late(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    without_faults(config, mix);
    with_few_requests(config);
    config.layout = local(*random.pick(&[3, 5]), 1, 3);
}

/// A cluster has grown from a single seed, whose disk is lost.
pub(super) fn lost_seed(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    without_faults(config, mix);
    with_few_requests(config);
    config.layout = local(1, random.between(1, 3) as usize, 1);
    config.joiners = random.between(2, 3) as usize;
}

/// A cluster of `serve` grows from three nodes, and runs one scenario.
pub(super) fn planning(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    without_faults(config, mix);
    let scenario = config.scenario.expect("the table of families lists the scenarios");
    if scenario != Scenario::LongReplay {
        with_few_requests(config);
    }
    // Of three shards, a fifth node gets one replica.
    let shards = if scenario == Scenario::TargetLeaves { 3 } else { random.between(3, 5) as usize };
    config.layout = local(3, shards, 3);
    config.joiners = if scenario == Scenario::SharedProcesses { 3 } else { 2 };

    config.node.election_timeout_ms = 200;
    config.node.heartbeat_ms = 50;
    match scenario {
        Scenario::WokenLeader => (config.layout, config.joiners) = (local(5, 1, 5), 0),
        // Of five shards with one replica, every node gets one.
        Scenario::OneAfterDeath | Scenario::OneAfterWipe => config.layout = local(3, 5, 3),
        Scenario::BlankSeed | Scenario::LeftSeed => {
            (config.layout, config.joiners) = (local(1, 1, 1), 3);
        }
        Scenario::ThreeAfterDeaths | Scenario::DeposedAssigner => config.layout = local(3, 1, 3),
        Scenario::LongReplay => {
            (config.layout, config.joiners) = (local(3, 1, 3), 0);
            (config.node.max_inline_elements, config.node.snapshot_log_bytes) = (0, 64 << 20);
            config.node.request_timeout_ms = 3_000;
        }
        _ => {}
    }
}

/// A wiped node is copied to while clients write enough to use the budget for copies.
pub(super) fn copies(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    without_faults(config, mix);
    config.layout = local(3, random.between(1, 4) as usize, 3);
    config.node.election_timeout_ms = 150;
    config.node.heartbeat_ms = 40;
    config.node.snapshot_log_bytes = random.between(3, 8) << 10;
    config.node.snapshot_write_bytes_per_second = 48 << 20;
    config.node.catch_up_bytes = *random.pick(&[8 << 10, 32 << 10, 128 << 10, 1 << 20]);
    config.workload.filler = 1_000;
    config.workload.read_percent = 10;
    config.workload.ballast = random.between(20, 120);
}

/// Slows the clients down, whose requests would take most of a scenario's CPU time.
fn with_few_requests(config: &mut Config) {
    let workload = &mut config.workload;
    (workload.plain_clients, workload.pipeline_max) = (3, 2);
    (workload.rest, workload.pace) = (400 * MILLI, 0);
}

/// Turns random faults off, for a family whose events are scripted.
pub(super) fn without_faults(config: &mut Config, mix: &mut FaultMix) {
    mix.weights.clear();
    config.faults_until = SECOND;
    config.ending = Ending::Whole;
    config.workload.cluster_clients = 0;
}
