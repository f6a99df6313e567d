//! The phases of a run.
//!
//! 1. Clients work during the run's scenario, if there is one, and then during random faults.
//! 2. In some runs only a quorum is repaired, and the rest stays dead or cut off in one or both
//!    directions; or one link of three nodes stays cut. Within a bound, every shard must accept a
//!    write through every node that reaches a quorum.
//! 3. Everything is repaired. Within a bound all replicas catch up under load, every request is
//!    answered, and every shard accepts a write through every node without an error.
//! 4. Every key is read once more. All replicas of a shard must converge, and no log may exceed its
//!    bound.
//! 5. The histories are checked.

pub(crate) mod audits;
mod workers;

use std::collections::BTreeMap;

use flotilla_shard::ShardId;

use crate::check::{bounds, budget, histories, liveness, verdict};
use crate::clients::{eviction, moves};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::Cluster;
use crate::config::Ending;
use crate::counters::Counters;
use crate::faults::upgrades;
use crate::features::Feature;
use crate::marks::Mark;
use crate::scenarios::{drop_readers, run_scenario};
use crate::wait::{await_agreement, await_answers, await_balance, await_unlocked};
use crate::world::World;
use audits::{ask_every_shard, check_times, list_and_remove_keys, read_every_key};

/// Without faults, every replica applies an entry within this time after its commit.
const KEPT_UP_WITHIN: Micros = SECOND;
/// This long after the repair, elections and founding are over and no request may fail.
const GRACE: Micros = 4 * SECOND;
/// In election timeouts. A leader aborts a membership change when the new replica has been silent
/// for ten.
const SILENT_FOR: Micros = 12;
/// In election timeouts. A leader restarts a snapshot transfer that has been unanswered for ten.
const UNANSWERED_FOR: Micros = 12;
/// Peers repair all damage within this time after the replicas have converged.
const REPAIRED_WITHIN: Micros = 10 * SECOND;
/// Every request is answered within this time after the repair.
const ANSWERED_WITHIN: Micros = 10 * SECOND;
/// At the lowest simulated rate, this is the time for a snapshot of 900 kB.
const SNAPSHOT_WITHIN: Micros = 60 * SECOND;
/// All locks are released within this time after the last transaction, plus the backlog's time.
const UNLOCKED_WITHIN: Micros = 2 * SECOND;
/// All replicas agree within this time after the last request, plus the backlog's time.
const CONVERGED_WITHIN: Micros = 5 * SECOND;
/// In a short run, all nodes run and have their links this long after the repair.
const SETTLED_WITHIN: Micros = 300 * MILLI;
/// Moves of keys end within this many times [`ANSWERED_WITHIN`], also on slow links.
const MOVE_WAITS_MAX: u32 = 6;
/// An upper bound of the clients' times to live.
const LIVES_MAX: Micros = 2 * SECOND;

/// A run with at least this many operations per second counts as busy.
const BUSY: u64 = 50;
/// The interval between polls for the last replies of the sessions.
const SESSION_POLL: Micros = 60 * MILLI;

/// Runs all phases except the check of the histories.
pub(crate) fn run_all(world: &mut World) -> Result<(), String> {
    let latency = world.cluster.config.latency;
    run_scenario(world)?;
    world.run_for(world.cluster.config.faults_until)?;
    if world.cluster.config.joiners > 0 {
        // A machine with an old program can't join a cluster that was upgraded.
        upgrades::upgrade_all_programs(&mut world.cluster);
        await_balance(world)?;
    }
    if let Ending::Quorum(word) = world.cluster.config.ending {
        check_quorum(world, word)?;
    }
    let repair = world.now();
    repair_all(world)?;
    let ended = world.now();
    let mut before = liveness::reached(world.view());
    let out = world.cluster.lost_machines();
    let written = ask_every_shard(world, &out)?;
    before.retain(|shard, _| written.contains(shard));
    await_answers(world, 0, world.now() + ANSWERED_WITHIN - GRACE)?;
    check_times(world, &out)?;
    await_quiet(world, repair, ended)?;
    audit(world)?;
    liveness::check_progress(world.view(), &before)?;
    bounds::check_logs(world.view())?;
    // A scenario may have slowed all links, which is a true alarm.
    world.cluster.config.latency = latency;
    await_no_alarm(world)?;
    count_harmless_damage(world);
    Ok(())
}

