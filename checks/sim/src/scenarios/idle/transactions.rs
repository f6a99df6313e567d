//! A transaction over two shards is held up between its phases, while nodes restart (P16).

use flotilla_resp::Value;

use super::{Conversation, LOWER, MOMENT, Stage, ask, fill_log, key_in, restart};
use crate::faults::network::silence;
use crate::world::World;

/// A command and two scripts increment a locked key, and a follower may restart from a snapshot
/// that has them in its lock queue. Each increment must get a count of its own.
pub(super) fn queue_behind_a_lock(world: &mut World, stage: &Stage) -> Result<(), String> {
    let (key, near) = (&stage.lower.key, key_in(world, LOWER, "near"));
    let mut clients = vec![prepare(world, stage)?];
    for command in [
        &["INCR", key][..],
        &["EVAL", "return redis.call('INCR', KEYS[1])", "1", key],
        &["EVAL", "return redis.call('INCR', ARGV[1])", "1", &near, key],
    ] {
        let client = Conversation::open(world, stage.lower.leader)?;
        client.send(world, &[command]);
        clients.push(client);
    }
    fill_log(world, stage)?;
    if world.cluster.random.chance(60) {
        restart(world, stage.higher.leader);
    }
    world.cluster.set_cut([]);
    let mut counts = Vec::new();
    for client in clients {
        counts.extend(client.replies(world)?.pop().map(|reply| match reply {
            Value::Array(mut replies) => replies.remove(0),
            _ => reply,
        }));
    }
    if !(1..=4).all(|count| counts.contains(&Value::Integer(count))) {
        return Err(format!("four increments of a locked key got {counts:?}"));
    }
    Ok(())
}

/// The primary commits. The coordinator restarts, and writes to the secondary before that shard can
/// learn the decision.
pub(super) fn restart_the_coordinator(world: &mut World, stage: &Stage) -> Result<(), String> {
    let Stage { lower: secondary, higher: primary, third: origin } = stage;
    let client = prepare(world, stage)?;
    let apart = (primary.leader, secondary.leader);
    world.cluster.set_cut([apart, (*origin, secondary.leader)]);
    world.run_for(MOMENT)?;
    let is_committed = matches!(client.received(world).last(), Some(Value::Array(_)));
    silence(&mut world.cluster, *origin);
    restart(world, *origin);
    world.cluster.set_cut([apart]);
    let (writer, near) = (Conversation::open(world, *origin)?, key_in(world, LOWER, "near"));
    writer.send(world, &[&["SET", &near, "x"]]);
    world.run_for(15 * MOMENT)?;
    world.cluster.set_cut([]);
    writer.replies(world)?;
    match ask(world, primary.leader, &["EXISTS", &secondary.key, &primary.key])? {
        Value::Integer(2) => Ok(()),
        Value::Integer(0) if !is_committed => Ok(()),
        count => Err(format!("a transaction has written {count:?} of its two keys")),
    }
}

/// Begins to increment both keys through the third node, which can't reach the primary. So the
/// lower key stays locked.
fn prepare(world: &mut World, stage: &Stage) -> Result<Conversation, String> {
    let Stage { lower, higher, third } = stage;
    let client = Conversation::open(world, *third)?;
    world.cluster.set_cut([(*third, higher.leader)]);
    client.send(world, &[&["MULTI"], &["INCR", &lower.key], &["INCR", &higher.key], &["EXEC"]]);
    world.run_for(MOMENT).map(|()| client)
}
