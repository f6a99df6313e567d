//! `cargo xtask mutants`: reintroduces known bugs, and checks that the simulator catches each.
//!
//! The entries of `checks/mutants/*.txt` go into one copy of the tree behind a switch
//! ([`crate::joined`]), so the simulator is built once. Each mutant then runs with its own seeds,
//! until a seed fails only with the mutant or the time limit is reached. With `--hints`, a mutant
//! that names a test faces that test instead.
#![expect(clippy::print_stdout, reason = "the table is what was asked for")]

mod by_test;
mod entry;
mod hunt;
pub(crate) mod kept_seeds;
mod table;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use flotilla_sim::is_family;

use crate::joined::{Joined, VARIABLE, build, cargo_in};
use crate::{cores, none_failed, root, succeed, target};
use entry::{Entry, Mutant};
pub(crate) use hunt::{Outcome, Prey, hunt};
pub(crate) use worker::{WorkerOptions, worker};

/// The directory of the entries, and that of their build in the target directory.
const FOLDER: &str = "checks/mutants";
/// The folder below `target` with the mutated tree and its builds.
const BUILDS: &str = "mutants";
/// The step with which a sample walks through the mutants, since neighbours in a file are similar.
const STRIDE: usize = 61;

/// The options after the verb.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Options {
    /// The mutants to hunt [default: all]
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Hunt only the mutants of files that have changed since this commit
    #[arg(long, value_name = "COMMIT")]
    since: Option<String>,
    /// The CPU time within which each mutant must be caught
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Use a mutant's kept script, family or test in place of the standard seeds
    #[arg(long)]
    hints: bool,
    /// The number of parallel workers
    #[arg(long, default_value_t = cores())]
    jobs: NonZeroUsize,
    /// Hunt only this many mutants; the sample changes daily
    #[arg(long)]
    sample: Option<usize>,
    /// Take the sample of this day, counted from 1970
    #[arg(long, default_value_t = (unix_seconds() / 86_400) as usize)]
    turn: usize,
    /// Derive the seeds from this number, to repeat an earlier hunt
    #[arg(long, default_value_t = unix_seconds())]
    base: u64,
}

pub(crate) fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Options {
    /// The indexes of the requested mutants.
    fn choose(&self, mutants: &[&Mutant]) -> anyhow::Result<Vec<usize>> {
        for id in &self.ids {
            if !mutants.iter().any(|mutant| mutant.id == *id) {
                bail!("there is no mutant {id}");
            }
        }
        let asked = |at: &usize| self.ids.is_empty() || self.ids.contains(&mutants[*at].id);
        let mut asked: Vec<usize> = (0..mutants.len()).filter(asked).collect();
        if let Some(commit) = &self.since {
            let changed = changed_files(commit)?;
            asked.retain(|&at| mutants[at].edits.iter().any(|edit| changed.contains(&edit.file)));
        }
        let Some(sample) = self.sample else { return Ok(asked) };
        let count = asked.len();
        let stride = (STRIDE..STRIDE + count).find(|stride| gcd(*stride, count) == 1).unwrap_or(1);
        let first = self.turn % count.max(1) * sample;
        Ok((first..first + sample.min(count)).map(|at| asked[at * stride % count]).collect())
    }
}

