//! The families of short runs: few features on a small cluster, for less than a second.
//!
//! A long run with many features spends most of its time on calls that a given bug does not need.
//! Here two to six features share all calls, so that their rare orders arise [Groce et al., 2012].

use super::sessions::calm;
use super::transactions::idle;
use crate::clock::{MILLI, Micros};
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
/// In this share of the runs without faults, the shards are idle between a few bursts. The first
/// reads then meet clocks that have stood still, and keys that have expired without an entry.
const LULL_PERCENT: u64 = 12;
const LULLS: u64 = 5;
/// A basic client of the family `pipelines` sends about this many.
const PIPELINES_PER_CLIENT: u64 = 80;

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
    shorten_queues(config, random);
    config.skew_ms = *random.pick(&[0, 0, 0, config.skew_ms]);
    config.node.snapshot_log_bytes = *random.pick(&[4 << 10, 1 << 20, 1 << 20, 1 << 20]);
    config.node.snapshot_write_bytes_per_second = *random.pick(&[48 << 20, 60_000, 15_000]);
    config.turn_delay = *random.pick(&[60, 300, 1_000]);
    config.detours = if random.chance(40) { detours(nodes, random) } else { Vec::new() };
    config.workload.plain_clients = 0;
    config.split_percent = config.split_percent.min(2);
    config.workload.read_back_percent = *random.pick(&[0, 0, 30, 100]);
    let mut span =
        if has_faults { random.between(250, 600) } else { random.between(100, 300) } * MILLI;
    config.workload.session_rest = span / BURSTS;
    if !has_faults && random.chance(LULL_PERCENT) {
        config.workload.session_rest = random.between(550, 1_100) * MILLI;
        span = LULLS * config.workload.session_rest;
    }
    config.faults_until = config.tempo.clients_from + span;
    if has_faults {
        add_faults(config, mix, span, random);
    }
    // A follower that returns then needs entries that its leader has only on disk.
    if has_faults && nodes > 2 && random.chance(50) {
        config.forcing.tighten_budget();
        config.node.snapshot_log_bytes = 1 << 20;
        mix.add(&[(Fault::Isolate, 2), (Fault::Kill, 2)]);
        // So does a node that repairs its log from its peers.
        if random.chance(50) {
            mix.add(&[(Fault::Rot, 12)]);
        }
    }
}

/// Six sessions send a few kinds of calls in long bursts, while the requests of one node to one
/// shard are often late. So whole calls fit between two steps of another call.
pub(super) fn races(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    calm(config, mix, random);
    let has_faults = random.chance(25);
    // A shard with one replica has all the races between nodes, at a third of the cost.
    let (nodes, replicas) = *random.pick(if has_faults {
        &[(1, 1), (3, 3), (3, 3)][..]
    } else {
        &[(1, 1), (2, 1), (2, 1), (3, 1), (3, 3), (3, 3)]
    });
    let shards = random.between(if replicas == 1 { 2 } else { 1 }, 3);
    config.layout = local(nodes, shards as usize, replicas);
    config.detours = detours(nodes, random);
    config.tempo = Tempo::SHORT;
    config.forcing = Forcing::draw(random).with_late_requests(random);
    shorten_queues(config, random);
    (config.skew_ms, config.split_percent) = (0, 0);
    config.node.snapshot_log_bytes = 1 << 20;
    config.node.heartbeat_ms = 40;
    config.turn_delay = *random.pick(&[60, 60, 300]);
    let span = random.between(200, 330) * MILLI;
    let workload = &mut config.workload;
    (workload.plain_clients, workload.sessions, workload.burst_percent) = (0, 6, 85);
    workload.read_back_percent = *random.pick(&[0, 30, 100]);
    workload.session_rest = span / 4;
    config.faults_until = config.tempo.clients_from + span;
    if has_faults {
        add_faults(config, mix, span, random);
    }
}

/// Basic clients pipeline appends and reads over several shards, and give up late requests. In some
/// runs a node hangs or is cut off for longer than a write that was given up may be on its way.
pub(super) fn pipelines(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    calm(config, mix, random);
    let has_outage = random.chance(40);
    let (nodes, replicas) = *random.pick(if has_outage {
        &[(3, 1), (3, 3), (3, 3), (4, 3)][..]
    } else {
        &[(1, 1), (2, 1), (3, 1), (3, 3), (3, 3)]
    });
    let shards = random.between(if has_outage { 1 } else { 2 }, 3);
    config.layout = local(nodes, shards as usize, replicas);
    config.detours = detours(nodes, random);
    config.tempo = Tempo::SHORT;
    config.forcing = Forcing::default().with_late_requests(random);
    config.node.snapshot_log_bytes = 1 << 20;
    let span = if has_outage { 2_500 } else { 500 } * MILLI;
    config.faults_until = config.tempo.clients_from + span;
    let workload = &mut config.workload;
    (workload.plain_clients, workload.cluster_clients) = (6, random.position(2));
    (workload.rest, workload.pace) = (span / PIPELINES_PER_CLIENT, 0);
    (workload.tokens_percent, workload.appends_percent) = (75, 80);
    (workload.read_percent, workload.filler) = (45, 0);
    workload.session_rest = span / BURSTS;
    workload.has_timeouts = true;
    if has_outage {
        config.node.request_timeout_ms = *random.pick(&[1_000, 3_000]);
        config.fault_duration_max = span;
        (mix.from, mix.every) = (config.tempo.clients_from + random.below(span / 10), span / 2);
        mix.add(&[(Fault::LongPause, 6), (Fault::Isolate, 2), (Fault::IsolateLeader, 1)]);
        mix.add(&[(Fault::OneWay, 1), (Fault::Clog, 2), (Fault::DiskStall, 2), (Fault::Kill, 1)]);
    } else if random.chance(25) {
        add_faults(config, mix, span, random);
    }
}

/// The cluster of the family `idle`, with a quick start.
pub(super) fn staged(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    idle(config, mix, random);
    config.tempo = Tempo::SHORT;
}

/// In some runs, a few commands that wait for a lock fill their node's request queue.
fn shorten_queues(config: &mut Config, random: &mut Random) {
    if random.chance(20) {
        config.node.max_pending_commands = *random.pick(&[2, 4]);
    }
}

/// Makes a third of the directions between nodes so slow that a client's next call arrives before
/// the news of its last one.
fn detours(nodes: usize, random: &mut Random) -> Vec<((usize, usize), Micros)> {
    let all = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    let slow: Vec<_> = all.filter(|(from, to)| from != to && random.chance(33)).collect();
    slow.into_iter().map(|link| (link, random.between(MILLI, 3 * MILLI))).collect()
}

/// Adds a few faults of two classes within `span`.
fn add_faults(config: &mut Config, mix: &mut FaultMix, span: Micros, random: &mut Random) {
    let nodes = config.layout.nodes.len();
    config.node.election_timeout_ms = 120;
    config.node.heartbeat_ms = 40;
    config.node.request_timeout_ms = 1_000;
    config.fault_duration_max = if nodes == 1 { 20 } else { random.between(30, 300) } * MILLI;
    mix.every = span / random.between(2, 6);
    mix.from = config.tempo.clients_from + random.below(mix.every);
    let faults: &[Fault] = if nodes == 1 { &RESTARTS } else { &FAULTS };
    mix.add(&[(*random.pick(faults), 2), (*random.pick(faults), 2), (Fault::Reset, 1)]);
}
