//! Clients that wait for news of a key: blocked clients (P17), and clients that cache (P28).

use flotilla_resp::Value;

use super::{Conversation, MOMENT, Stage, ask, restart};
use crate::clock::{Micros, SECOND};
use crate::faults::network::{reset_dialer, reset_link};
use crate::world::World;

/// Blocking commands, each with a command that gives the key data.
const BLOCKING: [[&str; 2]; 5] = [
    ["BLPOP key timeout", "RPUSH key x"],
    ["BRPOP other key timeout", "RPUSH key x"],
    ["BLMOVE key other LEFT LEFT timeout", "RPUSH key x"],
    ["BLMPOP timeout 1 key LEFT", "RPUSH key x"],
    ["BZPOPMIN key timeout", "ZADD key 1 x"],
];
/// Commands that change a string, each on another path.
const CHANGES: [&str; 7] = [
    "SET key new",
    "PEXPIRE key 10",
    "MSET key new other new",
    "RENAME key other",
    "SUNIONSTORE key other",
    "EVAL redis.call('DEL',KEYS[1]) 1 key",
    "FLUSHALL",
];
/// A client gets an invalidation within this time after the change.
const INVALIDATED_WITHIN: Micros = 3 * SECOND;

/// A client stays blocked through a fault, and then gets the first element.
pub(super) fn wake_after_a_fault(world: &mut World, stage: &Stage) -> Result<(), String> {
    let [pop, push] = world.cluster.random.pick(&BLOCKING).map(|it| words(it, stage, "0"));
    let [worker, producer] = open_in_one_database(world, stage)?;
    worker.send(world, &[&pop]);
    disturb(world, stage)?;
    producer.ask(world, &[&push])?;
    expect_element(world, worker)
}

/// A client leaves while its wakeup is on the way, so the next client gets the element.
pub(super) fn pass_on_a_wakeup(world: &mut World, stage: &Stage) -> Result<(), String> {
    let [pop, push] = world.cluster.random.pick(&BLOCKING).map(|it| words(it, stage, "0"));
    let leaver = block(world, stage.third, &pop)?;
    let worker = block(world, stage.higher.leader, &pop)?;
    world.cluster.set_cut([(stage.lower.leader, stage.third)]);
    let producer = Conversation::open(world, stage.lower.leader)?;
    producer.send(world, &[&push]);
    world.run_for(MOMENT)?;
    leaver.hang_up(world);
    // The end of the connection must arrive before the wakeup, or the element may get lost.
    world.run_for(3 * MOMENT)?;
    world.cluster.set_cut([]);
    producer.replies(world)?;
    expect_element(world, worker)
}

/// The element comes while the client's node is cut off for longer than its lease on the users.
pub(super) fn wake_after_an_isolation(world: &mut World, stage: &Stage) -> Result<(), String> {
    let [pop, push] = world.cluster.random.pick(&BLOCKING).map(|it| words(it, stage, "0"));
    let Stage { lower, higher, third } = stage;
    let worker = block(world, *third, &pop)?;
    let until = world.now() + world.cluster.random.between(SECOND, 8 * SECOND / 5);
    world.cluster.set_cut([(lower.leader, *third), (higher.leader, *third)]);
    let producer = Conversation::open(world, lower.leader)?;
    producer.send(world, &[&push]);
    world.run_until(until)?;
    world.cluster.set_cut([]);
    producer.replies(world)?;
    expect_element(world, worker)
}

/// Sends a blocking command on a new connection, and leaves time for its registration.
fn block(world: &mut World, at: usize, pop: &[&str]) -> Result<Conversation, String> {
    let worker = Conversation::open(world, at)?;
    worker.send(world, &[pop]);
    world.run_for(MOMENT).map(|()| worker)
}

/// A timeout ends before the leader can report the element that the key has had all the time.
pub(super) fn time_out_beside_data(world: &mut World, stage: &Stage) -> Result<(), String> {
    let [pop, push] = world.cluster.random.pick(&BLOCKING).map(|it| words(it, stage, "0.005"));
    let [worker, producer] = open_in_one_database(world, stage)?;
    producer.ask(world, &[&push])?;
    world.cluster.set_cut([(stage.third, stage.lower.leader)]);
    worker.send(world, &[&pop]);
    world.run_for(MOMENT)?;
    if world.cluster.random.chance(50) {
        reset_link(&mut world.cluster, stage.third, stage.lower.leader);
    }
    world.cluster.set_cut([]);
    expect_element(world, worker)
}

