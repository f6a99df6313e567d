//! With each setting alone at either end of its range, a cluster founds, grows and fails over.
//!
//! The settings are the rows of the node's table, the flags of `serve`, and the names of
//! `flotilla set`. A value that a parser or a node refuses is outside the range.

use flotilla_node::{SETTINGS, Setting, Timeouts};
use flotilla_resp::Value;
use flotilla_shard::{MAX_NODES, MAX_SHARDS, META, MemberState, Request, ShardId};

use super::deployment::{Deployment, ask, await_serving};
use super::ranges::{ends, templates, words_of};
use super::{Depth, Sweep, without_panic};
use crate::clock::{MILLI, Micros, SECOND};
use crate::scenarios::shows;
use crate::wait::{await_leader, await_step};
use crate::world::World;

/// A client repeats a command for this long, which is several of the longest elections.
const RETRIED_FOR: Micros = 90 * SECOND;
const RETRY_PAUSE: Micros = 100 * MILLI;
/// The settings whose upper ends make a simulation slow, so that only [`largest`] tries them.
const SIZES: [&str; 2] = ["shards", "lanes"];
/// With this many seeds, every number of replicas is allowed.
const SEEDS_FOR_ALL_REPLICAS: usize = 5;

/// Commands that meet the settings of a node: its logs, limits, events and scripts.
const WORKLOAD: [&str; 12] = [
    "HELLO 3",
    "CLIENT TRACKING ON",
    "SET expiring 1 PX 5",
    "GET expiring",
    "MSET a 1 b 2",
    "XADD stream MAXLEN ~ 1 * field value",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 counter",
    "SLOWLOG GET",
    "MEMORY DOCTOR",
    "INFO everything",
    "SUBSCRIBE news",
    "PUBLISH news 1",
];

/// A flag of `serve` that has a range, and no row in the table of settings. A test of the command
/// line compares this list with the parser.
#[derive(Clone, Copy, Debug)]
pub struct StartFlag {
    /// The flag without its dashes.
    pub name: &'static str,
    /// The least and the greatest value with which three seeds start: a count, bytes or
    /// milliseconds.
    pub ends: [u64; 2],
    apply: fn(&mut Deployment, u64),
}

/// The flags of `serve` that the sweep tries.
pub const START_FLAGS: [StartFlag; 6] = [
    StartFlag {
        name: "shards",
        ends: [1, MAX_SHARDS as u64],
        apply: |it, count| it.shards = Some(count as usize),
    },
    StartFlag { name: "replicas", ends: [1, 5], apply: |it, count| it.replicas = count as u8 },
    StartFlag {
        name: "lanes",
        ends: [1, MAX_NODES as u64 / 3],
        apply: |it, count| it.lanes = count as usize,
    },
    StartFlag {
        name: "max-memory",
        ends: [32 << 20, u64::MAX],
        apply: |it, bytes| {
            it.options.startup.settings.insert("maxmemory".to_owned(), bytes.to_string());
        },
    },
    StartFlag {
        name: "election-timeout",
        ends: [200, 10_000],
        apply: |it, millis| {
            it.options = Timeouts::new(Some(millis), None).expect("in range").options();
        },
    },
    StartFlag {
        name: "request-timeout",
        ends: [800, 30_000],
        apply: |it, millis| {
            it.options = Timeouts::new(None, Some(millis)).expect("in range").options();
        },
    },
];

pub(super) fn sweeps(depth: Depth) -> Vec<Sweep> {
    let mut sweeps = vec![Sweep::new("settings/set".to_owned(), move || sweep_set(depth))];
    for (name, deployment) in of_flags(depth).into_iter().chain(of_table(depth)) {
        let run = move || live_through(&deployment, &[], depth).map(|()| 1);
        sweeps.push(Sweep::new(format!("settings/{name}"), run));
    }
    sweeps
}

