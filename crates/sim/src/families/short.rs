//! The family `short`: few features on a small cluster, for less than a second.
//!
//! A long run with many features spends most of its time on calls that a given bug does not need.
//! Here two to six features share all calls, so that their rare orders arise [Groce et al., 2012].

use super::sessions::calm;
use crate::clock::MILLI;
use crate::config::{Config, Tempo};
use crate::fault::{Fault, FaultMix};
use crate::forcing::Forcing;
use crate::layout::local;
use crate::random::Random;

/// Faults that take effect at once, and from which a cluster recovers within an election.
const FAULTS: [Fault; 18] = [
    Fault::PowerLoss,
    Fault::CrashAtMoment,
    Fault::ClientReset,
    Fault::Bridge,
    Fault::OneWay,
    Fault::Flapping,
    Fault::Crash,
    Fault::CrashLeader,
    Fault::CrashWriter,
    Fault::Kill,
    Fault::Isolate,
    Fault::IsolateLeader,
    Fault::Reset,
    Fault::Clog,
    Fault::SlowLink,
    Fault::Pause,
    Fault::LongPause,
    Fault::DiskStall,
];
/// The faults of a single node.
const RESTARTS: [Fault; 3] = [Fault::Kill, Fault::Crash, Fault::CrashWriter];

/// The sessions send about this many bursts of calls.
const BURSTS: u64 = 14;

pub(super) fn short(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    calm(config, mix, random);
    let has_faults = random.chance(40);
    // One node has all the concurrency between shards, at a third of the cost.
    let nodes = *random.pick(if has_faults {
        &[1, 1, 1, 2, 3, 3, 3, 3, 4]
    } else {
        &[1, 1, 1, 1, 1, 1, 2, 2, 3]
    });
    config.layout = local(nodes, *random.pick(&[1, 2, 2, 2, 3, 3]), nodes.min(3));
    config.tempo = Tempo::SHORT;
    config.forcing = Forcing::draw(random);
    config.skew_ms = *random.pick(&[0, 0, 0, config.skew_ms]);
    config.node.snapshot_log_bytes = *random.pick(&[4 << 10, 1 << 20, 1 << 20, 1 << 20]);
    config.node.snapshot_write_bytes_per_second = *random.pick(&[48 << 20, 60_000, 15_000]);
    config.turn_delay = *random.pick(&[60, 300, 1_000]);
    config.workload.plain_clients = 0;
    config.split_percent = config.split_percent.min(2);
    config.workload.read_back_percent = *random.pick(&[0, 0, 30, 100]);
    let span = if has_faults { random.between(250, 600) } else { random.between(100, 300) } * MILLI;
    config.workload.session_rest = span / BURSTS;
    config.faults_until = config.tempo.clients_from + span;
    if has_faults {
        config.node.election_timeout_ms = 120;
        config.node.heartbeat_ms = 40;
        config.node.request_timeout_ms = 1_000;
        config.fault_duration_max = if nodes == 1 { 20 } else { random.between(30, 300) } * MILLI;
        mix.every = span / random.between(2, 6);
        mix.from = config.tempo.clients_from + random.below(mix.every);
        let faults: &[Fault] = if nodes == 1 { &RESTARTS } else { &FAULTS };
        mix.add(&[(*random.pick(faults), 2), (*random.pick(faults), 2), (Fault::Reset, 1)]);
    }
}
