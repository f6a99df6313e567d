//! `cargo xtask elastic`: measures the time to replace, restart, add, remove and move nodes under
//! load, and the latencies of the other nodes' clients meanwhile.

mod counter;
mod load;
mod mixed;
mod planner;
mod shards;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use flotilla_testkit::{PortRange, Process};

use crate::cluster::{flotilla, use_or_build};
use crate::target;
use load::Load;

/// The nodes' ports. A node's *place* is the offset of its port from the first.
static PORTS: LazyLock<PortRange> = LazyLock::new(|| PortRange::claim(10));
/// The time limit of an event.
const TIMEOUT: Duration = Duration::from_mins(5);
const MB: u64 = 1_000_000;

const EVENTS: [&str; 9] =
    ["wiped-64", "wiped-3", "restart", "join-idle", "join", "move", "counter", "shards", "planner"];

/// The options after the verb.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The events to measure; `wiped-N` takes any number of shards
    #[arg(default_values = EVENTS)]
    events: Vec<String>,
    /// Use this binary of Flotilla instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Runs the requested events.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    use_or_build(options.program.as_deref())?;
    for event in &options.events {
        match event.as_str() {
            "join-idle" => join_idle()?,
            "counter" => counter::run()?,
            "shards" => shards::run()?,
            "planner" => planner::run()?,
            "restart" => restart()?,
            "join" => join_leave_and_die()?,
            "move" => move_all()?,
            other => match other.strip_prefix("wiped-").and_then(|count| count.parse().ok()) {
                Some(shards) => wiped(shards)?,
                None => bail!("there is no event '{other}', but {}", EVENTS.join(", ")),
            },
        }
    }
    Ok(())
}

/// A node comes back with an empty disk while clients overwrite 600 MB at 44 MB/s.
fn wiped(shards: u16) -> anyhow::Result<()> {
    let mut cluster = Cluster::filled(shards, 600 * MB)?;
    let load = Load::start(&[port(1), port(2)], 600 * MB, 44 * MB);
    cluster.wait("the log is as long as it gets", |_| load.bytes() > 600 * MB)?;
    eprintln!("{shards} shards before: {}", load.take_figures());
    cluster.kill(3);
    let began = Instant::now();
    cluster.serve(3, 9)?;
    let node = |status: &Value| status["nodes"][2].clone();
    let status = cluster.wait("node 3 votes everywhere", |status| {
        node(status)["disk"] == 1 && node(status)["ready"] == true
    })?;
    // One snapshot belongs to shard 0.
    let snapshots = node(&status)["snapshots_received"].as_u64().unwrap_or(0).saturating_sub(1);
    let took = began.elapsed();
    eprintln!("wiped node votes after {took:.1?}, {snapshots} snapshots: {}", load.take_figures());
    load.finish()
}

/// Each node is restarted while clients use the other two.
fn restart() -> anyhow::Result<()> {
    let mut cluster = Cluster::filled(16, 100 * MB)?;
    for place in 1..=3 {
        let others: Vec<u16> = (1..=3).filter(|other| *other != place).map(port).collect();
        let load = Load::start(&others, 100 * MB, 4 * MB);
        cluster.wait("the load runs", |_| load.bytes() > 4 * MB)?;
        cluster.terminate(place)?;
        cluster.serve(place, place)?;
        cluster.wait("the node leads again", |status| {
            is_healthy(status, 3) && status["nodes"][usize::from(place) - 1]["leads"][3].is_u64()
        })?;
        eprintln!("restart of node {place}: {}", load.take_figures());
        load.finish()?;
    }
    Ok(())
}

/// A fourth node joins 64 shards with 1 GB while the cluster is idle.
fn join_idle() -> anyhow::Result<()> {
    eprintln!("idle join: {}", Cluster::filled(64, 1_000 * MB)?.join_fourth()?);
    Ok(())
}

/// A fourth node joins 64 shards with 1 GB at 80 % of the full write load. At a tenth of that load,
/// another node leaves and a third one dies.
fn join_leave_and_die() -> anyhow::Result<()> {
    const SPAN: Duration = Duration::from_secs(8);
    let mut cluster = Cluster::filled(64, 1_000 * MB)?;
    let load = Load::start(&[port(1)], 1_000 * MB, 10_000 * MB);
    thread::sleep(2 * SPAN);
    let full = load.bytes() / (2 * SPAN).as_secs();
    eprintln!("64 shards at full load: {}", load.take_figures());
    load.finish()?;
    let load = Load::start(&[port(1)], 1_000 * MB, full / 10 * 8);
    thread::sleep(SPAN);
    eprintln!("at 80 % of that: {}", load.take_figures());
    eprintln!("join: {}: {}", cluster.join_fourth()?, load.take_figures());
    load.finish()?;
    let (load, began) = (Load::start(&[port(1)], 1_000 * MB, full / 10), Instant::now());
    cluster.leave(2)?;
    eprintln!("leave: {:.1?}: {}", began.elapsed(), load.take_figures());
    cluster.kill(3);
    thread::sleep(SPAN / 2);
    eprintln!("death of a node: {}", load.take_figures());
    load.finish()
}

