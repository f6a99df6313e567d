//! The node whose memory is measured.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use flotilla_testkit::Resident;

use crate::cluster::{Cluster, Shape};

/// The number of shards, all on the one node.
const SHARDS: u32 = 3;
/// The client port of the node.
pub(super) const PORT: u16 = 27_401;

/// A cluster of one node. Dropping the value kills it.
pub(super) struct Node {
    _cluster: Cluster,
    process: u32,
    data: PathBuf,
}

impl Node {
    /// Starts the node with its data in `directory`.
    pub(super) fn start(directory: &Path) -> anyhow::Result<Self> {
        let shape = Shape { nodes: 1, shards: SHARDS, port: PORT, data: directory, more: &[] };
        let cluster = Cluster::start(&shape)?;
        let process = cluster.status()?["nodes"][0]["process"].as_u64();
        let process = u32::try_from(process.context("its process")?)?;
        Ok(Self { _cluster: cluster, process, data: directory.join("node-1") })
    }

    /// The node's resident memory in bytes.
    pub(super) fn memory(&self) -> u64 {
        memory_of(self.process)
    }

    /// Whether a snapshot is in progress. Files may appear and vanish during the check.
    pub(super) fn writes_snapshot(&self) -> bool {
        let files = fs::read_dir(&self.data).into_iter().flatten().flatten();
        files.into_iter().any(|file| file.file_name().to_string_lossy().ends_with(".snap.tmp"))
    }
}

/// Resident memory of a process, bytes; 0 if it is gone.
pub(super) fn memory_of(process: u32) -> u64 {
    Resident::of(process).map_or(0, |bytes| bytes.now)
}
