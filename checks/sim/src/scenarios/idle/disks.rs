//! A node returns with a disk that has lost or changed data (P4, P12).

use flotilla_raft::ReplicaId;
use flotilla_shard::FEATURE_LEVEL;
use flotilla_storage::{Disk as _, examine};

use super::{LOWER, Stage, ask, fill_log, has_settled, restart};
use crate::clock::SECOND;
use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::faults::damage::{blank_disk, damage_disk};
use crate::faults::upgrades::upgrade_all_programs;
use crate::scenarios::steps::wipe;
use crate::wait::await_step;
use crate::world::World;

/// A blank disk can't refuse a program that is too old, so the peers must.
pub(super) fn wipe_under_an_old_program(world: &mut World, stage: &Stage) -> Result<(), String> {
    let at = stage.third;
    wipe(world, at)?;
    world.cluster.machines[at].known_level = FEATURE_LEVEL - 1;
    world.cluster.power_on(at);
    world.run_for(SECOND)?;
    if world.cluster.has_replica(at, LOWER) {
        return Err("a program below the cluster's feature level has got a replica".to_owned());
    }
    upgrade_all_programs(&mut world.cluster);
    world.cluster.power_on(at);
    Ok(())
}

/// A node gets an image of its disk from the same boot or from an earlier one.
pub(super) fn restore_an_image(world: &mut World, stage: &Stage) -> Result<(), String> {
    let at = world.cluster.random.position(3);
    let (id, image) = (replica_id(world, at), world.cluster.machines[at].disk.clone());
    if world.cluster.random.chance(50) {
        restart(world, at);
        await_step(world, "the node is back", has_settled)?;
    }
    ask(world, at, &["SET", &stage.lower.key, "x"])?;
    // The peers learn the disk's position with the next heartbeats.
    world.run_for(SECOND)?;
    damage_at_rest(world, at)?;
    world.cluster.machines[at].disk = image;
    world.cluster.checkers.trust_disk(at);
    expect_successor(world, at, id)
}

/// A node loses some frames of its log, and perhaps a shard's promises with them.
pub(super) fn lose_writes(world: &mut World, stage: &Stage) -> Result<(), String> {
    for _ in 0..20 {
        ask(world, stage.third, &["INCR", &stage.lower.key])?;
    }
    let at = world.cluster.random.position(3);
    let (id, mut random) = (replica_id(world, at), world.cluster.random.fork());
    await_step(world, "writes are lost", |it| damage_disk(it, Fault::LostWrite, at, &mut random))?;
    world.cluster.machines[at].crashes_after = None;
    let lane = examine(&mut world.cluster.machines[at].disk.clone());
    world.cluster.power_on(at);
    let has_refused = |it: &Cluster| it.machines[at].refused.is_some();
    await_step(world, "the node is repaired", |it| has_refused(it) || has_settled(it))?;
    if has_refused(&world.cluster) {
        // The node has lost the promise that founded a shard, and asks for an empty directory.
        blank_disk(&mut world.cluster, at);
        let machine = &mut world.cluster.machines[at];
        (machine.refused, machine.was_wiped) = (None, true);
        (machine.ever_damaged, machine.ever_misread) = (false, false);
        expect_successor(world, at, id)?;
    } else if lane.is_ok_and(|lane| lane.lost.contains_key(&LOWER)) {
        expect_successor(world, at, id)?;
    }
    Ok(())
}

/// A bit flips in each snapshot of a node that is off. Most of the bytes are values, so only a
/// checksum shows the damage. The checkers compare the node's state with that of its peers.
pub(super) fn rot_snapshots(world: &mut World, stage: &Stage) -> Result<(), String> {
    fill_log(world, stage)?;
    let at = world.cluster.random.position(3);
    damage_at_rest(world, at)?;
    let (disk, random) = (&mut world.cluster.machines[at].disk, &mut world.cluster.random);
    for name in disk.list().expect("a disk in memory lists") {
        if name.contains(".snap") {
            let size = disk.size(&name).expect("the file was listed");
            disk.flip(&name, random.below(size.max(1)), 0);
        }
    }
    world.cluster.power_on(at);
    Ok(())
}

/// Turns a machine off once its log is sealed, and records that its disk is damaged.
fn damage_at_rest(world: &mut World, at: usize) -> Result<(), String> {
    await_step(world, "the log is sealed", |it| it.is_at_rest(at))?;
    world.cluster.power_off(at);
    let machine = &mut world.cluster.machines[at];
    (machine.damaged, machine.ever_damaged, machine.was_wiped) = (true, true, false);
    Ok(())
}

/// Starts a node whose replica has forgotten promises, and so needs a new id.
fn expect_successor(world: &mut World, at: usize, old: Option<ReplicaId>) -> Result<(), String> {
    world.cluster.power_on(at);
    await_step(world, "the node is repaired", has_settled)?;
    if replica_id(world, at) == old {
        return Err(format!("node {} has lost writes, but keeps its replica id", at + 1));
    }
    Ok(())
}

fn replica_id(world: &World, at: usize) -> Option<ReplicaId> {
    Some(world.cluster.node_at(at)?.core(LOWER)?.id())
}
