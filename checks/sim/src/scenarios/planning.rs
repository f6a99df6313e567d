//! The family `planning`: rare orders of events around the planner (P22, P23), most of them staged
//! on a balanced cluster of five nodes.

use flotilla_shard::{
    META, MemberState, Membership, NodeId, Placement, Reason, Request, Setting, ShardId,
};

use super::growth::grow_and_lose_a_zone;
use super::membership::{
    assign_an_id_when_deposed, move_after_the_seed_left, replay_a_log_of_jobs,
    return_before_the_replacement_connects, return_while_displaced, shrink_right_after_a_wipe,
    shrink_right_after_deaths, take_the_address_of_a_down_node, unmount_under_a_paused_leader,
    wipe_a_joiner_at_an_ip_address,
};
use super::steps::{forbid, join_one, operate, resize, submit, try_to_leave, watch, wipe};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::{Cluster, Loss};
use crate::hosts::ZONE_OF_MACHINE;
use crate::scenario::Scenario;
use crate::wait::{await_balance, await_leader, await_step, poll};
use crate::world::World;

/// A new planner has heard all running nodes after this time, and takes the others for silent.
const SURVEYED_AFTER: Micros = 7 * SECOND;

/// Runs a scenario of the family `planning`, and then ends its cuts and crashes.
pub(super) fn run_planning(world: &mut World, scenario: Scenario) -> Result<(), String> {
    match scenario {
        Scenario::LateAssignment => delay_an_assignment(world),
        Scenario::UnknownMember => meet_an_unknown_member(world),
        Scenario::TargetLeaves => let_a_target_leave(world),
        Scenario::SharedProcesses => await_balance(world),
        Scenario::LateRemoval => delay_a_removal(balanced(world)?),
        Scenario::Outage => lose_two_nodes(balanced(world)?),
        Scenario::NewPlanner => lose_the_planner(balanced(world)?),
        Scenario::DeadSurplus => shrink_with_a_dead_node(balanced(world)?),
        Scenario::LeavingPlanner => let_the_planner_leave(balanced(world)?),
        Scenario::TargetStops => stop_a_target(balanced(world)?),
        Scenario::OutdatedGoal => outdate_a_goal(balanced(world)?),
        Scenario::WipedJoiner => wipe_a_joiner(balanced(world)?),
        Scenario::WokenLeader => unmount_under_a_paused_leader(world),
        Scenario::TakenPlace => take_the_address_of_a_down_node(world),
        Scenario::DisplacedReturns => return_while_displaced(world),
        Scenario::WipedAtIpAddress => wipe_a_joiner_at_an_ip_address(world),
        Scenario::ThreeAfterDeaths => shrink_right_after_deaths(balanced(world)?, (5, 3)),
        Scenario::OneAfterDeath => shrink_right_after_deaths(balanced(world)?, (3, 1)),
        Scenario::OneAfterWipe => shrink_right_after_a_wipe(balanced(world)?),
        Scenario::BlankSeed => move_after_the_seed_left(balanced(world)?, true),
        Scenario::LeftSeed => move_after_the_seed_left(balanced(world)?, false),
        Scenario::DeposedAssigner => assign_an_id_when_deposed(balanced(world)?),
        Scenario::ReplacedReturnsFirst => return_before_the_replacement_connects(world),
        Scenario::LostZones => lose_each_zone(world),
        Scenario::Growth => grow_and_lose_a_zone(world),
        Scenario::LongReplay => replay_a_log_of_jobs(world),
    }?;
    world.cluster.set_cut([]);
    (0..world.cluster.machines.len()).for_each(|at| world.cluster.power_on(at));
    Ok(())
}

/// Returns the world once all machines have joined and the planner is at rest.
fn balanced(world: &mut World) -> Result<&mut World, String> {
    await_balance(world).map(|()| world)
}

