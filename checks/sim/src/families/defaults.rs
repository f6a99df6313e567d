//! The configuration that every family starts from.

use crate::clock::{MILLI, Micros, SECOND};
use crate::config::{Config, Driver, Ending, Tempo, Workload};
use crate::fault::{Fault, FaultMix};
use crate::features::Features;
use crate::forcing::Forcing;
use crate::layout::layout;
use crate::random::Random;

/// A busy run has 50 operations per second; clients aim higher, since a run has idle phases.
pub(super) const PACE: u64 = 60;
/// A node that has little to do takes its turn within this time.
const TURN_DELAY: Micros = 60;
/// The sessions' usual pause, outside the families of the mixed workload.
pub(super) const SESSION_REST: Micros = 250 * MILLI;
/// The default number of keys of each kind in use at a time.
pub(super) const KEYS: usize = 3;
/// The longest time to live of a key, milliseconds.
pub(super) const LIVES_MAX_MS: u64 = 1_500;

/// Draws a cluster, a workload, and a few common faults.
pub(super) fn usual(random: &mut Random) -> (Config, FaultMix) {
    let nodes = *random.pick(&[3, 3, 3, 3, 3, 5]);
    let election_timeout_ms = random.between(150, 400);
    let mut node = flotilla_node::Options {
        election_timeout_ms,
        heartbeat_ms: election_timeout_ms / 4,
        request_timeout_ms: random.between(500, 3_000),
        idle_entry_ms: 1_000,
        max_unread_bytes: 64 << 10,
        snapshot_log_bytes: if random.chance(40) { random.between(16, 128) << 10 } else { 1 << 20 },
        // Small parts, so that a snapshot of few keys can reuse some.
        snapshot_part_bytes: 200,
        ..flotilla_node::Options::default()
    };
    let mut forked = random.fork();
    // At full speed, these small tables would be written before any key changes.
    node.snapshot_write_bytes_per_second = *forked.pick(&[48 << 20, 300_000, 60_000, 15_000]);
    let usual = node.max_write_bytes;
    node.max_write_bytes = *forked.pick(&[usual, usual, usual, 300]);
    let storage = flotilla_storage::Options {
        segment_bytes: random.between(64, 256) << 10,
        first_segment_bytes: None,
        spare_segments: random.between(1, 2) as usize,
        max_segments: random.between(4, 8) as usize,
        relocation_frame_bytes: 8 << 10,
        relocation_load_bytes: 32 << 10,
    };
    let config = Config {
        family: "",
        seed: 0,
        features: Features::NONE,
        layout: layout(nodes, random),
        node,
        storage,
        padding: 64,
        driver: *random.pick(&Driver::ALL),
        latency: random.between(100, 1_500),
        detours: Vec::new(),
        disk_latency: random.between(50, 1_500),
        turn_delay: TURN_DELAY,
        skew_ms: random.between(0, 50),
        drift_ppm: 200,
        delays_leaders: false,
        split_percent: *random.pick(&[0, 2, 15]),
        last_boot_delay: 0,
        old_percent: 0,
        joiners: 0,
        scenario: None,
        replica_counts: &[3],
        tempo: Tempo::LONG,
        forcing: Forcing::default(),
        workload: workload(random),
        plan: Vec::new(),
        victim: None,
        fault_duration_max: random.between(300, 1_800) * MILLI,
        faults_until: random.between(5, 11) * SECOND,
        ending: if random.chance(50) { Ending::Quorum(random.word()) } else { Ending::Whole },
        quiet_ending: false,
        mutant: None,
    };
    let mix = FaultMix {
        from: random.between(300, 1_500) * MILLI,
        every: random.between(250, 900) * MILLI,
        weights: vec![
            (Fault::Crash, 1),
            (Fault::CrashWriter, 3),
            (Fault::CrashInRecovery, 1),
            (Fault::Reset, 1),
            (Fault::ClientReset, 1),
        ],
    };
    (config, mix)
}

fn workload(random: &mut Random) -> Workload {
    Workload {
        plain_clients: random.between(3, 6) as usize,
        cluster_clients: random.between(0, 2) as usize,
        pipeline_max: random.between(2, 8),
        rest: random.between(30, 80) * MILLI,
        sessions: 4,
        cluster_session_percent: 0,
        scanned_port: None,
        burst_percent: 45,
        session_rest: SESSION_REST,
        read_back_percent: 0,
        together: false,
        pace: PACE,
        keys: KEYS,
        expiring_percent: *random.pick(&[0, 8, 20]),
        lives_max_ms: LIVES_MAX_MS,
        collections_percent: 0,
        streams_percent: 0,
        appends_percent: 0,
        tokens_percent: 0,
        groups_percent: 0,
        scripts_percent: 0,
        read_percent: *random.pick(&[20, 40, 70]),
        filler: *random.pick(&[0, 0, 400]),
        ballast: 0,
        impatient_permille: *random.pick(&[0, 25, 60]),
        eager_percent: *random.pick(&[0, 0, 20]),
        has_timeouts: false,
        has_workers: false,
        worker_delay: 0,
        uses_keys: true,
    }
}