/// Runs the phases of a short run: each wait ends as soon as its condition holds.
pub(crate) fn run_short(world: &mut World) -> Result<(), String> {
    world.run_for(world.cluster.config.faults_until)?;
    world.clients.stop_random_commands();
    world.faults.repair_all(&mut world.cluster);
    if world.cluster.machines.iter().any(|machine| machine.ever_damaged) {
        await_repair(world, world.now() + REPAIRED_WITHIN)?;
    }
    await_moves(world)?;
    if !world.cluster.config.plan.is_empty() && world.cluster.lost_machines().is_empty() {
        run_calm_end(world)?;
    }
    close_sessions(world)?;
    await_clients(world, |it| liveness::are_ready(it.view(), &it.cluster.lost_machines()).err())?;
    await_unlocked(world, world.now() + ANSWERED_WITHIN)?;
    await_clients(world, |it| eviction::check_budget(&it.cluster).err())?;
    await_clients(world, |it| it.clients.cachers.describe_stale())?;
    await_clients(world, |it| it.clients.audit_operators())?;
    await_clients(world, |it| it.clients.audit_readers(&mut it.cluster))?;
    await_agreement(world, world.now() + CONVERGED_WITHIN)
}

/// Runs the phases of a short run with the clients of a long run, whose fixed waits would take ten
/// times as long as these faults.
pub(crate) fn run_with_basic_clients(world: &mut World) -> Result<(), String> {
    world.run_for(world.cluster.config.faults_until)?;
    world.clients.stop_random_commands();
    world.clients.workers.stop_producing();
    world.faults.repair_all(&mut world.cluster);
    // A node that hangs may still have requests, whose effects the audits must see.
    world.run_until(world.cluster.stalls_end_at())?;
    // A damaged node may restart once more, and auditors bear no lost connection.
    world.run_for(SETTLED_WITHIN)?;
    if world.cluster.config.joiners > 0 {
        await_balance(world)?;
    }
    await_repair(world, world.now() + REPAIRED_WITHIN)?;
    await_members(world)?;
    await_clients(world, |it| liveness::are_ready(it.view(), &it.cluster.lost_machines()).err())?;
    await_latest_level(world)?;
    await_moves(world)?;
    await_answers(world, 0, world.now() + ANSWERED_WITHIN)?;
    close_sessions(world)?;
    workers::finish_jobs(world)?;
    await_unlocked(world, world.now() + ANSWERED_WITHIN)?;
    read_every_key(world);
    await_answers(world, 0, world.now() + ANSWERED_WITHIN)?;
    await_clients(world, |it| eviction::check_budget(&it.cluster).err())?;
    await_clients(world, |it| it.clients.cachers.describe_stale())?;
    await_clients(world, |it| it.clients.audit_operators())?;
    await_clients(world, |it| it.clients.audit_readers(&mut it.cluster))?;
    await_agreement(world, world.now() + CONVERGED_WITHIN)
}

/// Runs the scenarios of a staged run, after which the replicas must agree.
pub(crate) fn run_staged(world: &mut World) -> Result<(), String> {
    run_scenario(world)?;
    world.faults.repair_all(&mut world.cluster);
    await_unlocked(world, world.now() + UNLOCKED_WITHIN)?;
    await_agreement(world, world.now() + CONVERGED_WITHIN)
}

