//! `cargo xtask check` and `cargo xtask ci`: the checks that need neither root nor tools.

use std::process::Command;
use std::time::Instant;

use anyhow::Context as _;
use serde_json::Value;

use crate::{cargo, none_failed, shown, succeed};

const FORMAT: &str = "fmt --all --check";
const CLIPPY: &str = "clippy --workspace --all-targets --locked -- --deny warnings";
/// The tests of real processes, and the few of them that follow each edit.
const END_TO_END: &str = "e2e";
const END_TO_END_SAMPLE: &str = "failover:: durability:: interface:: stopping::";
/// Long runs of the simulator, which take minutes without optimization.
const SLOW: [&str; 3] = ["full_disks", "membership", "mutants"];

/// Checks an edit.
pub(crate) fn after_edit() -> anyhow::Result<()> {
    let mut tests = cargo("test --quiet --workspace --no-fail-fast --lib --bins");
    let others = test_targets()?
        .into_iter()
        .filter(|name| name != END_TO_END && !SLOW.contains(&name.as_str()));
    tests.args(others.map(|name| format!("--test={name}")));
    let sample = format!("test --quiet --workspace --test {END_TO_END} -- {END_TO_END_SAMPLE}");
    run_all([cargo(FORMAT), cargo(CLIPPY), tests, cargo(&sample)])
}

/// Checks formatting, lints and documentation.
pub(crate) fn lints() -> anyhow::Result<()> {
    let mut documentation = cargo("doc --workspace --no-deps --locked");
    documentation.env("RUSTDOCFLAGS", "--deny warnings");
    run_all([cargo(FORMAT), cargo(CLIPPY), documentation])
}

/// Runs all steps, so that one report lists every failure.
fn run_all(steps: impl IntoIterator<Item = Command>) -> anyhow::Result<()> {
    let (began, mut failed) = (Instant::now(), Vec::new());
    for step in steps {
        eprintln!("\n$ {}", shown(&step));
        failed.extend(succeed(step).err().map(|error| format!("{error:#}")));
        eprintln!("{} s so far", began.elapsed().as_secs());
    }
    none_failed(&failed)
}

/// The names of the workspace's integration tests. Cargo can't exclude one.
fn test_targets() -> anyhow::Result<Vec<String>> {
    let output = cargo("metadata --no-deps --format-version 1").output()?;
    let metadata: Value = serde_json::from_slice(&output.stdout).context("cargo metadata fails")?;
    let packages = metadata["packages"].as_array().context("cargo lists no packages")?;
    let targets = packages.iter().filter_map(|it| it["targets"].as_array()).flatten();
    let tests = targets.filter(|it| it["kind"][0] == "test");
    Ok(tests.filter_map(|it| Some(it["name"].as_str()?.to_owned())).collect())
}
