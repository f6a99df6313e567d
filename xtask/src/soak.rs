//! `cargo xtask soak`: runs the end-to-end soak test with other settings than CI's.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};

use crate::{cargo, cluster};

/// The options after the verb.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct Options {
    /// The total length [default: 2]
    #[arg(long)]
    minutes: Option<NonZeroU64>,
    /// The number of shards [default: 1 for half of the time, then 4]
    #[arg(long)]
    shards: Option<NonZeroU64>,
    /// Steps per second of each of about 20 clients [default: 5]
    #[arg(long)]
    rate: Option<NonZeroU64>,
    /// The seed of the faults and of the clients' choices [default: a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// Use this binary of Flotilla instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Runs the soak with one shard and then with several, or with the requested number.
pub(crate) fn run(options: Options) -> anyhow::Result<()> {
    let Options { minutes, shards, rate, seed, program } = options;
    cluster::use_or_build(program.as_deref())?;
    let program = cluster::program();
    let program = program.canonicalize().with_context(|| program.display().to_string())?;
    let seed = seed.unwrap_or(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
    let (tests, count) = if shards.is_some() { ("soak::several_shards", 1) } else { ("soak::", 2) };
    let seconds = minutes.map_or(2, NonZeroU64::get).saturating_mul(60) / count;

    let mut test = cargo("test --quiet --workspace --test e2e -- --ignored --nocapture");
    test.args(["--test-threads=1", tests]).env("FLOTILLA", program);
    let settings = [
        ("SECONDS", Some(seconds)),
        ("SEED", Some(seed)),
        ("SHARDS", shards.map(NonZeroU64::get)),
        ("RATE", rate.map(NonZeroU64::get)),
    ];
    for (name, value) in settings {
        test.envs(value.map(|value| (format!("FLOTILLA_SOAK_{name}"), value.to_string())));
    }
    ensure!(test.status().context("can't run cargo")?.success(), "the soak of seed {seed} failed");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_options_are_refused() {
        let parsed = |line| crate::parsed::<Options>(line).ok();
        let asked = Options { shards: NonZeroU64::new(16), seed: Some(0), ..Options::default() };
        assert_eq!(parsed("--seed 0 --shards 16"), Some(asked));
        for wrong in ["--minutes", "--rate 0", "--hours 1"] {
            assert_eq!(parsed(wrong), None, "{wrong:?}");
        }
    }
}
