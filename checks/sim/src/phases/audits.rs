//! Final audits: extra clients write and read through every node, and must get no error.

use std::collections::BTreeSet;

use flotilla_shard::{ShardId, slot_of};

use crate::check::histories::last_state;
use crate::check::liveness::is_ready;
use crate::clock::{Micros, right_ms};
use crate::fault::Fault;
use crate::history::{KeyReply, Outcome};
use crate::mixed::PREFIX;
use crate::wait::await_answers;
use crate::workload::{Command, Shape, keys_of};
use crate::world::World;

/// The tolerance of an expiry.
const RIGHT_WITHIN: Micros = 1_000_000;
/// The time to live of the audited keys, which exceeds the tolerance.
const LIVES: Micros = 1_600_000;
const MILLION: u64 = 1_000_000;
/// A healthy cluster answers within this time.
const ANSWERED_WITHIN: Micros = 5_000_000;

/// Sends a fresh write and a read to every shard through every node except `but`. No request
/// may fail. Returns the shards that get a write: a spare shard has no keys.
pub(crate) fn ask_every_shard(
    world: &mut World,
    but: &[usize],
) -> Result<BTreeSet<ShardId>, String> {
    let mut written = BTreeSet::new();
    let (nodes, has_flushes) = (world.cluster.machines.len(), world.cluster.config.has_flushes());
    for at in (0..nodes).filter(|at| !but.contains(at)) {
        let now = world.cluster.machines[at].clocks.read(world.now());
        let Some(process) = &world.cluster.machines[at].process else {
            return Err(format!("node {} is not up again", at + 1));
        };
        let status = process.node.status(now);
        is_ready(world.view(), at, &status, but)?;
        let mut commands = Vec::new();
        let map = process.node.sharding().ok_or("a ready node has no map")?.sharding.map;
        for shard in status.shards.iter().filter(|shard| !shard.ranges.is_empty()) {
            let within = |slot: u16| {
                shard.ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
            };
            let now = world.now();
            let prefix = if has_flushes { PREFIX } else { "" };
            let names = (0..).map(|number| format!("{prefix}last-{at}-{now}-{number}"));
            let mut names = names.filter(|name| within(slot_of(name.as_bytes()).0));
            let name = names.next().expect("every slot has names");
            written.extend(map.owner_of(name.as_bytes()));
            let value = format!("{at}:{}", shard.id);
            for mut command in [Command::set(&name, value.as_bytes()), Command::get(&name)] {
                // A session may remove the key at any time, so the key has no history.
                command.parts.retain(|_| !has_flushes);
                commands.push(command);
            }
        }
        world.clients.basic.add_auditor(&mut world.cluster, at, commands);
    }
    Ok(written)
}

/// Reads every key once more, through some node.
pub(crate) fn read_every_key(world: &mut World) {
    let keys: Vec<String> = world.history().keys().map(|(key, _)| key.to_string()).collect();
    let out = world.cluster.lost_machines();
    let nodes: Vec<usize> =
        (0..world.cluster.machines.len()).filter(|at| !out.contains(at)).collect();
    for (place, &at) in nodes.iter().enumerate() {
        let commands = keys.iter().skip(place).step_by(nodes.len()).map(|key| Command::read(key));
        world.clients.basic.add_auditor(&mut world.cluster, at, commands);
    }
}

/// Lists all keys, removes them, and lists again. No other client may write meanwhile.
pub(super) fn list_and_remove_keys(world: &mut World, until: Micros) -> Result<(), String> {
    let there = world.history().keys().filter(|(_, operations)| last_state(operations).is_some());
    let keys = there.flat_map(|(name, _)| keys_of(name)).collect();
    world.clients.basic.expect_listing(keys);
    let out = world.cluster.lost_machines();
    let nodes: Vec<usize> =
        (0..world.cluster.machines.len()).filter(|at| !out.contains(at)).collect();
    for removes in [true, false] {
        for &at in &nodes {
            world.clients.basic.add_single_auditor(
                &mut world.cluster,
                at,
                &[b"KEYS", b"*"],
                Shape::Keys,
            );
        }
        await_answers(world, 0, until)?;
        if removes {
            let at = nodes[world.cluster.random.position(nodes.len())];
            world.clients.basic.add_single_auditor(
                &mut world.cluster,
                at,
                &[b"FLUSHALL"],
                Shape::Ok,
            );
            await_answers(world, 0, until)?;
            world.clients.basic.expect_listing(BTreeSet::new());
        }
    }
    Ok(())
}

