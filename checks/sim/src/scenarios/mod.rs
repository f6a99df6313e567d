//! Staged scenarios: rare orders of events, run step by step while clients work and no random
//! fault happens. A scenario is a function that drives the [`World`].

mod addresses;
mod conversation;
mod copies;
mod costs;
mod delays;
mod growth;
mod idle;
mod locks;
mod membership;
mod planning;
mod primaries;
#[cfg(test)]
mod round_trips;
mod sickness;
mod steps;
#[cfg(test)]
mod tests;

use flotilla_shard::META;

use crate::family::{COPIES, IDLE, LATE, LOCKS, LOST_SEED, SICKNESS, STAGED};
use crate::world::World;
use addresses::{come_back_late, lose_the_seed};
use conversation::Conversation;
use copies::{copy_to_slow_disk, copy_to_stalled_disk};
use idle::{run_idle, run_staged};
use locks::run_locks;
use planning::run_planning;
pub(crate) use steps::shows;

/// Drops all readers of changes, as an operator does who wants their backlogs gone at once.
pub(crate) fn drop_readers(world: &mut World) -> Result<(), String> {
    let Some(at) = world.cluster.leader_of(META) else { return Ok(()) };
    let readers = world.cluster.node_at(at).and_then(|node| node.table(META)?.readers());
    let names: Vec<String> = readers.iter().flat_map(|it| it.all.keys().cloned()).collect();
    for name in names {
        let operator = Conversation::open(world, at)?;
        operator.ask(world, &[&["REPLCONF", "DROP", &name]])?;
        operator.hang_up(world);
    }
    Ok(())
}

/// Runs the scenario of the run's family, if it has one.
pub(crate) fn run_scenario(world: &mut World) -> Result<(), String> {
    match world.cluster.config.family {
        LATE => come_back_late(world),
        LOST_SEED => lose_the_seed(world),
        COPIES if world.cluster.config.node.catch_up_bytes < 1 << 20 => copy_to_slow_disk(world),
        COPIES => copy_to_stalled_disk(world),
        IDLE => run_idle(world),
        STAGED => run_staged(world),
        SICKNESS => sickness::run_sickness(world),
        LOCKS => run_locks(world),
        _ => world.cluster.config.scenario.map_or(Ok(()), |scenario| run_planning(world, scenario)),
    }
}
