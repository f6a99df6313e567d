//! A cluster client scans the primaries that it knows, while slots move between them.

use std::collections::BTreeSet;

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::ShardId;
use flotilla_shard::sharding::{Edit, ShardCount};

use super::{world_of_one_shard, world_of_three_shards};
use crate::clock::SECOND;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::primaries::{elements, texts};
use crate::scenarios::steps::{await_placement, edit_sharding};
use crate::wait::{await_leader, await_step};
use crate::world::World;

const KEYS: usize = 90;

/// The progress of a client, which opens a new connection for each page.
#[derive(Default)]
struct Scanner {
    cursor: u64,
    keys: Vec<Vec<u8>>,
}

impl Scanner {
    fn read_page(&mut self, world: &mut World, at: usize) -> Result<(), String> {
        let client = Conversation::open_port(world, at, PortKind::Cluster)?;
        let replies = client.ask(world, &[&["SCAN", &self.cursor.to_string()]])?;
        let [Value::Array(page)] = &replies[..] else { panic!("{replies:?}") };
        let [Value::Bulk(cursor), Value::Array(keys)] = &page[..] else { panic!("{page:?}") };
        self.cursor = String::from_utf8_lossy(cursor).parse().expect("a cursor is a number");
        self.keys.extend(keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec));
        Ok(())
    }

    fn finish(&mut self, world: &mut World, at: usize) -> Result<(), String> {
        self.read_page(world, at)?;
        while self.cursor != 0 {
            self.read_page(world, at)?;
        }
        Ok(())
    }

    fn distinct_keys(&self) -> usize {
        self.keys.iter().collect::<BTreeSet<_>>().len()
    }
}

/// The cluster with keys, and the leader of its first shard.
fn filled(mut world: World) -> Result<(World, usize), String> {
    let leader = await_leader(&mut world, ShardId(1))?;
    let writer = Conversation::open(&mut world, leader)?;
    for number in 0..KEYS {
        writer.send(&mut world, &[&["SET", &format!("k{number}"), "v"]]);
    }
    writer.replies(&mut world)?;
    Ok((world, leader))
}

fn split(world: &mut World) -> Result<(), String> {
    edit_sharding(world, &Edit::Shards(ShardCount::Fixed(3)))?;
    world.run_for(SECOND)?;
    await_placement(world)?;
    world.run_for(5 * SECOND)
}

#[test]
#[ignore = "slow"]
fn a_begun_scan_misses_no_key_across_a_split() -> Result<(), String> {
    let (mut world, leader) = filled(world_of_one_shard()?)?;
    let mut scanner = Scanner::default();
    scanner.read_page(&mut world, leader)?;
    split(&mut world)?;
    scanner.finish(&mut world, leader)?;
    assert_eq!(scanner.distinct_keys(), scanner.keys.len(), "one node repeats no key");
    scanner.finish(&mut world, (leader + 1) % 3)?;
    scanner.finish(&mut world, (leader + 2) % 3)?;
    assert_eq!(scanner.distinct_keys(), KEYS);
    Ok(())
}

#[test]
fn a_scan_misses_no_key_that_moves_to_an_unknown_primary() -> Result<(), String> {
    let (mut world, leader) = filled(world_of_one_shard()?)?;
    let mut scanner = Scanner::default();
    // A scan of another client is under way, so the nodes remember their slots.
    Scanner::default().read_page(&mut world, (leader + 1) % 3)?;
    split(&mut world)?;
    scanner.finish(&mut world, leader)?;
    assert_eq!(scanner.distinct_keys(), KEYS);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_scan_after_a_split_lists_each_key_once() -> Result<(), String> {
    let (mut world, leader) = filled(world_of_one_shard()?)?;
    split(&mut world)?;
    let mut scanner = Scanner::default();
    scanner.finish(&mut world, leader)?;
    assert!(scanner.keys.len() < KEYS, "other nodes lead the new shards");
    scanner.finish(&mut world, (leader + 1) % 3)?;
    scanner.finish(&mut world, (leader + 2) % 3)?;
    assert_eq!((scanner.distinct_keys(), scanner.keys.len()), (KEYS, KEYS));
    Ok(())
}

#[test]
fn a_scan_by_an_old_map_covers_the_shard_of_a_returned_node() -> Result<(), String> {
    let (mut world, absent) = filled(world_of_three_shards()?)?;
    world.cluster.power_off(absent);
    world.run_for(2 * SECOND)?;
    let successor = await_leader(&mut world, ShardId(1))?;
    let other = (0..3).find(|at| ![absent, successor].contains(at)).expect("a third node");
    let mut scanner = Scanner::default();
    scanner.finish(&mut world, other)?;
    world.cluster.power_on(absent);
    await_step(&mut world, "the node leads again", |it| it.leader_of(ShardId(1)) == Some(absent))?;
    world.run_for(3 * SECOND)?;
    scanner.finish(&mut world, successor)?;
    assert_eq!((scanner.distinct_keys(), scanner.keys.len()), (KEYS, KEYS));
    Ok(())
}

#[test]
fn a_scan_covers_the_shard_that_a_node_had_before_its_replay() -> Result<(), String> {
    let (mut world, first) = filled(world_of_three_shards()?)?;
    let mut scanner = Scanner::default();
    scanner.finish(&mut world, (first + 1) % 3)?;
    scanner.finish(&mut world, (first + 2) % 3)?;
    for at in 0..3 {
        world.cluster.power_off(at);
    }
    // Alone, the first voter is the primary of its shard, and can apply no entry.
    world.cluster.power_on(first);
    world.run_for(10 * SECOND)?;
    let client = Conversation::open_port(&mut world, first, PortKind::Cluster)?;
    // The peers don't hear the node, and so one of them takes its shard.
    world.cluster.set_cut([1, 2].map(|it| (first, (first + it) % 3)));
    world.cluster.power_on((first + 1) % 3);
    world.cluster.power_on((first + 2) % 3);
    await_leader(&mut world, ShardId(1))?;
    world.cluster.set_cut([]);
    world.run_for(SECOND)?;
    assert_ne!(world.cluster.leader_of(ShardId(1)), Some(first));
    let page = client.ask(&mut world, &[&["SCAN", "0", "COUNT", "1000"]])?.remove(0);
    scanner.keys.extend(texts(elements(&elements(&page)[1])).into_iter().map(String::into_bytes));
    assert_eq!(scanner.distinct_keys(), KEYS);
    Ok(())
}
