//! `cargo xtask soak`: runs the soak of the end-to-end tests, with other settings than in CI.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};

use crate::{cargo, target};

/// The options after the verb.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    minutes: Option<NonZeroU64>,
    shards: Option<NonZeroU64>,
    rate: Option<NonZeroU64>,
    seed: Option<u64>,
    program: Option<PathBuf>,
}

impl Options {
    fn parse(arguments: &[String]) -> anyhow::Result<Self> {
        let (mut options, mut words) = (Self::default(), arguments.iter());
        while let Some(flag) = words.next() {
            let value = words.next().with_context(|| format!("{flag} needs a value"))?;
            let number = || value.parse().with_context(|| format!("{flag} is a number above 0"));
            match flag.as_str() {
                "--minutes" => options.minutes = Some(number()?),
                "--shards" => options.shards = Some(number()?),
                "--rate" => options.rate = Some(number()?),
                "--seed" => options.seed = Some(value.parse().context("--seed is a number")?),
                "--program" => options.program = Some(value.into()),
                _ => bail!("'{flag}' is not understood: try `cargo xtask help`"),
            }
        }
        Ok(options)
    }
}

/// Runs the soak with one shard and then with several, or with the number that is asked for.
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<()> {
    let Options { minutes, shards, rate, seed, program } = Options::parse(arguments)?;
    if program.is_none() {
        ensure!(cargo("build --quiet --release --bin flotilla").status()?.success(), "no binary");
    }
    let program = program.unwrap_or_else(|| target().join("release/flotilla"));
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
        let parsed = |words: &[&str]| Options::parse(&crate::arguments_of(words)).ok();
        let asked = Options { shards: NonZeroU64::new(16), seed: Some(0), ..Options::default() };
        assert_eq!(parsed(&["--seed", "0", "--shards", "16"]), Some(asked));
        for wrong in [&["--minutes"][..], &["--rate", "0"], &["--hours", "1"]] {
            assert_eq!(parsed(wrong), None, "{wrong:?}");
        }
    }
}
