//! Families that test the log on disks that fail, fill up or lose data.

use super::defaults::{KEYS, LIVES_MAX_MS, PACE, SESSION_REST};
use crate::clock::{MILLI, SECOND};
use crate::config::{Config, Workload};
use crate::fault::{Fault, FaultMix};
use crate::forcing::Forcing;
use crate::layout::local;
use crate::random::Random;

pub(super) fn segments(config: &mut Config, mix: &mut FaultMix, _: &mut Random) {
    config.storage.segment_bytes = 48 << 10;
    config.storage.max_segments = 3;
    config.storage.spare_segments = 1;
    config.node.snapshot_log_bytes = 6 << 10;
    config.workload.filler = 800;
    config.workload.rest = 12 * MILLI;
    mix.every /= 4;
    // Few other runs crash between a change of a directory and its sync.
    config.faults_until *= 5;
    mix.add(&[
        (Fault::Crash, 4),
        (Fault::CrashWriter, 16),
        (Fault::CrashAtMoment, 16),
        (Fault::Kill, 3),
        (Fault::SlowDisk, 4),
        (Fault::PowerLoss, 2),
        (Fault::Isolate, 1),
        (Fault::CrashLoop, 1),
        (Fault::NoSpace, 1),
    ]);
}

pub(super) fn failing_disks(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.node.snapshot_log_bytes = random.between(3, 24) << 10;
    config.storage.segment_bytes = random.between(48, 96) << 10;
    config.workload.filler = 500;
    mix.add(&[
        (Fault::WriteError, 4),
        (Fault::SyncError, 6),
        (Fault::ReadError, 10),
        (Fault::NoSpace, 4),
        (Fault::RepeatedWrite, 3),
        (Fault::DiskHang, 3),
        (Fault::DiskStall, 2),
        (Fault::SlowDisk, 2),
        (Fault::CrashWriter, 2),
    ]);
}

/// Several slow disks are full at once. Leaders or their links fail with unanswered writes, and the
/// next leader has no room for the retries.
pub(super) fn full_disks(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    config.node.snapshot_log_bytes = random.between(3, 24) << 10;
    config.workload.filler = 500;
    config.storage.segment_bytes = 48 << 10;
    config.storage.max_segments = *random.pick(&[3, 4]);
    config.storage.spare_segments = 1;
    config.disk_latency = *random.pick(&[500, 3_000, 12_000]);
    config.workload.rest = 12 * MILLI;
    config.workload.eager_percent = random.between(20, 60);
    config.fault_duration_max = random.between(500, 2_500) * MILLI;
    mix.every = random.between(80, 300) * MILLI;
    mix.weights.clear();
    mix.add(&[
        (Fault::NoSpace, 10),
        (Fault::Reset, 8),
        (Fault::CrashLeader, 2),
        (Fault::IsolateLeader, 3),
        (Fault::LongPause, 2),
        (Fault::SlowDisk, 3),
        (Fault::DiskStall, 2),
    ]);
}

/// Disks lose or change acknowledged data.
pub(super) fn damage(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let nodes = *random.pick(&[3, 3, 5]);
    config.layout = local(nodes, 1, nodes);
    config.node.snapshot_log_bytes = random.between(3, 48) << 10;
    mix.every = random.between(300, 900) * MILLI;
    mix.from += SECOND;
    config.faults_until = random.between(8, 14) * SECOND;
    mix.add(&[
        (Fault::Rot, 20),
        (Fault::LostWrite, 14),
        (Fault::MisdirectedWrite, 6),
        (Fault::WipedDisk, 3),
        (Fault::Unmounted, 3),
        (Fault::OlderDisk, 8),
        (Fault::LyingSync, 12),
        (Fault::Crash, 2),
        (Fault::CrashLeader, 2),
    ]);
    // With six or seven nodes, some are learners of shard 0.
    if random.chance(25) {
        config.layout = local(*random.pick(&[6, 7]), 1, 3);
        mix.add(&[(Fault::WipedDisk, 20)]);
    } else if random.chance(35) {
        // A restored image needs peers that have not restarted since it was made.
        mix.weights = vec![(Fault::OlderDisk, 4), (Fault::LyingSync, 2)];
    }
}

/// A small data set in many files, without faults, for `sectors.rs`.
pub(super) fn sectors(config: &mut Config, mix: &mut FaultMix, _: &mut Random) {
    // The files must include snapshots, and a tight budget would keep them from falling due.
    config.forcing = Forcing::default();
    config.layout = local(3, 2, 3);
    config.node.election_timeout_ms = 200;
    config.node.heartbeat_ms = 30;
    config.node.request_timeout_ms = 3_000;
    config.node.snapshot_log_bytes = 12 << 10;
    config.storage.segment_bytes = 32 << 10;
    config.storage.max_segments = 4;
    config.storage.spare_segments = 1;
    config.workload = Workload {
        plain_clients: 4,
        cluster_clients: 1,
        pipeline_max: 4,
        pace: PACE,
        keys: KEYS,
        rest: 25 * MILLI,
        sessions: 0,
        cluster_session_percent: 0,
        scanned_port: None,
        burst_percent: 0,
        session_rest: SESSION_REST,
        read_back_percent: 0,
        together: false,
        expiring_percent: 0,
        lives_max_ms: LIVES_MAX_MS,
        collections_percent: 0,
        streams_percent: 0,
        appends_percent: 0,
        tokens_percent: 0,
        groups_percent: 0,
        scripts_percent: 0,
        read_percent: 20,
        filler: 500,
        ballast: 0,
        impatient_permille: 0,
        eager_percent: 0,
        has_timeouts: false,
        has_workers: false,
        worker_delay: 0,
        uses_keys: true,
    };
    mix.weights.clear();
}
