//! `cargo xtask sectors`: corrupts each disk sector of small clusters in three ways, one at a time.
//! The cluster must heal without an operator.
#![expect(clippy::print_stdout, reason = "what was seen is what was asked for")]

use std::io::{BufRead as _, BufReader};
use std::num::NonZeroUsize;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, bail};
use flotilla_sim::{Change, Healing, Sector, sectors, try_sector};

use crate::cores;
use crate::sim_many::{OPTIMIZED, build};

/// The maximum number of printed failures.
const SHOWN_MAX: usize = 20;

/// The options after the verb.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Options {
    /// The number of trials
    #[arg(long, default_value_t = 50_000)]
    positions: u64,
    /// The seed of the first data set
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    first: u64,
    /// The number of parallel workers
    #[arg(long, default_value_t = cores())]
    jobs: NonZeroUsize,
}

/// The arguments of `sectors-worker`: the options, and the number of this worker.
#[derive(Debug, clap::Args)]
pub(crate) struct WorkerOptions {
    first: u64,
    positions: u64,
    job: u64,
    jobs: u64,
}

/// The number of trials, then the numbers of those that changed anything, lost payloads, lost a
/// snapshot, lost a replica, or cut an unfinished tail.
type Sums = [u64; 6];

/// Runs the trials, and fails if any did not heal.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let (positions, first, jobs) = (options.positions, options.first, options.jobs.get() as u64);
    let (program, began) = (build(OPTIMIZED)?, Instant::now());
    let worker = |job: u64| -> anyhow::Result<(Sums, Vec<String>)> {
        let arguments = [first, positions, job, jobs].map(|number| number.to_string());
        let mut child = Command::new(&program)
            .arg("sectors-worker")
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .context("can't start a worker")?;
        let (mut sums, mut failures) = (Sums::default(), Vec::new());
        for line in BufReader::new(child.stdout.take().context("a pipe")?).lines() {
            let line = line?;
            match line.strip_prefix("sums ") {
                Some(numbers) => {
                    for (sum, number) in sums.iter_mut().zip(numbers.split(' ')) {
                        *sum += number.parse::<u64>()?;
                    }
                }
                None => failures.push(line),
            }
        }
        if !child.wait()?.success() {
            bail!("a worker exited early");
        }
        Ok((sums, failures))
    };
    let outcomes: Vec<_> = thread::scope(|scope| {
        let worker = &worker;
        let threads: Vec<_> = (0..jobs).map(|job| scope.spawn(move || worker(job))).collect();
        threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
    });
    let (mut sums, mut failures) = (Sums::default(), Vec::new());
    for outcome in outcomes {
        let (seen, failed) = outcome?;
        sums.iter_mut().zip(seen).for_each(|(sum, seen)| *sum += seen);
        failures.extend(failed);
    }
    let [tried, changed, payloads, states, lost, cuts] = sums;
    println!(
        "{tried} positions in {} s: {changed} changed something, {payloads} cost payloads, \
         {states} a snapshot, {lost} replicas that were replaced, {cuts} an unfinished end",
        began.elapsed().as_secs()
    );
    for failure in failures.iter().take(SHOWN_MAX) {
        println!("{failure}");
    }
    if !failures.is_empty() {
        bail!("{} of {tried} did not heal", failures.len());
    }
    if tried < positions {
        bail!("only {tried} of {positions} were tried");
    }
    Ok(())
}

/// Runs one worker's share of the trials, and prints the failures and the sums.
pub(crate) fn worker(options: &WorkerOptions) -> anyhow::Result<()> {
    let WorkerOptions { first, positions, job, jobs } = *options;
    std::panic::set_hook(Box::new(|_| {}));
    let (mut sums, mut position) = (Sums::default(), 0);
    for seed in first.. {
        let all = sectors(seed).map_err(|error| anyhow::anyhow!("seed {seed}: {error}"))?;
        for (sector, change) in all.iter().flat_map(changes) {
            if position >= positions {
                println!("sums {}", sums.map(|sum| sum.to_string()).join(" "));
                return Ok(());
            }
            if position % jobs == job {
                match try_sector(seed, sector, change) {
                    Ok(healing) => add(&mut sums, healing),
                    Err(error) => println!("{}", error.replace('\n', "\\n")),
                }
                sums[0] += 1;
            }
            position += 1;
        }
    }
    Ok(())
}

fn changes(sector: &Sector) -> impl Iterator<Item = (&Sector, Change)> {
    let word = sector.number.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ sector.machine as u64;
    let bit = (word >> 40) as u16 % 4_096;
    [Change::Flip(bit), Change::Zeros, Change::Noise(word)].into_iter().map(move |c| (sector, c))
}

fn add(sums: &mut Sums, healing: Healing) {
    let Healing { changed, payloads, state, lost, cut } = healing;
    for (sum, has) in sums[1..].iter_mut().zip([changed, payloads, state, lost, cut]) {
        *sum += u64::from(has);
    }
}
