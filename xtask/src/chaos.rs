//! `cargo xtask chaos`: runs the chaos test for longer than CI does.

use std::num::NonZeroU64;

use crate::{cargo, succeed};

/// The options after the verb.
#[derive(Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Options {
    /// The length of the test
    #[arg(long, default_value = "1")]
    minutes: NonZeroU64,
}

/// Runs the test, a round a minute.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let mut test = cargo("test --package flotilla --test e2e chaos:: -- --nocapture");
    let seconds = options.minutes.get().saturating_mul(60);
    test.env("FLOTILLA_CHAOS_SECONDS", seconds.to_string());
    succeed(test)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_are_a_number_above_zero() {
        let minutes = |line| crate::parsed(line).map(|it: Options| it.minutes.get()).ok();
        assert_eq!((minutes(""), minutes("--minutes 30")), (Some(1), Some(30)));
        for wrong in ["--minutes", "--minutes 0", "--hours 1"] {
            assert_eq!(minutes(wrong), None, "{wrong}");
        }
    }
}
