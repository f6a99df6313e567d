//! The node whose memory is measured.

use std::fs;
use std::path::Path;

use flotilla_testkit::{Cluster, Resident};

use crate::program;

/// The number of shards, all on the one node.
const SHARDS: u32 = 3;

/// A cluster of one node. Dropping the value kills it.
pub(super) struct Node {
    cluster: Cluster,
    process: u32,
}

impl Node {
    /// Starts the node with its data under `directory`.
    pub(super) fn start(directory: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(directory)?;
        let cluster = program::cluster(1, SHARDS, directory).start();
        let process = cluster.process_id(1);
        Ok(Self { cluster, process })
    }

    /// The node's client port.
    pub(super) fn port(&self) -> u16 {
        self.cluster.port(1)
    }

    /// The node's resident memory in bytes.
    pub(super) fn memory(&self) -> u64 {
        memory_of(self.process)
    }

    /// Whether a snapshot is in progress. Files may appear and vanish during the check.
    pub(super) fn writes_snapshot(&self) -> bool {
        let files = fs::read_dir(self.cluster.data(1)).into_iter().flatten().flatten();
        files.into_iter().any(|file| file.file_name().to_string_lossy().ends_with(".snap.tmp"))
    }
}

/// Resident memory of a process, bytes; 0 if it is gone.
pub(super) fn memory_of(process: u32) -> u64 {
    Resident::of(process).map_or(0, |bytes| bytes.now)
}
