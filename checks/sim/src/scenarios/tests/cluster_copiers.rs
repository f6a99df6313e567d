//! A copier of a Redis Cluster asks each primary for its data, and gets each key and change once.

use std::collections::BTreeMap;

use flotilla_node::PortKind;
use flotilla_rdb::{Reader, Record};
use flotilla_resp::parse_value;
use flotilla_shard::ShardId;

use super::cluster_primaries::pin_keys;
use super::{Features, LOCKS, family_with, quiet_world, world_of_three_shards};
use crate::clock::SECOND;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::primaries::{elements, fill, texts};
use crate::wait::await_leader;
use crate::world::World;

/// A connection that asks a node for a copy.
struct Copier(usize);

/// The bytes that a copier has received, taken apart.
#[derive(Debug, Default)]
struct Received {
    /// The answer to `PSYNC`.
    answer: String,
    keys: Vec<String>,
    libraries: usize,
    /// The commands of the stream, without `PING`, `SELECT`, `MULTI` and `EXEC`.
    changes: Vec<String>,
    stream_bytes: usize,
}

impl Copier {
    fn connect(world: &mut World, machine: usize, port: PortKind) -> Result<Self, String> {
        let copier = Self(world.clients.scripted.dial(&mut world.cluster, machine, port));
        world.run_for(SECOND / 4).map(|()| copier)
    }

    /// Connects to a cluster port, and sends inline commands.
    fn start(world: &mut World, machine: usize, lines: &str) -> Result<Self, String> {
        let copier = Self::connect(world, machine, PortKind::Cluster)?;
        copier.send(world, lines).map(|()| copier)
    }

    fn send(&self, world: &mut World, lines: &str) -> Result<(), String> {
        let bytes = format!("{lines}\r\n").into_bytes();
        world.clients.scripted.send_raw(&mut world.cluster, self.0, bytes);
        world.run_for(SECOND)
    }

    fn is_open(&self, world: &World) -> bool {
        world.clients.scripted.is_ready(self.0)
    }

    fn received(&self, world: &World) -> Received {
        let mut rest = world.clients.scripted.raw_bytes(self.0);
        let mut received = Received::default();
        while rest.starts_with(b"+") || rest.starts_with(b"-") {
            received.answer = take_line(&mut rest);
        }
        rest = rest.trim_ascii_start();
        if rest.starts_with(b"$") {
            let size = take_line(&mut rest)[1..].parse().expect("the size of the file");
            received.read_file(rest.split_off(..size).expect("the whole file"));
        }
        received.stream_bytes = rest.len();
        while let Some((command, length)) = parse_value(rest).expect("the stream is RESP") {
            rest = &rest[length..];
            let words = texts(elements(&command));
            if !["PING", "SELECT", "MULTI", "EXEC"].contains(&words[0].as_str()) {
                received.changes.push(words.join(" "));
            }
        }
        received
    }
}

impl Received {
    fn read_file(&mut self, file: &[u8]) {
        let mut reader = Reader::open(Box::new(file)).expect("an RDB file");
        while let Some(record) = reader.next_record().expect("the file is valid") {
            match record {
                Record::Key(key) => self.keys.push(String::from_utf8_lossy(&key.name).into_owned()),
                _ => self.libraries += 1,
            }
        }
        self.keys.sort();
    }

    /// The command that continues after these bytes.
    fn resumption(&self) -> String {
        let id = self.answer.split(' ').nth(1).expect("the answer has an id");
        format!("PSYNC {id} {}", self.stream_bytes + 1)
    }
}

fn take_line(rest: &mut &[u8]) -> String {
    let end = rest.iter().position(|byte| *byte == b'\n').expect("a whole line");
    String::from_utf8_lossy(rest.split_off(..=end).expect("it was found").trim_ascii()).into_owned()
}

fn write(world: &mut World, command: &[&str]) -> Result<(), String> {
    Conversation::open(world, 0)?.ask(world, &[command])?;
    world.run_for(SECOND / 2)
}

#[test]
#[ignore = "slow"]
fn each_primary_sends_only_the_keys_and_changes_of_its_slots() -> Result<(), String> {
    const LIBRARY: &str = "#!lua name=shop\nredis.register_function('one', function() end)";
    const DELETE: &str = "return redis.call('DEL', unpack(KEYS))";
    for (shards, request) in [(1, "PSYNC ? -1"), (2, "SYNC"), (3, "PSYNC ? -1")] {
        let world = &mut quiet_world(1, &family_with(LOCKS, 1, Features::NONE), shards)?;
        let primaries = fill(world, 0)?;
        assert_eq!(primaries.len(), shards);
        write(world, &["FUNCTION", "LOAD", LIBRARY])?;
        let mut copiers = BTreeMap::new();
        for primary in primaries.keys() {
            copiers.insert(primary, Copier::start(world, *primary, request)?);
        }
        let firsts: Vec<&str> = primaries.values().map(|keys| keys[0].as_str()).collect();
        for key in &firsts {
            write(world, &["INCR", key])?;
        }
        write(world, &[&["EVAL", DELETE, &shards.to_string()], &firsts[..]].concat())?;
        write(world, &["FLUSHALL"])?;
        write(world, &["FUNCTION", "FLUSH"])?;
        for (primary, keys) in &primaries {
            let received = copiers[primary].received(world);
            assert_eq!((&received.keys, received.libraries), (keys, 1), "{shards} shards");
            let first = &keys[0];
            let expected = format!("INCR {first}, DEL {first}, FLUSHALL, FUNCTION FLUSH");
            assert_eq!(received.changes.join(", "), expected, "{shards} shards");
        }
    }
    Ok(())
}

