//! Groups of cores alone: what no node asks of its cores yet, or seldom. Members come and go, the
//! leadership is handed over, leases are set, entries leave memory and are loaded again, payloads
//! rot, all but one are lost; and each core is looked at within its steps.
//!
//! The world is the one that the consensus crate's own random test runs; a seed here stands for
//! several of its seeds, and every other run of whole nodes has one of them beside it.

#[path = "../../raft/tests/cluster/mod.rs"]
mod cluster;

use std::panic::{AssertUnwindSafe, catch_unwind};

use cluster::runs;

use crate::clock::Micros;
use crate::counters::Counters;
use crate::family::HURT_GROUPS;
use crate::features::Features;
use crate::run::{Failure, Report, panic_text};
use crate::trace::mixed;

/// A seed stands for so many groups, which take about as long as a run of whole nodes.
const GROUPS: u64 = 12;
/// Of so many runs of whole nodes one has a group beside it, which takes a tenth of its time.
const BESIDE: u64 = 2;

/// Runs the groups of a seed of one of these families.
pub(crate) fn run(family: &'static str, seed: u64) -> Result<Report, Failure> {
    let (mut counters, mut digest, mut micros) = (Counters::default(), 0, 0);
    // The seeds of a family have much in common, and the kind of a group follows from its number.
    let first = mixed(seed);
    for number in first..first.saturating_add(GROUPS) {
        let group = if family == HURT_GROUPS { runs::hurt(number) } else { number };
        let run = run_group(group, &mut counters, &mut digest);
        micros += run.map_err(|reason| Failure {
            seed,
            family,
            features: Features::NONE,
            micros,
            reason,
        })?;
    }
    Ok(Report { seed, family, digest, counters })
}

/// Runs the group that a run of whole nodes has beside it, if it has one.
pub(crate) fn run_beside(report: &mut Report) -> Result<(), String> {
    if !report.seed.is_multiple_of(BESIDE) || report.family == "speed" {
        return Ok(());
    }
    run_group(mixed(report.seed), &mut report.counters, &mut report.digest).map(|_| ())
}

/// Runs one group; gives its time.
fn run_group(group: u64, counters: &mut Counters, digest: &mut u64) -> Result<Micros, String> {
    let world = catch_unwind(AssertUnwindSafe(|| runs::run(group)));
    let world = world.map_err(|panic| {
        let text = panic_text(panic.as_ref());
        format!("{text} (RAFT_SEED={group} cargo test -p flotilla-raft --test random)")
    })?;
    let judge = &world.cluster.judge;
    *digest = mixed(*digest ^ judge.committed.len() as u64 ^ world.cluster.now.0 << 20);
    counters.groups += 1;
    counters.group_entries += judge.committed.len() as u64;
    counters.group_reads += judge.reads_served as u64;
    counters.group_changes += judge.changes_done as u64;
    counters.group_transfers += judge.transfers_done as u64;
    counters.group_repairs += judge.repaired as u64;
    counters.group_states_lost += judge.states_lost as u64;
    Ok(world.cluster.now.0)
}
