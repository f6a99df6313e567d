//! Workloads share a cluster: one has a quota, one follows a server (P31), and one is free. Nodes
//! lose their power and shards split and merge, and each workload keeps to its own rules.

use flotilla_resp::Value;
use flotilla_shard::sharding::{Edit, ShardCount};

use super::world_of_three_shards;
use crate::clock::{MILLI, SECOND};
use crate::cluster::Cluster;
use crate::family::PLANNING;
use crate::random::Random;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::steps::{await_placement, edit_sharding};
use crate::wait::await_step;
use crate::world::World;

const QUOTA_BYTES: usize = 10_000;
/// Three values fill the quota, and two don't, whatever the overhead of their keys.
const VALUE_BYTES: usize = 4_000;
const VALUES_MAX: usize = 3;
const ROUNDS: usize = 6;
const IMPORTER: &[&str] = &["FLOTILLA", "IMPORTER", "7"];

#[test]
fn quota_and_import_of_some_keys_hold_through_faults() -> Result<(), String> {
    check_seed(1)
}

#[test]
#[ignore = "slow"]
fn quota_and_import_of_some_keys_hold_for_many_seeds() -> Result<(), String> {
    (2..10).try_for_each(|seed| check_seed(seed).map_err(|why| format!("seed {seed}: {why}")))
}

fn check_seed(seed: u64) -> Result<(), String> {
    let mut world = world_of_three_shards()?;
    // In this family, the checkers follow changes of the voters.
    world.cluster.config.family = PLANNING;
    let mut scene = Scene { world, random: Random::new(seed), limited: Vec::new() };
    scene.expect(&[&["FLOTILLA", "QUOTA", "1", &QUOTA_BYTES.to_string()]], "OK")?;
    scene.expect(&[&["FLOTILLA", "RESERVEKEYS", "7", "0", "in:*"]], "OK")?;
    scene.expect(&[IMPORTER, &["FLOTILLA", "PAUSEKEYS", "0", "in:*"]], "OK")?;
    for round in 0..ROUNDS {
        let [imported, free] = ["in", "free"].map(|prefix| format!("{prefix}:{seed}:{round}"));
        scene.expect(&[IMPORTER, &["SET", &imported, "x", "PX", "1"]], "OK")?;
        scene.expect(&[&["SET", &free, "x", "PX", "1"]], "OK")?;
        scene.write_limited(&format!("limited:{seed}:{round}"))?;
        scene.strike()?;

        // Only the followed server lets its keys expire.
        scene.expect(&[IMPORTER, &["PERSIST", &imported]], "1")?;
        scene.expect(&[&["PERSIST", &free]], "0")?;
        scene.expect(&[&["MSET", &free, "x", &imported, "y"]], "READONLY")?;
        scene.expect(&[IMPORTER, &["DEL", &free]], "ERR an importer may change only")?;
        scene.expect(&[&["INCR", &free]], "1")?;
    }
    scene.expect(&[IMPORTER, &["FLOTILLA", "EXPIRY", "RESUME"]], "OK")?;
    scene.expect(&[IMPORTER, &["FLOTILLA", "RESERVE", "0"]], "OK")?;
    scene.expect(&[&["DBSIZE"]], &(2 * ROUNDS).to_string())?;
    scene.expect(&[&["APPEND", &format!("in:{seed}:0"), "y"]], "2")
}

struct Scene {
    world: World,
    random: Random,
    /// The keys of the database with the quota.
    limited: Vec<String>,
}

impl Scene {
    /// Sends commands to any node, one by one. The last reply must begin as expected.
    fn expect(&mut self, commands: &[&[&str]], expected: &str) -> Result<(), String> {
        let world = &mut self.world;
        let client = Conversation::open(world, self.random.position(world.cluster.machines.len()))?;
        let (last, first) = commands.split_last().expect("there is a command");
        for command in first {
            client.ask(world, &[command])?;
        }
        client.send(world, &[last]);
        let reply = match client.replies(world)?.remove(0) {
            Value::Integer(number) => number.to_string(),
            Value::Error(text) => text,
            other => String::from_utf8_lossy(other.as_bytes().unwrap_or_default()).into_owned(),
        };
        client.hang_up(world);
        if reply.starts_with(expected) {
            return Ok(());
        }
        Err(format!("{:?} gets '{reply}', and not '{expected}'", &last[..last.len().min(2)]))
    }

    /// Adds a value to the database with the quota. If that is full, may delete a value.
    fn write_limited(&mut self, key: &str) -> Result<(), String> {
        let select = ["SELECT", "1"];
        let write = ["SET", key, &"x".repeat(VALUE_BYTES)];
        if self.limited.len() < VALUES_MAX {
            self.limited.push(key.to_owned());
            return self.expect(&[&select, &write], "OK");
        }
        self.expect(&[&select, &write], "OOM")?;
        if self.random.chance(50) {
            let key = self.limited.swap_remove(self.random.position(VALUES_MAX));
            self.expect(&[&select, &["DEL", &key]], "1")?;
        }
        Ok(())
    }

    /// Changes the number of shards, or cuts the power of nodes, or both. Awaits the recovery.
    fn strike(&mut self) -> Result<(), String> {
        let world = &mut self.world;
        if self.random.chance(30) {
            let shards = ShardCount::Fixed(*self.random.pick(&[1, 2, 3, 4]));
            edit_sharding(world, &Edit::Shards(shards))?;
            world.run_for(self.random.between(1, 300) * MILLI)?;
        }
        let machines = 0..world.cluster.machines.len();
        for at in machines.clone().filter(|_| self.random.chance(35)) {
            world.cluster.power_off(at);
        }
        world.run_for(self.random.between(1, 1_000) * MILLI)?;
        machines.for_each(|at| world.cluster.power_on(at));
        world.run_for(SECOND)?;
        await_step(world, "the cluster recovers", Cluster::is_intact)?;
        await_placement(world)
    }
}
