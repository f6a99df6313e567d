//! Starts the servers of a row, and measures them with `flotilla bench`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use flotilla_testkit::Cluster;
use serde_json::Value;

use super::options::Options;
use super::peers::{Kind, Peer};
use super::points::{Group, Point};
use crate::program::{self, flotilla, json_of};

/// The length of the warm-up, as a share of a run's length.
const WARMUP_SHARE: f64 = 0.2;

/// The result of one row, with or without a peer.
#[derive(Clone, Debug)]
pub(super) struct Measurement {
    pub(super) point: Point,
    /// The peer that `theirs` belongs to.
    pub(super) peer: Option<Kind>,
    /// The report rows of Flotilla and of the peer, if there is one.
    pub(super) ours: Value,
    pub(super) theirs: Option<Value>,
    /// The reasons why the result is unreliable.
    pub(super) caveats: Vec<String>,
}

/// A run of this verb.
pub(super) struct Run<'a> {
    pub(super) options: &'a Options,
    data: PathBuf,
    /// The number of server sets started so far.
    sets: u16,
}

/// A number in a row.
pub(super) fn number(row: &Value, path: &str) -> Option<f64> {
    row.pointer(path).and_then(Value::as_f64)
}

impl<'a> Run<'a> {
    /// Creates a run whose servers keep their data below `data`.
    pub(super) fn new(options: &'a Options, data: &Path) -> Self {
        Self { options, data: data.to_owned(), sets: 0 }
    }

    /// Measures a group against one peer at a time, so that no other peer uses the machine.
    pub(super) fn measure(&mut self, group: Group) -> anyhow::Result<Vec<Measurement>> {
        let points = group.points(self.options);
        let directory = self.next_directory()?;
        let ours = start_ours(group, &directory);
        let mut all: Vec<Vec<Measurement>> = vec![Vec::new(); points.len()];
        for &kind in &self.options.peers {
            if !points.iter().any(|point| point.peers.contains(&kind)) {
                continue;
            }
            let peer = Peer::start(kind, &directory)?;
            let mut filled = false;
            for (point, all) in points.iter().zip(&mut all) {
                if point.peers.contains(&kind) {
                    eprintln!("- {}, beside {}", point.title, kind.name());
                    all.push(self.bench(point, &ours, Some((kind, &peer)), filled)?);
                    filled = true;
                }
            }
        }
        for (point, all) in points.iter().zip(&mut all).filter(|(_, all)| all.is_empty()) {
            eprintln!("- {}", point.title);
            all.push(self.bench(point, &ours, None, false)?);
        }
        drop(ours);
        fs::remove_dir_all(&directory).context("the servers' data")?;
        Ok(all.concat())
    }

    /// A new directory for the data of a set of servers.
    pub(super) fn next_directory(&mut self) -> anyhow::Result<PathBuf> {
        self.sets += 1;
        let directory = self.data.join(self.sets.to_string());
        fs::create_dir(&directory).context("a directory for the servers' data")?;
        Ok(directory)
    }

    /// Measures a row. `filled` means that the servers already have its keys.
    fn bench(
        &self,
        point: &Point,
        ours: &Cluster,
        peer: Option<(Kind, &Peer)>,
        filled: bool,
    ) -> anyhow::Result<Measurement> {
        let Options { seconds, rounds, quick, no_gate, .. } = *self.options;
        let mut bench = ours.verb(&["bench", "--json"]);
        bench.args(["--pids", &joined(&pids(ours))]).args(&point.arguments);
        bench.args(["--seconds", &seconds.to_string(), "--rounds", &rounds.to_string()]);
        if filled {
            bench.arg("--filled");
        }
        bench.args(["--warmup", &(seconds * WARMUP_SHARE).to_string()]);
        if !quick && !no_gate {
            bench.arg("--gate").arg("--redis-data").arg(&self.data);
        }
        if let Some((_, peer)) = peer {
            bench.args(["--vs", &peer.addresses(), "--vs-pids", &joined(&peer.pids())]);
        }
        let mut report = json_of(bench).with_context(|| format!("bench, {}", point.title))?;
        let rows = report["results"].as_array_mut().map(std::mem::take).unwrap_or_default();
        let mut rows = rows.into_iter();
        Ok(Measurement {
            point: point.clone(),
            peer: peer.map(|(kind, _)| kind),
            ours: rows.next().context("bench measured nothing")?,
            theirs: rows.next(),
            caveats: caveats(&report),
        })
    }
}

/// Starts the Flotilla cluster of a group.
pub(super) fn start_ours(group: Group, directory: &Path) -> Cluster {
    let mut cluster = match group {
        Group::Default => program::cluster(3, 1, directory),
        Group::FiveNodes => program::cluster(5, 5, directory),
    };
    // As `serve` places them.
    cluster.flags.push("--spread-leaders");
    cluster.start()
}

/// The process ids of all nodes.
pub(super) fn pids(cluster: &Cluster) -> Vec<u32> {
    cluster.running().into_iter().map(|place| cluster.process_id(place)).collect()
}

fn caveats(report: &Value) -> Vec<String> {
    let caveats = report["caveats"].as_array().into_iter().flatten();
    caveats.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Joins process ids with commas, for a command line.
pub(super) fn joined(pids: &[u32]) -> String {
    pids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// A command that sends `requests` SETs over one connection to the first address.
pub(super) fn load_one(addresses: &str, requests: u32) -> Command {
    let mut bench = flotilla();
    bench.args(["bench", "--json", "--at", addresses, "--connections", "1", "--keys", "1"]);
    bench.args(["--workload", "set", "--warmup", "0", "--requests", &requests.to_string()]);
    bench
}
