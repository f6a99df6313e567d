//! Entries that end processes or panic: halts, healing, retries and skips (P13).

use flotilla_node::HaltStatus;
use flotilla_resp::Value;
use flotilla_shard::ShardId;

use super::family_with;
use crate::clock::{MILLI, SECOND};
use crate::cluster::{Cluster, Loss};
use crate::family::LOCKS;
use crate::features::Features;
use crate::poison::Poison;
use crate::scenarios::conversation::{Conversation, key_in};
use crate::scenarios::costs::quiet_world;
use crate::scenarios::steps::wipe;
use crate::wait::{await_leader, await_step, await_unlocked};
use crate::world::World;

const SHARD: ShardId = ShardId(1);
const OTHER: ShardId = ShardId(2);
const ALL: [usize; 3] = [0, 1, 2];
const SCRIPT: &str = "return redis.call('INCR', KEYS[1]) -- poison";
const SEEDS: std::ops::Range<u64> = 1..4;

/// A cluster with two shards, and two counters in the first one.
struct Story {
    world: World,
    /// Only the marked script raises this counter.
    marked: String,
    plain: String,
}

impl Story {
    fn new(seed: u64, poison: Poison, machines: &[usize]) -> Result<Self, String> {
        let mut world = quiet_world(seed, &family_with(LOCKS, seed, Features::NONE), 2)?;
        world.cluster.checkers.expects_halts = true;
        for &at in machines {
            world.cluster.machines[at].poison = Some(poison);
        }
        // In every second run, a replay begins with a snapshot.
        if seed.is_multiple_of(2) {
            ALL.into_iter().try_for_each(|at| take_snapshot(&mut world, at))?;
        }
        let marked = key_in(&world, SHARD, "marked");
        let plain = key_in(&world, SHARD, "plain");
        Ok(Self { world, marked, plain })
    }

    /// Sends the marked script and two other writes, which all reach the leader in one turn.
    fn send_script(&mut self) -> Result<(), String> {
        let world = &mut self.world;
        let leader = await_leader(world, SHARD)?;
        let plain: &[&str] = &["INCR", &self.plain];
        let commands = [plain, &["EVAL", SCRIPT, "1", &self.marked], plain];
        let clients = commands.map(|_| Conversation::open(world, leader));
        world.cluster.machines[leader].paused_until = world.now() + 20 * MILLI;
        for (client, command) in clients.into_iter().zip(commands) {
            client?.send(world, &[command]);
            world.run_for(5 * MILLI)?;
        }
        Ok(())
    }

    fn ask(&mut self, at: usize, command: &[&str]) -> Result<Value, String> {
        let client = Conversation::open(&mut self.world, at)?;
        Ok(client.ask(&mut self.world, &[command])?.remove(0))
    }

    /// Waits until these machines have halted, and then shows that they stay up.
    fn await_halts(&mut self, shard: ShardId, machines: &[usize]) -> Result<HaltStatus, String> {
        await_step(&mut self.world, "the replicas have halted", |cluster| {
            machines.iter().all(|at| halt_of(cluster, *at, shard).is_some())
        })?;
        let deaths = self.deaths();
        self.world.run_for(3 * SECOND)?;
        assert_eq!(self.deaths(), deaths);
        assert!(deaths.iter().all(|count| *count <= 3), "{deaths:?}");
        Ok(halt_of(&self.world.cluster, machines[0], shard).expect("a halt lasts"))
    }

    fn skip(&mut self, halt: &HaltStatus) -> Result<(), String> {
        let request = halt.request.as_deref().expect("the request may be skipped");
        self.ask(0, &["FLOTILLA", "CHANGE", "SKIP", request, "0"]).map(drop)
    }

    /// Waits until all replicas of both shards have equal tables, and returns the two counters.
    fn await_counters(&mut self) -> Result<[i64; 2], String> {
        await_step(&mut self.world, "all replicas agree", |cluster| {
            [SHARD, OTHER].into_iter().all(|shard| {
                let hashes = ALL.map(|at| Some(cluster.node_at(at)?.table(shard)?.state_hash()));
                cluster.leader_of(shard).is_some()
                    && hashes.iter().all(|hash| hash.is_some() && *hash == hashes[0])
            })
        })?;
        let marked = self.marked.clone();
        let plain = self.plain.clone();
        let mut read = |key: String| match self.ask(0, &["INCRBY", &key, "0"])? {
            Value::Integer(count) => Ok(count),
            other => Err(format!("{key} is {other:?}")),
        };
        Ok([read(marked)?, read(plain)?])
    }

