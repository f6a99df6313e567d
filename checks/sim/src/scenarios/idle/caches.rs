//! The shards of a cache share its budget, and evict no other keys (P27).

use flotilla_resp::Value;

use super::{Conversation, Stage, ask};
use crate::clients::eviction::check_budget;
use crate::clock::SECOND;
use crate::wait::await_step;
use crate::world::World;

pub(super) fn overfill_a_cache(world: &mut World, stage: &Stage) -> Result<(), String> {
    let client = Conversation::open(world, stage.third)?;
    let budget = world.cluster.random.between(1_000, 2_000).to_string();
    client.ask(world, &[&["SET", &stage.lower.key, "x"]])?;
    client.ask(world, &[&["FLOTILLA", "CACHE", "DATABASE", "1", &budget], &["SELECT", "1"]])?;
    world.run_for(SECOND / 4)?;
    for number in 0..30 {
        client.ask(world, &[&["SET", &format!("cached{number}"), &"v".repeat(150)]])?;
    }
    await_step(world, "the cache is within its budget", |it| {
        (0..it.machines.len()).for_each(|at| it.report_memory(at));
        check_budget(it).is_ok()
    })?;
    if ask(world, stage.third, &["GET", &stage.lower.key])? == Value::Null {
        return Err("a cache has evicted a key of another database".to_owned());
    }
    Ok(())
}
