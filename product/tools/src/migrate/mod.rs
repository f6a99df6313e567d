//! Moves data between Redis or Valkey and a cluster: `flotilla import`, `export` and `compare`.
//!
//! | step | module |
//! |---|---|
//! | files, standard input and live servers become files that can be read several times | `source`, `live` |
//! | a first pass verifies the files, and names the keys that a cluster can't hold | `dataset`, `findings` |
//! | the commands of an append-only file become a snapshot | `replay`, `skipped` |
//! | the memory is predicted, and other workloads of the cluster are spared | `estimate`, `neighbours` |
//! | each key of the snapshots becomes commands, which are safe to repeat | `serialized`, `load` |
//! | a live server's later writes are applied exactly once | `follow` |
//!
//! An export converts a backup into a snapshot. A comparison reads the snapshots of both sides,
//! and with `--follow` then the `dumps` of the keys that change.

pub mod compare;
pub mod export;
pub mod import;
pub(crate) mod load;
mod ownership;
pub(crate) mod serialized;

pub(crate) mod buckets;
mod dataset;
mod dumps;
mod estimate;
mod evictions;
pub(crate) mod filter;
mod findings;
mod follow;
mod live;
mod modules;
mod neighbours;
pub(crate) mod replay;
mod report;
mod scan;
mod skipped;
mod source;
mod users;

use std::fs::File;

use anyhow::Context as _;

/// Creates a file that the system deletes when the process ends.
pub(crate) fn temporary_file() -> anyhow::Result<File> {
    tempfile::tempfile().with_context(temporary_trouble)
}

/// The context of an error in writing a temporary file.
pub(crate) fn temporary_trouble() -> String {
    let directory = std::env::temp_dir();
    format!(
        "can't write a temporary file in {} (set TMPDIR to use another directory)",
        directory.display()
    )
}
