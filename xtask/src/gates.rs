//! Regression gates: the costs of one SET, counted rather than timed, so that they can fail a
//! build.
//!
//! `cargo xtask instructions` counts the instructions of a leader and two followers under
//! callgrind, and `cargo xtask allocations` counts their allocations. Both run a benchmark in which
//! three whole nodes share a thread and serve 32 requests per turn. `cargo xtask memory` fills a
//! real node with ten million keys, which takes minutes. The limits are in a file beside the
//! benchmark ([`bounds`]).
#![expect(clippy::print_stdout, reason = "the tables are what was asked for")]

mod allocations;
mod bounds;
mod callgrind;
mod instructions;
mod memory;

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::{cargo, shown};

pub(crate) use allocations::run as allocations;
pub(crate) use instructions::run as instructions;
pub(crate) use memory::{Options as MemoryOptions, run as memory};

/// The option that every gate has.
#[derive(Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Update {
    /// Record the result in product/node/benches/bounds.txt instead of checking it
    #[arg(long)]
    pub(crate) write: bool,
}

/// Builds a benchmark of the node with these flags of cargo, and returns its executable.
fn build(bench: &str, flags: &str) -> anyhow::Result<PathBuf> {
    let words = "bench --no-run --message-format json-render-diagnostics";
    let mut build = cargo(&format!("{words} --bench {bench} {flags}"));
    let output =
        build.stderr(std::process::Stdio::inherit()).output().context("can't run cargo")?;
    if !output.status.success() {
        bail!("{} has failed", shown(&build));
    }
    let messages = String::from_utf8(output.stdout).context("cargo writes UTF-8")?;
    program(&messages, bench).with_context(|| format!("cargo does not say where {bench} is"))
}

/// Finds a benchmark's executable in cargo's JSON messages.
fn program(messages: &str, bench: &str) -> Option<PathBuf> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let of_bench = |message: &Value| {
        let target = &message["target"];
        target["name"] == bench && target["kind"].as_array().is_some_and(|k| k[0] == "bench")
    };
    let executable = |message: Value| message["executable"].as_str().map(PathBuf::from);
    messages.filter(of_bench).find_map(executable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_is_the_benchs_own() {
        let messages = r#"
            {"target":{"name":"instructions","kind":["lib"]},"executable":"/of-a-library"}
            {"target":{"name":"other","kind":["bench"]},"executable":"/other"}
            {"target":{"name":"instructions","kind":["bench"]},"executable":null}
            {"target":{"name":"instructions","kind":["bench"]},"executable":"/it"}
        "#;
        assert_eq!(program(messages, "instructions"), Some(PathBuf::from("/it")));
        assert_eq!(program(messages, "nothing"), None);
    }

    #[test]
    fn only_one_word_is_understood() {
        let writes = |line| crate::parsed(line).map(|it: Update| it.write).ok();
        assert_eq!(["", "--write", "write"].map(writes), [Some(false), Some(true), None]);
    }
}
