//! `cargo xtask soak`: runs the end-to-end soak test with other settings than CI's.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};

use crate::checks::filtered_tests;
use crate::program;

/// The options after the verb.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct Options {
    /// The plans to run
    #[arg(value_enum, default_values_t = [Plan::OneShard, Plan::SeveralShards, Plan::Chaos])]
    plans: Vec<Plan>,
    /// The total length [default: 1 for each plan]
    #[arg(long)]
    minutes: Option<NonZeroU64>,
    /// The number of shards of the plans that have several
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

/// A test of the soak.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Plan {
    /// All features and faults, with one shard
    OneShard,
    /// The same with four shards
    SeveralShards,
    /// Nodes fail one at a time under full load, and clients of the others must notice nothing
    Chaos,
    /// A rolling upgrade from the release in FLOTILLA_LAST_RELEASE, and the way back
    Upgrade,
    /// A migration, with a full stop, from the last release at a level that is no longer served
    Migration,
}

impl Plan {
    fn test(self) -> &'static str {
        match self {
            Self::OneShard => "soak::one_shard",
            Self::SeveralShards => "soak::several_shards",
            Self::Chaos => "soak::chaos",
            Self::Upgrade => "soak::upgrade",
            Self::Migration => "soak::migration",
        }
    }
}

/// Runs the plans one after the other.
pub(crate) fn run(options: Options) -> anyhow::Result<()> {
    let Options { plans, minutes, shards, rate, seed, program } = options;
    program::use_or_build(program.as_deref())?;
    let program = program::path();
    let program = program.canonicalize().with_context(|| program.display().to_string())?;
    let seed = seed.unwrap_or(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
    let seconds = minutes.map_or(60, |all| all.get().saturating_mul(60) / plans.len() as u64);

    let tests: Vec<&str> = plans.into_iter().map(Plan::test).collect();
    let mut test = filtered_tests("--quiet --workspace --test e2e -- --ignored", &tests)?;
    test.args(["--nocapture", "--test-threads=1"]).env("FLOTILLA", program);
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
        let asked = Options {
            plans: vec![Plan::Chaos],
            shards: NonZeroU64::new(16),
            seed: Some(0),
            ..Options::default()
        };
        assert_eq!(parsed("chaos --seed 0 --shards 16"), Some(asked));
        for wrong in ["--minutes", "--rate 0", "--hours 1"] {
            assert_eq!(parsed(wrong), None, "{wrong:?}");
        }
    }
}
