//! `cargo xtask sim-many`: the simulator with many seeds, on all cores.
//!
//! This program is built with optimization and started once per core as a *worker*, which
//! runs every n-th seed and prints a line for each. A run that aborts or overflows its stack
//! therefore ends only its worker, and its seed is known. A failed run is shrunk, and its script is
//! written to `target/sim`.
#![expect(clippy::print_stdout, reason = "what a run has seen is what was asked for")]

mod pairs;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use flotilla_sim::{
    Branch, Counters, Fault, Features, LONG_EVERY, Mark, PairCounts, Script, config_of, is_family,
    lacking, run, shrink, trace_of, wrong_pairs,
};

use crate::{cargo, cores, cpu, none_failed, shown, target};

/// The profile for many seeds.
pub(crate) const OPTIMIZED: &str = "quick";
/// The default profile, with all checks.
const DEBUG: &str = "dev";
/// The maximum number of runs to shrink one failure.
const SHRINK_RUNS: usize = 300;
/// The upper bound of a first seed that comes from the clock.
const SEEDS: u64 = 1 << 40;

/// The options of `sim-many`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Options {
    /// Run every seed from A up to, not including, B
    #[arg(long, value_name = "A..B", value_parser = range, required_unless_present = "minutes")]
    seeds: Option<Range<u64>>,
    /// Run seeds for this long
    #[arg(long)]
    minutes: Option<u64>,
    /// The number of parallel workers
    #[arg(long, default_value_t = cores().get() as u64)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
    #[command(flatten)]
    kind: Kind,
    /// Fail if the runs add up to fewer busy cluster-hours
    #[arg(long, default_value_t = 0)]
    hours: u64,
    /// Repeat this many of the seeds with a debug build, and require equal runs
    #[arg(long, default_value_t = 0)]
    same: u64,
    /// Do not require a minimum count of each fault, mark and pair
    #[arg(long)]
    few: bool,
    /// Run only this many of the short seeds behind each long one
    #[arg(long, default_value_t = LONG_EVERY)]
    shorts: u64,
    /// Shrink at most this many failed runs; each may take half an hour
    #[arg(long, default_value_t = 3)]
    shrink: usize,
    /// List all pairs of features and faults, not only the rarest
    #[arg(long)]
    pairs: bool,
}

/// The arguments of `sim-worker`.
#[derive(Debug, clap::Args)]
pub(crate) struct WorkerOptions {
    /// The first seed
    first: u64,
    /// The end of the seeds, which is not run
    end: u64,
    /// The distance between two seeds
    step: u64,
    /// The time after which no further seed starts
    seconds: u64,
    /// Run only this many of the short seeds behind each long one
    #[arg(long, default_value_t = LONG_EVERY)]
    shorts: u64,
    #[command(flatten)]
    kind: Kind,
}

/// The options of `sim-one`.
#[derive(Debug, clap::Args)]
pub(crate) struct OneOptions {
    /// A seed, or a file with a script
    #[arg(value_name = "SEED|SCRIPT")]
    run: String,
    #[command(flatten)]
    kind: Kind,
    /// Shrink the failing run first
    #[arg(long)]
    shrink: bool,
}

/// The family and the features of all runs. By default, each seed draws its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
struct Kind {
    /// Use this family of scenarios
    #[arg(long, value_name = "NAME", value_parser = family)]
    family: Option<String>,
    /// Use these features, or `all` or `none`
    #[arg(long, value_name = "A,B")]
    features: Option<Features>,
}

fn family(name: &str) -> Result<String, &'static str> {
    is_family(name)
        .then(|| name.to_owned())
        .ok_or("no such family: see checks/sim/src/families/mod.rs")
}

impl Kind {
    fn arguments(&self) -> Vec<String> {
        let family = self.family.iter().map(|it| ["--family".to_owned(), it.clone()]);
        let features = self.features.iter().map(|it| ["--features".to_owned(), it.to_string()]);
        family.chain(features).flatten().collect()
    }

    fn script(&self, seed: u64) -> Script {
        let family = self.family.as_deref().unwrap_or_else(|| config_of(seed).family);
        Script { features: self.features, ..Script::of(family, seed) }
    }
}

