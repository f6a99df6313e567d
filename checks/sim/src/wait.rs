//! Lets simulated time pass until a condition holds, and fails the run after a deadline.

use flotilla_shard::{MemberState, NodeId, Request, ShardId};

use crate::check::{balance, bounds, convergence, locks};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::{Cluster, Loss};
use crate::world::World;

/// The planner has this long to come to rest.
const AT_REST_WITHIN: Micros = 90_000_000;
pub(crate) const STEP_POLL: Micros = 10 * MILLI;
/// Each step of a scenario ends within this time.
const STEP_WITHIN: Micros = 90 * SECOND;
/// A wait checks its condition this often.
const POLL_INTERVAL: Micros = 50_000;

/// Waits until a step of a scenario is done.
pub(crate) fn await_step(
    world: &mut World,
    step: &str,
    mut is_done: impl FnMut(&mut Cluster) -> bool,
) -> Result<(), String> {
    let until = world.now() + STEP_WITHIN;
    while !is_done(&mut world.cluster) {
        if world.now() >= until {
            return Err(format!("timed out waiting until {step}"));
        }
        world.run_for(STEP_POLL)?;
    }
    Ok(())
}

/// Polls every millisecond until `find` returns a value, for `span` at most.
pub(crate) fn poll<T>(
    world: &mut World,
    span: Micros,
    find: impl Fn(&Cluster) -> Option<T>,
) -> Result<Option<T>, String> {
    let until = world.now() + span;
    while world.now() < until && find(&world.cluster).is_none() {
        world.run_for(MILLI)?;
    }
    Ok(find(&world.cluster))
}

pub(crate) fn await_leader(world: &mut World, shard: ShardId) -> Result<usize, String> {
    await_step(world, "a shard has a leader", |it| it.leader_of(shard).is_some())?;
    Ok(world.cluster.leader_of(shard).expect("the step is done"))
}

/// Waits until the basic clients from index `first` on have all their replies.
pub(crate) fn await_answers(world: &mut World, first: usize, until: Micros) -> Result<(), String> {
    while let Some(at) = world.clients.basic.first_unanswered(first) {
        if world.now() >= until {
            return Err(world.clients.basic.describe_unanswered(at));
        }
        world.run_for(POLL_INTERVAL)?;
    }
    Ok(())
}

/// Waits until no replica holds a lock. The present backlog extends the deadline: a replica that
/// lags still takes and releases the locks of finished transactions.
pub(crate) fn await_unlocked(world: &mut World, until: Micros) -> Result<(), String> {
    let until = until + bounds::time_for_backlog(world.view());
    while let Some(locked) = locks::locked(world.view()) {
        if world.now() >= until {
            return Err(format!("a lock outlives its transaction: {locked}"));
        }
        world.run_for(POLL_INTERVAL)?;
    }
    Ok(())
}

/// Waits until all replicas of each shard have the same state. The present backlog extends the
/// deadline.
pub(crate) fn await_agreement(world: &mut World, until: Micros) -> Result<(), String> {
    let until = until + bounds::time_for_backlog(world.view());
    loop {
        let Some(differs) = convergence::disagreement(world.view()) else { return Ok(()) };
        if world.now() >= until {
            return Err(format!("the replicas do not converge: {differs}"));
        }
        world.run_for(POLL_INTERVAL)?;
    }
}