/// Lets the sessions work on the repaired cluster, where no message or wakeup may get lost.
fn run_calm_end(world: &mut World) -> Result<(), String> {
    let features = world.cluster.config.features;
    if features.has(Feature::Channels) || features.has(Feature::Blocking) {
        // The repair does not shorten a pause or a stalled write that has begun. Such a node still
        // looks ready and has its connections, but answers no hello and wakes no client.
        world.run_until(world.cluster.stalls_end_at())?;
        await_clients(world, |it| it.cluster.describe_missing_link())?;
        await_clients(world, |it| liveness::are_ready(it.view(), &[]).err())?;
        world.run_for(4 * SESSION_POLL)?;
        world.cluster.calm_from = world.now();
        world.clients.sessions.resume(&mut world.cluster);
        world.run_for(3 * world.cluster.config.workload.session_rest)?;
        world.clients.stop_random_commands();
    }
    Ok(())
}

/// Repairs only a quorum of every shard, if there is a choice, and checks that it makes progress.
fn check_quorum(world: &mut World, word: u64) -> Result<(), String> {
    let mut out = world.faults.repair_quorum(&mut world.cluster, word);
    if out.is_empty() {
        return Ok(());
    }
    out.extend(world.cluster.lost_machines());
    let (repair, reached) = (world.now(), liveness::reached(world.view()));
    world.run_until(repair + GRACE)?;
    wait_for_stragglers(world, &reached, &out)?;
    await_all(world, |it| liveness::are_ready(it.view(), &out))?;
    let first = world.clients.basic.len();
    ask_every_shard(world, &out)?;
    await_answers(world, first, world.now() + ANSWERED_WITHIN - GRACE)?;
    await_all(world, |it| verdict::notices(it.view(), &out))?;
    world.cluster.counters.marks.reach(Mark::QuorumAlone);
    Ok(())
}

/// Repairs everything, waits until all replicas have caught up under load, and ends the load.
fn repair_all(world: &mut World) -> Result<(), String> {
    let repair = world.now();
    world.faults.repair_all(&mut world.cluster);
    if world.cluster.config.quiet_ending {
        // New requests must not hide a replica that is stuck without them.
        world.clients.stop_random_commands();
    }
    // Clients keep working: after elections and founding no request may fail.
    world.run_until(repair + GRACE - KEPT_UP_WITHIN)?;
    let reached = liveness::reached(world.view());
    world.run_until(repair + GRACE)?;
    await_members(world)?;
    await_followers(world, &reached)?;
    await_latest_level(world)?;
    world.clients.stop_random_commands();
    await_moves(world)?;
    // A leadership transfer may be under way.
    await_all(world, |it| liveness::are_ready(it.view(), &it.lost_machines()))
}

/// Waits until no request from before the `repair` is open, and all keys that were written before
/// the load `ended` have expired.
fn await_quiet(world: &mut World, repair: Micros, ended: Micros) -> Result<(), String> {
    let config = &world.cluster.config;
    // A node times out the requests of a departed client by a clock that may be slow.
    let hold = config.node.request_timeout_ms * (1_000 + config.drift_ppm * 2 / 1_000);
    let mut quiet = (repair + hold).max(ended) + SECOND;
    if config.workload.expiring_percent > 0 {
        quiet = quiet.max(ended + LIVES_MAX + 2 * config.wall_error_ms() * 1_000);
    }
    if quiet > world.now() {
        world.run_until(quiet)?;
    }
    Ok(())
}

/// Runs the final audits of all clients, and waits until the replicas have converged.
fn audit(world: &mut World) -> Result<(), String> {
    close_sessions(world)?;
    workers::finish_work(world)?;
    await_unlocked(world, world.now() + UNLOCKED_WITHIN)?;
    await_all(world, eviction::check_budget)?;
    await_one_master(world)?;
    await_clients(world, |it| it.clients.audit_operators())?;
    await_clients(world, |it| it.clients.audit_readers(&mut it.cluster))?;
    read_every_key(world);
    await_answers(world, 0, world.now() + ANSWERED_WITHIN)?;
    list_and_remove_keys(world, world.now() + ANSWERED_WITHIN)?;
    await_agreement(world, world.now() + CONVERGED_WITHIN)?;
    await_repair(world, world.now() + REPAIRED_WITHIN)?;
    await_buffers(world)
}

