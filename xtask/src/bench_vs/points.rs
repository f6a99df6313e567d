//! The rows of the page, in groups that `--rows` selects.

use super::options::Options;
use super::peers::Kind;

const CONNECTIONS: u32 = 50;
/// The number of keys with `--quick`.
const QUICK_KEYS: u64 = 2_000;
/// The title and the workload of each row. `--quick` measures the first two.
const ROWS: [(&str, &str); 6] = [
    ("SET", "set"),
    ("GET", "get"),
    ("SET, pipeline depth 16", "set --pipeline 16"),
    ("GET, pipeline depth 16", "get --pipeline 16"),
    ("MGET of ten keys", "mget"),
    ("EVAL of a rate limiter", "eval"),
];

/// The rows of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Group {
    /// Common commands on three nodes with one shard.
    Default,
    /// The same on five nodes with five shards.
    FiveNodes,
}

/// One row of the page.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Point {
    pub(super) group: Group,
    pub(super) title: &'static str,
    /// The arguments of `flotilla bench`.
    pub(super) arguments: Vec<String>,
    /// The peers to compare with.
    pub(super) peers: Vec<Kind>,
}

impl Group {
    pub(super) const ALL: [Self; 2] = [Self::Default, Self::FiveNodes];

    /// The heading on the page.
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Default => "Three nodes, one shard",
            Self::FiveNodes => "Five nodes, five shards",
        }
    }

    /// The group's rows.
    pub(super) fn points(self, options: &Options) -> Vec<Point> {
        let rows = if options.quick { &ROWS[..2] } else { &ROWS };
        rows.iter().map(|(title, workload)| self.point(title, workload, options)).collect()
    }

    fn point(self, title: &'static str, workload: &str, options: &Options) -> Point {
        let line = format!("--connections {CONNECTIONS} --workload {workload}");
        let mut arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        if options.quick {
            arguments.extend(["--keys".to_owned(), QUICK_KEYS.to_string()]);
        }
        let suits_etcd = self == Self::Default && matches!(workload, "set" | "get");
        let mut peers = options.peers.clone();
        peers.retain(|kind| *kind == Kind::Redis || suits_etcd);
        Point { group: self, title, arguments, peers }
    }
}
