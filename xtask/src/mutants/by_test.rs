//! Runs the test that a mutant names, with and without the mutant.

use std::path::Path;

use anyhow::{Context as _, ensure};

use crate::joined::{VARIABLE, cargo_in};

/// Whether the tests of `cargo test ARGUMENTS` pass only without the mutant.
pub(super) fn is_caught(folder: &Path, number: usize, arguments: &str) -> anyhow::Result<bool> {
    let test = |on: usize| {
        let mut test = cargo_in(folder, &format!("test --quiet {arguments}"));
        // End-to-end tests would run the program named there, which has no mutants.
        test.env_remove("FLOTILLA");
        test.env(VARIABLE, on.to_string()).output().context("can't run cargo")
    };
    let plain = test(0)?;
    let said = [plain.stdout, plain.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    ensure!(plain.status.success(), "cargo test {arguments} fails without any mutant:\n{said}");
    let has_run = |line: &str| line.starts_with("running ") && line != "running 0 tests";
    ensure!(said.lines().any(has_run), "cargo test {arguments} selects no test");
    Ok(!test(number + 1)?.status.success())
}
