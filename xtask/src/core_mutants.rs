//! `cargo xtask core-mutants`: applies every mutation that `cargo mutants` lists to the consensus
//! core, and checks that a test of the core fails. With `--draw`, it tries a [random
//! sample](draw) of the mutations of the other safety code, or of the product's new code.
//!
//! A build per mutation would take hours. All mutations therefore go into one copy of the tree, as
//! arms that a switch selects at run time. A mutation that does not compile is identified by the
//! error's location, and omitted. Then the test binaries run once per mutation, until one fails.

#![expect(clippy::print_stdout, reason = "the table is what was asked for")]

mod areas;
mod draw;
mod reach;
mod run;
mod since;

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use crate::joined::{Build, Edit, Joined, build};
use crate::mutants::unix_seconds;
use crate::{cargo, root, target};

/// The folder of the mutated tree and its build, in the target directory.
const FOLDER: &str = "core-mutants";
const PACKAGE: &str = "flotilla-raft";

/// Invariant checks are not mutated, since a weaker check changes no behaviour.
const CHECKS: &str = r"(Log|Writes|Reads|Lease|Transfer|Change|Progress)::check\b|check_invariants";

/// The options after the verb.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The source files of the consensus core to mutate [default: all]
    #[arg(conflicts_with = "draw")]
    files: Vec<String>,
    /// Draw this many mutations of the coordinator, leases, exclusive calls, trials and the stream
    /// of changes
    #[arg(long, value_name = "COUNT")]
    draw: Option<usize>,
    /// Draw from the product's lines that are new since this commit instead
    #[arg(long, value_name = "COMMIT", requires = "draw")]
    since: Option<String>,
    /// The simulator's CPU time for each drawn mutation that passes the tests
    #[arg(long, default_value_t = 40, requires = "draw")]
    seconds: u64,
    /// Derive the draw and the seeds from this number, to repeat an earlier draw
    #[arg(long, default_value_t = unix_seconds(), requires = "draw")]
    base: u64,
    /// Try only the mutations whose names match this regular expression
    #[arg(long, value_name = "REGEX")]
    only: Option<String>,
}

/// One mutation.
#[derive(Clone, Debug)]
struct Mutant {
    /// The name that `cargo mutants` gives it.
    name: String,
    /// The replaced text and its replacement.
    edit: Edit,
    /// Whether the function's result has a hidden type, which would differ between the arms.
    returns_impl_trait: bool,
}

/// Tries the mutations, and prints a table of the results.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    match options.draw {
        Some(count) => draw::hunt(count, options),
        None => hunt_core(options),
    }
}

fn hunt_core(options: &Options) -> anyhow::Result<()> {
    let mutants = list(&[PACKAGE], &options.files, options.only.as_deref())?;
    ensure!(
        !mutants.is_empty(),
        "no mutation is selected: name files such as libraries/raft/src/log.rs"
    );
    let edits: Vec<Edit> = mutants.iter().map(|mutant| mutant.edit.clone()).collect();
    let joined = Joined::new(root(), &edits)?;
    let folder = target().join(FOLDER);
    let words = format!("test --no-run --tests --package {PACKAGE}");
    let built = build(&folder, &joined, &words)?;
    let viable: Vec<usize> =
        joined.ids().into_iter().filter(|id| !built.unviable.contains_key(id)).collect();
    let outcomes = run::Suite::timed(run::Test::all_of(&built))?.hunt(&viable);
    report(&mutants, &joined, &built, &outcomes);
    Ok(())
}

/// The mutations that `cargo mutants` lists for these files, which may be patterns.
fn list(packages: &[&str], files: &[String], only: Option<&str>) -> anyhow::Result<Vec<Mutant>> {
    let mut command = cargo("mutants --list --json --exclude-re");
    command.arg(CHECKS);
    command.args(packages.iter().flat_map(|package| ["--package", package]));
    command.args(only.into_iter().flat_map(|names| ["--re", names]));
    command.args(["--exclude", "libraries/raft/src/invariants.rs"]);
    for file in files {
        command.args(["--file", file]);
    }
    let output = command.output().context("can't run cargo mutants")?;
    if !output.status.success() {
        bail!(
            "cargo mutants failed; it is installed by `cargo install cargo-mutants`\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    let listed: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    let mut sources = BTreeMap::new();
    let mut mutants = Vec::new();
    for (id, value) in listed.iter().enumerate() {
        let file = text(value, "file")?;
        if !sources.contains_key(&file) {
            sources.insert(file.clone(), fs::read_to_string(root().join(&file))?);
        }
        let span = span(&sources[&file], &value["span"])?;
        let edit = Edit { id, file, span, replacement: text(value, "replacement")? };
        let result = value["function"]["return_type"].as_str().unwrap_or_default();
        let returns_impl_trait = result.contains("impl ");
        mutants.push(Mutant { name: text(value, "name")?, edit, returns_impl_trait });
    }
    Ok(mutants)
}

fn text(value: &Value, key: &str) -> anyhow::Result<String> {
    Ok(value[key].as_str().with_context(|| format!("a change without {key}"))?.to_owned())
}

/// Converts a span of 1-based lines and character columns into byte offsets.
fn span(source: &str, value: &Value) -> anyhow::Result<Range<usize>> {
    let at = |end: &str| -> anyhow::Result<usize> {
        let number = |key: &str| {
            let number = value[end][key].as_u64().with_context(|| format!("a span without {key}"));
            anyhow::Ok(usize::try_from(number?)?)
        };
        let (line, column) = (number("line")?, number("column")?);
        let before: usize = source.split_inclusive('\n').take(line - 1).map(str::len).sum();
        let rest = source[before..].char_indices().nth(column - 1).map_or(0, |(at, _)| at);
        Ok(before + rest)
    };
    Ok(at("start")?..at("end")?)
}

/// Prints a table by file, and the mutations that survived.
fn report(
    mutants: &[Mutant],
    joined: &Joined,
    built: &Build,
    outcomes: &BTreeMap<usize, run::Outcome>,
) {
    let mut files: BTreeMap<&str, [usize; 4]> = BTreeMap::new();
    for id in joined.ids() {
        let counts = files.entry(&mutants[id].edit.file).or_default();
        match outcomes.get(&id) {
            Some(run::Outcome::Caught) => counts[0] += 1,
            Some(run::Outcome::Hangs) => counts[1] += 1,
            Some(run::Outcome::Missed) => counts[2] += 1,
            None => counts[3] += usize::from(built.unviable.contains_key(&id)),
        }
    }
    println!("| file | caught | of these by hanging | missed | do not compile |");
    println!("|---|--:|--:|--:|--:|");
    let mut sum = [0; 4];
    for (file, counts) in &files {
        let [caught, hangs, missed, unviable] = counts;
        println!("| `{file}` | {} | {hangs} | {missed} | {unviable} |", caught + hangs);
        sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let [caught, hangs, missed, unviable] = sum;
    println!("| all | {} | {hangs} | {missed} | {unviable} |", caught + hangs);
    println!();
    for (id, _) in outcomes.iter().filter(|(_, outcome)| **outcome == run::Outcome::Missed) {
        println!("- missed: {}", mutants[*id].name);
    }
    for id in joined.left_out().keys() {
        println!("- not tried, since its function can't be joined: {}", mutants[*id].name);
    }
}
