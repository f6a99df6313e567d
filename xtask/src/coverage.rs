//! `cargo xtask coverage`: the line coverage of the consensus core by its own tests, or of the
//! product under the simulator. Needs LLVM's tools, so CI does not run it.

use anyhow::{Context as _, ensure};

use crate::cargo;

/// Runs `cargo llvm-cov`.
pub(crate) fn run(is_of_simulator: bool) -> anyhow::Result<()> {
    let mut command = cargo(if is_of_simulator {
        "llvm-cov run --profile quick --package xtask --show-missing-lines \
         --ignore-filename-regex (xtask|sim|client|testkit)/ -- sim-worker 0 5046 1 3600 \
         --shorts 10"
    } else {
        "llvm-cov --summary-only --package flotilla-raft"
    });
    ensure!(
        command.status().context("can't run cargo llvm-cov")?.success(),
        "cargo llvm-cov failed. It is installed by `cargo install cargo-llvm-cov`, and needs \
         rustup's llvm-tools, or LLVM_COV and LLVM_PROFDATA with tools of rustc's LLVM version"
    );
    Ok(())
}
