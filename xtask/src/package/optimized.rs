//! Builds the packages' binary with profile-guided optimization: a first build counts its branches
//! under `flotilla bench` and the loads of `training.rs`, and a second is optimized by these
//! counts.

use std::fs;
use std::path::PathBuf;

use anyhow::Context as _;

use super::{output, training};
use crate::{cargo, program, root, succeed, target};

const NODES: usize = 3;
/// The arguments of each training run of `flotilla bench`.
const TRAINING: [&str; 3] =
    ["--connections 1", "--connections 50", "--connections 50 --pipeline 16"];

/// Builds the binary, and returns its path.
pub(super) fn build() -> anyhow::Result<PathBuf> {
    output(root(), &["llvm-profdata", "--version"])
        .context("put the llvm-profdata of rustc's LLVM on the PATH: see docs/deploy.md")?;
    fs::create_dir_all(target())?;
    let work = tempfile::tempdir_in(fs::canonicalize(target())?)?;
    let work = work.path();
    let program = compile(&format!("-Cprofile-generate={}", work.join("counts").display()))?;
    program::use_or_build(Some(&program))?;
    for shards in [1, 3] {
        let mut nodes = program::cluster(NODES, shards, work).start();
        for load in TRAINING {
            let mut bench = nodes.verb(&["bench", "--json", "--seconds", "1", "--warmup", "0"]);
            bench.args(["--workload", "set,get,mixed,mget,eval"]).args(load.split(' '));
            program::json_of(bench)?;
        }
        training::train(&nodes)?;
        // A process writes its counts only when it exits by itself.
        nodes.parent().interrupt();
    }
    output(work, &["llvm-profdata", "merge", "-o", "merged", "counts"])?;
    compile(&format!("-Cprofile-use={}", work.join("merged").display()))
}

/// Builds the program with one more flag of rustc.
fn compile(flag: &str) -> anyhow::Result<PathBuf> {
    // With a named target, the flags spare build scripts and macros.
    let host = output(root(), &["rustc", "--print", "host-tuple"])?;
    let mut build = cargo(&format!("build --quiet --release --bin flotilla --target {host}"));
    build.env("CARGO_ENCODED_RUSTFLAGS", flag);
    succeed(build)?;
    Ok(target().join(host).join("release/flotilla"))
}
