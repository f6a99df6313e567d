//! The wait for agreement while a follower reads its committed entries from a slow disk.

use flotilla_node::Options;
use flotilla_shard::ShardId;

use super::family_with;
use crate::check::bounds::time_for_backlog;
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::Loss;
use crate::family::LOCKS;
use crate::features::Features;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::costs::quiet_world_of;
use crate::wait::{await_agreement, await_leader, await_step};
use crate::world::World;

/// The follower needs about two seconds to read this many entries, one at a time.
const ENTRIES: usize = 100;
const DISK_LATENCY: Micros = 20 * MILLI;
/// The limit of one read from the log. Each entry is longer.
const READ_BYTES: usize = 200;
/// The fixed part of the wait, which alone is too short for the reads.
const AGREED_WITHIN: Micros = SECOND;

/// Restarts a follower, whose entries are then only on its disk. Returns the follower too.
fn world_with_backlog() -> Result<(World, usize), String> {
    let options = Options { max_entry_bytes: READ_BYTES, ..Options::default() };
    let mut world = quiet_world_of(1, &family_with(LOCKS, 1, Features::NONE), 1, options)?;
    world.cluster.in_fault_phase = false;
    let leader = await_leader(&mut world, ShardId(1))?;
    let follower = (leader + 1) % 3;
    let client = Conversation::open(&mut world, leader)?;
    let value = "x".repeat(READ_BYTES);
    for _ in 0..ENTRIES {
        client.ask(&mut world, &[&["SET", "key", &value]])?;
    }
    world.cluster.process_ends(follower, Loss::Nothing);
    world.run_for(SECOND)?;
    world.cluster.config.disk_latency = DISK_LATENCY;
    world.cluster.power_on(follower);
    await_step(&mut world, "the follower has a backlog", |it| {
        time_for_backlog(it.view()) > AGREED_WITHIN
    })?;
    Ok((world, follower))
}

#[test]
fn follower_with_a_backlog_on_disk_converges() -> Result<(), String> {
    let (mut world, _) = world_with_backlog()?;
    let until = world.now() + AGREED_WITHIN;
    await_agreement(&mut world, until)?;
    assert!(world.now() > until, "the reads outlast the fixed part of the wait");
    Ok(())
}

#[test]
fn follower_with_a_stuck_backlog_fails_the_run() -> Result<(), String> {
    let (mut world, follower) = world_with_backlog()?;
    world.cluster.machines[follower].disk_stalled_until = world.now() + 60 * SECOND;
    let until = world.now() + AGREED_WITHIN;
    let error = await_agreement(&mut world, until).expect_err("the follower reads nothing");
    assert!(error.starts_with("the replicas do not converge"), "{error}");
    Ok(())
}
