//! The verbs that start nodes: a cluster's constructors, and the command lines of its processes.

use std::path::{Path, PathBuf};
use std::process::Command;

use flotilla_shard::Layout;
use serde_json::json;

use super::Cluster;
use crate::program::limited;

/// The verb that starts a cluster's nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Launch {
    Serve,
    /// Each partition has so many nodes of its own.
    Run {
        replicas: usize,
    },
    NodeOfUp {
        shards: usize,
    },
    /// So many nodes share a process.
    Up {
        lanes: usize,
    },
}

impl Cluster {
    /// Three seeds of `flotilla serve`, with a secret and four shards. They hardly wait for an
    /// existing cluster before they found one, and stop even if a shard then loses its majority.
    pub fn of_serve() -> Self {
        let mut cluster = Self::new(Launch::Serve, 3);
        cluster.host = "localhost";
        cluster.flags = vec!["--shards=4", "--founding-delay-ms=100", "--stop-wait=0"];
        cluster
    }

    /// A single seed of `flotilla serve`, with one shard and these flags.
    pub fn of_one(flags: &[&'static str]) -> Self {
        let mut cluster = Self::of_serve();
        cluster.seeds = vec![1];
        cluster.flags = [&["--founding-delay-ms=0", "--replicas=1"], flags].concat();
        cluster
    }

    /// Nodes of `flotilla run` that share one partition.
    pub fn of_run(nodes: usize) -> Self {
        Self::new(Launch::Run { replicas: nodes }, nodes)
    }

    /// Nodes of `flotilla run` that have a partition each.
    pub fn of_partitions(nodes: usize) -> Self {
        Self::new(Launch::Run { replicas: 1 }, nodes)
    }

    /// Nodes as `flotilla up` starts them, each with a replica of every shard. The caller is their
    /// parent, so they end with the thread that starts them.
    pub fn of_shards(nodes: usize, shards: usize) -> Self {
        Self::new(Launch::NodeOfUp { shards }, nodes)
    }

    /// `flotilla up` with three shards.
    pub fn of_up(nodes: usize) -> Self {
        Self::of_lanes(nodes, 1)
    }

    /// `flotilla up` with `lanes` nodes in each process, and three shards for each lane.
    pub fn of_lanes(nodes: usize, lanes: usize) -> Self {
        let mut cluster = Self::new(Launch::Up { lanes }, nodes);
        cluster.set_flag("--shards", 3 * lanes);
        cluster
    }

    /// The command that starts the process of a place.
    pub(super) fn command(&self, place: usize, data: &Path) -> Command {
        let mut command = limited(&self.program, self.descriptors_max, self.address_space_max);
        let port = self.port(place).to_string();
        match self.launch {
            Launch::Serve => {
                command.args(["serve", "--seeds", &self.addresses(&self.seeds).join(",")]);
                command.args(["--advertise", &self.address(place), "--secret-file"]);
                command.arg(self.write(&format!("secrets-{place}"), self.secrets));
            }
            Launch::Run { replicas } => {
                command.args(["run", self.host, &port, &self.partitions(replicas)]);
            }
            Launch::NodeOfUp { shards } => {
                command.args(["node-of-up", "--node", &place.to_string()]);
                command.args(["--parent", &std::process::id().to_string(), "--cluster"]);
                command.arg(self.write(&format!("cluster-{place}.json"), &self.layout(shards)));
            }
            Launch::Up { lanes } => {
                command.args(["up", "--nodes", &self.seeds.len().to_string()]);
                command.args(["--lanes", &lanes.to_string(), "--port", &port]);
            }
        }
        command.arg("--data").arg(data);
        command.args(self.segment_bytes.map(|bytes| format!("--segment-bytes={bytes}")));
        command.args(&self.flags);
        if self.has_zones {
            command.arg(format!("--zone=zone-{place}"));
        }
        if let Some(ailments) = &self.ailments {
            ailments.equip(&mut command, self.port(place));
        }
        command
    }

    /// The list of lists that `flotilla run` takes.
    fn partitions(&self, replicas: usize) -> String {
        let list = |places| format!("['{}']", self.addresses(places).join("', '"));
        let lists: Vec<String> = self.seeds.chunks(replicas).map(list).collect();
        format!("[{}]", lists.join(", "))
    }

    /// The file that `flotilla up` gives its nodes.
    fn layout(&self, shards: usize) -> String {
        let nodes = self.seeds.len();
        let layout = Layout::local(&self.addresses(&self.seeds), shards, nodes);
        let file = json!({
            "format": 1,
            "numbers": {"nodes": nodes, "shards": shards, "replicas": nodes, "port": self.port(1)},
            "layout": layout.expect("the numbers are right"),
        });
        file.to_string()
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.file(name);
        std::fs::write(&path, text).expect("a file in the test's directory");
        path
    }
}