/// The upper ends of [`SIZES`].
pub(super) fn largest() -> Vec<Sweep> {
    let split = [format!("{} {MAX_SHARDS}", request_to_set("shards", ""))];
    let run = move || live_through(&Deployment::default(), &split, Depth::Quick).map(|()| 1);
    let mut sweeps = vec![Sweep::new(format!("largest/set shards {MAX_SHARDS}"), run)];
    for flag in START_FLAGS.iter().filter(|flag| SIZES.contains(&flag.name)) {
        let mut deployment = Deployment::default();
        (flag.apply)(&mut deployment, flag.ends[1]);
        // A thousand replicas would have to move, one after the other, before their node leaves.
        let depth = if deployment.shards.is_some() { Depth::Quick } else { Depth::Full };
        let run = move || live_through(&deployment, &[], depth).map(|()| 1);
        sweeps.push(Sweep::new(format!("largest/--{} {}", flag.name, flag.ends[1]), run));
    }
    sweeps
}

fn of_flags(depth: Depth) -> Vec<(String, Deployment)> {
    let mut cases = Vec::new();
    for flag in START_FLAGS {
        for value in flag.ends.map(|end| affordable(flag.name, end, depth)) {
            let mut deployment = Deployment::default();
            (flag.apply)(&mut deployment, value);
            let name = format!("--{} {value}", flag.name);
            // Nodes get new timeouts one by one, so a joiner may have others than its seeds.
            if flag.name == "election-timeout" {
                let mixed = Deployment { has_plain_joiner: true, ..deployment.clone() };
                cases.push((format!("{name} on the seeds"), mixed));
            }
            cases.push((name, deployment));
        }
    }
    cases
}

/// The quick sweep sets all rows at once: to their first values, and to their last.
fn of_table(depth: Depth) -> Vec<(String, Deployment)> {
    let mut cases = Vec::new();
    let mut together = [Deployment::default(), Deployment::default()];
    for setting in SETTINGS.iter().filter(|it| it.is_changeable()) {
        let values = if setting.name == "min-replicas-to-write" {
            // Above this, three replicas must refuse all writes.
            vec!["0".to_owned(), "1".to_owned()]
        } else {
            ends(&templates(setting.default.unwrap_or_default()), |it| setting.read(it).map(drop))
        };
        let [first, .., last] = &values[..] else { panic!("{} has no two ends", setting.name) };
        set_row(&mut together[0], setting, first);
        set_row(&mut together[1], setting, last);
        for value in &values {
            let mut deployment = Deployment::default();
            set_row(&mut deployment, setting, value);
            cases.push((format!("{} {value}", setting.name), deployment));
        }
    }
    match depth {
        Depth::Full => cases,
        Depth::Quick => {
            ["first values", "last values"].map(str::to_owned).into_iter().zip(together).collect()
        }
    }
}

fn set_row(deployment: &mut Deployment, setting: &Setting, value: &str) {
    let value = setting.read(value).expect("the parser has taken the value");
    deployment.options.startup.settings.insert(setting.name.to_owned(), value);
}

/// Tries the settings of `flotilla set`. A running cluster tells their names and their ranges.
fn sweep_set(depth: Depth) -> Result<usize, String> {
    let deployment = Deployment { seeds: SEEDS_FOR_ALL_REPLICAS, ..Deployment::default() };
    let world = &mut deployment.found()?;
    // The planner knows all nodes and their zones once it accepts a zone.
    change(world, "FLOTILLA CHANGE SET leader-zone zone-0")?;
    let unknown = dry_run(world, "?", "?").err().unwrap_or_default();
    let (_, names) = unknown.split_once("one of").ok_or("the node lists no settings")?;
    let mut cases: Vec<Vec<String>> = Vec::new();
    let mut together = [Vec::new(), Vec::new()];
    for name in words_of(names).filter(|word| *word != "and") {
        let mut requests = Vec::new();
        for value in ends(&["#".to_owned()], |value| dry_run(world, name, value)) {
            let value = value.parse().map_or(value, |it| affordable(name, it, depth).to_string());
            requests.push(format!("{} {value}", request_to_set(name, "")));
        }
        let [first, .., last] = &requests[..] else {
            return Err(format!("{name} has no two ends"));
        };
        together[0].push(first.clone());
        together[1].push(last.clone());
        cases.extend(requests.into_iter().map(|request| vec![request]));
    }
    let cases = if depth == Depth::Full { &cases[..] } else { &together };
    for requests in cases {
        without_panic(|| live_through(&deployment, requests, depth))
            .map_err(|reason| format!("{requests:?}: {reason}"))?;
    }
    Ok(cases.len())
}

