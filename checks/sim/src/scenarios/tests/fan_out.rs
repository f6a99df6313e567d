//! A cluster client sends some commands to every primary, and gets the replies of a Redis Cluster.

use flotilla_node::PortKind;
use flotilla_resp::Value;

use super::world_of_one_shard;
use crate::clock::SECOND;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::primaries::elements;
use crate::world::World;

const SHOP: &str = "#!lua name=shop\nredis.register_function('price', function() return 1 end)";
const DEARER: &str = "#!lua name=shop\nredis.register_function('price', function() return 2 end)";
const EXISTS: &str = "ERR Library 'shop' already exists";
const NOT_FOUND: &str = "ERR Library not found";

/// A client with a connection to each of three nodes.
struct Client {
    connections: Vec<Conversation>,
    /// Whether the client sends to all nodes before it reads the first reply.
    is_concurrent: bool,
}

impl Client {
    fn connect(world: &mut World, port: PortKind, is_concurrent: bool) -> Result<Self, String> {
        let connections = (0..3).map(|machine| Conversation::open_port(world, machine, port));
        Ok(Self { connections: connections.collect::<Result<_, _>>()?, is_concurrent })
    }

    /// Sends a command to all nodes, and returns the words of their replies.
    fn ask(&self, world: &mut World, command: &[&str]) -> Result<Vec<String>, String> {
        let mut replies = Vec::new();
        for group in self.connections.chunks(if self.is_concurrent { 3 } else { 1 }) {
            for connection in group {
                connection.send(world, &[command]);
            }
            for connection in group {
                replies.extend(connection.replies(world)?.iter().map(words));
            }
        }
        Ok(replies)
    }

    /// Checks that all nodes give these replies to these commands.
    fn expect(&self, world: &mut World, steps: &[(&[&str], &str)]) -> Result<(), String> {
        for (number, (command, reply)) in steps.iter().enumerate() {
            assert_eq!(self.ask(world, command)?, [*reply; 3], "step {number}: {command:?}");
        }
        Ok(())
    }
}

fn words(reply: &Value) -> String {
    match reply {
        Value::Array(_) => elements(reply).iter().map(words).collect::<Vec<_>>().join(" "),
        Value::Integer(number) => number.to_string(),
        Value::Error(text) => text.clone(),
        other => String::from_utf8_lossy(other.as_bytes().unwrap_or_default()).into_owned(),
    }
}

#[test]
fn every_primary_accepts_a_change_of_functions_once() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    for is_concurrent in [false, true] {
        Client::connect(world, PortKind::Cluster, is_concurrent)?.expect(
            world,
            &[
                (&["FUNCTION", "DELETE", "shop"], NOT_FOUND),
                (&["FUNCTION", "LOAD", SHOP], "shop"),
                (&["FUNCTION", "LOAD", SHOP], EXISTS),
                (&["FUNCTION", "LOAD", DEARER], EXISTS),
                (&["FUNCTION", "DELETE", "shop"], "OK"),
                (&["FUNCTION", "DELETE", "shop"], NOT_FOUND),
                (&["FUNCTION", "LOAD", SHOP], "shop"),
                (&["FUNCTION", "LOAD", "REPLACE", DEARER], "shop"),
                (&["FUNCTION", "LOAD", DEARER], EXISTS),
                (&["FCALL", "price", "0"], "2"),
                (&["FUNCTION", "FLUSH"], "OK"),
            ],
        )?;
    }
    Ok(())
}

#[test]
fn plain_ports_and_other_code_repeat_no_change() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let plain = Client::connect(world, PortKind::Plain, false)?;
    let cluster = Client::connect(world, PortKind::Cluster, false)?;
    assert_eq!(plain.ask(world, &["FUNCTION", "LOAD", SHOP])?, ["shop", EXISTS, EXISTS]);
    cluster.expect(world, &[(&["FUNCTION", "LOAD", DEARER], EXISTS)])?;
    assert_eq!(cluster.ask(world, &["FUNCTION", "LOAD", SHOP])?[0], EXISTS);
    assert_eq!(plain.ask(world, &["FUNCTION", "DELETE", "shop"])?, ["OK", NOT_FOUND, NOT_FOUND]);
    plain.expect(world, &[(&["ACL", "SETUSER", "ann"], "OK")])?;
    assert_eq!(plain.ask(world, &["ACL", "DELUSER", "ann"])?, ["1", "0", "0"]);
    Ok(())
}

