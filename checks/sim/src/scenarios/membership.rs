//! Scenarios of the family `planning` in which membership changes meet paused and dead nodes, lost
//! disks and new addresses (P4, P21, P22).

use flotilla_shard::{META, MemberState, NodeId, Reason, Request, Setting, ShardId};

use super::steps::{forbid, join_one, operate, resize, submit, wipe};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::{Cluster, Loss};
use crate::faults::mounts;
use crate::layout::PLAIN_PORT;
use crate::wait::{await_balance, await_leader, await_step, poll};
use crate::world::World;

/// A pause that outlasts an election, and the wait of a blank disk.
const LONG_PAUSE: Micros = 2 * SECOND;
/// The time of a job while a log is replayed, and that of all the log's jobs: more than a run
/// grants a replica without jobs.
const JOB_TIME: Micros = 20 * MILLI;
const REPLAY_TIME: Micros = 12 * SECOND;

/// Three of five disks are unmounted while the leader is paused. The leader wakes with old
/// acknowledgements in its sockets, and must not let the blank disks in.
pub(super) fn unmount_under_a_paused_leader(world: &mut World) -> Result<(), String> {
    await_step(world, "one node leads all shards", |it| {
        it.leader_of(META).is_some() && it.leader_of(META) == it.leader_of(ShardId(1))
    })?;
    world.run_for(SECOND)?;
    let leader = await_leader(world, META)?;
    let others = world.cluster.all_but(leader);
    world.cluster.set_cut(others.iter().map(|at| (*at, leader)));
    world.run_for(2 * world.cluster.config.node.heartbeat_ms * MILLI)?;
    pause_for(world, leader, LONG_PAUSE);
    world.cluster.set_cut([]);
    world.run_for(10 * MILLI)?;
    for &at in &others[..3] {
        mounts::take_disk_away(&mut world.cluster, at);
        world.cluster.power_on(at);
    }
    world.run_for(2 * LONG_PAUSE)?;
    let is_replaced = others[..3].iter().any(|at| world.cluster.members_of(*at).is_some());
    mounts::mount(&mut world.cluster);
    forbid(world, is_replaced, "a blank disk replaces a disk that the majority needs")
}

/// A blank machine starts at the address of a node that is only down, and becomes that node.
/// The node's own machine returns at another address, and must become a member again.
pub(super) fn take_the_address_of_a_down_node(world: &mut World) -> Result<(), String> {
    let down = grow_by_one(world)?;
    let node = world.cluster.id_of(down);
    let blank = start_spare_in_place_of(world, down);
    await_step(world, "the blank machine is the node", |it| {
        it.id_of(blank) == node && it.is_whole(blank)
    })?;
    world.cluster.power_on(down);
    await_balance(world)
}

/// The same, but the node's own machine connects before any other node has met the new disk.
pub(super) fn return_before_the_replacement_connects(world: &mut World) -> Result<(), String> {
    let down = grow_by_one(world)?;
    let blank = start_spare_in_place_of(world, down);
    poll(world, 10 * SECOND, |it| it.machines[blank].process.is_none().then_some(()))?;
    world.cluster.set_cut(
        world.cluster.all_but(blank).into_iter().flat_map(|at| [(at, blank), (blank, at)]),
    );
    world.cluster.power_on(down);
    world.run_for(LONG_PAUSE)?;
    world.cluster.set_cut([]);
    await_balance(world)
}

/// The same at an IP address, where the blank machine joins as a new node. The node that was
/// down returns while its replicas are being replaced, and stays.
pub(super) fn return_while_displaced(world: &mut World) -> Result<(), String> {
    give_joiners_ip_addresses(world);
    let down = grow_by_one(world)?;
    let node = world.cluster.id_of(down);
    let blank = start_spare_in_place_of(world, down);
    world.cluster.machines[blank].disk_slowness = 60;
    await_step(world, "the node is being replaced", |it| {
        let Some(members) = it.newest_members() else { return false };
        let mut goals = members.shards.iter().filter(|it| it.sources().any(|it| it == node));
        goals.any(|it| it.goal.as_ref().is_some_and(|goal| goal.reason == Reason::Leave))
    })?;
    world.cluster.machines[blank].disk_stalled_until = world.now() + LONG_PAUSE;
    world.cluster.machines[blank].disk_slowness = 1;
    world.cluster.power_on(down);
    await_balance(world)?;
    forbid(world, world.cluster.id_of(down) != node, "a node that has returned in time leaves")
}

/// A node that has joined at an IP address loses its disk, and must be a member only once. Then the
/// same happens at an address to which the node has moved. Before the former member has left, the
/// machine moves again and all nodes restart.
pub(super) fn wipe_a_joiner_at_an_ip_address(world: &mut World) -> Result<(), String> {
    give_joiners_ip_addresses(world);
    await_balance(world)?;
    let at = world.cluster.machines.len() - 1;
    wipe(world, at)?;
    await_balance(world)?;
    world.cluster.hosts.addresses[at] = format!("10.0.2.{at}:{PLAIN_PORT}");
    world.cluster.process_ends(at, Loss::Nothing);
    await_balance(world)?;
    let former = world.cluster.id_of(at);
    wipe(world, at)?;
    await_step(world, "the machine is a new member", |it| {
        it.has_replica(at, META) && it.id_of(at) != former
    })?;
    world.cluster.hosts.rename(at);
    for at in 0..world.cluster.machines.len() {
        world.cluster.process_ends(at, Loss::Nothing);
    }
    await_balance(world)
}

