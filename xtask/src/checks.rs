//! `cargo xtask check` and `cargo xtask ci`: the checks that need neither root nor tools.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::{cargo, none_failed, shown, succeed};

const FORMAT: &str = "fmt --all --check";
const CLIPPY: &str = "clippy --workspace --all-targets --locked -- --deny warnings";
/// The tests of real processes, and the few of them that follow each edit.
const END_TO_END: &str = "e2e";
const END_TO_END_SAMPLE: [&str; 4] = ["failover::", "durability::", "interface::", "stopping::"];

/// Checks an edit.
pub(crate) fn after_edit() -> anyhow::Result<()> {
    let mut tests = cargo("test --quiet --workspace --no-fail-fast --lib --bins");
    let others = test_targets()?.into_iter().filter(|name| name != END_TO_END);
    tests.args(others.map(|name| format!("--test={name}")));
    let sample =
        filtered_tests(&format!("--quiet --workspace --test {END_TO_END} --"), &END_TO_END_SAMPLE)?;
    run_all([cargo(FORMAT), cargo(CLIPPY), tests, sample])
}

/// Checks formatting, lints and documentation.
pub(crate) fn lints() -> anyhow::Result<()> {
    let mut documentation = cargo("doc --workspace --no-deps --locked");
    documentation.env("RUSTDOCFLAGS", "--deny warnings");
    run_all([cargo(FORMAT), cargo(CLIPPY), documentation])
}

/// The command `cargo test` with these arguments, which include the `--`, and these filters.
///
/// Fails if a filter selects no test, which Cargo would report as a success.
pub(crate) fn filtered_tests(arguments: &str, filters: &[&str]) -> anyhow::Result<Command> {
    let output = cargo(&format!("test {arguments} --list")).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "cargo test {arguments} can't list its tests");
    check_filters(&String::from_utf8_lossy(&output.stdout), filters)?;
    let mut tests = cargo(&format!("test {arguments}"));
    tests.args(filters);
    Ok(tests)
}

fn check_filters(list: &str, filters: &[&str]) -> anyhow::Result<()> {
    for filter in filters {
        let mut names = list.lines().filter_map(|line| line.strip_suffix(": test"));
        ensure!(names.any(|name| name.contains(filter)), "the filter '{filter}' selects no test");
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_without_test_is_an_error() {
        let list = "soak::chaos: test\n\n1 test, 0 benchmarks\n";
        assert!(check_filters(list, &["soak::"]).is_ok());
        assert!(check_filters(list, &["soak::", "chaos::"]).is_err());
        assert!(check_filters(list, &["test"]).is_err());
    }
}
