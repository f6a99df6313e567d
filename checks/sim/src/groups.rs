//! Consensus groups without nodes, for behaviour that nodes seldom exercise: membership changes,
//! leadership transfers, leases, entries that are evicted and reloaded, and payloads that are lost
//! on all replicas but one. Each core is also checked within its steps.
//!
//! The harness is the random test of `flotilla-raft`. A seed here stands for several of its seeds,
//! and every second run of whole nodes also runs one group.

#[path = "../../../libraries/raft/tests/cluster/mod.rs"]
mod cluster;

use std::panic::{AssertUnwindSafe, catch_unwind};

use cluster::runs;

use crate::clock::Micros;
use crate::counters::Counters;
use crate::family::{HURT_GROUPS, PARTS};
use crate::features::Features;
use crate::run::{Failure, Report, panic_text};
use crate::trace::mixed;

/// The groups per seed, which take about as long as a run of whole nodes.
const GROUPS: u64 = 12;
/// One in this many runs of whole nodes also runs a group, which adds a tenth to its time.
const BESIDE: u64 = 2;

/// Runs the groups of a seed of one of these families.
pub(crate) fn run(family: &'static str, seed: u64) -> Result<Report, Failure> {
    let groups = if family == PARTS { GROUPS / 4 } else { GROUPS };
    let (mut counters, mut digest, mut micros) = (Counters::default(), 0, 0);
    // A family's seeds are regular, and a group's kind follows from its number: so hash the seed.
    let first = mixed(seed);
    for number in first..first.saturating_add(groups) {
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
    Ok(Report::new(seed, family, digest, counters))
}

/// Runs the extra group of a run of whole nodes, if it has one.
pub(crate) fn run_beside(report: &mut Report) -> Result<(), String> {
    if !report.seed.is_multiple_of(BESIDE) || report.family == "speed" {
        return Ok(());
    }
    run_group(mixed(report.seed), &mut report.counters, &mut report.digest).map(|_| ())
}

/// Runs one group. Returns its simulated time.
fn run_group(group: u64, counters: &mut Counters, digest: &mut u64) -> Result<Micros, String> {
    let world = catch_unwind(AssertUnwindSafe(|| runs::run(group)));
    let world = world.map_err(|panic| {
        let text = panic_text(panic.as_ref());
        let test = "cargo test -p flotilla-raft --test random -- --include-ignored";
        format!("{text} (RAFT_SEED={group} {test})")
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
