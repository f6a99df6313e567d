//! The options of `cargo xtask bench-vs`.

use std::num::NonZeroU32;
use std::path::PathBuf;

use super::peers::Kind;
use super::points::Group;

/// The workloads, the peers and the length of the measurements.
#[derive(Debug, PartialEq, clap::Args)]
pub(crate) struct Options {
    /// Measure only these groups of rows, in this order
    #[arg(long = "rows", value_name = "NAME", value_delimiter = ',')]
    #[arg(value_enum, default_values_t = Group::ALL, hide_default_value = true)]
    pub(super) groups: Vec<Group>,
    /// Compare with these servers
    #[arg(long, value_delimiter = ',', value_enum, default_values_t = Kind::ALL)]
    pub(super) peers: Vec<Kind>,
    /// The length of one run
    #[arg(long, default_value_t = 5.0, default_value_if("quick", "true", "1"))]
    #[arg(value_parser = positive)]
    pub(super) seconds: f64,
    /// The number of runs of each system
    #[arg(long, default_value = "7", default_value_if("quick", "true", "2"))]
    pub(super) rounds: NonZeroU32,
    /// Run a smoke test: few rows, short runs, no check for noise
    #[arg(long)]
    pub(super) quick: bool,
    /// Do not probe the machine for noise, and repeat no run
    #[arg(long)]
    pub(super) no_gate: bool,
    /// Store the servers' data below this directory
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    pub(super) data: PathBuf,
    /// Write the page here [default: target/bench-vs]
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) out: Option<PathBuf>,
    /// Use this binary of Flotilla instead of building one
    #[arg(long, value_name = "FILE")]
    pub(super) program: Option<PathBuf>,
}

fn positive(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds| *seconds > 0.0).ok_or("expected a number above 0")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> anyhow::Result<Options> {
        crate::parsed(text)
    }

    #[test]
    fn options_have_defaults() {
        let options = parse("").expect("nothing is right");
        assert_eq!((options.rounds.get(), options.quick), (7, false));
        assert_eq!(options.groups, Group::ALL);
        let options = parse("--rows five-nodes --quick --peers redis").expect("they are right");
        assert_eq!(options.groups, [Group::FiveNodes]);
        assert_eq!((options.peers, options.rounds.get()), (vec![Kind::Redis], 2));
        assert_eq!(parse("--quick --rounds 3").expect("they are right").rounds.get(), 3);
    }

    #[test]
    fn what_is_not_understood_is_named() {
        for (text, part) in [
            ("--rows fast", "fast"),
            ("--peers mongo", "mongo"),
            ("--rounds", "a value is required for '--rounds"),
            ("--rounds 0", "'0' for '--rounds"),
            ("--seconds 0", "above 0"),
            ("--speed 3", "--speed"),
        ] {
            let error = format!("{:#}", parse(text).expect_err(text));
            assert!(error.contains(part), "{error}");
        }
    }
}
