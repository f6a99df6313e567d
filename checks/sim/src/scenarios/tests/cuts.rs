//! Reads of all keys see one state of the single order, on three shards beside writers (P40).

use flotilla_node::{CutSnapshot, Node, SnapshotAnswer};
use flotilla_resp::Value;
use flotilla_shard::ShardId;
use flotilla_shard::sharding::{Edit, ShardCount};

use super::family_with;
use crate::clock::{MILLI, Micros, SECOND};
use crate::family::LOCKS;
use crate::features::{Feature, Features};
use crate::scenarios::conversation::{Conversation, key_in};
use crate::scenarios::costs::quiet_world;
use crate::scenarios::primaries::{elements, texts};
use crate::scenarios::steps::edit_sharding;
use crate::wait::await_leader;
use crate::world::World;

const SHARDS: [ShardId; 3] = [ShardId(1), ShardId(2), ShardId(3)];
/// The time between two looks at the clients.
const STEP: Micros = 100;
const SUM: &str = "FT.AGGREGATE index * GROUPBY 0 REDUCE SUM 1 @n AS sum";

/// A client that sends its pipelines in a circle, each after the replies to the one before.
struct Client {
    conversation: Conversation,
    pipelines: Vec<String>,
    sent: usize,
    /// The last reply to each pipeline.
    replies: Vec<Value>,
}

impl Client {
    /// A semicolon separates the commands of a pipeline.
    fn new(world: &mut World, at: usize, pipelines: &[impl ToString]) -> Result<Self, String> {
        let conversation = Conversation::open(world, at)?;
        let pipelines = pipelines.iter().map(ToString::to_string).collect();
        Ok(Self { conversation, pipelines, sent: 0, replies: Vec::new() })
    }

    fn step(&mut self, world: &mut World) {
        if !self.conversation.is_open(world) {
            return;
        }
        self.replies.extend(self.conversation.received(world).pop());
        let pipeline = &self.pipelines[self.sent % self.pipelines.len()];
        let commands: Vec<Vec<&str>> =
            pipeline.split("; ").map(|command| command.split(' ').collect()).collect();
        self.conversation.send(world, &commands.iter().map(Vec::as_slice).collect::<Vec<_>>());
        self.sent += 1;
    }
}

/// Three nodes with three shards, an index, and one document in each shard.
struct Scene {
    world: World,
    keys: [String; 3],
    writers: Vec<Client>,
    readers: Vec<Client>,
}

impl Scene {
    fn new() -> Result<Self, String> {
        let mut world = quiet_world(1, &family_with(LOCKS, 1, Features::NONE), SHARDS.len())?;
        let keys = SHARDS.map(|shard| key_in(&world, shard, "key"));
        let client = Conversation::open(&mut world, 0)?;
        client.ask(&mut world, &[&["FT.CREATE", "index", "SCHEMA", "n", "NUMERIC"]])?;
        for key in &keys {
            client.ask(&mut world, &[&["HSET", key, "n", "0"]])?;
        }
        Ok(Self { world, keys, writers: Vec::new(), readers: Vec::new() })
    }

    fn add_writer(&mut self, at: usize, pipelines: &[String]) -> Result<(), String> {
        self.writers.push(Client::new(&mut self.world, at, pipelines)?);
        Ok(())
    }

    /// Adds a client on each node that repeats this command.
    fn add_readers(&mut self, command: &str) -> Result<(), String> {
        for at in 0..3 {
            self.readers.push(Client::new(&mut self.world, at, &[command])?);
        }
        Ok(())
    }

    /// Adds a client that raises the first shard's number, and then lowers the last one's.
    fn add_ordered_writer(&mut self) -> Result<(), String> {
        let [first, _, last] = self.keys.clone();
        self.add_writer(0, &[format!("HINCRBY {first} n 1"), format!("HINCRBY {last} n -1")])
    }

