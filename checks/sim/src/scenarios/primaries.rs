//! A cluster client that asks every primary gets each key and each event once (P10). A replica
//! lists and reads the keys of its primary, and a flush deletes the keys of one primary.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::{SLOTS, slot_of};

use super::conversation::Conversation;
use crate::clock::MILLI;
use crate::world::World;

/// The number of keys that the primaries have together.
pub(super) const KEYS: usize = 24;

/// The keys that each primary should have, by machine.
pub(super) type KeysByPrimary = BTreeMap<usize, Vec<String>>;

/// Writes keys into an empty and calm cluster, by the map of one machine. Checks each primary's
/// answers, and then flushes them all.
pub(super) fn check_primaries(world: &mut World, at: usize) -> Result<KeysByPrimary, String> {
    let primaries = keys_by_primary(world, at)?;
    let mut clients = Vec::new();
    for (&primary, keys) in &primaries {
        let listener = Conversation::open_port(world, primary, PortKind::Cluster)?;
        listener.ask(world, &[&["HELLO", "3"], &["SUBSCRIBE", "__keyevent@0__:set"]])?;
        clients.push((Conversation::open_port(world, primary, PortKind::Cluster)?, listener, keys));
    }
    world.run_for(200 * MILLI)?;
    for (client, _, keys) in &clients {
        for key in *keys {
            client.ask(world, &[&["SET", key, "v"]])?;
        }
    }
    world.run_for(200 * MILLI)?;
    for (client, listener, keys) in &clients {
        let events = listener.received(world);
        listener.hang_up(world);
        expect("the events", texts(events.iter().filter_map(|it| elements(it).last())), keys)?;
        check_listings(world, *client, keys, "master")?;
    }
    for (replica, primary) in primary_by_replica(world, at)? {
        let keys = &primaries[&primary];
        let client = Conversation::open_port(world, replica, PortKind::Cluster)?;
        check_listings(world, client, keys, "slave")?;
        client.send(world, &[&["FLUSHALL"]]);
        let refusal = client.replies(world)?.remove(0);
        if !refusal.as_error().is_some_and(|error| error.starts_with("READONLY")) {
            return Err(format!("a replica answers a flush with {refusal:?}"));
        }
        client.ask(world, &[&["READONLY"]])?;
        for key in keys {
            client.ask(world, &[&["GET", key]])?;
        }
    }
    let plain = Conversation::open(world, at)?;
    let mut left: Vec<String> = primaries.values().flatten().cloned().collect();
    for (client, _, keys) in &clients {
        let flushes: [&[&[&str]]; 3] =
            [&[&["FLUSHDB"]], &[&["FLUSHALL", "ASYNC"]], &[&["MULTI"], &["FLUSHALL"], &["EXEC"]]];
        let flush = *world.cluster.random.pick(&flushes);
        client.ask(world, flush)?;
        left.retain(|key| !keys.contains(key));
        let listed = plain.ask(world, &[&["KEYS", "*"]])?;
        expect("the keys after a flush", texts(elements(&listed[0])), &left)?;
    }
    Ok(primaries)
}

/// Writes some keys for each primary, and returns them in order.
#[cfg(test)]
pub(super) fn fill(world: &mut World, at: usize) -> Result<KeysByPrimary, String> {
    let mut primaries = keys_by_primary(world, at)?;
    let writer = Conversation::open(world, at)?;
    for keys in primaries.values_mut() {
        keys.sort();
        for key in keys {
            writer.ask(world, &[&["SET", key, "0"]])?;
        }
    }
    Ok(primaries)
}

/// Reads a machine's map, which must have each slot once.
pub(super) fn keys_by_primary(world: &mut World, at: usize) -> Result<KeysByPrimary, String> {
    let map = Conversation::open(world, at)?.ask(world, &[&["CLUSTER", "SLOTS"]])?.remove(0);
    let malformed = || format!("CLUSTER SLOTS is {map:?}");
    let mut primaries = KeysByPrimary::new();
    let mut next = 0;
    for range in elements(&map) {
        let [Value::Integer(first), Value::Integer(last), primary, ..] = elements(range) else {
            return Err(malformed());
        };
        if *first != next {
            return Err(malformed());
        }
        next = last + 1;
        let machine = machine_of(world, primary);
        let keys = (0..KEYS).map(|number| format!("key{number}"));
        let own = keys.filter(|key| (*first..next).contains(&slot_of(key.as_bytes()).0.into()));
        primaries.entry(machine.ok_or_else(malformed)?).or_default().extend(own);
    }
    if next == i64::from(SLOTS) { Ok(primaries) } else { Err(malformed()) }
}

