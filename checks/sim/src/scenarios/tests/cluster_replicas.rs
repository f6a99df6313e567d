//! The nodes outside the leader zone are replicas on their cluster ports.

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::sharding::Edit;
use flotilla_shard::{Membership, ShardId};

use super::{Features, LOCKS, family_with, quiet_world, world_of_three_shards};
use crate::clock::SECOND;
use crate::family::PLANNING;
use crate::scenario::Scenario;
use crate::scenarios::conversation::{Conversation, key_in};
use crate::scenarios::primaries::{check_primaries, primary_by_replica};
use crate::scenarios::steps::{edit_sharding, join_one};
use crate::wait::{await_leader, await_step};
use crate::world::World;

/// Machines in the zones a, b, c, a, b and so on, of which the first zone leads all shards.
fn world_led_by_zone(machines: usize, shards: usize) -> Result<World, String> {
    let mut config = family_with(LOCKS, 1, Features::NONE);
    // Only nodes that others may join have zones.
    config.joiners = 2;
    config.scenario = Some(Scenario::Growth);
    let mut world = quiet_world(1, &config, shards)?;
    // In this family, the checkers follow changes of the voters.
    world.cluster.config.family = PLANNING;
    for _ in 3..machines {
        join_one(&mut world)?;
    }
    edit_sharding(&mut world, &Edit::LeaderZone(Some("a".to_owned())))?;
    world.run_for(2 * SECOND)?;
    await_step(&mut world, "the zone leads", |cluster| {
        let is_led = |shard| cluster.leader_of(ShardId(shard)).is_some_and(|at| at % 3 == 0);
        let is_changing = cluster.newest_members().is_none_or(Membership::is_changing);
        !is_changing && (1..=shards as u32).all(is_led)
    })?;
    world.run_for(SECOND)?;
    Ok(world)
}

#[test]
fn replica_lists_the_keys_of_its_primary() -> Result<(), String> {
    let world = &mut world_led_by_zone(3, 1)?;
    assert_eq!(primary_by_replica(world, 1)?, [(1, 0), (2, 0)].into());
    check_primaries(world, 0)?;
    world.cluster.power_off(0);
    world.run_for(2 * SECOND)?;
    assert_eq!(primary_by_replica(world, 1)?.len(), 1);
    check_primaries(world, 1).map(drop)
}

#[test]
fn replica_of_several_shards_has_one_primary() -> Result<(), String> {
    let world = &mut world_led_by_zone(5, 4)?;
    assert_eq!(primary_by_replica(world, 0)?.len(), 3);
    assert_eq!(check_primaries(world, 0)?.len(), 2);
    Ok(())
}

/// Clients with the older map still add up the keys of all three nodes.
#[test]
fn restarted_primary_counts_no_keys_of_another_primary() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    let writer = Conversation::open(world, 0)?;
    for shard in 1..=3 {
        let key = key_in(world, ShardId(shard), "key");
        writer.ask(world, &[&["SET", &key, "v"]])?;
    }
    let restarted = await_leader(world, ShardId(1))?;
    world.cluster.power_off(restarted);
    world.run_for(2 * SECOND)?;
    world.cluster.power_on(restarted);
    world.run_for(SECOND)?;
    let mut total = 0;
    for at in 0..3 {
        let client = Conversation::open_port(world, at, PortKind::Cluster)?;
        if let [Value::Integer(keys)] = client.ask(world, &[&["DBSIZE"]])?[..] {
            total += keys;
        }
    }
    assert_eq!(total, 3);
    Ok(())
}