    /// Adds a client on each node that moves an amount between two shards in a transaction.
    fn add_transfers(&mut self) -> Result<(), String> {
        for at in 0..3 {
            let (from, to) = (&self.keys[at], &self.keys[(at + 1) % 3]);
            self.add_writer(at, &[format!("MULTI; HINCRBY {from} n -7; HINCRBY {to} n 7; EXEC")])?;
        }
        Ok(())
    }

    fn node(&mut self, at: usize) -> &mut Node {
        &mut self.world.cluster.machines[at].process.as_mut().expect("the node runs").node
    }

    fn run_for(&mut self, span: Micros) -> Result<(), String> {
        for _ in 0..span / STEP {
            for client in self.writers.iter_mut().chain(&mut self.readers) {
                client.step(&mut self.world);
            }
            self.world.run_for(STEP)?;
        }
        Ok(())
    }

    /// Checks that all clients have made progress, and that each reply of a reader is right.
    fn check(&self, is_right: impl Fn(&Value) -> bool) {
        for client in self.writers.iter().chain(&self.readers) {
            assert!(client.replies.len() >= 5, "{:?} starves", client.pipelines);
        }
        let replies: Vec<&Value> = self.readers.iter().flat_map(|it| &it.replies).collect();
        let wrong: Vec<&&Value> = replies.iter().filter(|reply| !is_right(reply)).collect();
        assert!(wrong.is_empty(), "{} of {} are wrong: {:?}", wrong.len(), replies.len(), wrong[0]);
    }
}

/// Whether the reply to [`SUM`] has one of these sums.
fn has_sum(reply: &Value, sums: &[&str]) -> bool {
    let row = elements(reply).get(1).map(|row| texts(elements(row)));
    row.is_some_and(|row| sums.contains(&row[1].as_str()))
}

#[test]
fn scores_are_those_of_the_state_that_has_the_matches() -> Result<(), String> {
    const SEARCH: &str = "FT.SEARCH texts word NOCONTENT WITHSCORES";
    let mut scene = Scene::new()?;
    let [first, _, last] = scene.keys.clone();
    let client = Conversation::open(&mut scene.world, 0)?;
    let mut ask = |command: &str| {
        let replies = client.ask(&mut scene.world, &[&command.split(' ').collect::<Vec<_>>()])?;
        Ok::<_, String>(replies[0].clone())
    };
    ask("FT.CREATE texts SCHEMA t TEXT")?;
    ask(&format!("HSET {first} t word"))?;
    let writes = [format!("HSET {last} t word"), format!("HDEL {last} t")];
    let mut states = Vec::new();
    for write in &writes {
        ask(write)?;
        states.push(ask(SEARCH)?);
    }
    scene.add_writer(0, &writes)?;
    scene.add_readers(SEARCH)?;
    scene.run_for(SECOND / 4)?;
    scene.check(|reply| states.contains(reply));
    Ok(())
}

#[test]
fn aggregation_sees_no_half_of_a_transaction() -> Result<(), String> {
    let mut scene = Scene::new()?;
    scene.add_transfers()?;
    scene.add_readers(SUM)?;
    scene.run_for(2 * SECOND)?;
    scene.check(|reply| has_sum(reply, &["0"]));
    Ok(())
}

#[test]
fn aggregation_sees_no_write_without_an_earlier_one() -> Result<(), String> {
    for has_leases in [false, true] {
        let mut scene = Scene::new()?;
        if has_leases {
            scene.world.cluster.config.features = Features::NONE.with(Feature::Leases);
            edit_sharding(&mut scene.world, &Edit::ReadLeases(true))?;
            scene.world.run_for(SECOND)?;
        }
        // The requests of one reader reach the last shard long after the first.
        let slow = await_leader(&mut scene.world, SHARDS[2])?;
        scene.add_ordered_writer()?;
        scene.add_readers(SUM)?;
        for _ in 0..10 {
            scene.world.cluster.set_cut([((slow + 1) % 3, slow)]);
            scene.run_for(30 * MILLI)?;
            scene.world.cluster.set_cut([]);
            scene.run_for(30 * MILLI)?;
        }
        scene.check(|reply| has_sum(reply, &["0", "1"]));
    }
    Ok(())
}