/// The files that differ from those of a commit, by their paths from the workspace root.
fn changed_files(commit: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut git = Command::new("git");
    git.args(["diff", "--name-only", commit, "--"]);
    let output = git.current_dir(root()).output().context("can't run git")?;
    ensure!(output.status.success(), "git diff: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

fn gcd(a: usize, b: usize) -> usize {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Hunts the mutants, and prints the table. Fails if a mutant survives or does not compile, or if a
/// seed fails without any mutant.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let entries = entry::read(&root().join(FOLDER))?;
    let mutants: Vec<&Mutant> = entries.iter().filter_map(Entry::mutant).collect();
    let chosen = options.choose(&mutants)?;
    let (program, unviable) = join(&mutants)?;
    let viable = chosen.into_iter().filter(|at| !unviable.contains_key(at));
    let (chosen, tested): (Vec<_>, Vec<_>) =
        viable.partition(|&at| !options.hints || mutants[at].test.is_none());
    let mut prey: Vec<Prey> = chosen.iter().map(|&at| options.prey(mutants[at], at)).collect();
    if options.hints {
        kept_seeds::give_scripts(&mut prey, &mutants)?;
    }
    eprintln!("{} mutants, the seeds follow from --base {}", chosen.len(), options.base);
    let ended = |at: usize, outcome: &Outcome| tell(mutants[chosen[at]], chosen[at], outcome);
    let outcomes = hunt(&program, &prey, options.jobs.get(), ended)?;
    let mut rows: BTreeMap<&str, String> = BTreeMap::new();
    let mut wrong: Vec<String> = Vec::new();
    for (&at, outcome) in chosen.iter().zip(&outcomes) {
        let mutant = mutants[at];
        rows.insert(&mutant.id, table::row(mutant, outcome));
        if outcome.caught.is_none() {
            wrong.push(format!("{} survives: {}", mutant.id, mutant.is));
        }
        let alarms = outcome.alarms.iter();
        wrong.extend(alarms.map(|alarm| format!("without any mutant {alarm} fails")));
    }
    wrong.extend(unviable.iter().map(|(&at, why)| format!("{}: {why}", mutants[at].id)));
    let ordered: Vec<&str> =
        chosen.iter().map(|&at| rows[mutants[at].id.as_str()].as_str()).collect();
    let printed = format!("{}\n{}\n", table::HEAD, ordered.join("\n"));
    println!("{printed}\n{}", table::summary(&printed));
    for at in tested {
        let Mutant { id, is, test, .. } = mutants[at];
        let test = test.as_deref().unwrap_or_default();
        match by_test::is_caught(&target().join(BUILDS), at, test) {
            Ok(true) => println!("{id} is caught by `cargo test {test}`"),
            Ok(false) => wrong.push(format!("{id} survives its test: {is}")),
            Err(error) => wrong.push(format!("{id}: {error:#}")),
        }
    }
    none_failed(&wrong)
}

/// Runs cargo in the copy of the tree that has all mutants. Unless [`VARIABLE`] selects one, the
/// copy behaves as the product, so one optimized build serves the hunt and all other checks.
pub(crate) fn run_cargo(verb: &str, arguments: &[String]) -> anyhow::Result<()> {
    let entries = entry::read(&root().join(FOLDER))?;
    let mutants: Vec<&Mutant> = entries.iter().filter_map(Entry::mutant).collect();
    let (joined, _) = place(&mutants)?;
    let folder = target().join(BUILDS);
    joined.copy_tree(&folder, &BTreeSet::new())?;
    let mut command = cargo_in(&folder, verb);
    command.args(arguments);
    succeed(command)
}

/// Builds the program with all mutants. Also returns the omitted mutants, with the reasons.
fn join(mutants: &[&Mutant]) -> anyhow::Result<(PathBuf, BTreeMap<usize, String>)> {
    let (joined, mut unviable) = place(mutants)?;
    // As a part of the workspace, the program shares its libraries with the binary `flotilla`.
    let words = "build --profile quick --workspace --bin xtask";
    let built = build(&target().join(BUILDS), &joined, words)?;
    let why = |words: &String| format!("it does not compile: {words}");
    unviable.extend(built.unviable.iter().map(|(&number, words)| (number, why(words))));
    Ok((built.program()?, unviable))
}

/// Finds the mutants' places. Also returns the mutants that have none, with the reasons.
fn place(mutants: &[&Mutant]) -> anyhow::Result<(Joined, BTreeMap<usize, String>)> {
    let mut edits = Vec::new();
    let mut unviable = BTreeMap::new();
    for (number, mutant) in mutants.iter().enumerate() {
        match mutant.edits(root(), number) {
            Ok(of_mutant) => edits.extend(of_mutant),
            Err(error) => {
                unviable.insert(number, format!("{error:#}"));
            }
        }
    }
    Ok((Joined::new(root(), &edits)?, unviable))
}

impl Options {
    fn prey(&self, mutant: &Mutant, number: usize) -> Prey {
        // FNV-1a: each mutant has seeds of its own.
        let base = mutant.id.bytes().fold(self.base ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        let family = mutant.family.clone().filter(|family| is_family(family));
        if family != mutant.family {
            eprintln!("{}: there is no family {:?}", mutant.id, mutant.family);
        }
        let budget = self.seconds * 1_000_000;
        Prey { number, base, family: family.filter(|_| self.hints), script: None, budget }
    }
}

/// Prints the outcome of one mutant.
fn tell(mutant: &Mutant, number: usize, outcome: &Outcome) {
    let Outcome { runs, caught, alarms, .. } = outcome;
    let seconds = outcome.cpu as f64 / 1e6;
    let id = format!("{} ({VARIABLE}={})", mutant.id, number + 1);
    match caught {
        Some(caught) => eprintln!("{id}: run {runs}, {seconds:.1} s: {caught}"),
        None => eprintln!("{id}: SURVIVES {runs} runs, {seconds:.1} s"),
    }
    for alarm in alarms {
        eprintln!("{id}: ALARM without any mutant: {alarm}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> anyhow::Result<Options> {
        crate::parsed(line)
    }

    #[test]
    fn reads_its_arguments() {
        let options = parse("EL-01 --seconds 5 --jobs 3 --base 9").expect("well formed");
        assert_eq!((options.ids.as_slice(), options.seconds), (&["EL-01".to_owned()][..], 5));
        assert_eq!((options.jobs.get(), options.base), (3, 9));
        for wrong in ["--seconds", "--seconds x", "--colour"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn samples_take_turns_until_all_were_hunted() {
        for count in [61_usize, 97, 122, 130] {
            let mutants: Vec<Mutant> = (0..count)
                .map(|number| Mutant { id: number.to_string(), ..Mutant::default() })
                .collect();
            let mutants: Vec<&Mutant> = mutants.iter().collect();
            let of_turn = |turn: usize| {
                let options = parse(&format!("--sample 10 --turn {turn}")).expect("well formed");
                options.choose(&mutants).expect("all are there")
            };
            let seen: BTreeSet<usize> = (0..count.div_ceil(10)).flat_map(of_turn).collect();
            assert_eq!(seen.len(), count);
            assert_eq!(of_turn(20_000).len(), 10);
        }
    }
}