/// The number of replicas is lowered while the planner still takes dead nodes for alive.
pub(super) fn shrink_right_after_deaths(
    world: &mut World,
    (from, to): (u8, u8),
) -> Result<(), String> {
    resize(world, from)?;
    let planner = await_leader(world, META)?;
    let mut victims = world.cluster.all_but(planner);
    victims.retain(|at| world.cluster.has_data(world.cluster.id_of(*at)));
    victims.truncate(usize::from(from / 2));
    let dead: Vec<NodeId> = victims.iter().map(|at| world.cluster.id_of(*at)).collect();
    if to > 1 {
        // No link breaks, and the victims' reports for the last goal are still fresh.
        let all = 0..world.cluster.machines.len();
        world.cluster.set_cut(victims.iter().flat_map(|at| all.clone().map(|other| (*at, other))));
    }
    for at in victims {
        world.cluster.process_ends(at, Loss::Nothing);
    }
    resize(world, to)?;
    let is_kept = dead.iter().any(|node| world.cluster.has_data(*node));
    forbid(world, is_kept, "a dead voter is kept, and a live one dropped")
}

/// Five replicas become one just after a node has lost its disk.
pub(super) fn shrink_right_after_a_wipe(world: &mut World) -> Result<(), String> {
    resize(world, 5)?;
    let planner = await_leader(world, META)?;
    wipe(world, world.cluster.all_but(planner)[0])?;
    resize(world, 1)?;
    await_step(world, "the wiped node is whole", Cluster::is_intact)
}

/// The only seed leaves, and then all members get new addresses. The seed is blank by then, or
/// still runs as a node that has left.
pub(super) fn move_after_the_seed_left(world: &mut World, is_blank: bool) -> Result<(), String> {
    operate(world, &Request::Leave(vec![NodeId(1)]))?;
    await_step(world, "the seed has left", |it| {
        let has_left = |at| Some(it.members_of(at)?.state_of(NodeId(1)) == MemberState::Left);
        (0..it.machines.len()).all(|at| has_left(at) == Some(true))
    })?;
    world.run_for(100 * MILLI)?;
    let moved = usize::from(!is_blank)..world.cluster.machines.len();
    for at in moved.clone() {
        world.cluster.process_ends(at, Loss::Nothing);
        world.cluster.hosts.rename(at);
    }
    moved.for_each(|at| world.cluster.power_on(at));
    await_step(world, "the members have found each other", |it| it.leader_of(META).is_some())
}

/// A paused leader wakes, assigns a replica id, and learns in the same turn that it is deposed.
pub(super) fn assign_an_id_when_deposed(world: &mut World) -> Result<(), String> {
    // A request that gets no reply would end the link that holds the node's request.
    world.clients.basic.stop_random_commands();
    world.run_for(SECOND)?;
    let (shard, planner) = (ShardId(1), await_leader(world, META)?);
    let leader = await_leader(world, shard)?;
    let is_target = |at: &usize| *at != planner && !world.cluster.has_replica(*at, shard);
    let target =
        (0..world.cluster.machines.len()).find(is_target).ok_or("all nodes have a replica")?;
    let others = world.cluster.all_but(target);
    // A new planner grants late, and would give no replica to a node that is silent by then.
    submit(world, &Request::Set(Setting::Replicas(5)))?;
    world.cluster.set_cut(others.iter().map(|at| (target, *at)));
    let node = world.cluster.id_of(target);
    await_step(world, "leader and target have the goal", |it| {
        [leader, target].iter().all(|at| it.members_of(*at).is_some_and(|it| it.wants(shard, node)))
    })?;
    // The other target is added first: a leader makes one change at a time.
    world.run_for(400 * MILLI)?;
    pause_for(world, leader, 4 * world.cluster.config.node.election_timeout_ms * MILLI);
    world.cluster.set_cut(others.iter().filter(|at| **at != leader).map(|at| (target, *at)));
    await_step(world, "the target has a replica", |it| {
        it.has_replica(target, shard) || it.now > it.machines[leader].paused_until + SECOND
    })
}

/// A node restarts, and replays a long log of which every entry is a job.
pub(super) fn replay_a_log_of_jobs(world: &mut World) -> Result<(), String> {
    await_step(world, "the log is long", |it| {
        it.checkers.last_committed(ShardId(1)) * JOB_TIME >= REPLAY_TIME
    })?;
    world.cluster.config.latency = JOB_TIME;
    let leader = await_leader(world, ShardId(1))?;
    world.cluster.process_ends(world.cluster.all_but(leader)[0], Loss::Nothing);
    Ok(())
}

/// Lets one machine join, and waits until its node has its share.
fn grow_by_one(world: &mut World) -> Result<usize, String> {
    await_leader(world, ShardId(1))?;
    let at = join_one(world)?;
    await_step(world, "the new node has its share", |it| {
        it.has_data(it.id_of(at)) && it.newest_members().is_some_and(|it| !it.is_changing())
    })?;
    Ok(at)
}

/// Switches a machine off, and starts a blank one with its address.
fn start_spare_in_place_of(world: &mut World, down: usize) -> usize {
    let blank = world.cluster.hosts.spare.pop_first().expect("the family has two joiners");
    world.cluster.process_ends(down, Loss::Nothing);
    world.cluster.hosts.addresses.swap(down, blank);
    world.cluster.power_on(blank);
    blank
}

fn give_joiners_ip_addresses(world: &mut World) {
    for at in world.cluster.hosts.spare.clone() {
        world.cluster.hosts.addresses[at] = format!("10.0.1.{at}:{PLAIN_PORT}");
    }
}

fn pause_for(world: &mut World, at: usize, span: Micros) {
    world.cluster.machines[at].paused_until = world.now() + span;
    world.cluster.note_unhealthy();
}