/// A blocked client gets an error when its user loses the command or the key.
pub(super) fn revoke_a_right(world: &mut World, stage: &Stage) -> Result<(), String> {
    let pop = words(world.cluster.random.pick(&BLOCKING)[0], stage, "0");
    let worker = Conversation::open(world, stage.third)?;
    worker.ask(world, &[&["ACL", "SETUSER", "worker", "on", ">secret", "~*", "+@all"]])?;
    worker.ask(world, &[&["AUTH", "worker", "secret"]])?;
    worker.send(world, &[&pop]);
    world.run_for(MOMENT)?;
    let rule = *world.cluster.random.pick(&["resetkeys", "-@blocking"]);
    let at = world.cluster.random.position(3);
    ask(world, at, &["ACL", "SETUSER", "worker", rule])?;
    match &worker.replies(world)?[..] {
        [Value::Error(error)] if error.starts_with("NOPERM") => Ok(()),
        replies => Err(format!("a blocked client without its right got {replies:?}")),
    }
}

/// Every kind of change invalidates a cached value. A fault precedes one of the changes.
pub(super) fn invalidate_after_a_fault(world: &mut World, stage: &Stage) -> Result<(), String> {
    let cacher = open_cacher(world, stage.third)?;
    let disturbed = *world.cluster.random.pick(&CHANGES);
    for change in CHANGES {
        ask(world, stage.third, &["DEL", &stage.higher.key])?;
        ask(world, stage.third, &["SET", &stage.lower.key, "old"])?;
        let received = cacher.ask(world, &[&["GET", &stage.lower.key]])?;
        if change == disturbed {
            disturb(world, stage)?;
        }
        ask(world, stage.higher.leader, &words(change, stage, ""))?;
        await_invalidation(world, cacher, received).map_err(|it| format!("{it} after {change}"))?;
    }
    Ok(())
}

/// A key changes while its value waits in a pipeline behind the reply of a slow shard.
pub(super) fn invalidate_behind_a_late_reply(
    world: &mut World,
    stage: &Stage,
) -> Result<(), String> {
    let Stage { lower: quick, higher: slow, third } = stage;
    let cacher = open_cacher(world, *third)?;
    ask(world, quick.leader, &["SET", &quick.key, "old"])?;
    // A node pipelines only the commands of a client whose replies it knows to be short.
    cacher.ask(world, &[&["GET", &slow.key][..]; 40])?;
    if world.cluster.random.chance(50) {
        cacher.ask(world, &[&["GET", &quick.key]])?;
    }
    world.cluster.set_cut([(*third, slow.leader)]);
    cacher.send(world, &[&["GET", &slow.key], &["GET", &quick.key]]);
    world.run_for(MOMENT)?;
    ask(world, quick.leader, &["SET", &quick.key, "new"])?;
    world.run_for(MOMENT)?;
    world.cluster.set_cut([]);
    let received = cacher.replies(world)?;
    await_invalidation(world, cacher, received)
}

/// Ends the third node's registrations at the lower shard's leader.
fn disturb(world: &mut World, stage: &Stage) -> Result<(), String> {
    world.run_for(MOMENT)?;
    match world.cluster.random.below(4) {
        0 => restart(world, stage.lower.leader),
        1 => reset_link(&mut world.cluster, stage.third, stage.lower.leader),
        _ => reset_dialer(&mut world.cluster, stage.third, stage.lower.leader),
    }
    let pause = world.cluster.random.below(10 * MOMENT);
    world.run_for(pause)
}

/// Connects to the two nodes that do not lead the lower shard.
fn open_in_one_database(world: &mut World, stage: &Stage) -> Result<[Conversation; 2], String> {
    let database = world.cluster.random.below(3).to_string();
    let mut open = |at| {
        let client = Conversation::open(world, at)?;
        client.ask(world, &[&["SELECT", &database]]).map(|_| client)
    };
    Ok([open(stage.third)?, open(stage.higher.leader)?])
}

fn open_cacher(world: &mut World, at: usize) -> Result<Conversation, String> {
    let cacher = Conversation::open(world, at)?;
    cacher.ask(world, &[&["HELLO", "3"], &["CLIENT", "TRACKING", "ON"]]).map(|_| cacher)
}

pub(super) fn expect_element(world: &mut World, worker: Conversation) -> Result<(), String> {
    match &worker.replies(world)?[..] {
        [Value::Array(_) | Value::Bulk(_)] => Ok(()),
        replies => Err(format!("a key has an element, but its blocked client got {replies:?}")),
    }
}

/// Waits until the old value is not the last thing that a client has received.
fn await_invalidation(
    world: &mut World,
    cacher: Conversation,
    mut received: Vec<Value>,
) -> Result<(), String> {
    let until = world.now() + INVALIDATED_WITHIN;
    while received.last().and_then(Value::as_bytes) == Some(b"old") {
        if world.now() >= until {
            return Err("a cached value stays stale".to_owned());
        }
        world.run_for(MOMENT)?;
        received.extend(cacher.received(world));
    }
    Ok(())
}

/// Splits a command into words, and fills in the stage's keys and the timeout.
fn words<'a>(command: &'a str, stage: &'a Stage, timeout: &'a str) -> Vec<&'a str> {
    let fill = |word| match word {
        "key" => stage.lower.key.as_str(),
        "other" => stage.higher.key.as_str(),
        "timeout" => timeout,
        _ => word,
    };
    command.split(' ').map(fill).collect()
}