/// All nodes start at new addresses.
fn move_all() -> anyhow::Result<()> {
    let mut cluster = Cluster::filled(16, 100 * MB)?;
    (1..=3).for_each(|place| cluster.kill(place));
    cluster.seeds = [4, 5, 6];
    let began = Instant::now();
    (1..=3).try_for_each(|disk| cluster.serve(disk + 3, disk))?;
    cluster.wait("the cluster serves", |status| is_healthy(status, 3))?;
    eprintln!("all nodes at new addresses serve after {:.1?}", began.elapsed());
    Ok(())
}

/// Whether `nodes` nodes are ready, every shard has a leader, and no replica is moving.
fn is_healthy(status: &Value, nodes: usize) -> bool {
    let all = status["nodes"].as_array().filter(|all| all.len() == nodes);
    all.is_some_and(|all| all.iter().all(|node| node["ready"] == true))
        && status["moves"][0].is_null()
}

fn port(place: u16) -> u16 {
    PORTS.first() + place
}

fn address(place: u16) -> String {
    format!("127.0.0.1:{}", port(place))
}

/// Processes of `flotilla serve`, by place. Their logs stay in the target directory.
struct Cluster {
    nodes: BTreeMap<u16, Process>,
    seeds: [u16; 3],
    shards: u16,
    data: tempfile::TempDir,
}

impl Cluster {
    /// Three nodes with `bytes` bytes of values.
    fn filled(shards: u16, bytes: u64) -> anyhow::Result<Self> {
        let cluster = Self::founded(shards, [1, 2, 3])?;
        load::fill(port(1), bytes)?;
        Ok(cluster)
    }

    /// Three empty nodes at these places.
    fn founded(shards: u16, seeds: [u16; 3]) -> anyhow::Result<Self> {
        let data = tempfile::tempdir_in(target())?;
        let mut cluster = Self { nodes: BTreeMap::new(), seeds, shards, data };
        seeds.into_iter().try_for_each(|place| cluster.serve(place, place))?;
        cluster.wait("the cluster is founded", |status| is_healthy(status, 3))?;
        Ok(cluster)
    }

    fn serve(&mut self, place: u16, disk: u16) -> anyhow::Result<()> {
        let log = target().join(format!("elastic-{place}.log"));
        std::fs::write(&log, "")?;
        let mut node = flotilla();
        node.args(["serve", "--insecure", "--seeds", &self.seeds.map(address).join(",")]);
        node.args(["--port", &port(place).to_string(), "--shards", &self.shards.to_string()]);
        node.arg("--data").arg(self.data.path().join(disk.to_string()));
        self.nodes.insert(place, Process::start(node, &log));
        Ok(())
    }

    /// Starts a fourth node, waits until it has its share of 64 shards, and returns the figures.
    fn join_fourth(&mut self) -> anyhow::Result<String> {
        let began = Instant::now();
        self.serve(4, 4)?;
        let status = self.wait("node 4 has its share", |status| {
            is_healthy(status, 4) && status["nodes"][3]["leads"][15].is_u64()
        })?;
        let copies = &status["nodes"][3]["snapshots_received"];
        Ok(format!("balanced after {:.1?}, {copies} snapshots", began.elapsed()))
    }

    /// Lets a node leave, and waits until it has left.
    fn leave(&self, node: u16) -> anyhow::Result<()> {
        let mut leave = flotilla();
        leave.args(["leave", &node.to_string(), "--at", &address(self.seeds[0])]);
        ensure!(leave.stdout(Stdio::null()).status()?.success(), "node {node} has not left");
        Ok(())
    }

    fn terminate(&mut self, place: u16) -> anyhow::Result<()> {
        let mut node = self.nodes.remove(&place).context("no node runs there")?;
        node.terminate();
        ensure!(node.wait().success(), "the node did not stop cleanly");
        Ok(())
    }

    fn kill(&mut self, place: u16) {
        self.nodes.remove(&place);
    }

    /// Waits until the output of `flotilla status` satisfies `is_so`, and returns that output.
    fn wait(&self, what: &str, is_so: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let output =
                flotilla().args(["status", "--json", "--at", &address(self.seeds[0])]).output()?;
            let status = serde_json::from_slice(&output.stdout).unwrap_or_default();
            if is_so(&status) {
                return Ok(status);
            }
            ensure!(Instant::now() < until, "timed out after {TIMEOUT:?} waiting until {what}");
            thread::sleep(Duration::from_millis(300));
        }
    }
}