/// Waits until every node has measured its buffers, and has released what it no longer needs. A
/// node that still writes or sends a snapshot gets more time; the other nodes don't.
fn await_buffers(world: &mut World) -> Result<(), String> {
    let (machines, began) = (0..world.cluster.machines.len(), world.now());
    let may_keep_feeds = world.cluster.config.features.has(Feature::Replication)
        && !world.cluster.is_calm_at(world.now());
    if !may_keep_feeds {
        drop_readers(world)?;
    }
    loop {
        machines.clone().for_each(|at| world.cluster.report_memory(at));
        world.run_for(SESSION_POLL)?;
        let (mut at_rest, mut busy) = (0, 0);
        for (at, machine) in world.cluster.machines.iter().enumerate() {
            let Some(process) = &machine.process else { continue };
            let connections = process.connections.len() as u64;
            let rests_since = machine.last_chunk_at.clamp(began, began + SNAPSHOT_WITHIN);
            match budget::check_at_rest(&process.node, connections, may_keep_feeds) {
                Ok(()) => at_rest += 1,
                Err(_) if world.now() < rests_since + ANSWERED_WITHIN => busy += 1,
                Err(wrong) => return Err(format!("node {}: {wrong}", at + 1)),
            }
        }
        if busy == 0 {
            world.cluster.counters.buffers_checked += at_rest;
            return Ok(());
        }
    }
}

/// Waits until all new replicas are members. A leader may first wait for an earlier successor whose
/// node has crashed. Each restart extends the wait, since a restarted node may have missed an
/// assigned id.
fn await_members(world: &mut World) -> Result<(), String> {
    let silence = SILENT_FOR * world.cluster.config.node.election_timeout_ms * 1_000;
    let (mut boots, mut until) = (world.counters().boots, world.now() + silence);
    while world.now() < until && !world.cluster.all_settled() {
        world.run_for(SECOND / 10)?;
        if boots != world.counters().boots {
            (boots, until) = (world.counters().boots, world.now() + silence);
        }
    }
    Ok(())
}

/// Gives lagging replicas time to catch up. If a quorum needs a replica that is receiving a
/// snapshot, nothing commits until the transfer ends, and transfers are slow.
fn wait_for_stragglers(
    world: &mut World,
    reached: &BTreeMap<ShardId, u64>,
    out: &[usize],
) -> Result<(), String> {
    let until = world.now() + lag_max(world);
    while world.now() < until && bounds::check_caught_up(world.view(), reached, out).is_err() {
        world.run_for(SECOND / 10)?;
    }
    Ok(())
}

/// Waits until no key moves any more. Each move extends the wait.
fn await_moves(world: &mut World) -> Result<(), String> {
    let mut waits = 0;
    loop {
        let epoch = world.cluster.checkers.slots.newest_epoch();
        let settled = await_clients(world, |it| moves::check_settled(&it.cluster).err());
        waits += 1;
        if settled.is_ok()
            || waits == MOVE_WAITS_MAX
            || world.cluster.checkers.slots.newest_epoch() == epoch
        {
            return settled;
        }
    }
}

/// Finishes the upgrade as an operator would, if all nodes are up.
fn await_latest_level(world: &mut World) -> Result<(), String> {
    if world.cluster.is_upgraded() || !world.cluster.lost_machines().is_empty() {
        return Ok(());
    }
    world.cluster.raise_level(0, lag_max(world) / (SECOND / 10));
    await_all(world, |it| {
        let told = "all nodes are up, but the feature level does not rise".to_string();
        if it.is_upgraded() { Ok(()) } else { Err(told) }
    })
}

/// Waits until every replica has applied the entries in `reached` and serves them.
fn await_followers(world: &mut World, reached: &BTreeMap<ShardId, u64>) -> Result<(), String> {
    let out = world.cluster.lost_machines();
    await_all(world, |it| {
        bounds::check_caught_up(it.view(), reached, &[])
            .and_then(|()| liveness::are_ready(it.view(), &out))
    })
}

