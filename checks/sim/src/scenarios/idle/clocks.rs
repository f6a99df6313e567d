//! Times to live while the shards' clocks are ahead of the time of day (P9).

use flotilla_resp::Value;

use super::{Conversation, Stage, ask};
use crate::clock::SECOND;
use crate::fault::Fault;
use crate::wait::await_step;
use crate::world::World;

/// The wall clocks are this far ahead for a moment.
const JUMP_MS: u64 = 40_000;
const LIVES_MS: i64 = 100_000;
/// A time to live may be wrong by this much.
const ERROR_MS: i64 = 10_000;

/// A key keeps its time to live on each way into another shard.
pub(super) fn carry_an_expiry(world: &mut World, stage: &Stage) -> Result<(), String> {
    let keys = [stage.lower.key.as_str(), stage.higher.key.as_str()];
    let until = world.now() + SECOND;
    world.cluster.counters.fired(Fault::ClocksAhead);
    for machine in &mut world.cluster.machines {
        machine.clocks.jump_ahead(JUMP_MS as i64, until);
    }
    world.run_for(SECOND / 2)?;
    ask(world, stage.third, &["MSET", keys[0], "x", keys[1], "x"])?;
    world.run_until(until.max(world.now()))?;
    let client = Conversation::open(world, stage.third)?;
    await_step(world, "the leaders know that the wall clocks were set back", |cluster| {
        let shards = cluster.config.layout.shard_ids();
        let mut leaders = shards.map(|it| cluster.replica(cluster.leader_of(it)?, it));
        leaders.all(|leader| leader.is_some_and(|it| it.ahead_ms > JUMP_MS / 2))
    })?;
    for [from, to] in [keys, [keys[1], keys[0]]] {
        let script = "return redis.call('RENAME', KEYS[1], KEYS[2])";
        let ways: [&[&str]; 3] =
            [&["RENAME", from, to], &["COPY", from, to], &["EVAL", script, "2", from, to]];
        for way in ways {
            let set = ["SET", from, "x", "PX", &LIVES_MS.to_string()];
            client.ask(world, &[&["DEL", to], &set])?;
            client.ask(world, &[way])?;
            match client.ask(world, &[&["PTTL", to]])?[..] {
                [Value::Integer(ms)] if (ms - LIVES_MS).abs() < ERROR_MS => {}
                ref left => return Err(format!("{way:?} changes a time to live to {left:?}")),
            }
        }
    }
    Ok(())
}
