//! A node that leaves the cluster serves, redirects or closes, and gives no client an error.

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::{MemberState, NodeId, Request};

use super::world_with_joiners;
use crate::clock::{MILLI, SECOND};
use crate::family::PLANNING;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::primaries::{check_primaries, keys_by_primary};
use crate::scenarios::steps::{join_one, operate};
use crate::wait::await_step;
use crate::world::World;

const LEAVER: NodeId = NodeId(3);
const MACHINE: usize = 2;

fn state_of_leaver(world: &World) -> Option<MemberState> {
    Some(world.cluster.members_of(MACHINE)?.state_of(LEAVER))
}

/// Four nodes, of which one has just learned that it leaves.
fn world_with_leaver() -> Result<World, String> {
    let mut world = world_with_joiners(1)?;
    // In this family, the checkers follow changes of the voters.
    world.cluster.config.family = PLANNING;
    join_one(&mut world)?;
    operate(&mut world, &Request::Leave(vec![LEAVER]))?;
    await_step(&mut world, "the node leaves", |cluster| {
        cluster.members_of(MACHINE).is_some_and(|it| it.state_of(LEAVER) != MemberState::Active)
    })?;
    Ok(world)
}

fn is_moved(reply: &Value) -> bool {
    reply.as_error().is_some_and(|error| error.starts_with("MOVED"))
}

#[test]
fn cluster_port_redirects_during_and_after_a_leave() -> Result<(), String> {
    let world = &mut world_with_leaver()?;
    let client = Conversation::open_port(world, MACHINE, PortKind::Cluster)?;
    while state_of_leaver(world) != Some(MemberState::Left) {
        client.send(world, &[&["INCR", "n"]]);
        let reply = client.replies(world)?.remove(0);
        assert!(reply.as_error().is_none() || is_moved(&reply), "{reply:?}");
    }
    world.run_for(5 * SECOND)?;
    let client = Conversation::open_port(world, MACHINE, PortKind::Cluster)?;
    client.send(world, &[&["GET", "n"], &["MULTI"], &["INCR", "n"], &["EXEC"]]);
    assert!(client.replies(world)?.iter().map(is_moved).eq([true, false, false, true]));
    assert_eq!(keys_by_primary(world, MACHINE)?, keys_by_primary(world, 0)?);
    Conversation::open(world, 0)?.ask(world, &[&["FLUSHALL"]])?;
    check_primaries(world, 0).map(drop)
}

#[test]
fn plain_port_is_unready_and_serves_until_it_closes() -> Result<(), String> {
    let world = &mut world_with_leaver()?;
    assert!(world.cluster.status_of(MACHINE).is_some_and(|status| !status.unready.is_empty()));
    let client = Conversation::open(world, MACHINE)?;
    let mut count = 0;
    while client.is_open(world) {
        client.send(world, &[&["INCR", "n"]]);
        world.run_for(50 * MILLI)?;
        for reply in client.received(world) {
            count += 1;
            assert_eq!(reply, Value::Integer(count));
        }
    }
    assert!(count > 0, "the node serves while its replicas move");
    world.run_for(5 * SECOND)?;
    assert_eq!((state_of_leaver(world), client.received(world)), (Some(MemberState::Left), vec![]));
    let next = Conversation::open(world, 0)?.ask(world, &[&["INCR", "n"]])?;
    assert_eq!(next, [Value::Integer(count + 1)], "the unanswered command was not applied");
    Ok(())
}
