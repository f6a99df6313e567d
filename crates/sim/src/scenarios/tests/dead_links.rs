//! Nodes that have no link to a running peer.

use flotilla_shard::ShardId;

use super::{world_of_one_shard, world_of_two_shards};
use crate::clock::{MILLI, SECOND};
use crate::faults::network::{reset_dialer, reset_link};
use crate::scenarios::conversation::{Conversation, key_in};
use crate::wait::await_leader;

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

#[test]
fn a_blocked_client_is_woken_after_a_new_link_has_replaced_an_open_one() -> Result<(), String> {
    let world = &mut world_of_two_shards()?;
    // In one of the two rounds, the client's node is the one that has not dialled.
    for (shard, other) in [(ShardId(1), ShardId(2)), (ShardId(2), ShardId(1))] {
        let (leader, follower) = (await_leader(world, shard)?, await_leader(world, other)?);
        let queue = key_in(world, shard, "queue");
        let worker = Conversation::open(world, follower)?;
        worker.send(world, &[&["BLPOP", &queue, "0"]]);
        world.run_for(50 * MILLI)?;
        reset_dialer(&mut world.cluster, leader, follower);
        world.run_for(SECOND / 2)?;
        Conversation::open(world, leader)?.ask(world, &[&["RPUSH", &queue, "job"]])?;
        world.run_for(50 * MILLI)?;
        assert_eq!(worker.received(world).len(), 1, "shard {shard}");
    }
    Ok(())
}
