//! Counts the costs of calls on three nodes without other clients (P16). The bytes between nodes
//! must not grow with a large value, nor the commits of a pipeline with the number of shards.

use flotilla_shard::ShardId;

use super::conversation::{Conversation, key_in};
use crate::clock::SECOND;
use crate::cluster::Cluster;
use crate::config::{Config, Workload};
use crate::features::Features;
use crate::layout::local;
use crate::wait::{await_leader, await_step};
use crate::world::World;

/// The numbers of elements of the large values, and the bytes of an element.
const SIZES: [usize; 2] = [200, 2_000];
const ELEMENT_BYTES: usize = 40;
/// A cost is the least of so many calls, since heartbeats add bytes to most of them.
const CALLS: usize = 24;
/// The most bytes of a call on all links together: as many as the smaller large value has.
const CALL_BYTES_MAX: u64 = (SIZES[0] * ELEMENT_BYTES) as u64;
/// The calls of a pipeline.
const PIPELINE: usize = 32;

const SCORE: &str = "redis.call('INCR', KEYS[2]) return redis.call('ZINCRBY', KEYS[1], 1, 'x')";
const ON_DECLARED_KEY: &str = "return redis.call('INCR', KEYS[1])";
const ON_UNDECLARED_KEY: &str = "return redis.call('INCR', KEYS[1] .. ':job')";

/// Checks both costs on clusters with the timings of `config`.
pub(super) fn check_costs(seed: u64, config: &Config) -> Result<(), String> {
    let mut one = quiet_world(seed, config, 1)?;
    let mut many = quiet_world(seed, config, 16)?;
    let commits = [commits_per_pipeline(&mut one)?, commits_per_pipeline(&mut many)?];
    if commits[0].iter().zip(commits[1]).any(|(one, many)| many > one + 1) {
        return Err(format!("the commits of a pipeline grow with the shards: {commits:?}"));
    }
    // A late packet counts for the next call, so the cheapest call may lie below the true cost. The
    // baseline is therefore the second cheapest.
    let baseline = bytes_per_call(&mut many, SIZES[0])?.map(|costs| costs[1]);
    let bytes = [baseline, bytes_per_call(&mut many, SIZES[1])?.map(|costs| costs[0])];
    let grows = |(few, many): (&u64, u64)| many > few + few / 4 || many > CALL_BYTES_MAX;
    if bytes[0].iter().zip(bytes[1]).any(grows) {
        return Err(format!("the bytes between nodes grow with a value: {bytes:?}"));
    }
    Ok(())
}

/// Founds a cluster of three nodes that has no faults and no clients.
pub(super) fn quiet_world(seed: u64, config: &Config, shards: usize) -> Result<World, String> {
    quiet_world_of(seed, config, shards, flotilla_node::Options::default())
}

/// The same with these options.
pub(super) fn quiet_world_of(
    seed: u64,
    config: &Config,
    shards: usize,
    node: flotilla_node::Options,
) -> Result<World, String> {
    let workload = Workload {
        plain_clients: 0,
        cluster_clients: 0,
        ballast: 0,
        has_workers: false,
        ..config.workload.clone()
    };
    let (layout, features) = (local(3, shards, 3), Features::NONE);
    let forcing = <_>::default();
    let config =
        Config { layout, features, node, forcing, workload, split_percent: 0, ..config.clone() };
    let mut world = World::new(seed, config, None);
    await_step(&mut world, "the cluster is founded", Cluster::is_intact)?;
    world.run_for(SECOND)?;
    Ok(world)
}

/// The bytes between nodes for a script on a large and a small key, for `SINTER` of a small set
/// with a large one, and for `ZRANGESTORE` of ten. The large values are in the lower shard, which
/// is not the first choice for a home.
fn bytes_per_call(world: &mut World, size: usize) -> Result<[Vec<u64>; 3], String> {
    let [board, online] = ["board", "online"].map(|name| key_in(world, ShardId(1), name));
    let [games, friends, top] = ["games", "friends", "top"].map(|it| key_in(world, ShardId(2), it));
    let origin = (await_leader(world, ShardId(1))? + 1) % 3;
    let client = Conversation::open(world, origin)?;
    let members: Vec<String> = (0..size).map(|it| format!("{it:0ELEMENT_BYTES$}")).collect();
    for some in members.chunks(200) {
        let some = || some.iter().map(String::as_str);
        let scored = some().flat_map(|member| ["1", member]);
        let zadd: Vec<&str> = ["ZADD", &board].into_iter().chain(scored).collect();
        let sadd: Vec<&str> = ["SADD", &online].into_iter().chain(some()).collect();
        client.ask(world, &[&zadd, &sadd])?;
    }
    client.ask(world, &[&["SADD", &friends, &members[7], "stranger"]])?;
    let mut cost = |call: &[&str]| costs_of(world, client, &[call], |it| it.counters.link_bytes);
    Ok([
        cost(&["EVAL", SCORE, "2", &board, &games])?,
        cost(&["SINTER", &friends, &online])?,
        cost(&["ZRANGESTORE", &top, &board, "0", "9"])?,
    ])
}

/// The entries in all logs for a pipeline of scripts with one `{tag}`, on a declared key and on an
/// undeclared one.
fn commits_per_pipeline(world: &mut World) -> Result<[u64; 2], String> {
    let client = Conversation::open(world, 0)?;
    let entries = |it: &Cluster| it.leaders().map(|(_, raft)| raft.last_index().0).sum();
    let mut cost = |script| {
        costs_of(world, client, &[&["EVAL", script, "1", "{mail}"][..]; PIPELINE], entries)
    };
    Ok([cost(ON_DECLARED_KEY)?[0], cost(ON_UNDECLARED_KEY)?[0]])
}

/// The rises of a count during runs of a pipeline and the work that follows its replies, sorted.
fn costs_of(
    world: &mut World,
    client: Conversation,
    pipeline: &[&[&str]],
    count: fn(&Cluster) -> u64,
) -> Result<Vec<u64>, String> {
    // The first call creates its keys and finds its home.
    client.ask(world, pipeline)?;
    let mut costs = Vec::new();
    for _ in 0..CALLS {
        let before = count(&world.cluster);
        client.ask(world, pipeline)?;
        world.run_for(SECOND / 50)?;
        await_step(world, "the call's entries are in all logs", |it| is_at_rest(it))?;
        costs.push(count(&world.cluster).saturating_sub(before));
    }
    costs.sort_unstable();
    Ok(costs)
}

/// Whether no leader has an open transaction, and every replica has its leader's entries. A count
/// that ended earlier would leave a late second phase to the next call, and be the least.
fn is_at_rest(cluster: &Cluster) -> bool {
    cluster.leaders().all(|(shard, leader)| {
        (0..cluster.machines.len()).filter_map(|at| cluster.node_at(at)).all(|node| {
            node.core(shard).is_none_or(|raft| {
                raft.last_index() == leader.last_index()
                    && (!raft.is_leader() || node.open_transactions(shard).next().is_none())
            })
        })
    })
}
