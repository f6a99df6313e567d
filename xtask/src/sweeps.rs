//! `cargo xtask sweeps`: runs every command and every setting through all cases of the simulator's
//! sweeps. The tests of `flotilla-sim` run a selection of them.
#![expect(clippy::print_stdout, reason = "the output is the result")]

use std::num::NonZeroUsize;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use flotilla_sim::{Depth, Meter, Sweep};

use crate::sim_many::{OPTIMIZED, build};
use crate::{allocator, cores, cpu, none_failed};

const METER: Meter = Meter {
    cpu_nanos: cpu::nanos_of_thread,
    live_bytes: allocator::live_bytes,
    take_peak_bytes: allocator::take_peak_bytes,
};

/// The options after the verb.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run only the parts whose names contain this text, such as commands/hash or costs
    #[arg(default_value = "")]
    filter: String,
    /// Run the clusters with the most shards, lanes and nodes, and more cases of costs
    #[arg(long)]
    largest: bool,
    /// The number of threads
    #[arg(long, default_value_t = cores())]
    jobs: NonZeroUsize,
}

/// Runs the sweeps in an optimized build.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let mut worker = Command::new(build(OPTIMIZED)?);
    worker.args(["sweeps-worker", "--jobs", &options.jobs.to_string()]);
    worker.args(options.largest.then_some("--largest")).args(["--", &options.filter]);
    ensure!(worker.status().context("can't start the worker")?.success(), "the sweeps have failed");
    Ok(())
}

/// Runs the sweeps in this process, and prints a line for each part.
pub(crate) fn worker(options: &Options) -> anyhow::Result<()> {
    let mut sweeps = if options.largest { Sweep::largest() } else { Sweep::all(Depth::Full) };
    let costs = if options.largest { Sweep::largest_costs } else { Sweep::costs };
    sweeps.extend(costs(METER));
    sweeps.retain(|sweep| sweep.name.contains(&options.filter));
    ensure!(!sweeps.is_empty(), "no part has '{}' in its name", options.filter);
    let next = AtomicUsize::new(0);
    let work = || -> Vec<String> {
        let own = std::iter::from_fn(|| sweeps.get(next.fetch_add(1, Ordering::Relaxed)));
        own.filter_map(|sweep| run_part(sweep).err()).collect()
    };
    let failures: Vec<String> = thread::scope(|scope| {
        let threads: Vec<_> = (0..options.jobs.get()).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|it| it.join().expect("a part catches its panics")).collect()
    });
    none_failed(&failures)
}

fn run_part(sweep: &Sweep) -> Result<(), String> {
    let began = Instant::now();
    let cases = sweep.run().inspect_err(|reason| println!("FAILED {reason}"))?;
    println!("{}: {cases} cases in {:.1?}", sweep.name, began.elapsed());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_requests_stay_within_their_memory_and_time() {
        Sweep::quick_costs(METER).run().unwrap_or_else(|findings| panic!("{findings}"));
    }
}