    fn restart(&mut self, at: usize, loss: Loss) {
        self.world.cluster.process_ends(at, loss);
        self.world.cluster.power_on(at);
    }

    fn deaths(&self) -> [u32; 3] {
        ALL.map(|at| self.world.cluster.machines[at].crash_file.deaths)
    }
}

fn take_snapshot(world: &mut World, at: usize) -> Result<(), String> {
    let process = world.cluster.machines[at].process.as_mut().expect("the node runs");
    process.node.pin_snapshot_index(SHARD)?;
    world.cluster.schedule_turn(at);
    world.run_for(SECOND)
}

fn halt_of(cluster: &Cluster, at: usize, shard: ShardId) -> Option<HaltStatus> {
    let status = cluster.node_at(at)?.status(cluster.machines[at].clocks.read(cluster.now));
    status.replicas.into_iter().find(|replica| replica.shard == shard.0)?.halt
}

#[test]
fn fatal_request_halts_only_its_shard_and_skip_keeps_all_other_writes() -> Result<(), String> {
    for (seed, poison) in SEEDS.flat_map(|seed| [(seed, Poison::Kills), (seed, Poison::Panics)]) {
        let mut story = Story::new(seed, poison, &ALL)?;
        story.send_script()?;
        let halt = story.await_halts(SHARD, &ALL)?;
        assert!(halt.reason.contains("EVALSHA"), "{halt:?}");
        assert!(halt.applied_before < halt.entry, "{halt:?}");
        let other = key_in(&story.world, OTHER, "other");
        assert_eq!(story.ask(1, &["INCR", &other])?, Value::Integer(1));

        let deaths = story.deaths();
        story.skip(&halt)?;
        assert_eq!(story.await_counters()?, [0, 2]);
        // The replay after a power cut skips the request again.
        for at in ALL {
            story.restart(at, Loss::Unsynced);
        }
        assert_eq!(story.await_counters()?, [0, 2]);
        assert_eq!(story.deaths(), deaths);
    }
    Ok(())
}

#[test]
fn halted_majority_heals_from_the_replica_that_has_applied_the_entry() -> Result<(), String> {
    for (seed, poison) in SEEDS.flat_map(|seed| [(seed, Poison::Kills), (seed, Poison::Panics)]) {
        let mut story = Story::new(seed, poison, &[0, 1])?;
        story.send_script()?;
        story.world.run_for(5 * SECOND)?;
        assert_eq!(story.await_counters()?, [1, 2]);
        assert!(story.deaths().iter().all(|count| *count <= 3), "{:?}", story.deaths());
    }
    Ok(())
}

#[test]
fn replica_of_the_meta_shard_heals() -> Result<(), String> {
    const LIBRARY: &str =
        "#!lua name=poison\nredis.register_function('one', function() return 1 end)";
    for (poison, at) in [Poison::Kills, Poison::Panics].map(|it| ALL.map(|at| (it, at))).concat() {
        let mut story = Story::new(1, poison, &[at])?;
        let client = Conversation::open(&mut story.world, (at + 1) % ALL.len())?;
        client.send(&mut story.world, &[&["FUNCTION", "LOAD", LIBRARY]]);
        story.world.run_for(5 * SECOND)?;
        // A call carries the library's name to its shard.
        story.world.cluster.machines[at].poison = None;
        assert_eq!(story.ask(at, &["FCALL", "one", "1", "key"])?, Value::Integer(1));
    }
    Ok(())
}

/// The family's clients go on, and the checkers compare all tables and replies meanwhile.
#[test]
#[ignore = "slow"]
fn replicas_halt_and_heal_again_and_again_under_load() -> Result<(), String> {
    for seed in SEEDS {
        let world = &mut World::new(seed, family_with(LOCKS, seed, Features::NONE), None);
        world.cluster.checkers.expects_halts = true;
        await_step(world, "the cluster is founded", Cluster::is_intact)?;
        let key = key_in(world, SHARD, "marked");
        for at in ALL {
            world.cluster.machines[at].poison = Some(Poison::Panics);
            Conversation::open(world, at)?.send(world, &[&["EVAL", SCRIPT, "1", &key]]);
            world.run_for(2 * SECOND)?;
            await_step(world, "the replica has healed", |it| halt_of(it, at, SHARD).is_none())?;
            world.cluster.machines[at].poison = None;
        }
    }
    Ok(())
}

