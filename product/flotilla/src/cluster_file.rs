//! `cluster.json` in the data directory of `up`, which describes the cluster that owns the data.
//!
//! `up.rs` writes the file once, before any node starts. Later starts, each child process
//! (`node.rs`) and `flotilla inspect` read it. The *layout* says which nodes and shards the cluster
//! has at its founding. Later changes live in the nodes' logs, and not here.
//!
//! Files of all earlier versions must stay readable, so a new field needs a default.

use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, bail};
use flotilla_shard::Layout;
use serde::{Deserialize, Serialize};

/// The name of the file.
pub(crate) const CLUSTER_FILE: &str = "cluster.json";

/// The version of the file format.
const FORMAT: u32 = 1;

/// The options of `up` that determine the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterOptions {
    /// The number of nodes.
    pub(crate) nodes: usize,
    /// Nodes per process.
    #[serde(default = "one")]
    pub(crate) lanes: usize,
    /// The number of shards at the founding.
    pub(crate) shards: usize,
    /// Whether the cluster begins with the setting `shards auto`.
    #[serde(default)]
    pub(crate) auto_shards: bool,
    /// Replicas of each shard.
    pub(crate) replicas: usize,
    /// The first node's port.
    pub(crate) port: u16,
}

// Files of earlier versions have no `lanes` field.
fn one() -> usize {
    1
}

impl ClusterOptions {
    /// The number of processes.
    pub(crate) fn processes(&self) -> usize {
        self.nodes / self.lanes
    }

    /// The nodes of each process, numbered from 1 and assigned round-robin.
    pub(crate) fn nodes_by_process(&self) -> impl Iterator<Item = Vec<usize>> {
        let nodes = self.nodes;
        let processes = self.processes();
        (1..=processes).map(move |first| (first..=nodes).step_by(processes).collect())
    }
}

/// The contents of the file. The layout is stored instead of recomputed, because a later version of
/// this program might compute a different one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFile {
    format: u32,
    /// The options of the first start.
    pub(crate) numbers: ClusterOptions,
    /// The layout computed from these options.
    pub(crate) layout: Layout,
}

impl ClusterFile {
    /// Describes a new local cluster, with leaders either spread over all nodes or kept on a few.
    /// Fails if the numbers allow no layout.
    pub(crate) fn new(numbers: ClusterOptions, spread_leaders: bool) -> anyhow::Result<Self> {
        // `last` is the distance from the first node's port to the last node's.
        let last = numbers.nodes.checked_sub(1).context("a cluster needs at least one node")?;
        if usize::from(numbers.port) + last > usize::from(u16::MAX) || numbers.port == 0 {
            bail!(
                "--port {}: {} nodes need consecutive ports between 1 and 65535",
                numbers.port,
                numbers.nodes
            );
        }
        let addresses: Vec<_> = (0..numbers.nodes)
            .map(|node| format!("127.0.0.1:{}", usize::from(numbers.port) + node))
            .collect();
        let ClusterOptions { lanes, shards, replicas, .. } = numbers;
        let layout = Layout::in_processes(&addresses, lanes, shards, replicas);
        let layout = match lanes {
            1 => layout?,
            _ => layout.with_context(|| {
                format!("with --lanes {lanes}, each replica of a shard needs its own process")
            })?,
        };
        let layout = if spread_leaders { layout } else { layout.with_leaders_together() };
        Ok(Self { format: FORMAT, numbers, layout })
    }

    /// Whether the leaders are on few nodes, and `--spread-leaders` would have placed them
    /// differently.
    pub(crate) fn has_leaders_together(&self) -> anyhow::Result<bool> {
        let made = |spread_leaders| Self::new(self.numbers, spread_leaders);
        Ok(*self == made(false)? && *self != made(true)?)
    }

    /// Reads the file; `None` if there is none.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let text = match std::fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| path.display().to_string()),
        };
        let file: Self = serde_json::from_slice(&text).with_context(|| {
            format!("{} is not a valid `flotilla up` cluster file", path.display())
        })?;
        if file.format != FORMAT {
            bail!(
                "{} has format {}; this version supports format {FORMAT}: start the cluster with \
                 the version that wrote the file",
                path.display(),
                file.format
            );
        }
        Ok(Some(file))
    }

    /// Writes the file atomically and durably.
    pub(crate) fn write(&self, directory: &Path) -> anyhow::Result<()> {
        let path = directory.join(CLUSTER_FILE);
        let temporary = directory.join("cluster.json.tmp");
        let text = serde_json::to_string_pretty(self)?;
        let write = || {
            let mut file = std::fs::File::create(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            std::fs::rename(&temporary, &path)?;
            std::fs::File::open(directory)?.sync_all()
        };
        write().with_context(|| format!("can't write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::NodeId;

    const NUMBERS: ClusterOptions = ClusterOptions {
        nodes: 3,
        lanes: 1,
        shards: 2,
        auto_shards: false,
        replicas: 3,
        port: 7001,
    };

    #[test]
    fn what_was_written_is_read_back() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let path = directory.path().join(CLUSTER_FILE);
        assert_eq!(ClusterFile::read(&path).expect("no error"), None);
        let file = ClusterFile::new(NUMBERS, false).expect("the numbers are right");
        file.write(directory.path()).expect("there is room");
        assert_eq!(ClusterFile::read(&path).expect("no error"), Some(file));
        std::fs::write(&path, "{}").expect("there is room");
        assert!(ClusterFile::read(&path).is_err());
    }

    #[test]
    fn a_file_tells_whether_few_nodes_lead() {
        for spread_leaders in [false, true] {
            let file = ClusterFile::new(NUMBERS, spread_leaders).expect("the numbers are right");
            let together = file.has_leaders_together().expect("the numbers are right");
            assert_eq!(together, !spread_leaders);
        }
    }

    #[test]
    fn nodes_are_dealt_out_to_processes() {
        let numbers = ClusterOptions { nodes: 6, lanes: 2, ..NUMBERS };
        let processes: Vec<Vec<usize>> = numbers.nodes_by_process().collect();
        assert_eq!(processes, [[1, 4], [2, 5], [3, 6]]);
        let file = ClusterFile::new(numbers, false).expect("the numbers are right");
        for shard in &file.layout.shards {
            let together = |pair: &Vec<usize>| {
                pair.iter().filter(|&&node| shard.contains(&NodeId(node as u32))).count()
            };
            assert!(processes.iter().all(|pair| together(pair) == 1), "{shard:?}");
        }
    }

    #[test]
    fn numbers_that_make_no_cluster_are_refused() {
        for numbers in [
            ClusterOptions { nodes: 0, ..NUMBERS },
            ClusterOptions { shards: 0, ..NUMBERS },
            ClusterOptions { replicas: 4, ..NUMBERS },
            ClusterOptions { replicas: 0, ..NUMBERS },
            ClusterOptions { lanes: 0, ..NUMBERS },
            ClusterOptions { lanes: 2, ..NUMBERS },
            ClusterOptions { lanes: 3, ..NUMBERS },
            ClusterOptions { port: 65534, ..NUMBERS },
            ClusterOptions { port: 0, ..NUMBERS },
        ] {
            assert!(ClusterFile::new(numbers, false).is_err(), "{numbers:?}");
        }
    }
}
