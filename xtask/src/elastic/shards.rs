//! The cost of many shards: clusters of 3, 8 and 64 shards in interleaved runs.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::{Cluster, address, port};
use crate::cluster::{flotilla, json_of};
use crate::connection::Connection;
use crate::cpu;

const ROUNDS: usize = 7;

/// Prints the ratios of 64 shards to 3 and to 8, and the idle CPU of a node with 64.
pub(super) fn run() -> anyhow::Result<()> {
    let many = Cluster::founded(64, [1, 2, 3])?;
    eprintln!("64 shards, idle: {:.1} % of a core per node", 100.0 * idle_cpu(&many));
    for shards in [3, 8] {
        let few = Cluster::founded(shards, [4, 5, 6])?;
        for pipeline in [16, 1] {
            let ratio = ratio_of_sets(&many, &few, pipeline)?;
            eprintln!("64 shards ÷ {shards}: SETs at pipeline depth {pipeline}: {ratio:.2}");
        }
        let ratio = |_| Ok(mset_seconds(&many)? / mset_seconds(&few)?);
        let mut ratios = (0..ROUNDS).map(ratio).collect::<anyhow::Result<Vec<f64>>>()?;
        ratios.sort_by(f64::total_cmp);
        eprintln!("64 shards ÷ {shards}: time of an MSET of 100 keys: {:.2}", ratios[ROUNDS / 2]);
    }
    Ok(())
}

/// The median ratio of the SETs per second that 50 connections get from one node of each cluster.
fn ratio_of_sets(one: &Cluster, other: &Cluster, pipeline: usize) -> anyhow::Result<f64> {
    let mut bench = flotilla();
    bench.args(["bench", "--at", &address(one.seeds[0]), "--vs", &address(other.seeds[0])]);
    bench.args("--workload set --connections 50 --keys 100000 --seconds 1 --json".split(' '));
    bench.args(["--pipeline", &pipeline.to_string(), "--rounds", &ROUNDS.to_string()]);
    let ratio = json_of(bench)?["results"][0]["ratios"]["operations_per_second"]["median"].as_f64();
    ratio.context("the report has no ratio")
}

/// The time of 20 `MSET`s of 100 keys, one after the other.
fn mset_seconds(cluster: &Cluster) -> anyhow::Result<f64> {
    let pairs: Vec<String> = (0..100).map(|number| format!("key:{number} value")).collect();
    let command = format!("MSET {}", pairs.join(" "));
    let (mut connection, began) = (Connection::open(port(cluster.seeds[0]))?, Instant::now());
    (0..20).try_for_each(|_| connection.run(&[&command]).map(drop))?;
    Ok(began.elapsed().as_secs_f64())
}

/// The mean share of a core that the nodes of an idle cluster use.
fn idle_cpu(cluster: &Cluster) -> f64 {
    const SPAN: Duration = Duration::from_secs(5);
    let micros = || cluster.nodes.values().map(|node| cpu::of_process(node.id())).sum::<u64>();
    let before = micros();
    thread::sleep(SPAN);
    (micros() - before) as f64 / SPAN.as_micros() as f64 / cluster.nodes.len() as f64
}
