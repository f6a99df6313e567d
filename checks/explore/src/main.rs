//! `flotilla-explore [--long] [--scope NAME] [--states N] [--jobs N]`: explores every scope and
//! prints a table.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use flotilla_explore::{Scope, explore};

/// The number of states per scope that are explored by default.
const STATES: u64 = 400_000;
/// The minimum number of distinct states over all scopes by default.
const FLOOR: u64 = 4_000_000;
/// The number of states per scope that a long run explores.
const LONG_STATES: u64 = 5_200_000;
/// The minimum number of distinct states over all scopes in a long run.
const LONG_FLOOR: u64 = 50_000_000;

/// Explores the states of the consensus core, and prints a table
#[derive(Parser)]
struct Options {
    /// Explore more states than by default
    #[arg(long)]
    long: bool,
    /// Explore only this scope
    #[arg(long, value_name = "NAME")]
    scope: Option<String>,
    /// Number of states per scope
    #[arg(long, value_name = "N")]
    states: Option<u64>,
    /// Number of threads [default: one per core]
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Explores every scope. Fails if a property is violated or too few states were explored.
#[expect(clippy::print_stdout, reason = "the table is what it is for")]
fn run(options: &Options) -> Result<(), String> {
    let (states, floor) = if options.long { (LONG_STATES, LONG_FLOOR) } else { (STATES, FLOOR) };
    let floor = if options.scope.is_none() && options.states.is_none() { floor } else { 0 };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = options.jobs.unwrap_or(cores);
    let scopes = Scope::all(options.states.unwrap_or(states));
    let wanted = |scope: &&Scope| options.scope.as_deref().is_none_or(|name| name == scope.name);
    // Panics are caught and reported with their trace, so silence the default hook.
    std::panic::set_hook(Box::new(|_| {}));
    println!("| scope | distinct states | steps | every state after so many actions | whole |");
    println!("|---|--:|--:|--:|---|");
    let (mut states, began) = (0, Instant::now());
    for scope in scopes.iter().filter(wanted) {
        let explored = explore(scope, threads).map_err(|wrong| wrong.to_string())?;
        states += explored.states;
        let whole = if explored.whole { "yes" } else { "no" };
        let (steps, depth) = (explored.steps, explored.depth);
        println!("| {} | {} | {steps} | {depth} | {whole} |", scope.name, explored.states);
    }
    println!("| all | {states} | in {} s | | |", began.elapsed().as_secs());
    if states < floor {
        return Err(format!("{states} distinct states, at least {floor} are wanted"));
    }
    Ok(())
}