impl Options {
    /// The first seed. Fails if `--same` asks for more seeds than `--seeds` has.
    fn first(&self) -> anyhow::Result<u64> {
        let count = self.seeds.as_ref().map_or(0, |seeds| seeds.end - seeds.start);
        ensure!(self.same <= count, "--same {} needs --seeds with as many", self.same);
        let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(self.seeds.as_ref().map_or(clock.as_nanos() as u64 % SEEDS, |seeds| seeds.start))
    }
}

fn range(text: &str) -> anyhow::Result<Range<u64>> {
    let ends = text.split_once("..").and_then(|(first, end)| {
        let range: Range<u64> = first.parse().ok()?..end.parse().ok()?;
        (!range.is_empty()).then_some(range)
    });
    ends.context("expected A..B with A below B")
}

/// The combined results of all workers.
#[derive(Default)]
pub(crate) struct Sum {
    pub(crate) counters: Counters,
    pairs: PairCounts,
    pub(crate) seeds: u64,
    pub(crate) failures: BTreeMap<u64, String>,
    /// The CPU time of all runs, in microseconds.
    cpu_micros: u64,
    /// The digest of each seed's run.
    digests: BTreeMap<u64, String>,
}

/// Runs the seeds. Fails if a run fails, or if a fault, mark or pair occurred too rarely.
pub(crate) fn run_many(options: &Options) -> anyhow::Result<()> {
    let first = options.first()?;
    let program = build(OPTIMIZED)?;
    eprintln!("seeds from {first} on, {} at a time", options.jobs);
    let mut sum = run_workers(&program, options, first);
    report(&sum);
    // The runs that aim at pairs fill no floor.
    let below_floors = lacking(&sum.counters, sum.seeds);
    if options.kind == Kind::default() && !options.few {
        sum = pairs::pursue(&program, options, sum)?;
    }
    pairs::report(&sum.pairs, options.pairs);
    let mut wrong: Vec<String> = Vec::new();
    for (number, (seed, reason)) in sum.failures.iter().enumerate() {
        println!("\nseed {seed} has failed: {reason}");
        if number < options.shrink && *seed < SEEDS * 2 {
            write_shrunk(&program, options, *seed)?;
        }
        wrong.push(format!("seed {seed}"));
    }
    if wrong.is_empty() && options.kind == Kind::default() {
        if !options.few {
            wrong = below_floors;
            wrong.extend(wrong_pairs(&sum.pairs, &sum.counters, sum.seeds));
        }
        let hours = sum.counters.busy_micros / 3_600_000_000;
        if hours < options.hours {
            wrong.push(format!("{hours} busy cluster-hours, {} are wanted", options.hours));
        }
    }
    if options.same > 0 {
        let seeds = first..first + options.same;
        let some = Options { seeds: Some(seeds), minutes: None, ..options.clone() };
        wrong.extend(differences(&sum, &run_workers(&build(DEBUG)?, &some, first)));
    }
    none_failed(&wrong)
}

/// Returns a line for each seed whose runs differ between the builds, and prints the number of
/// equal runs.
fn differences(release: &Sum, debug: &Sum) -> Vec<String> {
    let is_same = |seed: &u64| release.digests.get(seed) == debug.digests.get(seed);
    let (same, others): (Vec<u64>, Vec<u64>) = debug.digests.keys().partition(|seed| is_same(seed));
    println!("{} seeds have equal runs in the optimized and the debug build", same.len());
    let failures = debug.failures.iter();
    let failures =
        failures.map(|(seed, why)| format!("seed {seed} fails in the debug build: {why}"));
    let others =
        others.iter().map(|seed| format!("seed {seed} runs differently in the debug build"));
    failures.chain(others).collect()
}

impl Sum {
    /// The simulated seconds per second of CPU time, given `micros` of simulated time.
    pub(crate) fn per_core_second(&self, micros: u64) -> u64 {
        micros / self.cpu_micros.max(1)
    }
}