/// Checks expiry after wall clocks have been far ahead. In every shard, a key with a relative and a
/// key with an absolute expiry must exist at first, and then expire in time.
pub(super) fn check_times(world: &mut World, but: &[usize]) -> Result<(), String> {
    let at = (0..world.cluster.machines.len()).find(|at| !but.contains(at));
    let Some(at) = at.filter(|_| world.cluster.counters.fault(Fault::ClocksAhead) > 0) else {
        return Ok(());
    };
    let keys = keys_of_shards(world);
    let (began, first) = (world.now(), world.clients.basic.len());
    let mut commands = Vec::new();
    for (number, key) in keys.iter().enumerate() {
        let mut command = Command::set_for(key, key.as_bytes(), LIVES / 1_000);
        if number.is_multiple_of(2) {
            command.set_absolute_expiry(right_ms(began + LIVES));
        }
        commands.push(command);
    }
    world.clients.basic.add_auditor(&mut world.cluster, at, commands);
    await_answers(world, first, began + ANSWERED_WITHIN)?;
    let written = world.now();
    read_times(world, at, &keys, |seen, answered| {
        seen || answered >= began + LIVES - RIGHT_WITHIN
    })?;
    // A shard clock that is ahead advances at the rate of its leader's clock, which may be slow.
    let drift = world.cluster.config.drift_ppm.min(MILLION / 2);
    let lives = LIVES * MILLION / (MILLION - drift);
    world.run_until(written + lives + RIGHT_WITHIN)?;
    read_times(world, at, &keys, |seen, _| !seen)
}

/// Reads these keys, and calls `is_right` with each key's existence and the time of the reply.
fn read_times(
    world: &mut World,
    at: usize,
    keys: &[String],
    is_right: impl Fn(bool, Micros) -> bool,
) -> Result<(), String> {
    let (asked, first) = (world.now(), world.clients.basic.len());
    let commands = keys.iter().map(|key| Command::get(key));
    world.clients.basic.add_auditor(&mut world.cluster, at, commands);
    await_answers(world, first, asked + ANSWERED_WITHIN)?;
    let wrong = world.history().keys().filter(|(key, _)| keys.iter().any(|one| one == key));
    let wrong = wrong.filter_map(|(key, operations)| {
        let read = operations.iter().rfind(|operation| operation.call.is_read())?;
        let seen = matches!(&read.outcome, Outcome::Known(KeyReply::Value(Some(_))));
        (!is_right(seen, read.returned)).then_some((key, seen))
    });
    match wrong.collect::<Vec<_>>().first() {
        None => Ok(()),
        Some((key, seen)) => {
            let when = if *seen { "long after" } else { "long before" };
            Err(format!("clocks are right again, but {key} expires {when} its time"))
        }
    }
}

/// Two keys for every shard: one for a relative and one for an absolute expiry.
fn keys_of_shards(world: &World) -> Vec<String> {
    let now = world.now();
    let names = |owned: Vec<(u16, u16)>| {
        let names = (0..).map(move |number| format!("x-{now}-{number}"));
        let is_owned = move |name: &String| {
            let slot = slot_of(name.as_bytes()).0;
            owned.iter().any(|(first, last)| (*first..=*last).contains(&slot))
        };
        names.filter(is_owned).take(2)
    };
    world.cluster.checkers.shard_clocks.owned().into_values().flat_map(names).collect()
}
