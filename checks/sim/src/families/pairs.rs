//! The family `pairs`: nearly all features at once, under one fault after the other.
//!
//! Other runs seldom have both a rare fault and a rare feature, and then mostly at different times.
//! Here the seeds take turns at the [`AIMS`], which together with the [`MILD`] faults have every
//! fault. So one run covers the pairs of several faults with most features.

use super::sessions::calm;
use super::{PAIRS_EVERY, config_of};
use crate::clock::{MILLI, Micros};
use crate::config::{Config, Tempo};
use crate::family::PAIRS;
use crate::fault::{Fault, FaultMix, Planned};
use crate::features::{Feature, Features};
use crate::layout::local;
use crate::pairs::Pair;
use crate::random::Random;

/// The faults of a run, and the cluster that they need.
#[derive(Debug)]
struct Aim {
    /// The nodes at the start.
    nodes: usize,
    /// Each fault gets an equal part of the span, with so many attempts. Many attempts fail, such
    /// as those to damage a busy disk.
    faults: &'static [(Fault, u64)],
    /// Whether the faults need their order. Otherwise each is the first in some runs, since an
    /// earlier fault often prevents the later ones.
    is_ordered: bool,
    /// The start of the first fault, and the time for all.
    from: Micros,
    span: Micros,
    prepare: fn(&mut Config),
}

/// Clients have connected, and have made their users and functions, by this time.
const USUAL: Aim = Aim {
    nodes: 3,
    faults: &[],
    is_ordered: false,
    from: 400 * MILLI,
    span: 2_000 * MILLI,
    prepare: |_| {},
};

const AIMS: [Aim; 8] = [
    Aim {
        faults: &[
            (Fault::CrashAtMoment, 4),
            (Fault::Crash, 1),
            (Fault::CrashWriter, 4),
            (Fault::CrashLoop, 1),
            (Fault::CrashLeader, 2),
            (Fault::Kill, 1),
            (Fault::CrashInRecovery, 1),
            (Fault::PowerLoss, 1),
        ],
        prepare: take_many_snapshots,
        ..USUAL
    },
    Aim {
        // A ring of three nodes cuts nothing.
        nodes: 4,
        faults: &[
            (Fault::Ring, 1),
            (Fault::Bridge, 1),
            (Fault::IsolateLeader, 2),
            (Fault::OneWay, 2),
            (Fault::PairOff, 2),
            (Fault::Isolate, 1),
            (Fault::Halves, 2),
            (Fault::Flapping, 1),
        ],
        ..USUAL
    },
    Aim {
        faults: &[
            (Fault::SyncError, 2),
            (Fault::NoSpace, 1),
            (Fault::WriteError, 1),
            (Fault::ReadError, 2),
            (Fault::DiskStall, 1),
            (Fault::LongPause, 1),
            (Fault::DiskHang, 1),
            (Fault::Unmounted, 2),
        ],
        span: 2_400 * MILLI,
        prepare: take_many_snapshots,
        ..USUAL
    },
    Aim {
        // With three nodes, most attempts to lose a write would begin a partition.
        nodes: 4,
        faults: &[
            (Fault::MisdirectedWrite, 40),
            (Fault::LostWrite, 40),
            (Fault::WipedDisk, 40),
            (Fault::Rot, 40),
        ],
        ..USUAL
    },
    Aim {
        faults: &[(Fault::OlderDisk, 12), (Fault::LyingSync, 12)],
        span: 2_200 * MILLI,
        // Peers must learn of the writes before the disk loses them.
        prepare: |config| config.fault_duration_max = 400 * MILLI,
        ..USUAL
    },
    Aim { nodes: 5, faults: &[(Fault::Figure8, 50)], prepare: send_single_entries, ..USUAL },
    Aim {
        faults: &[
            (Fault::TornTransfer, 8),
            (Fault::TornTransfer, 8),
            (Fault::Vanish, 4),
            (Fault::Migration, 4),
            (Fault::Downgrade, 1),
            (Fault::Upgrade, 3),
            (Fault::FinishUpgrade, 2),
        ],
        is_ordered: true,
        span: 2_400 * MILLI,
        prepare: |config| {
            begin_at_previous_level(config);
            send_snapshots_slowly(config);
        },
        ..USUAL
    },
    Aim {
        // A stop suspends all later faults.
        faults: &[
            (Fault::Join, 1),
            (Fault::ChangeSetting, 2),
            (Fault::Leave, 4),
            (Fault::NewAddress, 1),
            (Fault::Stop, 20),
        ],
        from: 500 * MILLI,
        span: 2_400 * MILLI,
        prepare: |config| config.joiners = 1,
        ..USUAL
    },
];

