//! The family `sickness`: one node is half dead for ten seconds, or all are slow alike (P33).
//!
//! The others must name the node and the cause, take its leaderships, and leave them where they
//! are. A node that is cut off must send its clients away. Before the fault, no node may raise an
//! alarm.

use flotilla_node::Cause;
use flotilla_raft::Term;

use super::conversation::Conversation;
use crate::check::verdict::{self, Sickness};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::{Cluster, Loss};
use crate::wait::await_step;
use crate::world::World;

/// The nodes name a cause within this time.
const NAMED_WITHIN: Micros = 10 * SECOND;
/// A verdict and the leaders must then stay for this long.
const STEADY_FOR: Micros = 3 * SECOND;
/// The period of a CPU quota, and the interval between checks.
const STEP: Micros = 100 * MILLI;
/// A lossy link stalls for at most two retransmissions. A third would silence the link for more
/// than a second, and the nodes would rightly take it for dead instead of slow.
const STALL_MAX: Micros = 600 * MILLI;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ailment {
    Dead,
    Hung,
    CutOff,
    HungDisk,
    SlowDisk,
    /// The links take this much longer each way.
    Delay(Micros),
    Loss,
    /// The process is stopped for this long in each step.
    Starved(Micros),
}

pub(super) fn run_sickness(world: &mut World) -> Result<(), String> {
    let mut random = world.cluster.random.fork();
    let (delay, stop) = (random.between(5, 60) * MILLI, random.between(70, 90) * MILLI);
    let (ailment, cause) = *random.pick(&[
        (Ailment::Dead, Cause::Down),
        (Ailment::Hung, Cause::Hung),
        (Ailment::CutOff, Cause::CutOff),
        (Ailment::HungDisk, Cause::SlowDisk),
        (Ailment::SlowDisk, Cause::SlowDisk),
        (Ailment::Delay(delay), Cause::SlowLink),
        (Ailment::Loss, Cause::SlowLink),
        (Ailment::Starved(stop), Cause::StarvedOfCpu),
    ]);
    let is_well = |it: &mut Cluster| it.is_intact() && verdict::all_well(it.view()).is_ok();
    await_step(world, "all is well", is_well)?;
    for _ in 0..STEADY_FOR / STEP {
        world.run_for(STEP)?;
        // A shard has no leader for a moment of a transfer. A finding would last longer.
        if verdict::all_well(world.view()).is_err() {
            world.run_for(10 * MILLI)?;
        }
        verdict::all_well(world.view())?;
    }
    let leader = world.cluster.leader(&mut random).filter(|_| random.chance(70));
    let at = leader.unwrap_or_else(|| random.position(world.cluster.machines.len()));
    let counts = !cause.is_silence() && ailment != Ailment::HungDisk;
    world.cluster.trace_line(|| format!("node {} gets {ailment:?}", at + 1));
    if matches!(ailment, Ailment::Delay(_)) && random.chance(40) {
        return slow_all_links(world, delay);
    }
    sicken_one(world, ailment, Sickness { at, node: world.cluster.id_of(at), cause, counts })
}

fn sicken_one(world: &mut World, ailment: Ailment, sick: Sickness) -> Result<(), String> {
    let idle_client = Conversation::open(world, sick.at)?;
    idle_client.send(world, &[&["PING"]]);
    idle_client.replies(world)?;
    begin(&mut world.cluster, ailment, sick.at);
    let step = |world: &mut World| {
        if let Ailment::Starved(stop) = ailment {
            world.cluster.machines[sick.at].paused_until = world.now() + stop;
        }
        world.run_for(STEP)
    };
    (0..NAMED_WITHIN / STEP).try_for_each(|_| step(world))?;
    let before = leaders(&world.cluster);
    if before.iter().any(|leader| leader.is_none_or(|(at, _)| at == sick.at)) {
        return Err(format!("with {sick:?}, the leaders are {before:?}"));
    }
    let is_ready = world.cluster.status_of(sick.at).is_some_and(|it| it.unready.is_empty());
    let must_be_unready = matches!(ailment, Ailment::CutOff | Ailment::HungDisk);
    if (must_be_unready && is_ready) || (ailment == Ailment::CutOff && idle_client.is_open(world)) {
        return Err(format!("with {sick:?}, the node is ready or keeps its clients"));
    }
    for _ in 0..STEADY_FOR / STEP {
        verdict::names(world.view(), sick)?;
        step(world)?;
    }
    // A lost heartbeat may cause an election.
    if ailment == Ailment::Loss { Ok(()) } else { keeps_leaders(world, &before) }
}

fn slow_all_links(world: &mut World, delay: Micros) -> Result<(), String> {
    let before = leaders(&world.cluster);
    for at in 0..world.cluster.machines.len() {
        begin(&mut world.cluster, Ailment::Delay(delay), at);
    }
    world.run_for(NAMED_WITHIN)?;
    keeps_leaders(world, &before)
}

fn begin(cluster: &mut Cluster, ailment: Ailment, at: usize) {
    let others = cluster.all_but(at);
    let links = others.iter().flat_map(|&other| [(at, other), (other, at)]);
    let until = cluster.now + NAMED_WITHIN + STEADY_FOR;
    match ailment {
        Ailment::Dead => {
            cluster.process_ends(at, Loss::Nothing);
        }
        Ailment::Hung => cluster.machines[at].paused_until = until,
        Ailment::CutOff => cluster.set_cut(links),
        Ailment::HungDisk => cluster.machines[at].disk_stalled_until = until,
        Ailment::SlowDisk => {
            cluster.machines[at].disk_slowness = 100 * MILLI / cluster.config.disk_latency;
            cluster.machines[at].is_only_log_slow = true;
        }
        Ailment::Delay(delay) => cluster.network.delayed.extend(links.map(|link| (link, delay))),
        Ailment::Loss => {
            cluster.network.lossy.extend(links.map(|link| (link, 2)));
            cluster.network.stall_max = Some(STALL_MAX);
        }
        Ailment::Starved(_) => {}
    }
}

/// The leader and the term of each shard.
fn leaders(cluster: &Cluster) -> Vec<Option<(usize, Term)>> {
    let leader = |shard| {
        let at = cluster.leader_of(shard)?;
        Some((at, cluster.replica(at, shard)?.term))
    };
    cluster.checkers.voters.keys().copied().map(leader).collect()
}

fn keeps_leaders(world: &World, before: &[Option<(usize, Term)>]) -> Result<(), String> {
    let after = leaders(&world.cluster);
    if after == before { Ok(()) } else { Err(format!("leaders {before:?} become {after:?}")) }
}