/// The request of `flotilla set NAME`, without its value.
fn request_to_set(name: &str, option: &str) -> String {
    match name {
        // The workload's keys, in database 0, must not be evicted.
        "cache" => "FLOTILLA CACHE DATABASE 1".to_owned(),
        _ => format!("FLOTILLA CHANGE {option} SET {name}"),
    }
}

/// Asks whether the cluster takes a value.
fn dry_run(world: &mut World, name: &str, value: &str) -> Result<(), String> {
    let request = request_to_set(name, "DRYRUN");
    let leader = await_leader(world, META)?;
    let replies = ask(world, leader, &[request.split_whitespace().chain([value]).collect()])?;
    replies[0].as_error().map_or(Ok(()), |error| Err(error.to_owned()))
}

/// The value that a sweep of this depth takes for the end of a range.
fn affordable(name: &str, end: u64, depth: Depth) -> u64 {
    match depth {
        _ if !SIZES.contains(&name) => end,
        Depth::Quick => end.min(2),
        Depth::Full => end.min(8),
    }
}

/// Founds a cluster, makes an operator's requests, adds a machine, and loses a leader's machine.
fn live_through(deployment: &Deployment, requests: &[String], depth: Depth) -> Result<(), String> {
    let world = &mut deployment.found()?;
    retry(world, 0, &["SET kept 1"])?;
    for request in requests {
        change(world, request)?;
    }
    retry(world, 0, &WORKLOAD)?;

    let joiner = deployment.joiner();
    world.cluster.hosts.spare.clear();
    world.cluster.power_on(joiner);
    await_serving(world, [joiner])?;
    retry(world, joiner, &WORKLOAD)?;

    let lost = deployment.process_of(await_leader(world, ShardId(1))?);
    let survivor = if lost.contains(&joiner) { 0 } else { joiner };
    fail_over(world, &lost, survivor, depth)?;
    retry(world, survivor, &WORKLOAD)?;
    match &retry(world, survivor, &["GET kept"])?[..] {
        [Value::Bulk(value)] if value == b"1" => Ok(()),
        other => Err(format!("the first key has become {other:?}")),
    }
}

/// Cuts the power of some machines. The full sweep then removes them from the cluster.
fn fail_over(
    world: &mut World,
    lost: &[usize],
    survivor: usize,
    depth: Depth,
) -> Result<(), String> {
    let nodes: Vec<_> = lost.iter().map(|at| world.cluster.id_of(*at)).collect();
    let members = world.cluster.newest_members().ok_or("no node runs")?;
    let has_sole_replicas = members.settings.replicas == Some(1);
    for at in lost {
        world.cluster.power_off(*at);
    }
    if has_sole_replicas {
        // No other node can take over, so the machine has to come back.
        for at in lost {
            world.cluster.power_on(*at);
        }
        return Ok(());
    }
    retry(world, survivor, &["SET after 1"])?;
    if depth == Depth::Quick {
        return Ok(());
    }
    let leave = Request::Leave(nodes.clone());
    // The planner may drop a request that it has granted, so the operator watches the map.
    await_step(world, "the dead nodes are leaving", |cluster| {
        let is_shown = cluster.newest_members().is_some_and(|it| shows(it, &leave));
        if !is_shown {
            cluster.request(&leave);
        }
        is_shown
    })?;
    await_step(world, "the dead nodes have left", |cluster| {
        let members = cluster.newest_members();
        members.is_some_and(|it| nodes.iter().all(|node| it.state_of(*node) == MemberState::Left))
    })
}

/// Sends an operator's request to the leader of shard 0.
fn change(world: &mut World, request: &str) -> Result<(), String> {
    let leader = await_leader(world, META)?;
    retry(world, leader, &[request]).map(drop)
}

/// Repeats a pipeline until no reply is an error.
fn retry(world: &mut World, machine: usize, lines: &[&str]) -> Result<Vec<Value>, String> {
    let pipeline: Vec<Vec<&str>> = lines.iter().map(|it| it.split_whitespace().collect()).collect();
    let until = world.now() + RETRIED_FOR;
    loop {
        let replies = ask(world, machine, &pipeline)?;
        match replies.iter().find_map(Value::as_error) {
            None => return Ok(replies),
            Some(error) if world.now() >= until => return Err(format!("{lines:?} gets {error}")),
            Some(_) => world.run_for(RETRY_PAUSE)?,
        }
    }
}