/// Faults that stop no node and no link for long, so that any aim bears them.
const MILD: [Fault; 15] = [
    Fault::Pause,
    Fault::SlowNode,
    Fault::ClientReset,
    Fault::SlowReader,
    Fault::Clog,
    Fault::SlowLink,
    Fault::PacketLoss,
    Fault::WireFlip,
    Fault::Duplicate,
    Fault::Overtake,
    Fault::SlowDisk,
    Fault::RepeatedWrite,
    Fault::ClockJump,
    Fault::FrozenClock,
    Fault::ClocksAhead,
];
/// The chance that a run has a given one of these, percent, and the number of its attempts.
const MILD_PERCENT: u64 = 22;
const MILD_ATTEMPTS: u64 = 3;
/// The features `memory` and `secrets` act only after a fault, so those faults come this often.
const FREQUENT_ATTEMPTS: u64 = 12;
/// With the feature `memory`, the chance that an attempt finds its node's memory full, percent.
const FULL_MEMORY_PERCENT: u64 = 20;
/// The seeds of the family in which [`seed_aimed_at`] looks.
const SEARCHED_SEEDS: usize = 2_000;
/// Clients go on for this long after the span of the faults.
const RECOVERY: Micros = 350 * MILLI;

/// Returns all features but three, whose combinations each aim gets in turn. Flushes keep other
/// clients away, and a run with upgrades or full memory has weaker checks.
pub(super) fn features_of(seed: u64) -> Features {
    let round = number_of(seed) / AIMS.len();
    let mut features = Feature::ALL.into_iter().fold(Features::NONE, Features::with);
    for (bit, feature) in [Feature::Flushes, Feature::Upgrades, Feature::Memory].iter().enumerate()
    {
        if round & 1 << bit == 0 {
            features = features.without(*feature);
        }
    }
    features
}

pub(super) fn pairs(config: &mut Config, mix: &mut FaultMix, random: &mut Random) {
    calm(config, mix, random);
    let aim = &AIMS[number_of(config.seed) % AIMS.len()];
    config.layout = local(aim.nodes, 2, if aim.nodes == 5 { 5 } else { 3 });
    config.tempo = Tempo::PAIRS;
    config.skew_ms = random.between(1, 50);
    config.split_percent = config.split_percent.min(2);
    config.node.election_timeout_ms = 120;
    config.node.heartbeat_ms = 40;
    config.node.request_timeout_ms = 1_000;
    config.node.snapshot_log_bytes = 1 << 20;
    config.node.max_client_pipeline = 3;
    config.fault_duration_max = random.between(60, 160) * MILLI;
    config.faults_until = aim.from + aim.span + RECOVERY;
    let workload = &mut config.workload;
    (workload.plain_clients, workload.keys, workload.together) = (3, 2, true);
    (workload.rest, workload.pace, workload.pipeline_max) = (40 * MILLI, 0, 2);
    (workload.read_percent, workload.appends_percent) = (65, 25);
    workload.session_rest = 80 * MILLI;
    // A lease may serve these reads of keys that have just changed.
    workload.read_back_percent = 30;
    // Workers at their usual pace would take most of the CPU time.
    workload.worker_delay = 120 * MILLI;
    if config.features.has(Feature::Upgrades) {
        begin_at_previous_level(config);
    }
    (aim.prepare)(config);
    plan_faults(config, aim, random);
}

