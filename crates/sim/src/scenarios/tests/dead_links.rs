//! Nodes that have no link to a running peer.

use flotilla_shard::ShardId;

use super::world_of_one_shard;
use crate::clock::{MILLI, SECOND};
use crate::cluster::Loss;
use crate::families::family_with;
use crate::family::LOST_SEED;
use crate::faults::network::reset_link;
use crate::features::Features;
use crate::scenarios::conversation::Conversation;
use crate::wait::{await_balance, await_leader};
use crate::world::World;

#[test]
fn a_kill_is_uncertain_while_the_leader_is_out_of_reach() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let follower = (leader + 1) % 3;
    // The cut has one direction, so that the reset reaches the follower.
    for (cut, expected) in
        [(Some((follower, leader)), "UNCERTAIN this node has no link to node"), (None, "NOTBUSY")]
    {
        world.cluster.set_cut(cut);
        reset_link(&mut world.cluster, leader, follower);
        world.run_for(8 * SECOND)?;
        for family in ["SCRIPT", "FUNCTION"] {
            let killer = Conversation::open(world, follower)?;
            killer.send(world, &[&[family, "KILL"]]);
            let replies = killer.replies(world)?;
            assert!(
                replies[0].as_error().is_some_and(|it| it.starts_with(expected)),
                "{replies:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn a_full_peer_stops_writes_only_until_its_link_closes() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let full = (leader + 1) % 3;
    let process = world.cluster.machines[full].process.as_mut().ok_or("the node runs")?;
    process.memory_full_since = Some(world.cluster.now);
    world.cluster.report_memory(full);
    world.run_for(20 * MILLI)?;
    let writer = Conversation::open(world, leader)?;
    assert!(writer.ask(world, &[&["SET", "a", "1"]]).is_err_and(|error| error.contains("OOM")));
    world.cluster.set_cut([(leader, full)]);
    reset_link(&mut world.cluster, leader, full);
    world.run_for(20 * MILLI)?;
    writer.ask(world, &[&["SET", "a", "1"]]).map(drop)
}

/// All machines move, and the only seed moves again before the last machine has reached it.
#[test]
fn a_stranded_member_returns_after_a_restart_with_the_present_seeds() -> Result<(), String> {
    let mut config = family_with(LOST_SEED, 1, Features::NONE);
    config.workload.plain_clients = 0;
    config.workload.cluster_clients = 0;
    let world = &mut World::new(1, config, None);
    world.run_for(SECOND)?;
    await_balance(world)?;
    let machines = world.cluster.machines.len();
    for at in 0..machines {
        world.cluster.process_ends(at, Loss::Nothing);
        world.cluster.hosts.rename(at);
    }
    world.cluster.power_on(machines - 1);
    world.cluster.hosts.rename(0);
    await_balance(world)
}
