//! The family `pairs`: nearly all features at once, while a few rare faults happen again and again.
//!
//! Other runs seldom have both a rare fault and a rare feature, and then mostly at different times.
//! Here each seed takes one [`Aim`], whose faults last for most of the run. So one run covers the
//! pairs of those faults with most features.

use flotilla_shard::FEATURE_LEVEL;

use super::sessions::calm;
use crate::clock::{MILLI, Micros};
use crate::config::{Config, Tempo};
use crate::fault::{Fault, FaultMix};
use crate::features::Feature;
use crate::layout::local;
use crate::random::Random;

/// The faults of a run, and the cluster that they need.
#[derive(Debug)]
pub(super) struct Aim {
    /// The number of seeds in a round of all aims. An aim whose pairs are rare needs more.
    share: usize,
    /// The nodes at the start.
    nodes: usize,
    faults: &'static [(Fault, u64)],
    /// The usual time between two faults. Many attempts fail, such as those to damage a busy disk.
    every: Micros,
    /// The time in which faults begin.
    span: Micros,
    prepare: fn(&mut Config),
}

const AIMS: [Aim; 10] = [
    Aim {
        share: 1,
        nodes: 4,
        faults: &[
            (Fault::Halves, 2),
            (Fault::PairOff, 2),
            (Fault::Ring, 2),
            (Fault::Bridge, 1),
            (Fault::OneWay, 1),
            (Fault::Flapping, 1),
            (Fault::PacketLoss, 2),
        ],
        every: 50 * MILLI,
        ..Aim::USUAL
    },
    Aim {
        faults: &[
            (Fault::DiskHang, 1),
            (Fault::NoSpace, 1),
            (Fault::WriteError, 1),
            (Fault::SyncError, 2),
            (Fault::ReadError, 2),
        ],
        every: 60 * MILLI,
        prepare: take_many_snapshots,
        ..Aim::USUAL
    },
    Aim {
        faults: &[
            (Fault::CrashLoop, 2),
            (Fault::CrashInRecovery, 2),
            (Fault::CrashAtMoment, 3),
            (Fault::PowerLoss, 1),
            (Fault::Unmounted, 1),
        ],
        prepare: take_many_snapshots,
        ..Aim::USUAL
    },
    Aim {
        share: 2,
        // With three nodes, most attempts to lose a write would begin a partition.
        nodes: 4,
        faults: &[
            (Fault::Rot, 2),
            (Fault::LostWrite, 2),
            (Fault::MisdirectedWrite, 2),
            (Fault::WipedDisk, 1),
        ],
        every: 10 * MILLI,
        ..Aim::USUAL
    },
    Aim { faults: &[(Fault::OlderDisk, 1)], every: 50 * MILLI, ..Aim::USUAL },
    Aim { faults: &[(Fault::LyingSync, 1)], every: 200 * MILLI, ..Aim::USUAL },
    Aim {
        nodes: 5,
        faults: &[(Fault::Figure8, 1)],
        every: 30 * MILLI,
        span: 1_300 * MILLI,
        prepare: send_single_entries,
        ..Aim::USUAL
    },
    Aim {
        faults: &[(Fault::TornTransfer, 1), (Fault::Vanish, 1)],
        every: 50 * MILLI,
        prepare: take_many_snapshots,
        ..Aim::USUAL
    },
    Aim {
        faults: &[(Fault::Upgrade, 3), (Fault::Downgrade, 2), (Fault::FinishUpgrade, 2)],
        prepare: begin_at_previous_level,
        ..Aim::USUAL
    },
    Aim {
        faults: &[
            (Fault::Join, 4),
            (Fault::Leave, 3),
            (Fault::ChangeSetting, 3),
            (Fault::NewAddress, 2),
            (Fault::Stop, 1),
        ],
        every: 60 * MILLI,
        prepare: let_a_node_join,
        ..Aim::USUAL
    },
];