/// The first seed from `first` on in which a pair has a good chance to meet; `None` if no aim has
/// the pair's fault.
pub fn seed_aimed_at(pair: Pair, first: u64) -> Option<u64> {
    let seeds = (first.next_multiple_of(PAIRS_EVERY)..).step_by(PAIRS_EVERY as usize);
    seeds.take(SEARCHED_SEEDS).find(|seed| {
        let config = config_of(*seed);
        config.family == PAIRS && pair.is_planned_in(&config)
    })
}

/// Counts the family's seeds.
fn number_of(seed: u64) -> usize {
    (seed / PAIRS_EVERY) as usize
}

fn plan_faults(config: &mut Config, aim: &Aim, random: &mut Random) {
    let mut faults = aim.faults.to_vec();
    if !aim.is_ordered {
        faults.rotate_left(random.position(aim.faults.len()));
    }
    let part = aim.span / faults.len() as u64;
    for (number, (fault, attempts)) in (0..).zip(faults) {
        for attempt in spread(fault, attempts, aim.from + number * part, part, random) {
            if config.features.has(Feature::Memory) && random.chance(FULL_MEMORY_PERCENT) {
                // The same word draws the same node.
                let at = attempt.at - MILLI;
                config.plan.push(Planned { at, fault: Fault::MemoryFull, ..attempt });
            }
            config.plan.push(attempt);
        }
    }
    for fault in MILD {
        if random.chance(MILD_PERCENT) {
            config.plan.extend(spread(fault, MILD_ATTEMPTS, aim.from, aim.span, random));
        }
    }
    for (feature, fault) in [(Feature::Memory, Fault::MemoryFull), (Feature::Secrets, Fault::Reset)]
    {
        if config.features.has(feature) {
            config.plan.extend(spread(fault, FREQUENT_ATTEMPTS, aim.from, aim.span, random));
        }
    }
}

/// Plans attempts of a fault, each in the first half of its own part of a span.
fn spread(
    fault: Fault,
    attempts: u64,
    from: Micros,
    span: Micros,
    random: &mut Random,
) -> Vec<Planned> {
    let part = span / attempts;
    let plan = |number| {
        let at = from + number * part + random.below(part / 2);
        Planned { at, fault, word: random.word() }
    };
    (0..attempts).map(plan).collect()
}

fn begin_at_previous_level(config: &mut Config) {
    config.old_percent = 100;
}

fn take_many_snapshots(config: &mut Config) {
    config.node.snapshot_log_bytes = 12 << 10;
    config.node.snapshot_write_bytes_per_second = 48 << 20;
}

/// A transfer then has many chunks, and time for faults between them.
fn send_snapshots_slowly(config: &mut Config) {
    take_many_snapshots(config);
    config.node.snapshot_log_bytes = 4 << 10;
    config.node.snapshot_bytes_per_second = 48 << 10;
    config.workload.filler = 300;
    config.workload.ballast = 20;
}

/// Old entries can then reach a majority before those of the new term.
fn send_single_entries(config: &mut Config) {
    config.node.max_append_bytes = 64;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_that_can_meet_is_planned_in_some_seed() {
        let configs: Vec<Config> = (0..200).map(|it| config_of(it * PAIRS_EVERY)).collect();
        let aimed = || configs.iter().filter(|config| config.family == PAIRS);
        for pair in Pair::all().filter(|pair| pair.obstacle().is_none()) {
            assert!(aimed().any(|config| pair.is_planned_in(config)), "{pair}");
        }
    }

    #[test]
    fn aimed_seed_has_the_feature_and_the_fault() {
        let pair = Pair::all().find(|it| it.to_string() == "memory + Stop").expect("it is a pair");
        let seed = seed_aimed_at(pair, 10_000).expect("an aim has stops");
        let config = config_of(seed);
        assert!(seed >= 10_000 && config.features.has(Feature::Memory));
        assert!(config.plan.iter().any(|planned| planned.fault == Fault::Stop));
        assert!(seed_aimed_at(pair, seed + 1) > Some(seed));
    }
}
