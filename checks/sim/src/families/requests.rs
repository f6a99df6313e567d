//! Families that test forwarded requests, and the links that carry them.

use crate::clock::MILLI;
use crate::config::Config;
use crate::fault::{Fault, FaultMix};
use crate::layout::local;
use crate::random::Random;

/// Links corrupt, duplicate and reorder messages, which TCP should prevent.
pub(super) fn wires(_: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    mix.every = random.between(30, 200) * MILLI;
    mix.add(&[
        (Fault::WireFlip, 8),
        (Fault::Duplicate, 8),
        (Fault::Overtake, 8),
        (Fault::PacketLoss, 2),
        (Fault::CrashLeader, 1),
        (Fault::IsolateLeader, 1),
    ]);
}

/// Nodes forward long pipelines to shards of which they have no replica, while leaders fail, forget
/// and refuse the requests.
pub(super) fn request_queues(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    let (nodes, shards) = (*random.pick(&[4, 5]), random.between(1, 3) as usize);
    config.layout = local(nodes, shards, 3);
    // Many requests are forwarded before the first one is durable.
    config.latency = *random.pick(&[100, 500, 2_000]);
    config.disk_latency = *random.pick(&[500, 3_000, 12_000]);
    config.node.request_timeout_ms = random.between(250, 900);
    config.workload.plain_clients = random.between(4, 7) as usize;
    config.workload.pipeline_max = 8;
    config.workload.eager_percent = random.between(30, 80);
    config.workload.rest = random.between(40, 90) * MILLI;
    config.workload.read_percent = *random.pick(&[20, 40]);
    config.workload.expiring_percent = *random.pick(&[0, 20, 30]);
    mix.every = random.between(100, 500) * MILLI;
    config.fault_duration_max = random.between(100, 900) * MILLI;
    mix.add(&[
        (Fault::CrashLeader, 6),
        (Fault::IsolateLeader, 4),
        (Fault::Reset, 8),
        (Fault::LongPause, 4),
        (Fault::Pause, 2),
        (Fault::Clog, 2),
        (Fault::SlowLink, 2),
        (Fault::PairOff, 2),
        (Fault::NoSpace, 3),
        (Fault::DiskStall, 2),
    ]);
}

/// A message with a connection's requests is overtaken by the next one, which has later requests.
pub(super) fn crowded_wires(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    wires(config, mix, random);
    crowd(config, random);
    mix.add(&[(Fault::Overtake, 16)]);
}

/// Reads that wait for an expiry or a leader are pipelined with reads that do not wait.
pub(super) fn crowded_request_queues(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    request_queues(config, mix, random);
    crowd(config, random);
    config.workload.expiring_percent = 30;
    config.workload.lives_max_ms = random.between(100, 400);
}

/// Clients send eagerly to a few shared keys, so that one connection's requests for one key travel
/// in several messages.
fn crowd(config: &mut Config, random: &mut Random) {
    config.workload.keys = *random.pick(&[1, 1, 2]);
    config.workload.eager_percent = random.between(40, 90);
    config.workload.pipeline_max = random.between(2, 8);
    config.workload.read_percent = *random.pick(&[20, 40]);
    config.workload.rest = random.between(20, 60) * MILLI;
}
