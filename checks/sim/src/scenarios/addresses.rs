//! Scenarios about finding the cluster (P21).
//!
//! - `late`: a node returns with an outdated address of another. That address must not spread, nor
//!   break a link.
//! - `lost seed`: the only seed returns with an empty disk, and must not found a second cluster.

use flotilla_shard::NodeId;

use super::steps::wipe;
use crate::clock::SECOND;
use crate::cluster::{Cluster, Loss};
use crate::wait::{STEP_POLL, await_balance, await_step};
use crate::world::World;

pub(super) fn come_back_late(world: &mut World) -> Result<(), String> {
    let first = world.cluster.random.position(world.cluster.machines.len());
    let [mover, late, witness] = [0, 1, 2].map(|at| (first + at) % world.cluster.machines.len());
    await_step(world, "the cluster is founded", Cluster::is_intact)?;
    restart_elsewhere(world, mover);
    await_step(world, "all know the new address", |it| it.is_known_everywhere(mover))?;
    world.run_for(SECOND)?;
    world.cluster.power_off(late);
    restart_elsewhere(world, mover);
    await_step(world, "the next address is known", |it| it.knows_address(witness, mover))?;
    world.run_for(2 * SECOND)?;
    let is_off =
        world.cluster.random.chance(50) && world.cluster.process_ends(mover, Loss::Nothing);
    world.run_for(SECOND)?;
    world.cluster.hosts.links_lost.clear();
    world.cluster.power_on(late);
    let until = world.now() + 3 * SECOND;
    while world.now() < until {
        world.run_for(STEP_POLL)?;
        if !world.cluster.knows_address(witness, mover) {
            return Err(format!("node {} went back to an outdated address", witness + 1));
        }
    }
    if !is_off && world.cluster.hosts.links_lost.contains(&(witness, NodeId::at(mover))) {
        return Err(format!("node {} closed a working link", witness + 1));
    }
    if !world.cluster.knows_address(late, mover) {
        return Err(format!("node {} keeps an outdated address", late + 1));
    }
    world.cluster.power_on(mover);
    Ok(())
}

fn restart_elsewhere(world: &mut World, at: usize) {
    world.cluster.process_ends(at, Loss::Nothing);
    world.cluster.hosts.rename(at);
    world.cluster.power_on(at);
}

/// The check that all nodes name one cluster is part of every run.
pub(super) fn lose_the_seed(world: &mut World) -> Result<(), String> {
    await_balance(world)?;
    wipe(world, 0)?;
    await_step(world, "the seed is a member again", |it| it.is_whole(0))
}
