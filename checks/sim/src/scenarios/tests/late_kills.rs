//! Kills that arrive while the replicas repeat a script (P34).

use flotilla_resp::Value;
use flotilla_shard::ShardId;

use super::world_of_one_shard;
use crate::causes::Cause;
use crate::clock::{MILLI, Micros, SECOND};
use crate::mixed::replies::code;
use crate::scenarios::conversation::Conversation;
use crate::wait::await_leader;

/// A script that needs a trial at the lowest threshold for `BUSY`.
const LONG: &str = "for _ = 1, 1.5e6 do end return redis.call('INCR', KEYS[1])";
const TRIAL: Micros = 500 * MILLI;
const REPETITION: Micros = 3 * SECOND;

#[test]
fn slow_repetition_excuses_only_unkillable_and_only_until_its_end() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let caller = Conversation::open(world, leader)?;
    let killer = Conversation::open(world, leader)?;
    caller.ask(world, &[&["CONFIG", "SET", "busy-reply-threshold", "1"]])?;
    world.cluster.trial_micros = TRIAL;
    caller.send(world, &[&["EVAL", LONG, "1", "count"]]);
    world.run_for(TRIAL / 2)?;
    world.cluster.work_time.set_job_factor(REPETITION, REPETITION);
    world.run_for(REPETITION - TRIAL)?;

    let sent = world.now();
    killer.send(world, &[&["SCRIPT", "KILL"]]);
    assert_eq!(killer.replies(world)?[0].as_error().map(code), Some("UNKILLABLE"));
    assert!(world.cluster.has_had_condition(Cause::PendingVerdict, sent));
    assert!(!world.cluster.has_cause_anywhere(Cause::LongScript, sent));

    assert_eq!(caller.replies(world)?, [Value::Integer(1)]);
    world.run_for(MILLI)?;
    assert!(!world.cluster.has_had_condition(Cause::PendingVerdict, world.now()));
    Ok(())
}