/// Reads the replicas in a machine's map. Each must stand in all ranges of one primary, and in no
/// other range.
pub(super) fn primary_by_replica(
    world: &mut World,
    at: usize,
) -> Result<BTreeMap<usize, usize>, String> {
    let map = Conversation::open(world, at)?.ask(world, &[&["CLUSTER", "SLOTS"]])?.remove(0);
    let mut groups = BTreeSet::new();
    for range in elements(&map) {
        let nodes = elements(range).iter().skip(2).map(|node| machine_of(world, node));
        groups.insert(nodes.collect::<Option<Vec<_>>>().ok_or("the map has an unknown node")?);
    }
    let mut listed = BTreeSet::new();
    if !groups.iter().flatten().all(|machine| listed.insert(machine)) {
        return Err(format!("a node has two roles in {groups:?}"));
    }
    let pairs = groups.iter().flat_map(|group| group[1..].iter().map(|it| (*it, group[0])));
    Ok(pairs.collect())
}

/// The machine of a node in `CLUSTER SLOTS`.
fn machine_of(world: &World, node: &Value) -> Option<usize> {
    let host = format!("{}:", texts(elements(node).first()).concat());
    world.cluster.hosts.addresses.iter().position(|it| it.starts_with(&host))
}

fn check_listings(
    world: &mut World,
    client: Conversation,
    keys: &[String],
    role: &str,
) -> Result<(), String> {
    let reads: [&[&str]; 3] = [&["KEYS", "*"], &["DBSIZE"], &["RANDOMKEY"]];
    let alone = client.ask(world, &reads)?;
    let together = client.ask(world, &[&["MULTI"], reads[0], reads[1], reads[2], &["EXEC"]])?;
    for replies in [&alone[..], elements(&together[4])] {
        expect("the keys", texts(elements(&replies[0])), keys)?;
        let drawn = texts([&replies[2]]).pop();
        let is_own = drawn.map_or(keys.is_empty(), |key| keys.contains(&key));
        if replies[1] != Value::Integer(keys.len() as i64) || !is_own {
            return Err(format!("the {role} of {keys:?} replies {replies:?}"));
        }
    }
    let info = texts(&client.ask(world, &[&["INFO", "replication", "keyspace"]])?).concat();
    // A replica counts in its own tables, which may lag or lack a shard of its primary.
    let has_count =
        keys.is_empty() || role == "slave" || info.contains(&format!("db0:keys={},", keys.len()));
    if !has_count || !info.contains(&format!("role:{role}")) {
        return Err(format!("the {role} of {keys:?} shows {info}"));
    }
    // A scan also lists the slots that the node had lately.
    let page = client.ask(world, &[&["SCAN", "0", "COUNT", "1000"]])?.remove(0);
    let mut scanned = texts(elements(&elements(&page)[1]));
    scanned.retain(|key| keys.contains(key));
    expect("the scanned keys", scanned, keys)
}

fn expect(what: &str, mut found: Vec<String>, keys: &[String]) -> Result<(), String> {
    let mut keys = keys.to_vec();
    keys.sort();
    found.sort();
    if found == keys { Ok(()) } else { Err(format!("{what} are {found:?}, and not {keys:?}")) }
}

pub(super) fn elements(value: &Value) -> &[Value] {
    if let Value::Array(elements) | Value::Push(elements) = value { elements } else { &[] }
}

pub(super) fn texts<'a>(values: impl IntoIterator<Item = &'a Value>) -> Vec<String> {
    let strings = values.into_iter().filter_map(Value::as_bytes);
    strings.map(|bytes| String::from_utf8_lossy(bytes).into_owned()).collect()
}