/// A `FLUSHALL` in the stream would delete the keys of the other primaries too.
#[test]
fn flush_of_one_primary_reaches_a_stream_as_the_removal_of_its_keys() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    let primaries = fill(world, 0)?;
    let whole = Copier::start(world, 0, "REPLCONF capa all-slots\r\nPSYNC ? -1")?;
    let other = Copier::start(world, 2, "PSYNC ? -1")?;
    Conversation::open_port(world, 1, PortKind::Cluster)?.ask(world, &[&["FLUSHALL"]])?;
    world.run_for(SECOND / 2)?;
    let mut changes = whole.received(world).changes;
    changes.sort();
    assert_eq!(changes, primaries[&1].iter().map(|key| format!("DEL {key}")).collect::<Vec<_>>());
    assert_eq!(other.received(world).changes, [""; 0]);
    Ok(())
}

#[test]
fn a_stream_continues_only_for_the_same_slots() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    let primaries = fill(world, 0)?;
    let whole = Copier::start(world, 0, "REPLCONF capa all-slots\r\nPSYNC ? -1")?.received(world);
    assert_eq!(whole.keys.len(), primaries.values().flatten().count());
    let first = Copier::start(world, 0, "PSYNC ? -1")?;
    write(world, &["MSET", &primaries[&0][0], "1", &primaries[&1][0], "1"])?;
    let part = first.received(world);
    world.clients.scripted.hang_up(&mut world.cluster, first.0);
    write(world, &["MSET", &primaries[&0][0], "2", &primaries[&1][0], "2"])?;

    for (earlier, machine, port) in
        [(&part, 1, PortKind::Cluster), (&part, 0, PortKind::Plain), (&whole, 0, PortKind::Cluster)]
    {
        let other = Copier::connect(world, machine, port)?;
        other.send(world, &earlier.resumption())?;
        assert!(other.received(world).answer.starts_with("+FULLRESYNC"), "{machine} {port:?}");
    }
    let again = Copier::start(world, 0, &part.resumption())?.received(world);
    assert!(again.answer.starts_with("+CONTINUE"), "{again:?}");
    assert_eq!(again.changes, [format!("MSET {} 2", primaries[&0][0])]);
    Ok(())
}

#[test]
fn a_change_of_slots_ends_the_streams_and_refuses_earlier_connections() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    let dead = await_leader(world, ShardId(1))?;
    fill(world, dead)?;
    let mut survivors = BTreeMap::new();
    for at in [(dead + 1) % 3, (dead + 2) % 3] {
        let streaming = Copier::start(world, at, "PSYNC ? -1")?;
        survivors.insert(at, (streaming, Copier::connect(world, at, PortKind::Cluster)?));
    }
    world.cluster.power_off(dead);
    world.run_for(3 * SECOND)?;
    let leader = await_leader(world, ShardId(1))?;
    let (changed, late) = survivors.remove(&leader).expect("a survivor leads");
    let (_, (unchanged, _)) = survivors.pop_first().expect("two nodes survive");
    assert_eq!([changed.is_open(world), unchanged.is_open(world)], [false, true]);
    late.send(world, "SYNC")?;
    assert!(late.received(world).answer.contains("slots have changed"));

    let keys = &fill(world, leader)?[&leader];
    let resumption = changed.received(world).resumption();
    assert_eq!(&Copier::start(world, leader, &resumption)?.received(world).keys, keys);
    Ok(())
}

#[test]
fn a_command_that_joins_keys_of_two_primaries_ends_their_streams() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    // Keys of different shards have effects of their own.
    pin_keys(world)?;
    let primaries = fill(world, 0)?;
    let mut copiers = Vec::new();
    for machine in 0..3 {
        copiers.push(Copier::start(world, machine, "PSYNC ? -1")?);
    }
    let within = ["RENAME", &primaries[&2][0], &primaries[&2][1]];
    write(world, &within)?;
    write(world, &["RENAME", &primaries[&0][0], &primaries[&1][0]])?;
    assert!(copiers.iter().map(|copier| copier.is_open(world)).eq([false, false, true]));
    assert_eq!(copiers[2].received(world).changes, [within.join(" ")]);
    let ended = copiers[0].received(world);
    assert!(ended.changes.is_empty(), "{ended:?}");
    let again = Copier::start(world, 0, &ended.resumption())?.received(world);
    assert_eq!(again.keys, primaries[&0][1..]);
    Ok(())
}

/// A copier that repeated the swap of each primary would swap three times.
#[test]
fn a_swap_of_databases_ends_the_streams_of_all_primaries() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    fill(world, 0)?;
    let whole = Copier::start(world, 0, "REPLCONF capa all-slots\r\nPSYNC ? -1")?;
    let part = Copier::start(world, 1, "PSYNC ? -1")?;
    write(world, &["SWAPDB", "0", "1"])?;
    assert_eq!(whole.received(world).changes, ["SWAPDB 0 1"]);
    assert_eq!(part.received(world).changes, [""; 0]);
    assert!(!part.is_open(world));
    Ok(())
}