#[test]
fn listings_see_a_renamed_key_once() -> Result<(), String> {
    let mut scene = Scene::new()?;
    let [first, second, third] = scene.keys.clone();
    Conversation::open(&mut scene.world, 0)?.ask(&mut scene.world, &[&["DEL", &second, &third]])?;
    scene.add_writer(0, &[format!("RENAME {first} {third}"), format!("RENAME {third} {first}")])?;
    for command in ["KEYS *", "DBSIZE", "RANDOMKEY"] {
        scene.add_readers(command)?;
    }
    scene.run_for(SECOND)?;
    scene.check(|reply| match reply {
        Value::Array(keys) => keys.len() == 1,
        Value::Integer(count) => *count == 1,
        key => key.as_bytes().is_some() && key.as_error().is_none(),
    });
    Ok(())
}

#[test]
fn sums_stay_right_through_a_failover_and_a_split() -> Result<(), String> {
    let mut scene = Scene::new()?;
    scene.add_transfers()?;
    scene.add_readers(SUM)?;
    scene.run_for(SECOND / 4)?;
    let leader = await_leader(&mut scene.world, SHARDS[0])?;
    scene.world.cluster.partition_into(&[&[leader]]);
    scene.run_for(SECOND)?;
    scene.world.cluster.set_cut([]);
    edit_sharding(&mut scene.world, &Edit::Shards(ShardCount::Fixed(4)))?;
    scene.run_for(2 * SECOND)?;
    scene.check(|reply| has_sum(reply, &["0"]) || reply.as_error().is_some());
    Ok(())
}

#[test]
fn backup_has_one_index_of_each_shard_beside_transactions() -> Result<(), String> {
    let mut scene = Scene::new()?;
    scene.add_transfers()?;
    scene.run_for(SECOND / 10)?;
    scene.node(0).begin_backup_cut();
    scene.world.cluster.schedule_turn(0);
    scene.run_for(SECOND / 2)?;
    let cut = scene.node(0).take_backup_cut().ok_or("the cut has no outcome")??;
    let shards: Vec<_> = cut.iter().map(|(shard, _)| *shard).collect();
    assert_eq!(shards, [&[flotilla_shard::META][..], &SHARDS].concat());
    for (shard, CutSnapshot { node, index }) in cut {
        let leader = await_leader(&mut scene.world, shard)?;
        assert_eq!(scene.world.cluster.id_of(leader), node);
        assert_eq!(
            scene.node(leader).request_snapshot(shard, index),
            SnapshotAnswer::Durable(index)
        );
    }
    Ok(())
}

#[test]
fn silent_shard_holds_the_writes_of_the_others_for_100_ms() -> Result<(), String> {
    let mut scene = Scene::new()?;
    let silent = await_leader(&mut scene.world, SHARDS[0])?;
    let healthy = await_leader(&mut scene.world, SHARDS[1])?;
    assert_ne!(silent, healthy);
    let Scene { world, keys, .. } = &mut scene;
    let reader = Conversation::open(world, healthy)?;
    let writer = Conversation::open(world, healthy)?;
    world.cluster.set_cut([(healthy, silent)]);
    reader.send(world, &[&["DBSIZE"]]);
    let began = world.now();
    let mut waits = Vec::new();
    while world.now() < began + SECOND / 3 {
        let sent = world.now();
        writer.ask(world, &[&["HSET", &keys[1], "n", "1"]])?;
        waits.push((world.now() - sent) / MILLI);
    }
    waits.retain(|waited| *waited > 50);
    assert!(matches!(waits[..], [80..120]), "writes have waited {waits:?} ms");
    world.cluster.set_cut([]);
    assert_eq!(reader.replies(world)?, [Value::Integer(3)]);
    Ok(())
}

