//! Families that test how snapshots are written, sent and loaded.

use crate::clock::{MILLI, SECOND};
use crate::config::{Config, Ending};
use crate::fault::{Fault, FaultMix};
use crate::layout::local;
use crate::random::Random;

pub(super) fn snapshots(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.node.snapshot_log_bytes = random.between(2, 12) << 10;
    config.workload.filler = 600;
    config.workload.rest = 10 * MILLI;
    config.fault_duration_max = random.between(1_000, 2_500) * MILLI;
    mix.add(&[
        (Fault::Crash, 4),
        (Fault::CrashLeader, 3),
        (Fault::CrashWriter, 6),
        (Fault::CrashAtMoment, 16),
        (Fault::Kill, 2),
        (Fault::Isolate, 4),
        (Fault::SlowDisk, 4),
        (Fault::DiskStall, 1),
        (Fault::Clog, 1),
        (Fault::Vanish, 8),
    ]);
}

/// Snapshots of lists, hashes, sets and sorted sets.
pub(super) fn collections(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    snapshots(config, mix, random);
    config.workload.collections_percent = 80;
}

/// Snapshots of streams and their consumer groups.
pub(super) fn consumers(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    snapshots(config, mix, random);
    config.workload.streams_percent = 80;
}

/// The next snapshot is due before a transfer ends, and connections break during transfers.
pub(super) fn catching_up(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    snapshots(config, mix, random);
    config.layout = local(3, 1, 3);
    config.node.snapshot_bytes_per_second = random.between(96, 256) << 10;
    config.workload.filler = random.between(600, 2_000) as usize;
    config.workload.read_percent = 10;
    mix.every = random.between(300, 900) * MILLI;
    mix.add(&[(Fault::Reset, 8), (Fault::IsolateLeader, 3), (Fault::Flapping, 2)]);
}

/// Two of five nodes lag, and the first to catch up may have to send the snapshot that it has just
/// received. Snapshots are rare, so that no newer one replaces the one in transit.
pub(super) fn stragglers(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    catching_up(config, mix, random);
    config.layout = local(5, 1, 5);
    config.node.snapshot_log_bytes = random.between(12, 96) << 10;
    config.node.snapshot_bytes_per_second = random.between(16, 128) << 10;
    config.workload.ballast = random.between(50, 150);
    mix.add(&[(Fault::Halves, 8), (Fault::PairOff, 4)]);
}

/// A snapshot transfer is interrupted, and then resumes or restarts from another leader. Nodes take
/// snapshots at the same indexes but with different parts, and no newer snapshot follows soon.
pub(super) fn torn_transfers(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let nodes = *random.pick(&[3, 3, 4, 5]);
    config.layout = local(nodes, 1, nodes);
    config.node.snapshot_log_bytes = random.between(6, 24) << 10;
    config.node.snapshot_bytes_per_second = random.between(96, 400) << 10;
    config.latency = random.between(50, 600);
    config.disk_latency = random.between(50, 600);
    config.workload.plain_clients = random.between(2, 4) as usize;
    config.workload.cluster_clients = 0;
    config.workload.pipeline_max = 2;
    config.workload.eager_percent = 0;
    config.workload.rest = random.between(4, 15) * MILLI;
    // Several keys per part, so that the grouping depends on the previous snapshot.
    config.node.snapshot_part_bytes = *random.pick(&[200, 500, 1_500]);
    config.workload.filler = random.between(100, 600) as usize;
    config.workload.ballast = random.between(40, 120);
    config.workload.expiring_percent = 0;
    config.workload.read_percent = 10;
    config.quiet_ending = random.chance(60);
    config.ending = Ending::Whole;
    config.faults_until = random.between(4, 8) * SECOND;
    mix.every = random.between(300, 1_200) * MILLI;
    mix.weights.clear();
    mix.add(&[
        (Fault::TornTransfer, 10),
        (Fault::Isolate, 1),
        (Fault::Crash, 1),
        (Fault::CrashLeader, 1),
    ]);
}

/// Snapshots reuse parts of earlier ones while keys expire.
pub(super) fn expiring_parts(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    snapshots(config, mix, random);
    config.workload.expiring_percent = 40;
    config.workload.filler = random.between(0, 300) as usize;
    // A snapshot builds on the previous one only if most of that is unchanged.
    config.workload.ballast = random.between(50, 150);
}
