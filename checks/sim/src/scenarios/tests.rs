//! Runs the scenarios about zones, and about calls over several shards, by themselves.

mod backlogs;
mod client_control;
mod cluster_copiers;
mod cluster_primaries;
mod cluster_replicas;
mod cluster_scans;
mod cuts;
mod dead_links;
mod fan_out;
mod fatal_entries;
mod hot_keys;
mod late_frames;
mod late_kills;
mod late_writes;
mod leased_mixes;
mod leaving_nodes;
mod recovering_indexes;
mod sick_holders;
mod slow_reads;
mod split_networks;
mod splits;
mod subscribers;
mod workloads;

use flotilla_resp::Value;
use flotilla_shard::ShardId;

use super::conversation::{Conversation, key_in};
use super::costs::{check_costs, quiet_world};
use super::delays::run_delays;
use crate::check::locks::locked;
use crate::clock::{MILLI, SECOND};
use crate::cluster::Loss;
use crate::families::family_with;
use crate::family::{LOCKS, LOST_SEED};
use crate::features::Features;
use crate::wait::{await_balance, await_leader, await_unlocked};
use crate::world::World;

#[test]
#[ignore = "slow"]
fn bytes_between_nodes_do_not_grow_with_a_value_nor_commits_with_the_shards() {
    assert_eq!(check_costs(1, &family_with(LOCKS, 1, Features::NONE)), Ok(()));
}

#[test]
fn a_late_request_to_one_shard_breaks_neither_atomicity_nor_order() {
    let world = quiet_world(1, &family_with(LOCKS, 1, Features::NONE), 3);
    assert_eq!(world.and_then(|mut world| run_delays(&mut world)), Ok(3));
}

#[test]
fn borrowed_keys_expire_by_the_clusters_clock() -> Result<(), String> {
    const COPY: &str = "return redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]), 'PX', 20000)";
    let world = &mut world_of_two_shards()?;
    let source = key_in(world, ShardId(1), "source");
    let copy = key_in(world, ShardId(2), "copy");
    world.cluster.machines[0].clocks.set_wall(60_000);
    let client = Conversation::open(world, 0)?;
    client.ask(world, &[&["SET", &source, "x", "PX", "30000"]])?;
    // With a command of the meta shard, the node borrows the keys and runs the script itself.
    let script = ["EVAL", COPY, "2", source.as_str(), copy.as_str()];
    let replies = client.ask(world, &[&["MULTI"], &["FUNCTION", "FLUSH"], &script, &["EXEC"]])?;
    let left_ms = client.ask(world, &[&["PTTL", &copy]])?;
    assert!(matches!(left_ms[0], Value::Integer(17_000..21_000)), "{left_ms:?} after {replies:?}");
    Ok(())
}

/// The secondary's leader reaches neither the coordinator nor the primary, and no write advances
/// the shard's clock.
#[test]
fn a_queue_of_orphaned_transactions_ends_after_one_timeout() -> Result<(), String> {
    let world = &mut world_of_two_shards()?;
    let (secondary, primary) = (await_leader(world, ShardId(1))?, await_leader(world, ShardId(2))?);
    world.cluster.set_cut([(secondary, primary)]);
    for name in ["a", "b", "c"] {
        let (hot, own) = (key_in(world, ShardId(1), "hot"), key_in(world, ShardId(2), name));
        Conversation::open(world, primary)?.send(world, &[&["MSET", &hot, "x", &own, "x"]]);
        world.run_for(50 * MILLI)?;
    }
    assert!(locked(world.view()).is_some());
    let timeout = world.cluster.config.node.request_timeout_ms * MILLI;
    await_unlocked(world, world.now() + timeout + 2 * SECOND)
}

#[test]
fn destination_behind_misleading_options_lands_in_its_shard() -> Result<(), String> {
    const SCRIPT: &str = "return(redis.call(unpack(ARGV)))";
    let world = &mut quiet_world(1, &family_with(LOCKS, 1, Features::NONE), 3)?;
    let client = Conversation::open(world, 0)?;
    let keys = [1, 2, 3].map(|shard| key_in(world, ShardId(shard), "key"));
    for (source, other) in keys.iter().zip(keys.iter().cycle().skip(1)) {
        client.ask(world, &[&["GEOADD", source, "1", "1", "shop"]])?;
        let commands: [&[&str]; 3] = [
            &["GEORADIUS", source, "1", "1", "9", "km", "STORE", "store", "ASC"],
            &["SORT", source, "STORE", "store", "ALPHA"],
            &["COPY", source, "store", "DB", "1", "DB", "0"],
        ];
        let wrappers: [&[&str]; 3] =
            [&[], &["EVAL", SCRIPT, "0"], &["EVAL", SCRIPT, "2", source, other]];
        for call in wrappers.iter().flat_map(|it| commands.map(|command| [*it, command].concat())) {
            let replies = client.ask(world, &[&call, &["DEL", "store"]])?;
            assert_eq!(replies, [Value::Integer(1), Value::Integer(1)], "{call:?}");
        }
    }
    Ok(())
}

#[test]
fn swap_breaks_the_watch_on_a_key_that_expires_before_the_commit() -> Result<(), String> {
    const SWAP: &str = "redis.call('SET', 'k', 1, 'PX', 1) return redis.call('SWAPDB', 0, 1)";
    let world = &mut world_of_three_shards()?;
    let watcher = Conversation::open(world, 0)?;
    watcher.ask(world, &[&["SELECT", "1"], &["WATCH", "k"]])?;
    Conversation::open(world, 1)?.ask(world, &[&["EVAL", SWAP, "0"]])?;
    let replies = watcher.ask(world, &[&["MULTI"], &["SET", "k", "2"], &["EXEC"]])?;
    assert_eq!(replies[2], Value::Null);
    Ok(())
}

fn world_with_joiners(joiners: usize) -> Result<World, String> {
    let mut config = family_with(LOCKS, 1, Features::NONE);
    config.joiners = joiners;
    quiet_world(1, &config, 1)
}

fn world_of_one_shard() -> Result<World, String> {
    quiet_world(1, &family_with(LOCKS, 1, Features::NONE), 1)
}

/// Each of the three nodes leads one shard, and follows the other two.
fn world_of_three_shards() -> Result<World, String> {
    quiet_world(1, &family_with(LOCKS, 1, Features::NONE), 3)
}

fn world_of_two_shards() -> Result<World, String> {
    quiet_world(1, &family_with(LOCKS, 1, Features::NONE), 2)
}

/// All machines move, and the only seed moves again before the last machine has reached it.
#[test]
fn a_stranded_member_returns_after_a_restart_with_the_present_seeds() -> Result<(), String> {
    let mut config = family_with(LOST_SEED, 1, Features::NONE);
    config.workload.plain_clients = 0;
    config.workload.cluster_clients = 0;
    let world = &mut World::new(1, config, None);
    world.run_for(SECOND)?;
    await_balance(world)?;
    let machines = world.cluster.machines.len();
    for at in 0..machines {
        world.cluster.process_ends(at, Loss::Nothing);
        world.cluster.hosts.rename(at);
    }
    world.cluster.power_on(machines - 1);
    world.cluster.hosts.rename(0);
    await_balance(world)
}