pub(crate) fn run_workers(program: &Path, options: &Options, first: u64) -> Sum {
    let sum = Mutex::new(Sum::default());
    thread::scope(|scope| {
        for job in 0..options.jobs {
            let sum = &sum;
            scope.spawn(move || {
                if let Err(error) = work(program, options, first + job, sum) {
                    let mut sum = sum.lock().expect("no thread panics with the lock");
                    sum.failures.insert(u64::MAX - job, format!("the worker itself: {error:#}"));
                }
            });
        }
    });
    sum.into_inner().expect("all threads have ended")
}

/// Runs a worker, and restarts it after a crash, until the seeds or the time run out.
fn work(program: &Path, options: &Options, first: u64, sum: &Mutex<Sum>) -> anyhow::Result<()> {
    let until = options.minutes.map(|minutes| Instant::now() + Duration::from_secs(minutes * 60));
    let mut next = first;
    loop {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()).as_secs());
        let end = options.seeds.as_ref().map_or(u64::MAX, |seeds| seeds.end);
        if left == Some(0) || next >= end {
            return Ok(());
        }
        let mut child = Command::new(program)
            .arg("sim-worker")
            .args([next, end, options.jobs, left.unwrap_or(u64::MAX)].map(|n| n.to_string()))
            .args(options.kind.arguments())
            .arg(format!("--shorts={}", options.shorts))
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("can't run {}", program.display()))?;
        let output = child.stdout.take().context("the worker has no output pipe")?;
        let mut running = None;
        for line in BufReader::new(output).lines() {
            heard(&line?, &mut running, &mut sum.lock().expect("no thread panics with the lock"));
        }
        let status = child.wait()?;
        if status.success() {
            return Ok(());
        }
        let Some(seed) = running else { bail!("a worker has ended with {status}") };
        let mut sum = sum.lock().expect("no thread panics with the lock");
        sum.failures.insert(seed, format!("the whole process ended: {status}"));
        next = seed + options.jobs;
    }
}

/// Adds one output line of a worker to the sum.
fn heard(line: &str, running: &mut Option<u64>, sum: &mut Sum) {
    let mut words = line.splitn(3, ' ');
    let (verb, name, rest) = (words.next(), words.next(), words.next().unwrap_or_default());
    let name = name.unwrap_or_default();
    match verb {
        Some("begin") => *running = name.parse().ok(),
        Some("ok") => {
            sum.seeds += 1;
            if let Ok(seed) = name.parse() {
                sum.digests.insert(seed, rest.to_owned());
            }
        }
        Some("failed") => {
            sum.seeds += 1;
            if let Ok(seed) = name.parse() {
                eprintln!("seed {seed}: {}", rest.chars().take(200).collect::<String>());
                sum.failures.insert(seed, rest.replace("\\n", "\n"));
            }
        }
        Some("cpu") => sum.cpu_micros += name.parse::<u64>().unwrap_or(0),
        Some("met") => {
            if let Ok(meetings) = name.parse() {
                sum.pairs.add(&meetings);
            }
        }
        Some("counter") => {
            let mut one = Counters::default();
            one.set(name, rest.parse().unwrap_or(0));
            sum.counters.add(&one);
        }
        Some("fault") => {
            if let (Some(fault), Ok(count)) = (Fault::named(name), rest.parse::<u64>()) {
                sum.counters.faults[fault.number()] += count;
            }
        }
        Some("branch") => {
            if let Some(at) = Branch::ALL.iter().position(|it| format!("{it:?}") == name) {
                sum.counters.branches[at] += rest.parse().unwrap_or(0);
            }
        }
        Some("mark") => {
            if let (Some(mark), Ok(count)) = (Mark::named(name), rest.parse()) {
                sum.counters.marks.add_to(mark, count);
            }
        }
        _ => println!("{line}"),
    }
}

/// Runs one worker's seeds, and prints the result of each.
pub(crate) fn worker(options: &WorkerOptions) {
    let WorkerOptions { first, end, step, seconds, shorts, ref kind } = *options;
    let began = Instant::now();
    std::panic::set_hook(Box::new(|_| {}));
    let seeds = (first..end).step_by(step as usize).filter(|seed| seed % LONG_EVERY <= shorts);
    for seed in seeds.take_while(|_| began.elapsed().as_secs() < seconds) {
        println!("begin {seed}");
        let cpu = cpu::of_thread();
        match run(seed, kind.script(seed).config(), None) {
            Ok(report) => {
                println!("ok {seed} {:016x}", report.digest);
                tell(&report.counters);
                println!("met {}", report.meetings);
            }
            Err(failure) => println!("failed {seed} {}", failure.reason.replace('\n', "\\n")),
        }
        println!("cpu {}", cpu::of_thread() - cpu);
    }
}

