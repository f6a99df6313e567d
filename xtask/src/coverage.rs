//! `cargo xtask coverage`: the line coverage of the consensus core by its own tests. Needs LLVM's
//! tools, so CI does not run it.

use anyhow::{Context as _, bail};

use crate::cargo;

const PACKAGE: &str = "flotilla-raft";

/// Runs `cargo llvm-cov` on the core.
pub(crate) fn run() -> anyhow::Result<()> {
    let mut command = cargo("llvm-cov --summary-only --package");
    command.arg(PACKAGE);
    let status = command.status().context("can't run cargo llvm-cov")?;
    if !status.success() {
        bail!(
            "cargo llvm-cov failed. It is installed by `cargo install cargo-llvm-cov`, and needs \
             rustup's llvm-tools, or LLVM_COV and LLVM_PROFDATA with tools of rustc's LLVM version"
        );
    }
    Ok(())
}
