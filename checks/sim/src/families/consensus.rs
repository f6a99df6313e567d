//! Families that test consensus: crashes, partitions, slow machines, wrong clocks and upgrades.

use crate::clock::{MILLI, SECOND};
use crate::config::Config;
use crate::fault::{Fault, FaultMix};
use crate::layout::{layout, local};
use crate::random::Random;

pub(super) fn founding(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    mix.from = random.below(100) * MILLI;
    mix.every = random.between(20, 120) * MILLI;
    config.fault_duration_max = random.between(20, 150) * MILLI;
    config.faults_until = random.between(2, 4) * SECOND;
    // Until all nodes have booted once, any node may still restart with a blank disk.
    if random.chance(40) {
        config.last_boot_delay = random.between(200, 1_500) * MILLI;
        mix.add(&[(Fault::WipedDisk, 8)]);
    }
    mix.add(&[
        (Fault::Crash, 5),
        (Fault::Kill, 2),
        (Fault::PowerLoss, 1),
        (Fault::Reset, 5),
        (Fault::CrashLoop, 2),
        (Fault::Halves, 2),
        (Fault::Clog, 1),
    ]);
}

/// Leaders crash again and again.
pub(super) fn leaders_crash(_: &mut Config, mix: &mut FaultMix, _: &mut Random) {
    mix.add(&[(Fault::CrashLeader, 8), (Fault::Crash, 2)]);
}

pub(super) fn power_loss(config: &mut Config, mix: &mut FaultMix, _: &mut Random) {
    // Long frames have many sectors to lose.
    config.workload.filler = 2_000;
    mix.every /= 3;
    mix.add(&[
        (Fault::PowerLoss, 6),
        (Fault::Unmounted, 2),
        (Fault::Crash, 4),
        (Fault::CrashWriter, 15),
        (Fault::CrashAtMoment, 3),
        (Fault::Kill, 6),
    ]);
}

pub(super) fn partitions(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    // Partitions outlast the requests, whose outcomes are then uncertain.
    config.node.request_timeout_ms = 500;
    config.fault_duration_max = 2_500 * MILLI;
    config.workload.plain_clients = 6;
    config.workload.pipeline_max = 8;
    config.workload.eager_percent = 50;
    // A ring of three nodes cuts nothing.
    if random.chance(40) {
        config.layout = local(5, 2, 5);
    }
    let ring = if config.layout.nodes.len() > 3 { 14 } else { 2 };
    mix.every /= 2;
    config.faults_until *= 2;
    mix.add(&[
        (Fault::Halves, 4),
        (Fault::Isolate, 3),
        (Fault::IsolateLeader, 10),
        (Fault::PairOff, 3),
        (Fault::Bridge, 3),
        (Fault::Ring, ring),
        (Fault::OneWay, 3),
        (Fault::Flapping, 2),
        (Fault::Reset, 3),
    ]);
}

pub(super) fn one_node(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.layout = local(1, random.between(1, 3) as usize, 1);
    mix.every = random.between(150, 600) * MILLI;
    config.fault_duration_max = random.between(50, 400) * MILLI;
    config.node.snapshot_log_bytes = random.between(3, 24) << 10;
    config.workload.filler = 300;
    mix.add(&[
        (Fault::Crash, 6),
        (Fault::CrashWriter, 3),
        (Fault::Kill, 4),
        (Fault::CrashLoop, 2),
        (Fault::DiskStall, 1),
        (Fault::WriteError, 1),
    ]);
}

pub(super) fn slow(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.latency = random.between(500, 8_000);
    config.disk_latency = random.between(500, 10_000);
    config.delays_leaders = true;
    mix.add(&[
        (Fault::SlowLink, 8),
        (Fault::PacketLoss, 4),
        (Fault::SlowDisk, 4),
        (Fault::SlowNode, 3),
        (Fault::DiskStall, 3),
        (Fault::Pause, 3),
        (Fault::LongPause, 4),
        (Fault::SlowReader, 4),
        (Fault::CrashLeader, 2),
    ]);
}

/// Safety must not depend on clocks: some run at twice the rate of others.
pub(super) fn clocks(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.skew_ms = random.between(200, 2_000);
    config.drift_ppm = *random.pick(&[200, 350_000, 350_000]);
    config.workload.expiring_percent = 20;
    mix.add(&[
        (Fault::ClockJump, 6),
        (Fault::FrozenClock, 4),
        (Fault::ClocksAhead, 3),
        (Fault::CrashLeader, 3),
        (Fault::IsolateLeader, 8),
        (Fault::LongPause, 3),
        (Fault::OneWay, 2),
    ]);
}