fn tell(counters: &Counters) {
    let mut lines = String::new();
    let mut line = |verb: &str, name: &str, value: u64| {
        if value > 0 {
            writeln!(lines, "{verb} {name} {value}").expect("a string takes everything");
        }
    };
    for (name, value) in counters.named() {
        line("counter", name, value);
    }
    for fault in Fault::ALL {
        line("fault", fault.name(), counters.fault(fault));
    }
    for mark in Mark::ALL {
        line("mark", mark.name(), counters.marks.count(mark));
    }
    for (branch, count) in Branch::ALL.iter().zip(counters.branches) {
        line("branch", &format!("{branch:?}"), count);
    }
    print!("{lines}");
}

fn report(sum: &Sum) {
    let counters = &sum.counters;
    let per_core = sum.per_core_second(counters.micros);
    let per_second = counters.completed * 1_000_000 / counters.micros.max(1);
    println!("{:>26} {:>14}", "seeds", sum.seeds);
    println!("{:>26} {:>14.2}", "cluster-hours", counters.micros as f64 / 3.6e9);
    println!("{:>26} {:>14.2}", "busy cluster-hours", counters.busy_micros as f64 / 3.6e9);
    println!("{:>26} {per_core:>14}", "cluster-s per core-second");
    let runs = sum.seeds as f64 * 1e6 / sum.cpu_micros.max(1) as f64;
    println!("{:>26} {runs:>14.1}", "runs per core-second");
    println!("{:>26} {per_second:>14}", "operations per cluster-s");
    for (name, value) in counters.named() {
        println!("{name:>26} {value:>14}");
    }
    println!("faults that fired:");
    for fault in Fault::ALL {
        let off = fault.obstacle().map_or(String::new(), |why| format!("   off: {why}"));
        println!("{:>26} {:>14}{off}", fault.name(), counters.fault(fault));
    }
    println!("named branches taken:");
    for (branch, count) in Branch::ALL.iter().zip(counters.branches) {
        println!("{:>26} {count:>14}", format!("{branch:?}"));
    }
    println!("marks reached:");
    for mark in Mark::ALL {
        println!("{:>26} {:>14}", mark.name(), counters.marks.count(mark));
    }
    let unreached: Vec<&str> = counters.marks.unreached().map(Mark::name).collect();
    println!("marks never reached: {unreached:?}");
}

/// Has the optimized `program` shrink a failed run, which takes a debug build many minutes.
fn write_shrunk(program: &Path, options: &Options, seed: u64) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    command.args(["sim-one", &seed.to_string(), "--shrink"]).args(options.kind.arguments());
    // The shrunk run fails too, so its exit status says nothing.
    command.status().with_context(|| format!("can't run {}", program.display()))?;
    Ok(())
}

fn directory() -> anyhow::Result<PathBuf> {
    let directory = target().join("sim");
    fs::create_dir_all(&directory)?;
    Ok(directory)
}

/// Runs one seed or script, and writes its trace.
pub(crate) fn run_one(options: &OneOptions) -> anyhow::Result<()> {
    let what = &options.run;
    let mut script = if let Ok(seed) = what.parse::<u64>() {
        options.kind.script(seed)
    } else {
        let text = fs::read_to_string(what).with_context(|| format!("can't read {what}"))?;
        Script::parse(&text).map_err(anyhow::Error::msg)?
    };
    if options.shrink {
        let (smaller, _) = shrink(script, SHRINK_RUNS).context("it does not fail")?;
        script = smaller;
        let place = directory()?.join(format!("seed-{}.script", script.seed));
        fs::write(&place, script.to_string())?;
        println!("{script}\nreplay: cargo xtask sim-one {}", place.display());
    }
    let (trace, outcome) = trace_of(&script);
    let place = directory()?.join(format!("seed-{}.trace", script.seed));
    fs::write(&place, trace)?;
    println!("trace: {0}\n  cargo xtask replay {0}", place.display());
    match outcome {
        Ok(report) => {
            println!("seed {} ({}) went well: {:016x}", report.seed, report.family, report.digest);
            Ok(())
        }
        Err(failure) => bail!("{failure}"),
    }
}