/// A new node is told to leave while the id of its first replica is on its way.
fn delay_an_assignment(world: &mut World) -> Result<(), String> {
    await_step(world, "the cluster is founded", |it| it.leader_of(ShardId(1)).is_some())?;
    let (planner, at) = (await_leader(world, META)?, join_one(world)?);
    let target = world.cluster.id_of(at);
    world.cluster.set_cut((0..at).filter(|other| *other != planner).map(|other| (other, at)));
    let assigned = |it: &Cluster| {
        it.config.layout.shard_ids().find(|shard| {
            let leader = it.leader_of(*shard).and_then(|leader| it.node_at(leader));
            let learners = leader.and_then(|it| Some(&it.core(*shard)?.configuration().learners));
            it.leader_of(*shard) != Some(planner) && learners.is_some_and(|it| !it.is_empty())
        })
    };
    if let Some(shard) = poll(world, 2 * SECOND, assigned)? {
        submit(world, &Request::Leave(vec![target]))?;
        poll(world, SECOND, |it| {
            it.node_at(at).filter(|it| !it.members().wants(shard, target)).map(drop)
        })?;
    }
    world.cluster.set_cut([]);
    Ok(())
}

/// A node returns and reaches only a node that has joined meanwhile.
fn meet_an_unknown_member(world: &mut World) -> Result<(), String> {
    await_step(world, "the cluster is founded", |it| it.members_of(2).is_some() && it.is_intact())?;
    world.run_for(SECOND)?;
    world.cluster.power_off(2);
    join_one(world)?;
    world.cluster.set_cut([(0, 2), (1, 2), (2, 0), (2, 1)]);
    world.cluster.power_on(2);
    let knows_all = |it: &mut Cluster| it.members_of(2).is_some_and(|it| it.nodes.len() == 4);
    await_step(world, "the returned node knows the new one", knows_all)?;
    world.cluster.set_cut([]);
    Ok(())
}

/// A leader's removal of a replica arrives when the node already has a new replica.
fn delay_a_removal(world: &mut World) -> Result<(), String> {
    resize(world, 5)?;
    // A request that gets no reply would end the link that holds the message.
    world.clients.basic.stop_random_commands();
    world.run_for(SECOND)?;
    let (shard, planner) = (ShardId(1), await_leader(world, META)?);
    let (leader, all) = (await_leader(world, shard)?, 0..world.cluster.machines.len());
    let others: Vec<usize> = all.filter(|at| *at != leader).collect();
    let node = *world.cluster.random.pick(&others);
    if planner == leader {
        return Ok(());
    }
    world.cluster.set_cut([(leader, node)]);
    operate(world, &Request::Set(Setting::Replicas(3)))?;
    world.run_for(600 * MILLI)?;
    let voters = world.cluster.node_at(leader).map_or_default(|it| it.voters(shard));
    if voters.len() != 3 || voters.contains(&world.cluster.id_of(node)) {
        return Ok(());
    }
    world.cluster.set_cut(others.iter().flat_map(|at| [(leader, *at), (*at, leader)]));
    await_step(world, "the replica is deleted", |it| !it.has_replica(node, shard))?;
    operate(world, &Request::Set(Setting::Replicas(5)))?;
    await_step(world, "the node has a new replica", |it| it.has_replica(node, shard))?;
    let id_there = |it: &Cluster| Some(it.node_at(node)?.core(shard)?.id());
    let id = id_there(&world.cluster);
    world.cluster.set_cut([]);
    world.run_for(100 * MILLI)?;
    forbid(
        world,
        id_there(&world.cluster) != id,
        "a late removal deletes the successor of its replica",
    )
}

/// Two of five nodes fail together, which must start no copies.
fn lose_two_nodes(world: &mut World) -> Result<(), String> {
    operate(world, &Request::Set(Setting::ReplaceAfter(3_000)))?;
    world.run_for(SECOND)?;
    let first = world.cluster.random.position(4);
    world.cluster.power_off(first);
    world.cluster.power_off(first + 1);
    watch(world, SURVEYED_AFTER + 3 * SECOND, replaces_a_node, "an outage starts copies")
}

