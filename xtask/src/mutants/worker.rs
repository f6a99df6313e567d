//! A worker process with one active mutant, which runs seeds until one fails.

use std::path::PathBuf;

use flotilla_sim::{Random, Script, config_of, family, run};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::cpu;

/// A run that uses more CPU time may be endless. A normal run takes a tenth of a second.
pub(super) const ENDLESS_SECONDS: u64 = 10;
/// The memory limit, above the needs of any run without a mutant. It does not cover address space,
/// of which each waiting script reserves gigabytes.
const MEMORY_MAX: u64 = 8 << 30;
/// The upper bound of seeds, which keeps them short.
const SEEDS: u64 = 1 << 40;

/// The arguments of `mutants-worker`.
#[derive(Debug, clap::Args)]
pub(crate) struct WorkerOptions {
    /// The number from which the seeds are derived
    base: u64,
    /// The number of the first run
    from: u64,
    /// The CPU time limit in microseconds
    budget: u64,
    /// The family of all runs
    family: Option<String>,
    /// Run this script, with its own seed and the following ones
    #[arg(long)]
    script: Option<PathBuf>,
    /// The CPU time after which a run ends the process
    #[arg(long, default_value_t = ENDLESS_SECONDS)]
    run_seconds: u64,
}

/// Runs seeds until one fails or the CPU time is used up.
pub(crate) fn worker(options: &WorkerOptions) -> anyhow::Result<()> {
    let WorkerOptions { base, from, budget, .. } = *options;
    setrlimit(Resource::Data, limit(MEMORY_MAX))?;
    std::panic::set_hook(Box::new(|_| {}));
    let text = options.script.as_ref().map(std::fs::read_to_string).transpose()?;
    let script = text.as_deref().map(Script::parse).transpose().map_err(anyhow::Error::msg)?;
    // Consecutive seeds, as in `sim-many`, give each family its share.
    let first = script.as_ref().map_or(Random::new(base).word() % SEEDS, |script| script.seed);
    for number in from.. {
        let seed = first + number;
        let config = match (&script, &options.family) {
            (Some(script), _) => Script { seed, ..script.clone() }.config(),
            (None, Some(name)) => family(name, seed),
            (None, None) => config_of(seed),
        };
        println!("begin {number} {seed} {}", config.family);
        let began = cpu::of_thread();
        // The limit has a resolution of whole seconds.
        setrlimit(Resource::Cpu, limit(began / 1_000_000 + 1 + options.run_seconds))?;
        match run(seed, config, None) {
            Ok(report) => println!("ok {}", report.counters.micros),
            Err(failure) => {
                println!("failed {} {}", failure.micros, failure.reason.replace('\n', " "));
                break;
            }
        }
        if cpu::of_thread() >= budget {
            break;
        }
    }
    Ok(())
}

fn limit(current: u64) -> Rlimit {
    Rlimit { current: Some(current), maximum: None }
}