#[test]
fn writers_and_searches_share_the_shards() -> Result<(), String> {
    let count = |has_writers: bool, has_readers: bool| {
        let mut scene = Scene::new()?;
        for number in 0..if has_writers { 9 } else { 0 } {
            let write = format!("HINCRBY {} n 0", scene.keys[number / 3]);
            scene.add_writer(number % 3, &[write])?;
        }
        if has_readers {
            scene.add_readers(SUM)?;
        }
        scene.run_for(SECOND / 2)?;
        let replies = |clients: &[Client]| clients.iter().map(|it| it.replies.len()).sum::<usize>();
        Ok::<_, String>([replies(&scene.writers), replies(&scene.readers)])
    };
    let [writes_alone, _] = count(true, false)?;
    let [_, searches_alone] = count(false, true)?;
    let [writes, searches] = count(true, true)?;
    let shown =
        format!("{writes} of {writes_alone} writes, {searches} of {searches_alone} searches");
    assert!(2 * writes > writes_alone && 3 * searches > searches_alone, "{shown}");
    Ok(())
}

/// Prepares a command on the key of shard 1 in a transaction that can't reach its primary shard.
/// Returns two clients of a node that reaches all shards.
fn hold(scene: &mut Scene, command: &str) -> Result<[Conversation; 2], String> {
    let Scene { world, keys, .. } = scene;
    let [origin, third, primary] = SHARDS.map(|shard| await_leader(world, shard));
    let (origin, third) = (origin?, third?);
    let clients = [Conversation::open(world, third)?, Conversation::open(world, third)?];
    let holder = Conversation::open(world, origin)?;
    world.cluster.set_cut([(origin, primary?)]);
    holder.send(world, &[&["MULTI"], &[command, &keys[0]], &["PERSIST", &keys[2]], &["EXEC"]]);
    world.run_for(20 * MILLI)?;
    Ok(clients)
}

/// Counts the keys, and mends the link of [`hold`] after the time that a cut needs.
fn count_keys(world: &mut World, reader: Conversation) -> Result<usize, String> {
    reader.send(world, &[&["KEYS", "*"]]);
    world.run_for(50 * MILLI)?;
    world.cluster.set_cut([]);
    Ok(elements(&reader.replies(world)?[0]).len())
}

#[test]
fn a_read_passes_a_lock_but_no_write_that_waits_for_it() -> Result<(), String> {
    let mut scene = Scene::new()?;
    let [reader, writer] = hold(&mut scene, "PERSIST")?;
    assert_eq!(reader.ask(&mut scene.world, &[&["DBSIZE"]])?, [Value::Integer(3)]);
    writer.send(&mut scene.world, &[&["DEL", &scene.keys[0]]]);
    scene.world.run_for(20 * MILLI)?;
    assert!(!writer.is_open(&scene.world), "the write waits for the lock");
    assert_eq!(count_keys(&mut scene.world, reader)?, 2);
    Ok(())
}

#[test]
fn a_read_has_a_key_that_a_prepared_transaction_keeps_alive() -> Result<(), String> {
    let mut scene = Scene::new()?;
    let client = Conversation::open(&mut scene.world, 0)?;
    client.ask(&mut scene.world, &[&["PEXPIRE", &scene.keys[0], "60"]])?;
    let [reader, _] = hold(&mut scene, "PERSIST")?;
    scene.world.run_for(60 * MILLI)?;
    // Any entry takes the shard's clock past the key's time.
    let other = key_in(&scene.world, SHARDS[0], "other");
    reader.ask(&mut scene.world, &[&["DEL", &other]])?;
    assert_eq!(count_keys(&mut scene.world, reader)?, 3);
    scene.world.run_for(SECOND)?;
    assert_eq!(count_keys(&mut scene.world, reader)?, 3);
    Ok(())
}