/// Switches off one zone after the other. The survivors restart too, so that each shard must elect.
fn lose_each_zone(world: &mut World) -> Result<(), String> {
    for lost in ["a", "b", "c"] {
        await_balance(world)?;
        let machines = world.cluster.machines.len();
        for (at, zone) in ZONE_OF_MACHINE.into_iter().enumerate().take(machines) {
            world.cluster.power_off(at);
            if zone != lost {
                world.cluster.power_on(at);
            }
        }
        let shards: Vec<_> = world.cluster.config.layout.shard_ids().chain([META]).collect();
        for shard in shards {
            await_leader(world, shard).map_err(|why| format!("without zone {lost}: {why}"))?;
        }
        (0..machines).for_each(|at| world.cluster.power_on(at));
    }
    Ok(())
}

/// The next planner must count a node's silence from the start of its own term.
fn lose_the_planner(world: &mut World) -> Result<(), String> {
    const PATIENCE: Micros = SURVEYED_AFTER + SECOND;
    operate(world, &Request::Set(Setting::ReplaceAfter(PATIENCE / MILLI)))?;
    world.run_for(PATIENCE)?;
    let planner = await_leader(world, META)?;
    let dead = world.cluster.id_of(planner);
    world.cluster.power_off(planner);
    watch(world, SURVEYED_AFTER, replaces_a_node, "a node is replaced before its time")?;
    await_step(world, "the dead node is replaced", |it| !it.has_data(dead))
}

/// Five replicas become three while a node is dead; no live voter may go before the dead one.
fn shrink_with_a_dead_node(world: &mut World) -> Result<(), String> {
    resize(world, 5)?;
    let at = world.cluster.random.position(world.cluster.machines.len());
    let dead = world.cluster.id_of(at);
    world.cluster.power_off(at);
    world.run_for(SURVEYED_AFTER)?;
    resize(world, 3)?;
    forbid(world, world.cluster.has_data(dead), "a dead voter is kept, and a live one dropped")
}

/// The planner's node gives up its vote in meta last, and its sessions are fenced.
fn let_the_planner_leave(world: &mut World) -> Result<(), String> {
    let at = await_leader(world, META)?;
    let node = world.cluster.id_of(at);
    let least =
        |it: &Cluster, shard| it.node_at(it.leader_of(shard)?)?.min_incarnation(shard, node);
    let shards = world.cluster.config.layout.shard_ids();
    let written: Vec<ShardId> =
        shards.filter(|shard| least(&world.cluster, *shard).is_some()).collect();
    operate(world, &Request::Leave(vec![node]))?;
    let mut is_early = false;
    await_step(world, "the node has left", |it| {
        let Some(members) = it.newest_members() else { return false };
        let meta = members.placement(META).map_or_default(Placement::wanted);
        is_early |= !meta.contains(&node) && it.has_data(node);
        members.state_of(node) == MemberState::Left
    })?;
    forbid(world, is_early, "the planner leaves meta before its data has moved")?;
    await_step(world, "the node's sessions are fenced", |it| {
        written.iter().all(|shard| least(it, *shard) == Some(u64::MAX))
    })
}

