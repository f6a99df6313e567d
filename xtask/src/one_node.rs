//! `cargo xtask one-node`: compares one node with one Valkey, for `docs/performance.md`.
//!
//! Both servers start with the same flags of `redis-server`, and sync each write.
//!
//! | file | figure |
//! |---|---|
//! | `commands.rs` | the CPU time of a command of each family |
//! | `bulk.rs` | another writer's latency beside a bulk load, and the start with those keys |

mod bulk;
mod commands;
mod server;

use std::num::NonZeroU8;
use std::path::PathBuf;

use crate::program;

/// The options after the verb.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    figure: Figure,
    /// The server to compare with
    #[arg(long, global = true, default_value = "valkey-server")]
    valkey: PathBuf,
    /// Measure this binary, instead of building one
    #[arg(long, global = true)]
    program: Option<PathBuf>,
    /// The number of interleaved runs
    #[arg(long, global = true, default_value = "3")]
    rounds: NonZeroU8,
}

#[derive(Debug, clap::Subcommand)]
enum Figure {
    /// The CPU time of a command of each family, at pipeline depth 16
    Commands {
        /// Run only the commands that contain this text
        #[arg(default_value = "")]
        filter: String,
    },
    /// Another writer's latency while MSET loads keys, and the time of a start with these keys
    Bulk {
        /// The number of keys, of 300 bytes each
        #[arg(long, default_value_t = 10_000_000)]
        keys: u64,
    },
}

/// Measures both servers, and prints a table.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    program::use_or_build(options.program.as_deref())?;
    let programs = [server::Program::Flotilla, server::Program::Valkey(options.valkey.clone())];
    match &options.figure {
        Figure::Commands { filter } => commands::run(&programs, filter, options.rounds.get()),
        Figure::Bulk { keys } => bulk::run(&programs, *keys, options.rounds.get()),
    }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

/// The cells of a row: the medians of Flotilla's figures, of Valkey's, and of their ratios.
fn cells(pairs: &[[f64; 2]], unit: &str) -> String {
    let own = median(pairs.iter().map(|pair| pair[0]));
    let other = median(pairs.iter().map(|pair| pair[1]));
    let ratio = median(pairs.iter().map(|pair| pair[0] / pair[1]));
    format!("{own:.1} {unit} | {other:.1} {unit} | {ratio:.2}")
}
