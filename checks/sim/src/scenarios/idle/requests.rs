//! Requests that are late, split or repeated keep their order, and take effect once (P7, P8).

use flotilla_resp::Value;

use super::{Conversation, LOWER, MOMENT, Stage, ask, key_in};
use crate::clock::SECOND;
use crate::faults::network::{connections_between, silence};
use crate::network::WireFault;
use crate::scenarios::locks::report_disk_full;
use crate::wait::await_step;
use crate::world::World;

/// A writer sets two keys in turn, between the two parts of a read.
pub(super) fn read_one_shard_late(world: &mut World, stage: &Stage) -> Result<(), String> {
    let mut shards = [&stage.lower, &stage.higher];
    shards.rotate_left(world.cluster.random.position(2));
    let [early, late] = shards;
    let reader = Conversation::open(world, early.leader)?;
    world.cluster.set_cut([(early.leader, late.leader)]);
    reader.send(world, &[&["MGET", &early.key, &late.key]]);
    world.run_for(MOMENT)?;
    ask(world, stage.third, &["SET", &early.key, "x"])?;
    ask(world, stage.third, &["SET", &late.key, "x"])?;
    world.cluster.set_cut([]);
    match &reader.replies(world)?[..] {
        [Value::Array(values)] if values[0] != Value::Null || values[1] == Value::Null => Ok(()),
        replies => Err(format!("a read sees only the later of two writes: {replies:?}")),
    }
}

/// A follower gets its read index late (P6). A client's second read must be no older than its
/// first, nor than a write that has ended before it.
pub(super) fn read_at_a_deaf_follower(world: &mut World, stage: &Stage) -> Result<(), String> {
    let Stage { lower: shard, third: follower, .. } = stage;
    let (get, near) = (["GET", &shard.key], key_in(world, LOWER, "near"));
    let (reader, other) =
        (Conversation::open(world, *follower)?, Conversation::open(world, *follower)?);
    for (value, is_forwarded) in [("1", false), ("2", true)] {
        reader.ask(world, &[&get[..]; 40])?;
        world.run_for(3 * MOMENT)?;
        world.cluster.set_cut([(shard.leader, *follower)]);
        reader.send(world, &[&get]);
        if is_forwarded {
            world.run_for(MOMENT)?;
            other.send(world, &[&["DBSIZE"], &["DEL", &near]]);
            reader.send(world, &[&get]);
        }
        world.run_for(MOMENT)?;
        ask(world, shard.leader, &["SET", &shard.key, value])?;
        reader.send(world, &[&get]);
        world.run_for(MOMENT)?;
        world.cluster.set_cut([]);
        let replies = reader.replies(world)?;
        if !replies.iter().map(Value::as_bytes).is_sorted()
            || replies.last().and_then(Value::as_bytes) != Some(value.as_bytes())
        {
            return Err(format!("a follower serves outdated values: {replies:?}"));
        }
    }
    other.replies(world).map(drop)
}

/// One call of a batch needs another shard. The calls and the next command must count in order.
pub(super) fn split_a_batch(world: &mut World, stage: &Stage) -> Result<(), String> {
    let script = "redis.call('SET', ARGV[1], 'x') return redis.call('INCR', KEYS[1])";
    let (counter, near) = (&stage.lower.key, key_in(world, LOWER, "near"));
    let [stays, leaves] = [&near, &stage.higher.key].map(|key| ["EVAL", script, "1", counter, key]);
    let client = Conversation::open(world, stage.third)?;
    let mut pipeline = vec![&stays[..]; 20];
    let mut replies = client.ask(world, &pipeline)?;
    let next = ["INCR", counter];
    pipeline.truncate(6);
    pipeline[world.cluster.random.position(6)] = &leaves;
    pipeline.push(&next);
    replies.extend(client.ask(world, &pipeline)?);
    if replies.iter().zip(1..).any(|(reply, count)| *reply != Value::Integer(count)) {
        return Err(format!("a pipeline counts out of order: {replies:?}"));
    }
    Ok(())
}

/// The reply to a write is lost, and no disk has room for the retry. The node may refuse the write
/// only if the first attempt had no effect.
pub(super) fn retry_on_full_disks(world: &mut World, stage: &Stage) -> Result<(), String> {
    let Stage { lower: shard, third: origin, .. } = stage;
    let writer = Conversation::open(world, *origin)?;
    world.cluster.set_cut([(shard.leader, *origin)]);
    writer.send(world, &[&["INCR", &shard.key]]);
    world.run_for(MOMENT)?;
    report_disk_full(world, true);
    silence(&mut world.cluster, *origin);
    world.cluster.set_cut([]);
    world.run_for(SECOND / 2)?;
    report_disk_full(world, false);
    world.run_for(SECOND)?;
    match (&writer.replies(world)?[..], ask(world, *origin, &["GET", &shard.key])?.as_bytes()) {
        ([Value::Integer(1)], Some(b"1")) | ([Value::Error(_)], None) => Ok(()),
        outcome => Err(format!("a write's reply differs from its effect: {outcome:?}")),
    }
}

/// A node closes a link on which a frame is repeated or overtaken.
pub(super) fn disorder_frames(world: &mut World, stage: &Stage) -> Result<(), String> {
    let (from, to) = (stage.lower.leader, stage.third);
    let links = connections_between(&world.cluster, from, to);
    let fault = *world.cluster.random.pick(&[WireFault::Twice, WireFault::Overtaken]);
    world.cluster.network.wire_faults.insert((from, to), fault);
    world.cluster.note_unhealthy();
    await_step(world, "a link with frames out of order is closed", |it| {
        links.iter().all(|id| it.network.connection(*id).is_none_or(|link| link.open != [true; 2]))
    })
}
