//! The family `short`: few features on a small cluster, for less than a second.
//!
//! A long run with many features spends most of its time on calls that a given bug does not need.
//! Here two to six features share all calls, so that their rare orders arise [Groce et al., 2012].

use super::sessions::calm;
use crate::clock::MILLI;
use crate::config::{Config, Tempo};
use crate::fault::{Fault, FaultMix};
use crate::layout::local;
use crate::random::Random;

/// Faults that take effect at once, and from which a cluster recovers within an election.
const FAULTS: [Fault; 12] = [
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
/// The sessions send about this many bursts of calls.
const BURSTS: u64 = 14;

pub(super) fn short(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    calm(config, mix, random);
    let has_faults = random.chance(50);
    let nodes = *random.pick(if has_faults { &[3, 3, 3, 4] } else { &[1, 1, 3, 3] });
    config.layout = local(nodes, *random.pick(&[1, 2, 2, 3]), nodes.min(3));
    config.tempo = Tempo::SHORT;
    config.node.snapshot_log_bytes = *random.pick(&[4 << 10, 1 << 20, 1 << 20]);
    config.turn_delay = *random.pick(&[60, 60, 1_000]);
    config.workload.plain_clients = 0;
    config.workload.read_back_percent = *random.pick(&[0, 30, 100]);
    let span = if has_faults { random.between(300, 800) } else { random.between(100, 400) } * MILLI;
    config.workload.session_rest = span / BURSTS;
    config.faults_until = config.tempo.clients_from + span;
    if has_faults {
        config.node.election_timeout_ms = 120;
        config.node.heartbeat_ms = 40;
        config.node.request_timeout_ms = 1_000;
        config.fault_duration_max = random.between(60, 300) * MILLI;
        mix.every = span / random.between(1, 5);
        mix.from = config.tempo.clients_from + random.below(mix.every);
        mix.add(&[(*random.pick(&FAULTS), 2), (*random.pick(&FAULTS), 1)]);
    }
}