/// Builds this program, and returns its path. Building the whole workspace unifies the
/// dependencies' features, so that other builds share their artifacts with this one.
///
/// `SIMULATOR` may name an optimized build to use instead.
pub(crate) fn build(profile: &str) -> anyhow::Result<PathBuf> {
    if let Some(program) = std::env::var_os("SIMULATOR").filter(|_| profile == OPTIMIZED) {
        return Ok(program.into());
    }
    let words = "build --workspace --bin xtask --message-format json --profile";
    let mut build = cargo(&format!("{words} {profile}"));
    let name = shown(&build);
    let output =
        build.stderr(Stdio::inherit()).output().with_context(|| format!("can't run {name}"))?;
    if !output.status.success() {
        bail!("{name} has failed");
    }
    executable(&String::from_utf8_lossy(&output.stdout))
        .with_context(|| format!("{name} reported no executable"))
}

/// The last executable in cargo's JSON messages.
fn executable(messages: &str) -> Option<PathBuf> {
    let named = |line: &str| {
        let (_, rest) = line.split_once("\"executable\":\"")?;
        Some(PathBuf::from(rest.split_once('"')?.0))
    };
    messages.lines().filter_map(named).next_back()
}

#[cfg(test)]
mod tests {
    use flotilla_sim::Feature;

    use super::*;

    fn parse(line: &str) -> anyhow::Result<Options> {
        crate::parsed(line)
    }

    #[test]
    fn reads_its_arguments() {
        let options = parse("--seeds 5..9 --jobs 3").expect("they are well formed");
        assert_eq!((options.seeds.clone(), options.jobs), (Some(5..9), 3));
        assert_eq!(options.first().ok(), Some(5));
        assert_eq!(parse("--minutes 7").expect("well formed").minutes, Some(7));
        for wrong in ["", "--seeds", "--seeds 9..5", "--seeds 5", "--seeds 1..2 --jobs 0", "-x"]
            .into_iter()
            .chain(["--seeds 0..9 --same 10", "--minutes 1 --same 1"])
        {
            assert!(parse(wrong).and_then(|it| it.first()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn adds_up_what_workers_say() {
        let (mut sum, mut running) = (Sum::default(), None);
        let lines = ["begin 4", "ok 4", "counter reads 3", "fault Crash 2", "mark TornFrame 1"];
        heard(&format!("met 3{}", ",0".repeat(Feature::ALL.len() - 1)), &mut running, &mut sum);
        let (pair, runs) = sum.pairs.rarest_first().pop().expect("there are pairs");
        assert_eq!((pair.to_string().as_str(), runs), ("commands + collections", 1));
        let others = ["cpu 7", "begin 6", "failed 6 it\\nis wrong", "cpu 5", "begin 8"];
        for line in lines.into_iter().chain(others) {
            heard(line, &mut running, &mut sum);
        }
        assert_eq!((sum.cpu_micros, sum.per_core_second(120)), (12, 10));
        assert_eq!((sum.seeds, running, sum.counters.reads), (2, Some(8), 3));
        assert_eq!(sum.counters.fault(Fault::Crash), 2);
        assert_eq!(sum.counters.marks.count(Mark::TornFrame), 1);
        assert_eq!(sum.failures[&6], "it\nis wrong");
    }

    #[test]
    fn finds_the_program_among_cargos_messages() {
        let messages = "{\"reason\":\"compiler-artifact\",\"executable\":null}\n\
                        {\"executable\":\"/t/release/xtask\",\"fresh\":true}\n\
                        {\"reason\":\"build-finished\",\"success\":true}\n";
        assert_eq!(executable(messages), Some(PathBuf::from("/t/release/xtask")));
        assert_eq!(executable(""), None);
    }
}
