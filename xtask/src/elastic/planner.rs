//! The time of a run of the planner, and the time until all nodes have a new cluster map.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use flotilla_shard::{
    Applicant, FoundingRecord, Layout, Life, Membership, NodeFacts, Placement, Request, ShardFacts,
    Site, StorageId, Survey, grant, next_steps,
};
use serde_json::Value;

use super::{Cluster, TIMEOUT, address, port};
use crate::cluster::flotilla;

const NODES: u8 = 64;
const SHARDS: usize = 1_024;
/// A node's HTTP port lies this far above its port for clients.
const HTTP_PORT_DISTANCE: u16 = 20_000;

/// Prints both times.
pub(super) fn run() -> anyhow::Result<()> {
    let mut times = plan_a_join()?;
    times.sort();
    let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
    eprintln!("planner, {SHARDS} shards on {NODES} nodes: {median:.1?}, at most {longest:.1?}");
    eprintln!("a new map is on all nodes after {:.1?}", spread_a_map()?);
    Ok(())
}

/// Returns the time of each run of the planner, from the join of the last node to balance.
fn plan_a_join() -> anyhow::Result<Vec<Duration>> {
    let host = |node: u8| format!("host{node}:7000");
    let layout = Layout::local(&(1..NODES).map(host).collect::<Vec<_>>(), SHARDS, 3)?;
    let ids = (1..NODES).map(|node| StorageId([node; 16])).collect();
    let mut members = Membership::founded(&FoundingRecord::build(layout, ids));
    (members.settings.moves, members.settings.spreads_leaders) = (true, true);
    let (storage_id, address) = (StorageId([NODES; 16]), host(NODES));
    let join = Request::Join(Applicant { storage_id, address, site: Site::default() });
    members = grant(&members, &survey_at(&members, 0), &join).map_err(|why| anyhow!(why))?;
    let mut times = Vec::new();
    loop {
        let survey = survey_at(&members, times.len() as u64);
        let began = Instant::now();
        let next = next_steps(&members, &survey);
        times.push(began.elapsed());
        if next == members {
            return Ok(times);
        }
        members = next;
    }
}

/// The survey of a round in which all nodes are up and all goals have been reached.
fn survey_at(members: &Membership, round: u64) -> Survey {
    let up = NodeFacts { life: Life::Up, room_bytes: u64::MAX, ..NodeFacts::default() };
    let index = (round + 1) << 20;
    let facts = |placement: &Placement| {
        let nodes = placement.wanted().iter().copied();
        let voters = match placement.goal {
            Some(_) => (index..).zip(nodes).collect(),
            None => placement.replicas.iter().copied().zip(nodes).collect(),
        };
        ShardFacts { voters, index, bytes: 1 << 20 }
    };
    Survey {
        nodes: members.node_ids().map(|node| (node, up.clone())).collect(),
        shards: members.placements().map(|(shard, it)| (shard, facts(it))).collect(),
    }
}

/// Changes a setting, and returns the time until all nodes have the map with that setting.
fn spread_a_map() -> anyhow::Result<Duration> {
    let _cluster = Cluster::founded(64, [1, 2, 3])?;
    let before = settings_at(1)?;
    let began = Instant::now();
    let mut set = flotilla();
    set.args(["set", "copy-rate", "33mb", "--at", &address(1)]).stdout(Stdio::null());
    ensure!(set.status()?.success(), "the setting is refused");
    for place in 1..=3 {
        while settings_at(place)? == before {
            ensure!(began.elapsed() < TIMEOUT, "the node at place {place} keeps its old map");
            thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(began.elapsed())
}

/// The settings in the map of the node at a place.
fn settings_at(place: u16) -> anyhow::Result<Value> {
    let mut stream = TcpStream::connect(("127.0.0.1", port(place) + HTTP_PORT_DISTANCE))?;
    stream.write_all(b"GET /status.json HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (_, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
    let status: Value = serde_json::from_str(body)?;
    status.get("settings").cloned().context("the status has no settings")
}