/// A new node is told to leave when its only replica votes, which the planner doesn't know.
fn let_a_target_leave(world: &mut World) -> Result<(), String> {
    await_step(world, "the cluster is founded", |it| it.leader_of(ShardId(1)).is_some())?;
    let fourth = join_one(world)?;
    await_step(world, "the fourth node has its share", |it| {
        it.has_data(it.id_of(fourth)) && it.newest_members().is_some_and(|it| !it.is_changing())
    })?;
    let at = join_one(world)?;
    let joined = |it: &Cluster| {
        let votes = |shard: &ShardId| it.voters_at_leader(*shard).contains(&it.id_of(at));
        it.config.layout.shard_ids().find(votes)
    };
    let Some(shard) = poll(world, 10 * SECOND, joined)? else { return Ok(()) };
    let (leader, planner) = (await_leader(world, shard)?, await_leader(world, META)?);
    let target = world.cluster.id_of(at);
    world.cluster.set_cut((leader != planner).then_some((leader, planner)));
    if !try_to_leave(world, target)? {
        return Ok(());
    }
    let has_left =
        |it: &Cluster| (it.newest_members()?.state_of(target) == MemberState::Left).then_some(());
    let has_left = poll(world, 6 * SECOND, has_left)?.is_some();
    let votes = world.cluster.voters_at_leader(shard).contains(&target);
    forbid(world, has_left && votes, "a node has left although it votes")
}

/// The planner gives a move another target, and doesn't know that the move is done. The check
/// of placements judges what the shard's leader makes of that goal.
fn outdate_a_goal(world: &mut World) -> Result<(), String> {
    let Some((_, target)) = move_unreported(world)? else { return Ok(()) };
    try_to_leave(world, target)?;
    world.run_for(6 * SECOND)
}

/// A node that has joined loses its disk, and gets back the replicas that the map gives it.
fn wipe_a_joiner(world: &mut World) -> Result<(), String> {
    let at = world.cluster.machines.len() - 1;
    wipe(world, at)?;
    await_step(world, "the wiped node is a member again", Cluster::is_intact)
}

/// A new voter, unknown to the planner, is told to stop while another voter is down.
fn stop_a_target(world: &mut World) -> Result<(), String> {
    let Some((shard, target)) = move_unreported(world)? else { return Ok(()) };
    let (at, leader) = (world.cluster.hosts.machines[&target], await_leader(world, shard)?);
    let voters = world
        .cluster
        .voters_at_leader(shard)
        .into_iter()
        .map(|it| world.cluster.hosts.machines[&it]);
    let Some(third) = voters.into_iter().find(|it| ![at, leader].contains(it)) else {
        return Ok(());
    };
    world.run_for(50 * MILLI)?;
    world.cluster.process_ends(third, Loss::Nothing);
    world.run_for(20 * MILLI)?;
    world.cluster.begin_stop(at);
    world.run_for(20 * MILLI)?;
    let may_stop = world.cluster.may_stop(at);
    world.cluster.process_ends(at, Loss::Nothing);
    forbid(world, may_stop, "a new voter may stop although its shard needs it")
}

/// Lets the planner's node leave, and holds back the report of one move. Returns the shard and
/// the new voter; `None` if no shard lends itself to that.
fn move_unreported(world: &mut World) -> Result<Option<(ShardId, NodeId)>, String> {
    let planner = await_leader(world, META)?;
    let node = world.cluster.id_of(planner);
    let fits = |shard: &ShardId| {
        world.cluster.leader_of(*shard) != Some(planner)
            && world.cluster.voters_at_leader(*shard).contains(&node)
    };
    let Some(shard) = world.cluster.config.layout.shard_ids().find(fits) else { return Ok(None) };
    let leader = await_leader(world, shard)?;
    operate(world, &Request::Leave(vec![node]))?;
    let target = |it: &Cluster| it.newest_members()?.placement(shard)?.targets().next();
    await_step(world, "the shard has a goal", |it| target(it).is_some())?;
    let Some(target) = target(&world.cluster) else { return Ok(None) };
    world.cluster.set_cut([(leader, planner)]);
    poll(world, SECOND, |it| {
        it.voters_at_leader(shard).contains(&target).then_some((shard, target))
    })
}

fn replaces_a_node(members: &Membership) -> bool {
    members.shards.iter().any(|it| it.goal.as_ref().is_some_and(|goal| goal.reason == Reason::Down))
}
