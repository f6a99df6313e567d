//! Nodes that have no link to a running peer.

use flotilla_shard::ShardId;

use super::{world_of_one_shard, world_of_two_shards};
use crate::clock::{MILLI, SECOND};
use crate::faults::network::{reset_dialer, reset_link};
use crate::scenarios::conversation::{Conversation, key_in};
use crate::wait::await_leader;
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

/// A restarted pod lacks a link for as long as DNS has its former address.
#[test]
fn node_may_not_stop_while_the_other_voters_lack_their_link() -> Result<(), String> {
    for offset in [0, 1] {
        let world = &mut world_of_one_shard()?;
        let leader = await_leader(world, ShardId(1))?;
        let [at, one, other] = [0, 1, 2].map(|step| (leader + offset + step) % 3);
        world.cluster.set_cut([(one, other), (other, one)]);
        world.run_for(3 * SECOND)?;
        world.cluster.begin_stop(at);
        world.run_for(SECOND)?;
        assert!(
            !world.cluster.may_stop(at),
            "machine {at} is the only one that reaches both others"
        );
        world.cluster.set_cut([]);
        world.run_for(5 * SECOND)?;
        assert!(world.cluster.may_stop(at), "the others have their link again");
    }
    Ok(())
}

#[test]
fn restarted_node_is_ready_only_with_its_links_to_the_running_peers() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let [at, other] = [1, 2].map(|offset| (leader + offset) % 3);
    let unready = |world: &World| world.cluster.status_of(at).expect("it runs").unready;
    let restart = |world: &mut World| {
        world.cluster.power_off(at);
        world.cluster.power_on(at);
        world.run_for(3 * SECOND)
    };
    let waiting = [format!("node {} has no link to this node yet", world.cluster.id_of(other))];
    let cut = [(at, other), (other, at)];
    world.cluster.set_cut(cut);
    restart(world)?;
    assert_eq!(unready(world), waiting);
    world.cluster.set_cut([]);
    world.run_for(4 * SECOND)?;
    assert!(unready(world).is_empty(), "the link is up");
    world.cluster.set_cut(cut);
    restart(world)?;
    assert_eq!(unready(world), waiting);
    world.run_for(58 * SECOND)?;
    assert!(unready(world).is_empty(), "the wait has an end");
    world.cluster.power_off(other);
    restart(world)?;
    assert!(unready(world).is_empty(), "a node that is down causes no wait");
    Ok(())
}
