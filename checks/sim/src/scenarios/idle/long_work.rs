//! Trials that take longer than the request timeout, or that a kill or a crash ends (P34).

use flotilla_resp::Value;

use super::{ask, restart};
use crate::clock::{Micros, SECOND};
use crate::scenarios::conversation::Conversation;
use crate::scenarios::delays::Stage;
use crate::wait::await_step;
use crate::world::World;

const LONG: &str = "for _ = 1, 1.5e6 do end return redis.call('INCR', KEYS[1])";

/// The script succeeds. A write behind it gets `BUSY` and never runs, and a write of the lent key
/// waits.
pub(super) fn outlast_the_timeout(world: &mut World, stage: &Stage) -> Result<(), String> {
    let caller = begin_trial(world, stage, 7 * SECOND)?;
    let at = world.cluster.random.position(3);
    let (writer, other) = (Conversation::open(world, at)?, Conversation::open(world, at)?);
    writer.send(world, &[&["INCR", &stage.higher.key]]);
    other.send(world, &[&["DEL", &stage.lower.key]]);
    expect_error(&writer.replies(world)?, "BUSY ")?;
    let replies = [caller.replies(world)?, other.replies(world)?].concat();
    if replies != [1, 0].map(Value::Integer) {
        return Err(format!("a long script and a logged write behind it get {replies:?}"));
    }
    expect_count(world, stage, 1)?;
    // Another node answers `BUSY` until the report of the script's end has reached it.
    world.run_for(SECOND / 10)
}

/// The script fails and changes nothing, although its trial would have ended.
pub(super) fn end_a_trial(world: &mut World, stage: &Stage) -> Result<(), String> {
    let caller = begin_trial(world, stage, 2 * SECOND)?;
    let (at, way) = (world.cluster.random.position(3), world.cluster.random.below(3));
    if way > 0 {
        ask(world, at, &["SCRIPT", "KILL"])?;
    }
    if way < 2 {
        restart(world, stage.higher.leader);
    }
    expect_error(&caller.replies(world)?, "the script has changed nothing")?;
    await_step(world, "the cluster has settled", super::has_settled)?;
    expect_count(world, stage, 0)
}

/// Calls a script in the higher shard, perhaps with a lent key, and waits for its trial.
fn begin_trial(world: &mut World, stage: &Stage, span: Micros) -> Result<Conversation, String> {
    let caller = Conversation::open(world, stage.third)?;
    let keys = *world.cluster.random.pick(&["1", "2"]);
    world.cluster.trial_micros = span;
    caller.send(world, &[&["EVAL", LONG, keys, &stage.higher.key, &stage.lower.key]]);
    world.run_for(SECOND)?;
    world.cluster.trial_micros = 0;
    Ok(caller)
}

fn expect_error(replies: &[Value], text: &str) -> Result<(), String> {
    match replies {
        [Value::Error(error)] if error.contains(text) => Ok(()),
        _ => Err(format!("a client gets {replies:?} instead of '{text}'")),
    }
}

fn expect_count(world: &mut World, stage: &Stage, expected: i64) -> Result<(), String> {
    match ask(world, stage.third, &["INCRBY", &stage.higher.key, "0"])? {
        Value::Integer(count) if count == expected => Ok(()),
        count => Err(format!("{count:?} increments have run instead of {expected}")),
    }
}