#[test]
fn retry_costs_one_death_or_applies_the_entry() -> Result<(), String> {
    let retry = ["FLOTILLA", "CHANGE", "RETRY", "1"];
    let mut story = Story::new(1, Poison::Kills, &ALL)?;
    story.send_script()?;
    story.await_halts(SHARD, &ALL)?;
    let [first, second, third] = story.deaths();
    story.ask(0, &retry)?;
    await_step(&mut story.world, "the entry has killed again", |cluster| {
        cluster.machines[0].crash_file.deaths > first && halt_of(cluster, 0, SHARD).is_some()
    })?;
    story.world.run_for(SECOND)?;
    assert_eq!(story.deaths(), [first + 1, second, third]);

    story.world.cluster.machines[0].poison = None;
    story.ask(0, &retry)?;
    assert_eq!(story.await_counters()?, [1, 2]);
    Ok(())
}

#[test]
fn blank_disk_learns_the_skip_before_the_entry() -> Result<(), String> {
    let mut story = Story::new(1, Poison::Kills, &ALL)?;
    story.send_script()?;
    let halt = story.await_halts(SHARD, &ALL)?;
    story.skip(&halt)?;
    story.await_counters()?;
    let deaths = story.deaths();
    wipe(&mut story.world, 2)?;
    story.world.run_for(3 * SECOND)?;
    assert_eq!(story.await_counters()?, [0, 2]);
    assert_eq!(story.deaths(), deaths);
    Ok(())
}

#[test]
fn skipped_step_aborts_its_transaction_in_all_shards() -> Result<(), String> {
    for (poison, shard) in
        [Poison::Kills, Poison::Panics].map(|it| [(it, SHARD), (it, OTHER)]).concat()
    {
        let mut story = Story::new(1, poison, &ALL)?;
        let keys = [SHARD, OTHER].map(|shard| key_in(&story.world, shard, "key"));
        let values = if shard == SHARD { ["poison", "x"] } else { ["x", "poison"] };
        let client = Conversation::open(&mut story.world, 0)?;
        client.send(&mut story.world, &[&["MSET", &keys[0], values[0], &keys[1], values[1]]]);
        let halt = story.await_halts(shard, &ALL)?;
        story.skip(&halt)?;
        story.await_counters()?;
        let until = story.world.now() + 20 * SECOND;
        await_unlocked(&mut story.world, until)?;
        assert_eq!(story.ask(1, &["EXISTS", &keys[0], &keys[1]])?, Value::Integer(0));
    }
    Ok(())
}

/// The absent replica has executed the request, and has it in its table or also in its snapshot.
#[test]
fn absent_replica_that_has_executed_a_skipped_request_is_rebuilt() -> Result<(), String> {
    for has_snapshot in [false, true] {
        let mut story = Story::new(1, Poison::Kills, &[])?;
        story.send_script()?;
        story.world.run_for(SECOND)?;
        assert_eq!(story.await_counters()?, [1, 2]);
        if has_snapshot {
            take_snapshot(&mut story.world, 2)?;
        }
        story.world.cluster.process_ends(2, Loss::Nothing);
        story.world.cluster.checkers.has_two_histories = true;
        for at in [0, 1] {
            story.world.cluster.machines[at].poison = Some(Poison::Kills);
            story.world.cluster.process_ends(at, Loss::Nothing);
        }
        story.world.cluster.power_on(0);
        story.world.cluster.power_on(1);
        let halt = story.await_halts(SHARD, &[0, 1])?;
        story.skip(&halt)?;
        story.world.run_for(SECOND)?;
        story.world.cluster.power_on(2);
        assert_eq!(story.await_counters()?, [0, 2]);
        story.restart(2, Loss::Unsynced);
        assert_eq!(story.await_counters()?, [0, 2]);
    }
    Ok(())
}
