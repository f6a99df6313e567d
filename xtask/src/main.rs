//! The project's automation, as `cargo xtask <verb>`.
//!
//! Plain `cargo` is enough to build and test. The verbs are shortcuts, measurements, and the checks
//! that CI runs after the tests.

mod allocator;
mod checks;
mod connection;
mod core_mutants;
mod coverage;
mod cpu;
mod gates;
mod joined;
mod mutants;
mod package;
mod program;
mod replay;
mod sectors;
mod sim_many;
mod soak;
mod spec;
mod sweeps;

use std::env;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, ensure};
use clap::Parser;

/// Flotilla's automation
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask", args_override_self = true)]
enum Verb {
    /// Count the allocations of a SET on each node, and check their bounds
    Allocations(gates::Update),
    /// Check an edit within minutes: formatting, lints, and the quick tests
    Check,
    /// Check formatting, lints and documentation, with warnings as errors
    Ci,
    /// Mutate the consensus core, or a random sample of other code, and check that it shows
    CoreMutants(core_mutants::Options),
    /// Measure the line coverage of the consensus core by its own tests
    Coverage {
        /// Measure the product under the simulator instead
        #[arg(long)]
        simulator: bool,
    },
    /// Model-check three replicas: [--long] [--scope NAME] [--states N] [--jobs N]
    Explore {
        /// The options of the model checker: see docs/internals/explore.md
        #[arg(allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Count the instructions of a SET on each node under callgrind, and check their bounds
    Instructions(gates::Update),
    /// Check that each kept script of the simulator catches its mutant, or find it a new seed
    KeptSeeds(mutants::kept_seeds::Options),
    /// Measure the memory per key of a node and of redis-server, and check its bound
    Memory(gates::MemoryOptions),
    /// Reintroduce known bugs, and check that the simulator catches each
    Mutants(mutants::Options),
    #[command(hide = true)]
    MutantsWorker(mutants::WorkerOptions),
    /// Build a tarball, a Debian package and an OCI image into target/package
    Package(package::Options),
    /// Step through a trace of the simulator (`h` lists the commands), or draw it
    Replay(replay::Options),
    /// Corrupt the disk sectors of small clusters one at a time, and check that all heal
    Sectors(sectors::Options),
    #[command(hide = true)]
    SectorsWorker(sectors::WorkerOptions),
    /// Run the simulator with many seeds
    SimMany(sim_many::Options),
    /// Run one seed or script of the simulator, and write its trace
    SimOne(sim_many::OneOptions),
    #[command(hide = true)]
    SimWorker(sim_many::WorkerOptions),
    /// Use all features at once on real, secured nodes that fail, join and leave
    Soak(soak::Options),
    /// Check the TLA+ specifications with TLC; by default, every short model
    Spec(spec::Options),
    /// Simulate every command on every kind of node, every setting at its ends, and their costs
    Sweeps(sweeps::Options),
    #[command(hide = true)]
    SweepsWorker(sweeps::Options),
    /// Test the threads of a node in thousands of interleavings
    Threads,
    /// Regenerate the golden scripts, docs/COMPAT.md and docs/limits.md
    Update,
    /// Run cargo in the copy of the tree that has all mutants, switched off
    WithMutants {
        /// Cargo's verb, such as build or test
        verb: String,
        /// The verb's arguments
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    match run(Verb::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Allocations(update) => gates::allocations(update.write),
        Verb::Check => checks::after_edit(),
        Verb::Ci => checks::lints(),
        Verb::CoreMutants(options) => core_mutants::run(&options),
        Verb::Coverage { simulator } => coverage::run(simulator),
        Verb::Explore { options } => explore(&options),
        Verb::Instructions(update) => gates::instructions(update.write),
        Verb::KeptSeeds(options) => mutants::kept_seeds::run(&options),
        Verb::Memory(options) => gates::memory(&options),
        Verb::Mutants(options) => mutants::run(&options),
        Verb::MutantsWorker(options) => mutants::worker(&options),
        Verb::Package(options) => package::run(&options),
        Verb::Replay(options) => replay::run(&options),
        Verb::Sectors(options) => sectors::run(&options),
        Verb::SectorsWorker(options) => sectors::worker(&options),
        Verb::SimMany(options) => sim_many::run_many(&options),
        Verb::SimOne(options) => sim_many::run_one(&options),
        Verb::SimWorker(options) => {
            sim_many::worker(&options);
            Ok(())
        }
        Verb::Soak(options) => soak::run(options),
        Verb::Spec(options) => spec::run(&options),
        Verb::Sweeps(options) => sweeps::run(&options),
        Verb::SweepsWorker(options) => sweeps::worker(&options),
        Verb::Threads => threads(),
        Verb::Update => update(),
        Verb::WithMutants { verb, arguments } => mutants::run_cargo(&verb, &arguments),
    }
}

/// Runs an optimized build of the model checker.
fn explore(options: &[String]) -> anyhow::Result<()> {
    let mut explorer = cargo("run --quiet --release --package flotilla-explore --");
    explorer.args(options);
    succeed(explorer)
}

/// Runs the server's thread tests, in which Shuttle replaces the threads.
fn threads() -> anyhow::Result<()> {
    let arguments = "--package flotilla-server --features threads --lib --";
    succeed(checks::filtered_tests(arguments, &["threads::"])?)
}

/// Rewrites the expected outputs of tests. Review the changes with `git diff`.
fn update() -> anyhow::Result<()> {
    for arguments in [
        "test --package flotilla-raft --package flotilla-kv --package flotilla-search --tests",
        "test --package flotilla --lib --test limits",
        "test --package flotilla-node --lib dialogues::",
    ] {
        let mut tests = cargo(arguments);
        let kinds = ["SCRIPTS", "COMPAT", "LIMITS", "SETTINGS"];
        tests.envs(kinds.map(|kind| (format!("UPDATE_{kind}"), "1")));
        succeed(tests)?;
    }
    Ok(())
}

/// Runs a command of [`cargo`], and fails unless it succeeds.
fn succeed(mut command: Command) -> anyhow::Result<()> {
    let name = shown(&command);
    let status = command.status().with_context(|| format!("can't run {name}"))?;
    ensure!(status.success(), "{name} failed");
    Ok(())
}

/// Fails with a list of the failures, if there are any.
fn none_failed(failures: &[String]) -> anyhow::Result<()> {
    ensure!(failures.is_empty(), "these checks failed:\n  {}", failures.join("\n  "));
    Ok(())
}

/// The default number of workers.
fn cores() -> NonZeroUsize {
    std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN)
}

/// A command that runs cargo in the workspace root, with these space-separated arguments.
fn cargo(arguments: &str) -> Command {
    let program = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(root()).args(arguments.split(' '));
    command
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lies in the workspace")
}

/// The target directory.
fn target() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

fn shown(command: &Command) -> String {
    let words = command.get_args().map(|word| word.to_string_lossy());
    let mut line = "cargo".to_owned();
    for word in words {
        line.push(' ');
        line.push_str(&word);
    }
    line
}

/// Parses the options of one verb from a line, for tests.
#[cfg(test)]
fn parsed<T: clap::Args>(line: &str) -> anyhow::Result<T> {
    let command = T::augment_args(clap::Command::new("verb").no_binary_name(true));
    Ok(T::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)?)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_lines_of_ci_and_workers_are_understood() {
        Verb::command().debug_assert();
        for line in [
            "explore --scope joint --states 1000",
            "mutants --base 1 --seconds 120 EL-05 CO-01",
            "mutants-worker 1 0 1000000 calm",
            "sectors-worker 1 500 0 2",
            "sim-many --seeds 0..522 --hours 1 --same 4",
            "sim-one 4711 --family calm --features none --shrink",
            "sim-worker 0 18446744073709551615 2 60 --family calm --features all",
            "spec --long",
            "spec --mutants two words",
            "spec --traces --spoil",
            "sweeps-worker --jobs 2 --largest -- lanes",
        ] {
            Verb::try_parse_from(["xtask"].into_iter().chain(line.split(' '))).expect(line);
        }
    }

    #[test]
    fn cargo_gets_its_arguments_unchanged() {
        let line = "xtask with-mutants test --lib -- --ignored";
        let Verb::WithMutants { verb, arguments } = Verb::parse_from(line.split(' ')) else {
            panic!("another verb");
        };
        assert_eq!(format!("{verb} {}", arguments.join(" ")), "test --lib -- --ignored");
    }
}