/// Faults that stop no node and no link for long, so that any aim bears them.
const MILD: [Fault; 11] = [
    Fault::ClientReset,
    Fault::SlowReader,
    Fault::WireFlip,
    Fault::Duplicate,
    Fault::Overtake,
    Fault::SlowNode,
    Fault::SlowDisk,
    Fault::RepeatedWrite,
    Fault::ClockJump,
    Fault::FrozenClock,
    Fault::ClocksAhead,
];
/// The chance that a run has a given one of these, percent.
const MILD_PERCENT: u64 = 20;
/// The usual time between two faults of one such class.
const MILD_EVERY: Micros = 250 * MILLI;
/// Clients have connected and made their first keys when the faults begin.
const FAULTS_FROM: Micros = 350 * MILLI;
/// Clients go on for this long after the last fault has begun.
const LAST_FAULT_LASTS: Micros = 150 * MILLI;

impl Aim {
    const USUAL: Self = Self {
        share: 1,
        nodes: 3,
        faults: &[],
        every: 70 * MILLI,
        span: 700 * MILLI,
        prepare: |_| {},
    };

    /// The aim of the family's seed with this number. Consecutive numbers take the aims in turn.
    fn of(number: u64) -> &'static Self {
        let round = AIMS.iter().flat_map(|aim| std::iter::repeat_n(aim, aim.share));
        let round: Vec<&Self> = round.collect();
        round[number as usize % round.len()]
    }
}

pub(super) fn pairs(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    calm(config, mix, random);
    let aim = Aim::of(config.seed / super::SHORT_CYCLE.len() as u64);
    config.layout = local(aim.nodes, 2, if aim.nodes == 5 { 5 } else { 3 });
    config.tempo = Tempo::PAIRS;
    config.quiet_ending = true;
    // Workers at their usual pace would take most of the CPU time.
    config.workload.worker_rest *= 5;
    config.skew_ms = random.between(1, 50);
    config.split_percent = config.split_percent.min(2);
    config.node.election_timeout_ms = 120;
    config.node.heartbeat_ms = 40;
    config.node.request_timeout_ms = 1_000;
    config.node.snapshot_log_bytes = *random.pick(&[16 << 10, 1 << 20, 1 << 20]);
    config.workload.plain_clients = 2;
    config.workload.rest = 30 * MILLI;
    config.workload.pace = 0;
    config.workload.session_rest = 90 * MILLI;
    config.fault_duration_max = random.between(100, 300) * MILLI;
    config.faults_until = FAULTS_FROM + aim.span + LAST_FAULT_LASTS;
    if config.features.has(Feature::Upgrades) {
        begin_at_previous_level(config);
    }
    (aim.prepare)(config);
    let has_memory = config.features.has(Feature::Memory);
    let mild = MILD.into_iter().filter(|_| random.chance(MILD_PERCENT));
    let mut side: Vec<Fault> = mild.collect();
    side.extend(has_memory.then_some(Fault::MemoryFull));
    // Nodes prove their secret only when they connect.
    side.extend(config.features.has(Feature::Secrets).then_some(Fault::Reset));
    for fault in side {
        let mix = FaultMix {
            from: FAULTS_FROM + random.below(MILD_EVERY),
            every: MILD_EVERY,
            weights: vec![(fault, 1)],
        };
        config.plan.extend(mix.plan(config.faults_until, random));
    }
    (mix.from, mix.every) = (FAULTS_FROM, aim.every);
    mix.add(aim.faults);
}

/// Only at the previous level do all features work before the upgrade.
fn begin_at_previous_level(config: &mut Config) {
    (config.old_percent, config.old_level) = (100, FEATURE_LEVEL - 1);
}

fn take_many_snapshots(config: &mut Config) {
    config.node.snapshot_log_bytes = 4 << 10;
    config.node.snapshot_write_bytes_per_second = 48 << 20;
}

/// Old entries can then reach a majority before those of the new term.
fn send_single_entries(config: &mut Config) {
    config.node.max_append_bytes = 64;
    config.node.snapshot_log_bytes = 1 << 20;
}

fn let_a_node_join(config: &mut Config) {
    config.joiners = 1;
    config.replica_counts = &[3, 5];
}
