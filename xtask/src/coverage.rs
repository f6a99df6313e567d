//! `cargo xtask coverage`: the line coverage of the consensus core by its own tests, or of the
//! product under the simulator. Needs LLVM's tools, so CI does not run it.

use anyhow::{Context as _, ensure};

use crate::cargo;

/// Prints the coverage of each file.
pub(crate) fn run(is_of_simulator: bool) -> anyhow::Result<()> {
    if !is_of_simulator {
        return llvm_cov("--summary-only --package flotilla-raft -- --include-ignored");
    }
    llvm_cov("clean --profraw-only")?;
    llvm_cov("run --no-report --profile quick -p xtask -- sim-worker 0 5046 1 3600 --shorts 10")?;
    llvm_cov(
        "report --profile quick -p flotilla-node* -p flotilla-kv -p flotilla-raft \
         --show-missing-lines",
    )
}

fn llvm_cov(arguments: &str) -> anyhow::Result<()> {
    let mut command = cargo(&format!("llvm-cov {arguments}"));
    ensure!(
        command.status().context("can't run cargo llvm-cov")?.success(),
        "cargo llvm-cov failed. It is installed by `cargo install cargo-llvm-cov`, and needs \
         rustup's llvm-tools, or LLVM_COV and LLVM_PROFDATA with tools of rustc's LLVM version"
    );
    Ok(())
}
