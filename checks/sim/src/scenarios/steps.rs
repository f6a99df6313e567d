//! Steps that several scenarios share.

use flotilla_shard::sharding::Edit;
use flotilla_shard::{META, MemberState, Membership, NodeId, Request, Setting};

use crate::clock::{MILLI, Micros, SECOND};
use crate::fault::Fault;
use crate::faults::damage;
use crate::wait::await_step;
use crate::world::World;

/// Starts a spare machine, and waits until its node is a member.
pub(super) fn join_one(world: &mut World) -> Result<usize, String> {
    let at = world.cluster.hosts.spare.pop_first().expect("the family has joiners");
    world.cluster.power_on(at);
    await_step(world, "the new node is a member", |it| it.has_replica(at, META))?;
    Ok(at)
}

/// Repeats an operator's request until the cluster map shows it, as the command-line tools do.
pub(super) fn operate(world: &mut World, request: &Request) -> Result<(), String> {
    let mut is_granted = false;
    await_step(world, "the cluster map shows the request", |cluster| {
        if is_granted && cluster.newest_members().is_some_and(|it| shows(it, request)) {
            return true;
        }
        is_granted |= cluster.request(request);
        false
    })
}

/// Whether the cluster map has the change that an operator has requested.
pub(crate) fn shows(members: &Membership, request: &Request) -> bool {
    let is_active = |node: &NodeId| members.state_of(*node) == MemberState::Active;
    match request {
        Request::Join(applicant) => members.node_of(applicant.storage_id).is_some(),
        Request::Leave(nodes) => !nodes.iter().any(is_active),
        Request::Stay(nodes) => nodes.iter().all(is_active),
        Request::Set(setting) => setting.is_in(&members.settings),
    }
}

/// Repeats an operator's request until it is granted, and returns before the planner acts. The
/// planner still drops the request if a newer report forbids it, or if the leadership changes.
pub(super) fn submit(world: &mut World, request: &Request) -> Result<(), String> {
    await_step(world, "the request is granted", |it| it.request(request))
}

/// Tells a node to leave while links are cut. Returns false if the planner refuses, as it must
/// once it takes other nodes for silent.
pub(super) fn try_to_leave(world: &mut World, node: NodeId) -> Result<bool, String> {
    let (until, mut is_granted) = (world.now() + SECOND, false);
    await_step(world, "the request is answered", |it| {
        is_granted = it.request(&Request::Leave(vec![node]));
        is_granted || it.now >= until
    })?;
    Ok(is_granted)
}

/// Asks the leader of shard 0 to change the placement of keys.
pub(super) fn edit_sharding(world: &mut World, edit: &Edit) -> Result<(), String> {
    let mut answer = Ok(false);
    // A leader that has just been elected says `TRYAGAIN`.
    await_step(world, "the leader of shard 0 answers an edit", |cluster| {
        let Some(at) = cluster.leader_of(META) else { return false };
        let process = cluster.machines[at].process.as_mut().expect("a leader runs");
        answer = process.node.edit_sharding(edit.clone());
        cluster.schedule_turn(at);
        !answer.as_ref().is_err_and(|why| why.starts_with("TRYAGAIN"))
    })?;
    answer.map(drop).map_err(|why| format!("an edit is refused: {why:?}"))
}

/// Waits until the first three nodes know that no keys have to move.
pub(super) fn await_placement(world: &mut World) -> Result<(), String> {
    await_step(world, "the keys are in their places", |cluster| {
        (0..3).all(|at| {
            cluster
                .node_at(at)
                .and_then(flotilla_node::Node::sharding)
                .is_some_and(|it| it.sharding.is_settled())
        })
    })
}

pub(super) fn resize(world: &mut World, count: u8) -> Result<(), String> {
    operate(world, &Request::Set(Setting::Replicas(count)))?;
    await_step(world, "all shards have their new size", |it| {
        it.newest_members().is_some_and(|members| {
            let mut data = members.placements().skip(1);
            !members.is_changing() && data.all(|(_, it)| it.voters.len() == usize::from(count))
        })
    })
}

pub(super) fn wipe(world: &mut World, at: usize) -> Result<(), String> {
    let mut random = world.cluster.random.fork();
    await_step(world, "a disk can be wiped", |it| {
        damage::damage_disk(it, Fault::WipedDisk, at, &mut random)
    })?;
    world.cluster.machines[at].crashes_after = None;
    Ok(())
}

/// Lets time pass, and fails if the newest map is ever wrong.
pub(super) fn watch(
    world: &mut World,
    span: Micros,
    is_wrong: fn(&Membership) -> bool,
    why: &str,
) -> Result<(), String> {
    let until = world.now() + span;
    while world.now() < until {
        world.run_for(20 * MILLI)?;
        forbid(world, world.cluster.newest_members().is_some_and(is_wrong), why)?;
    }
    Ok(())
}

pub(super) fn forbid(world: &World, has_happened: bool, what: &str) -> Result<(), String> {
    if has_happened { Err(format!("{what}: {:?}", world.cluster.newest_members())) } else { Ok(()) }
}