/// Rapid elections, with slow disks that lose unsynced votes.
pub(super) fn votes(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.latency = random.between(50, 500);
    config.disk_latency = random.between(2_000, 15_000);
    config.node.election_timeout_ms = random.between(100, 160);
    config.node.heartbeat_ms = 20;
    mix.every = random.between(40, 250) * MILLI;
    config.fault_duration_max = random.between(50, 500) * MILLI;
    config.faults_until = random.between(4, 6) * SECOND;
    mix.add(&[
        (Fault::CrashWriter, 12),
        (Fault::Kill, 3),
        (Fault::CrashLeader, 4),
        (Fault::Reset, 3),
        (Fault::IsolateLeader, 3),
        (Fault::Halves, 1),
    ]);
}

/// Leaders reach only one other node, crash and return: entries of old terms reach a majority
/// without being committed, and are replaced [Raft §5.4.2, Figure 8].
pub(super) fn figure_8(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.layout = local(5, 1, 5);
    config.latency = random.between(300, 3_000);
    config.disk_latency = random.between(50, 2_000);
    config.node.election_timeout_ms = random.between(100, 200);
    config.node.heartbeat_ms = 20;
    // Entries travel one by one, so that old entries can reach a majority before those of the new
    // term.
    config.node.max_append_bytes = 64;
    config.split_percent = 100;
    config.workload.pipeline_max = 2;
    config.workload.rest = 12 * MILLI;
    config.node.snapshot_log_bytes = 1 << 20;
    mix.every = random.between(300, 900) * MILLI;
    config.fault_duration_max = random.between(150, 600) * MILLI;
    config.faults_until = random.between(5, 11) * SECOND;
    mix.weights.clear();
    mix.add(&[
        (Fault::Figure8, 20),
        (Fault::PairOff, 2),
        (Fault::CrashLeader, 1),
        (Fault::CrashAtMoment, 6),
    ]);
}

/// All faults hit one machine, and the others must make steady progress. No latency here is long
/// enough to cause an election.
pub(super) fn one_victim(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let nodes = *random.pick(&[3, 3, 3, 5]);
    config.layout = local(nodes, random.between(1, 2) as usize, nodes);
    config.victim = Some(random.position(nodes));
    config.latency = *random.pick(&[50, 150, 400]);
    config.disk_latency = *random.pick(&[50, 150, 400]);
    config.node.election_timeout_ms = random.between(200, 300);
    config.node.heartbeat_ms = 40;
    config.node.preferred_leader_delay_ms = *random.pick(&[300, 1_000]);
    config.node.request_timeout_ms = 3_000;
    config.node.snapshot_log_bytes = *random.pick(&[12 << 10, 64 << 10, 1 << 20]);
    config.workload.rest = 20 * MILLI;
    config.fault_duration_max = random.between(100, 1_500) * MILLI;
    config.faults_until = random.between(8, 14) * SECOND;
    mix.every = random.between(300, 3_000) * MILLI;
    mix.weights.clear();
    mix.add(&[
        (Fault::Crash, 3),
        (Fault::CrashLoop, 1),
        (Fault::Kill, 1),
        (Fault::Pause, 1),
        (Fault::LongPause, 2),
        (Fault::SlowNode, 1),
        (Fault::Isolate, 3),
        (Fault::OneWay, 3),
        (Fault::Flapping, 2),
        (Fault::Reset, 3),
        (Fault::Clog, 2),
        (Fault::SlowLink, 1),
        (Fault::SlowDisk, 1),
        (Fault::DiskStall, 1),
        (Fault::SyncError, 1),
    ]);
}

/// Machines are upgraded and downgraded while an operator tries to raise the feature level.
pub(super) fn upgrades(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.old_percent = *random.pick(&[30, 60, 100]);
    config.node.snapshot_log_bytes = random.between(6, 64) << 10;
    mix.from = random.between(50, 1_000) * MILLI;
    mix.every = random.between(60, 400) * MILLI;
    config.fault_duration_max = random.between(100, 900) * MILLI;
    mix.add(&[
        (Fault::Upgrade, 24),
        (Fault::Downgrade, 8),
        (Fault::FinishUpgrade, 16),
        (Fault::Migration, 4),
        (Fault::CrashLeader, 2),
        (Fault::Kill, 2),
        (Fault::PowerLoss, 1),
        (Fault::LongPause, 2),
        (Fault::Isolate, 2),
        (Fault::IsolateLeader, 2),
        (Fault::Reset, 3),
        (Fault::WipedDisk, 2),
        (Fault::OlderDisk, 1),
    ]);
}

pub(super) fn everything(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let nodes = *random.pick(&[3, 5, 5]);
    config.layout = layout(nodes, random);
    config.skew_ms = random.between(0, 1_000);
    config.workload.expiring_percent = 6;
    mix.every = random.between(150, 500) * MILLI;
    let all = Fault::ALL.into_iter().filter(|fault| !fault.is_opt_in());
    let weights: Vec<(Fault, u64)> = all.map(|fault| (fault, 2)).collect();
    mix.add(&weights);
}
