//! The pairs of features and faults in a batch of seeds.

use std::path::Path;
use std::sync::Mutex;

use flotilla_sim::{LONG_EVERY, PairCounts, missing_pairs, seed_aimed_at};

use super::{Options, Sum, work};

/// The most runs that a batch spends on its missing pairs.
const AIMED_RUNS_MAX: usize = 200;
/// The number of pairs that are listed without `--pairs`.
const RAREST_PAIRS: usize = 20;

/// Runs further seeds that aim at the missing pairs in turn, until all have met or a run fails.
///
/// Most changes give all seeds another course, so no fixed seeds could keep every rare pair.
pub(super) fn pursue(program: &Path, options: &Options, mut sum: Sum) -> anyhow::Result<Sum> {
    for turn in 0..AIMED_RUNS_MAX {
        let missing = missing_pairs(&sum.pairs, &sum.counters, sum.seeds);
        if missing.is_empty() || !sum.failures.is_empty() {
            break;
        }
        let pair = missing[turn % missing.len()];
        let next = sum.digests.last_key_value().map_or(0, |(last, _)| last + 1);
        let Some(seed) = seed_aimed_at(pair, next) else { continue };
        eprintln!("seed {seed} aims at {pair}");
        let seeds = Some(seed..seed + 1);
        let one = Options { seeds, minutes: None, shorts: LONG_EVERY, ..options.clone() };
        let shared = Mutex::new(sum);
        work(program, &one, seed, &shared)?;
        sum = shared.into_inner().expect("no thread panics with the lock");
    }
    Ok(sum)
}

/// Prints the rarest pairs, or all of them.
pub(super) fn report(counts: &PairCounts, lists_all: bool) {
    let counts = counts.rarest_first().into_iter();
    let (apart, others): (Vec<_>, Vec<_>) = counts.partition(|it| it.0.obstacle().is_some());
    let met = others.iter().filter(|(_, runs)| *runs > 0).count();
    println!("pairs: {met} of {} have met, and {} more can't", others.len(), apart.len());
    println!("runs in which pairs met, the rarest first:");
    for (pair, runs) in others.iter().take(if lists_all { usize::MAX } else { RAREST_PAIRS }) {
        println!("{pair:>34} {runs:>6}");
    }
    for (pair, runs) in apart.iter().filter(|_| lists_all) {
        println!("{pair:>34} {runs:>6}   can't meet: {}", pair.obstacle().unwrap_or_default());
    }
}
