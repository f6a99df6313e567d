//! Tests of nodes whose disks are damaged.

use flotilla_storage::{Disk as _, MemoryDisk};

use super::World;
use crate::clock::SECOND;
use crate::config::Config;
use crate::families::family_with;
use crate::features::Features;

/// A founded cluster of three without faults, after two seconds of work.
fn healthy_cluster() -> World {
    let config = (0..100)
        .map(|seed| family_with("partitions", seed, Features::NONE))
        .find(|config| config.layout.nodes.len() == 3)
        .expect("many have three nodes");
    let mut world = World::new(1, Config { plan: Vec::new(), ..config }, None);
    world.run_until(3 * SECOND).expect("nothing goes wrong");
    assert!(world.cluster.machines.iter().all(|machine| machine.founded), "founded by now");
    world
}

/// Stops a node, damages its disk and restarts it; the node must be repaired.
fn damage_and_restart(world: &mut World, at: usize, damage: impl FnOnce(&mut MemoryDisk)) {
    world.cluster.power_off(at);
    damage(&mut world.cluster.machines[at].disk);
    world.cluster.machines[at].ever_damaged = true;
    world.cluster.checkers.trust_disk(at);
    world.cluster.power_on(at);
    world.run_until(6 * SECOND).expect("it comes back by itself");
    await_whole(world, at);
}

/// Waits until a node has all its data. A frame of relocated entries may be due at any moment.
fn await_whole(world: &mut World, at: usize) {
    let until = world.now() + SECOND;
    while !world.cluster.is_whole(at) && world.now() < until {
        let next = world.now() + SECOND / 100;
        world.run_until(next).expect("nothing goes wrong");
    }
    assert!(world.cluster.is_whole(at), "with all its replicas");
}

#[test]
fn a_wiped_disk_comes_back_as_another_one() {
    let mut world = healthy_cluster();
    damage_and_restart(&mut world, 1, |disk| *disk = MemoryDisk::new());
    assert_eq!(world.counters().disks_renewed, 1);
}

/// Two of three nodes start without their disks, and later with them.
#[test]
#[ignore = "slow"]
fn disks_that_were_only_away_are_needed_and_taken_back() {
    let mut world = healthy_cluster();
    let away = [1, 2].map(|at| {
        world.cluster.power_off(at);
        std::mem::replace(&mut world.cluster.machines[at].disk, MemoryDisk::new())
    });
    let start = |world: &mut World, at: usize| {
        world.cluster.machines[at].ever_damaged = true;
        world.cluster.checkers.trust_disk(at);
        world.cluster.power_on(at);
    };
    (1..3).for_each(|at| start(&mut world, at));
    world.run_until(5 * SECOND).expect("they wait");
    for (at, disk) in (1..3).zip(away) {
        world.cluster.power_off(at);
        world.cluster.machines[at].disk = disk;
        start(&mut world, at);
    }
    world.run_until(9 * SECOND).expect("they come back by themselves");
    (0..3).for_each(|at| await_whole(&mut world, at));
    assert_eq!(world.counters().disks_renewed, 0);
}

#[test]
fn an_older_disk_comes_back_as_another_one() {
    let mut world = healthy_cluster();
    let image = world.cluster.machines[1].disk.clone();
    world.run_until(4 * SECOND).expect("nothing goes wrong");
    damage_and_restart(&mut world, 1, |disk| *disk = image);
    assert_eq!(world.counters().disks_renewed, 1);
}

#[test]
fn rot_all_over_the_log_is_survived() {
    let mut world = healthy_cluster();
    damage_and_restart(&mut world, 2, |disk| {
        let names = disk.list().expect("a disk in memory lists");
        let segment = names.iter().find(|name| name.starts_with("segment")).expect("a segment");
        // One bad block would cost payloads at most, since the next frame repeats the rest. This
        // many blocks cost replicas, or the whole disk if they reach the end of the log.
        for block in 3..20 {
            assert!(disk.flip(segment, block * 4_096 + 60, 3), "the segment is longer");
        }
    });
}

#[test]
fn a_cluster_goes_on_without_a_minority() {
    let mut world = healthy_cluster();
    world.cluster.power_off(0);
    let before = world.counters().completed;
    world.run_until(6 * SECOND).expect("two of three go on");
    assert!(world.counters().completed > before + 50);
}
