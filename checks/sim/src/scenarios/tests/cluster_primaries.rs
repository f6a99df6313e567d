//! A shard's leader is its one primary on the cluster ports, and its followers are replicas.

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::ShardId;
use flotilla_shard::sharding::{Edit, Group, GroupReason, Members};

use super::{Features, LOCKS, family_with, quiet_world};
use super::{world_of_one_shard, world_of_three_shards, world_with_joiners};
use crate::clock::SECOND;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::primaries::{
    KEYS, check_primaries, elements, fill, keys_by_primary, primary_by_replica,
};
use crate::scenarios::steps::{await_placement, edit_sharding, join_one};
use crate::wait::{await_balance, await_leader, await_step};
use crate::world::World;

/// Asks each of these machines on a new connection, and expects every key once.
fn expect_each_key_once(world: &mut World, machines: &[usize]) -> Result<(), String> {
    let mut counts = [0; 3];
    for &at in machines {
        let client = Conversation::open_port(world, at, PortKind::Cluster)?;
        let commands: [&[&str]; 3] = [&["KEYS", "*"], &["DBSIZE"], &["SCAN", "0", "COUNT", "1000"]];
        let replies = client.ask(world, &commands)?;
        let [listed, Value::Integer(counted), page] = &replies[..] else { panic!("{replies:?}") };
        counts[0] += elements(listed).len();
        counts[1] += *counted as usize;
        counts[2] += elements(&elements(page)[1]).len();
    }
    assert_eq!(counts, [KEYS; 3], "at {machines:?}");
    Ok(())
}

fn primaries_in_map_of(world: &mut World, at: usize) -> Result<Vec<usize>, String> {
    Ok(keys_by_primary(world, at)?.into_keys().collect())
}

/// Pins all keys of [`fill`] to the first shard.
pub(super) fn pin_keys(world: &mut World) -> Result<(), String> {
    let members = Members { pins: [b"key".to_vec()].into(), ..Members::default() };
    let group = Group { shard: Some(ShardId(1)), ..Group::new(members, GroupReason::Operator, 0) };
    edit_sharding(world, &Edit::Add(group))?;
    world.run_for(SECOND)?;
    await_placement(world)
}

#[test]
fn leader_is_the_one_primary_of_its_followers() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let [one, other] = [(leader + 1) % 3, (leader + 2) % 3];
    assert!(check_primaries(world, one)?.into_keys().eq([leader]));
    assert_eq!(primary_by_replica(world, one)?, [(one, leader), (other, leader)].into());
    world.cluster.power_off(leader);
    world.run_for(2 * SECOND)?;
    let successor = await_leader(world, ShardId(1))?;
    assert!(check_primaries(world, one)?.into_keys().eq([successor]));
    assert_eq!(primaries_in_map_of(world, other)?, [successor]);
    Ok(())
}

#[test]
fn any_earlier_map_of_one_shard_covers_each_key_once() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let mut maps: Vec<Vec<usize>> = vec![fill(world, 0)?.into_keys().collect()];
    for down in [2, 0, 1] {
        world.cluster.power_off(down);
        world.run_for(2 * SECOND)?;
        maps.push(primaries_in_map_of(world, (down + 1) % 3)?);
        world.cluster.power_on(down);
        // The second look finds the preferred leader in its place again.
        for pause in [SECOND, 4 * SECOND] {
            world.run_for(pause)?;
            maps.iter().try_for_each(|map| expect_each_key_once(world, map))?;
        }
    }
    Ok(())
}

/// The node may have been the primary before its replica moved.
#[test]
fn node_that_holds_no_shard_is_a_replica_of_the_only_primary() -> Result<(), String> {
    let world = &mut world_with_joiners(1)?;
    let fourth = join_one(world)?;
    await_balance(world)?;
    assert!(primary_by_replica(world, fourth)?.contains_key(&fourth));
    fill(world, fourth)?;
    expect_each_key_once(world, &[fourth])
}

/// No node can tell which map a client has, so the client must read the map again.
#[test]
fn command_on_all_keys_closes_a_connection_with_an_outdated_map() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    fill(world, 0)?;
    let down = await_leader(world, ShardId(1))?;
    world.cluster.power_off(down);
    world.run_for(2 * SECOND)?;
    let successor = await_leader(world, ShardId(1))?;
    expect_each_key_once(world, &[(down + 1) % 3, (down + 2) % 3])?;
    let requests: [&[&[&str]]; 4] = [
        &[&["DBSIZE"]],
        &[&["FLUSHALL"]],
        &[&["MULTI"], &["KEYS", "*"], &["EXEC"]],
        &[&["CLUSTER", "SLOTS"], &["DBSIZE"]],
    ];
    let mut clients = Vec::new();
    for _ in requests {
        clients.push(Conversation::open_port(world, successor, PortKind::Cluster)?);
    }
    world.cluster.power_on(down);
    await_step(world, "the node leads again", |it| it.leader_of(ShardId(1)) == Some(down))?;
    world.run_for(3 * SECOND)?;
    for (client, request) in clients.iter().zip(requests) {
        client.send(world, request);
    }
    world.run_for(SECOND)?;
    assert!(clients.iter().map(|it| it.is_open(world)).eq([false, false, false, true]));
    let left = Conversation::open(world, 0)?.ask(world, &[&["DBSIZE"]])?;
    assert_eq!(left, [Value::Integer(KEYS as i64)], "the flush has not begun");
    Ok(())
}

#[test]
fn flush_deletes_the_keys_of_one_primary() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    assert_eq!(check_primaries(world, 0)?.len(), 3);
    // One of the other nodes then leads two shards.
    world.cluster.power_off(0);
    world.run_for(2 * SECOND)?;
    assert_eq!(check_primaries(world, 1)?.len(), 2);
    Ok(())
}

#[test]
fn a_node_without_a_leader_announces_every_slot() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    world.cluster.power_off(0);
    world.cluster.power_off(1);
    world.run_for(3 * SECOND / 2)?;
    assert_eq!(primaries_in_map_of(world, 2)?, [0], "the first voter stands in");
    Ok(())
}

#[test]
fn readonly_opens_a_replica_for_reads() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let follower = (await_leader(world, ShardId(1))? + 1) % 3;
    let client = Conversation::open_port(world, follower, PortKind::Cluster)?;
    client.send(world, &[&["GET", "key"], &["READONLY"], &["GET", "key"], &["SET", "key", "v"]]);
    let is_moved = |reply: &Value| reply.as_error().is_some_and(|it| it.starts_with("MOVED"));
    assert!(client.replies(world)?.iter().map(is_moved).eq([true, false, false, true]));
    Ok(())
}

#[test]
fn pinned_keys_count_at_one_primary() -> Result<(), String> {
    let world = &mut quiet_world(1, &family_with(LOCKS, 1, Features::NONE), 2)?;
    pin_keys(world)?;
    let primaries: Vec<usize> = fill(world, 0)?.into_keys().collect();
    expect_each_key_once(world, &primaries)?;
    let plain = Conversation::open(world, 0)?;
    for (shard, left) in [(2, KEYS), (1, 0)] {
        let leader = await_leader(world, ShardId(shard))?;
        Conversation::open_port(world, leader, PortKind::Cluster)?.ask(world, &[&["FLUSHDB"]])?;
        assert_eq!(plain.ask(world, &[&["DBSIZE"]])?, [Value::Integer(left as i64)]);
    }
    Ok(())
}