/// Waits until `check` passes, for [`lag_max`] at most.
fn await_all(
    world: &mut World,
    check: impl Fn(&Cluster) -> Result<(), String>,
) -> Result<(), String> {
    let until = world.now() + lag_max(world);
    while let Err(late) = check(&world.cluster) {
        if world.now() >= until {
            return Err(late);
        }
        world.run_for(SECOND / 10)?;
    }
    Ok(())
}

/// The longest time that a replica may lag without a fault. After a lost message of a snapshot
/// transfer, the replica waits for its leader's timeout.
fn lag_max(world: &World) -> Micros {
    let timeout = world.cluster.config.node.election_timeout_ms * 1_000;
    UNANSWERED_FOR * timeout + KEPT_UP_WITHIN + bounds::time_for_backlog(world.view())
}

/// Waits until all nodes say that all is well, unless a machine is lost for good.
fn await_no_alarm(world: &mut World) -> Result<(), String> {
    if !world.cluster.lost_machines().is_empty() {
        return Ok(());
    }
    await_clients(world, |it| verdict::all_well(it.view()).err())
}

/// Waits until all damage is repaired, on disk too.
fn await_repair(world: &mut World, until: Micros) -> Result<(), String> {
    // A node that has refused its disk stays down; every other node must take part again.
    let lacks = |it: &Cluster, at: &usize| {
        let machine = &it.machines[*at];
        machine.refused.is_none() && (!machine.serves() || it.lacks_payloads(*at))
    };
    while let Some(at) = (0..world.cluster.machines.len()).find(|at| lacks(&world.cluster, at)) {
        if world.now() >= until {
            return Err(format!("node {} is not repaired in time", at + 1));
        }
        world.run_for(SECOND / 10)?;
    }
    Ok(())
}

/// Counts the damaged disks that were neither refused nor found to be repaired.
fn count_harmless_damage(world: &mut World) {
    for machine in &world.cluster.machines {
        if machine.damaged && machine.refused.is_none() {
            world.cluster.counters.marks.reach(Mark::HarmlessDamage);
        }
    }
}

/// Waits for the replies of all sessions, and then reads every key of every generation.
fn close_sessions(world: &mut World) -> Result<(), String> {
    world.clients.sessions.leave_lost_machines(&mut world.cluster);
    await_sessions(world)?;
    world.clients.sessions.begin_audit(&mut world.cluster);
    await_sessions(world)
}

fn await_sessions(world: &mut World) -> Result<(), String> {
    await_clients(world, |it| it.clients.sessions.describe_unanswered())
}

/// Waits until there is no failure to describe.
fn await_clients(
    world: &mut World,
    describe: fn(&mut World) -> Option<String>,
) -> Result<(), String> {
    let until = world.now() + ANSWERED_WITHIN;
    while let Some(late) = describe(world) {
        if world.now() >= until {
            return Err(late);
        }
        world.run_for(SESSION_POLL)?;
    }
    Ok(())
}

/// Waits until all sentinels name the same master.
fn await_one_master(world: &mut World) -> Result<(), String> {
    await_clients(world, |it| it.clients.listeners.check_agreement(&it.cluster).err())
}

/// Checks the histories of all clients. Returns the final counters.
pub(crate) fn check_histories(world: &World) -> Result<Counters, String> {
    let mut counters = world.counters();
    let deadlines = &world.cluster.checkers.deadlines;
    histories::check_all(world.view(), world.history(), deadlines, &mut counters)?;
    let evictable = world.clients.operator.evictable(&world.cluster);
    world.clients.sessions.judge_sessions(&world.cluster, evictable, &mut counters)?;
    if counters.completed * SECOND >= BUSY * counters.micros {
        counters.busy_micros = counters.micros;
    }
    Ok(counters)
}