#[test]
fn a_restarted_node_repeats_no_earlier_change() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let client = Client::connect(world, PortKind::Cluster, false)?;
    client.ask(world, &["FUNCTION", "LOAD", SHOP])?;
    world.cluster.power_off(2);
    world.cluster.power_on(2);
    world.run_for(3 * SECOND)?;
    let client = Client::connect(world, PortKind::Cluster, false)?;
    client.expect(world, &[(&["FUNCTION", "LOAD", SHOP], EXISTS)])
}

#[test]
fn every_primary_restores_the_same_functions_once() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let plain = Conversation::open(world, 0)?;
    let setup: [&[&str]; 3] =
        [&["FUNCTION", "LOAD", SHOP], &["FUNCTION", "DUMP"], &["FUNCTION", "FLUSH"]];
    let dump = plain.ask(world, &setup)?.remove(1);
    let restore = [b"FUNCTION", &b"RESTORE"[..], dump.as_bytes().expect("a dump")];
    for expected in ["OK", "ERR Library shop already exists"] {
        for machine in 0..3 {
            let at = world.clients.scripted.dial(&mut world.cluster, machine, PortKind::Cluster);
            world.run_for(SECOND / 4)?;
            world.clients.scripted.send(&mut world.cluster, at, &[&restore]);
            world.run_for(SECOND / 2)?;
            assert_eq!(words(&world.clients.scripted.take_replies(at)[0]), expected);
        }
    }
    Ok(())
}

#[test]
fn a_refused_restore_fails_if_one_of_its_libraries_is_gone() -> Result<(), String> {
    const STORE: &str = "#!lua name=store\nredis.register_function('stock', function() end)";
    let world = &mut world_of_one_shard()?;
    let setup: [&[&str]; 4] = [
        &["FUNCTION", "LOAD", SHOP],
        &["FUNCTION", "LOAD", STORE],
        &["FUNCTION", "DUMP"],
        &["FUNCTION", "DELETE", "store"],
    ];
    let dump = Conversation::open(world, 0)?.ask(world, &setup)?.remove(2);
    let restore = [b"FUNCTION", &b"RESTORE"[..], dump.as_bytes().expect("a dump")];
    let at = world.clients.scripted.dial(&mut world.cluster, 1, PortKind::Cluster);
    world.run_for(SECOND / 4)?;
    world.clients.scripted.send(&mut world.cluster, at, &[&restore]);
    world.run_for(SECOND / 2)?;
    let reply = words(&world.clients.scripted.take_replies(at)[0]);
    assert_eq!(reply, "ERR Library shop already exists");
    Ok(())
}

#[test]
fn every_node_accepts_a_change_of_users_once() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    for is_concurrent in [false, true] {
        let client = Client::connect(world, PortKind::Cluster, is_concurrent)?;
        client.expect(
            world,
            &[
                (&["ACL", "SETUSER", "ann", "on", ">old", "(+get ~a)"], "OK"),
                (&["ACL", "SETUSER", "ann", ">new", "<old"], "OK"),
            ],
        )?;
        let again = client.ask(world, &["ACL", "SETUSER", "ann", "<old"])?;
        assert!(again.iter().all(|reply| reply.contains("does not exist")), "{again:?}");
        assert_eq!(client.ask(world, &["ACL", "LIST"])?[0].matches("+get").count(), 1);
        let delete: &[&str] = &["ACL", "DELUSER", "ann", "nobody", "ann"];
        client.expect(world, &[(delete, "1"), (delete, "0")])?;
    }
    Ok(())
}

#[test]
fn each_subscriber_counts_at_one_cluster_port() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let listener = Conversation::open_port(world, 1, PortKind::Cluster)?;
    listener.ask(world, &[&["SUBSCRIBE", "a"], &["PSUBSCRIBE", "b*"], &["SSUBSCRIBE", "c"]])?;
    world.run_for(SECOND / 2)?;
    let plain = Client::connect(world, PortKind::Plain, true)?;
    let cluster = Client::connect(world, PortKind::Cluster, true)?;
    for (command, own, other) in [
        (&["PUBSUB", "NUMSUB", "a"][..], "a 1", "a 0"),
        (&["PUBSUB", "SHARDNUMSUB", "c"], "c 1", "c 0"),
        (&["PUBSUB", "NUMPAT"], "1", "0"),
        (&["PUBSUB", "CHANNELS"], "a", ""),
        (&["PUBSUB", "SHARDCHANNELS"], "c", ""),
    ] {
        assert_eq!(cluster.ask(world, command)?, [other, own, other], "{command:?}");
        plain.expect(world, &[(command, own)])?;
    }
    Ok(())
}