/// Waits until every machine is a member and the planner has nothing left to do. Starts the
/// machines that never joined or have left.
pub(crate) fn await_balance(world: &mut World) -> Result<(), String> {
    let until = world.now() + AT_REST_WITHIN;
    world.cluster.hosts.spare.clear();
    let mut calm_since = world.now();
    loop {
        let cluster = &world.cluster;
        if let Some(at) = member_that_needs_new_seeds(cluster)
            .or_else(|| stranded_member(cluster))
            .or_else(|| member_of_another_epoch(cluster))
        {
            world.cluster.process_ends(at, Loss::Nothing);
        }
        let mut pending_work = balance::pending_work(world.view());
        for at in 0..world.cluster.machines.len() {
            let members = world.cluster.members_of(at);
            let me = world.cluster.status_of(at).map(|status| NodeId(status.me));
            match members.zip(me).map(|(members, me)| members.state_of(me)) {
                Some(MemberState::Left) => drop(world.cluster.power_off(at)),
                Some(MemberState::Leaving) if world.now() + AT_REST_WITHIN / 2 > until => {
                    // The operator cancels a removal that cannot complete.
                    world.cluster.request(&Request::Stay(me.into_iter().collect()));
                }
                _ => {}
            }
            if world.cluster.machines[at].process.is_none() {
                pending_work = Some(format!("machine {} is off", at + 1));
                world.cluster.power_on(at);
            }
        }
        match pending_work {
            Some(why) if world.now() >= until => return Err(format!("no balance: {why}")),
            Some(_) => calm_since = world.now(),
            None if world.now() >= calm_since + 2_000_000 => return Ok(()),
            None => {}
        }
        world.run_for(200_000)?;
    }
}

/// A member that the operator must restart with the seeds' present addresses: all seeds have left
/// and are blank, and no member knows where they are, so no machine can join (P21).
fn member_that_needs_new_seeds(cluster: &Cluster) -> Option<usize> {
    let seeds = &cluster.hosts.addresses[..cluster.config.layout.nodes.len()];
    let is_member = |at: &usize| cluster.members_of(*at).is_some();
    let is_blank = |at| cluster.hosts.have_left.contains(&at) && !is_member(&at);
    let knows_a_seed = |at| cluster.hosts.seeds[&at].iter().any(|seed| seeds.contains(seed));
    let mut members = (0..cluster.machines.len()).filter(is_member);
    let all_run = cluster.machines.iter().all(|machine| machine.process.is_some());
    let is_stuck = all_run && (0..seeds.len()).all(is_blank) && !members.clone().any(knows_a_seed);
    members.next().filter(|_| is_stuck)
}

/// A member that the operator must restart because its seeds have moved while the member ran. Such
/// seeds can't be told from those of a clone, and have begun another epoch (P21).
fn member_of_another_epoch(cluster: &Cluster) -> Option<usize> {
    let seeds = &cluster.hosts.addresses[..cluster.config.layout.nodes.len()];
    let members = (0..cluster.machines.len()).filter(|at| cluster.members_of(*at).is_some());
    let epoch = |at: usize| cluster.node_at(at).map(flotilla_node::Node::seeds_epoch);
    let mut outdated = members.clone().filter(|at| cluster.hosts.seeds[at] != seeds);
    outdated.find(|at| members.clone().any(|other| epoch(other) != epoch(*at)))
}

/// A member that the operator must restart for another reason: the member has moved, and its seeds
/// have moved on before the member reached them. No chain of known addresses, in either direction,
/// then joins the member to the first seed (P21).
fn stranded_member(cluster: &Cluster) -> Option<usize> {
    let known_addresses = |at: usize| {
        let nodes = cluster.status_of(at)?.nodes.into_iter();
        let seeds = cluster.hosts.seeds.get(&at)?.iter().cloned();
        Some(nodes.map(|node| format!("{}:{}", node.ip, node.port)).chain(seeds).collect())
    };
    let machines = 0..cluster.machines.len();
    let known: Vec<Vec<String>> = machines.clone().map(known_addresses).collect::<Option<_>>()?;
    let knows = |one: usize, other: usize| known[one].contains(&cluster.hosts.addresses[other]);
    let (mut reached, mut unreached) = (vec![0], machines.skip(1).collect::<Vec<_>>());
    while let Some(one) = reached.pop() {
        reached.extend(unreached.extract_if(.., |other| knows(one, *other) || knows(*other, one)));
    }
    unreached.into_iter().find(|at| cluster.members_of(*at).is_some())
}
