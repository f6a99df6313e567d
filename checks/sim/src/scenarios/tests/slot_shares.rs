//! The voters of a shard share its slots on their cluster ports.

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::ShardId;
use flotilla_shard::sharding::{Edit, Group, GroupReason, Members};

use super::{Features, LOCKS, family_with, quiet_world, world_of_one_shard};
use crate::clock::SECOND;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::primaries::{check_primaries, elements, keys_by_primary, texts};
use crate::scenarios::steps::{await_placement, edit_sharding};
use crate::wait::await_leader;

#[test]
fn a_dead_node_loses_its_share_until_it_returns() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let whole = check_primaries(world, 0)?;
    assert_eq!(whole.len(), 3);
    let dead = await_leader(world, ShardId(1))?;
    let others = [(dead + 1) % 3, (dead + 2) % 3];
    world.cluster.power_off(dead);
    world.run_for(2 * SECOND)?;
    let rest = check_primaries(world, others[0])?;
    assert!(rest.len() == 2 && !rest.contains_key(&dead), "{rest:?}");
    assert_eq!(keys_by_primary(world, others[1])?, rest);
    world.cluster.power_on(dead);
    world.run_for(2 * SECOND)?;
    assert_eq!(check_primaries(world, dead)?, whole);
    Ok(())
}

#[test]
fn a_share_depends_only_on_the_link_to_the_leader() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let [one, other] = [(leader + 1) % 3, (leader + 2) % 3];
    for (peer, primaries) in [(one, 3), (leader, 2)] {
        world.cluster.set_cut([(peer, other), (other, peer)]);
        world.run_for(2 * SECOND)?;
        assert_eq!(keys_by_primary(world, one)?.len(), primaries);
    }
    Ok(())
}

#[test]
fn a_node_without_a_leader_announces_every_slot() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    world.cluster.power_off(0);
    world.cluster.power_off(1);
    world.run_for(3 * SECOND / 2)?;
    assert!(keys_by_primary(world, 2)?.into_keys().eq([0, 2]), "the first voter stands in");
    Ok(())
}

#[test]
fn readonly_opens_the_other_shares_for_reads() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let key = &keys_by_primary(world, 0)?[&2][0];
    let client = Conversation::open_port(world, 1, PortKind::Cluster)?;
    client.send(world, &[&["GET", key], &["READONLY"], &["GET", key], &["SET", key, "v"]]);
    let is_moved = |reply: &Value| reply.as_error().is_some_and(|it| it.starts_with("MOVED"));
    assert!(client.replies(world)?.iter().map(is_moved).eq([true, false, false, true]));
    client.ask(world, &[&["CLIENT", "SETINFO", "LIB-NAME", "jedis"]])?;
    let map = client.ask(world, &[&["CLUSTER", "SLOTS"]])?.remove(0);
    assert!(elements(&map).iter().map(|range| elements(range).len() - 2).eq([1; 3]));
    Ok(())
}

#[test]
fn pinned_keys_count_at_one_primary() -> Result<(), String> {
    let world = &mut quiet_world(1, &family_with(LOCKS, 1, Features::NONE), 2)?;
    let keys: Vec<String> = check_primaries(world, 0)?.into_values().flatten().collect();
    let members = Members { pins: [b"key".to_vec()].into(), ..Members::default() };
    let group = Group { shard: Some(ShardId(1)), ..Group::new(members, GroupReason::Operator, 0) };
    edit_sharding(world, &Edit::Add(group))?;
    world.run_for(SECOND)?;
    await_placement(world)?;
    let writer = Conversation::open(world, 0)?;
    for key in &keys {
        writer.ask(world, &[&["SET", key, "v"]])?;
    }
    let mut counts = [0; 2];
    for at in 0..3 {
        let client = Conversation::open_port(world, at, PortKind::Cluster)?;
        let replies = client.ask(world, &[&["KEYS", "*"], &["SCAN", "0", "COUNT", "1000"]])?;
        counts[0] += texts(elements(&replies[0])).len();
        counts[1] += texts(elements(&elements(&replies[1])[1])).len();
    }
    assert_eq!(counts, [keys.len(); 2]);
    let other_leader = await_leader(world, ShardId(2))?;
    Conversation::open_port(world, other_leader, PortKind::Cluster)?.ask(world, &[&["FLUSHDB"]])?;
    assert_eq!(writer.ask(world, &[&["DBSIZE"]])?, [Value::Integer(0)]);
    Ok(())
}
