//! The end of a run for its workers: no new jobs come, and all jobs and messages are counted.

use flotilla_raft::Term;
use flotilla_shard::slot_of;

use crate::clients::workers::Workers;
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::Cluster;
use crate::world::World;

/// The deadline of each wait.
const WITHIN: Micros = 10 * SECOND;
/// Every node knows of a change after this time.
const KNOWN_WITHIN: Micros = SECOND;
/// Without faults, a blocked worker gets a waiting job within this time.
const TAKEN_WITHIN: Micros = 350 * MILLI;
/// A wait checks its condition this often.
const POLL_INTERVAL: Micros = 20 * MILLI;
/// The number of clients that block one after the other, and the time between them.
const IN_LINE: usize = 4;
const BLOCK_GAP: Micros = 100 * MILLI;
/// These clients block at most so many times.
const LINE_ROUNDS_MAX: usize = 3;

/// Lets the workers of a run finish, and checks their jobs and messages.
pub(super) fn finish_work(world: &mut World) -> Result<(), String> {
    if world.clients.workers.is_empty() {
        return Ok(());
    }
    world.clients.workers.stop_producing();
    await_workers(world, Workers::describe_unfinished)?;
    world.run_for(KNOWN_WITHIN)?;
    publish_last(world)?;
    release_waiters(world)?;
    serve_in_order(world)?;
    count_jobs(world)
}

/// Like [`finish_work`], but only counts the jobs.
pub(super) fn finish_jobs(world: &mut World) -> Result<(), String> {
    if world.clients.workers.is_empty() {
        return Ok(());
    }
    await_workers(world, Workers::describe_unfinished)?;
    // A worker that seems blocked may be about to get a job.
    loop {
        await_empty_queues(world)?;
        let taken = world.cluster.counters.jobs_taken;
        world.run_for(TAKEN_WITHIN)?;
        if world.cluster.counters.jobs_taken == taken {
            return count_jobs(world);
        }
    }
}

/// Waits until `describe_late` finds no worker.
fn await_workers(
    world: &mut World,
    describe_late: fn(&Workers) -> Option<String>,
) -> Result<(), String> {
    let until = world.now() + WITHIN;
    while let Some(late) = describe_late(&world.clients.workers) {
        if world.now() >= until {
            return Err(late);
        }
        world.run_for(POLL_INTERVAL)?;
    }
    Ok(())
}

fn await_auditors(world: &mut World) -> Result<(), String> {
    await_workers(world, Workers::describe_unanswered)
}

/// All subscribers get a message that is published now.
fn publish_last(world: &mut World) -> Result<(), String> {
    let last = world.clients.workers.publish_last(&mut world.cluster);
    await_auditors(world)?;
    world.run_for(KNOWN_WITHIN)?;
    world.clients.workers.check_last(last)
}

/// Ends the workers that wait for ever. That may take rounds: a worker can take several jobs.
fn release_waiters(world: &mut World) -> Result<(), String> {
    for _ in 0..Workers::COUNT {
        await_empty_queues(world)?;
        let queues: Vec<&str> = world.clients.workers.blocked_forever().collect();
        if queues.is_empty() {
            return Ok(());
        }
        world.clients.workers.read_queues(&mut world.cluster, &queues);
        await_auditors(world)?;
        world.clients.workers.refill(&mut world.cluster, &queues)?;
        await_auditors(world)?;
        world.run_for(KNOWN_WITHIN)?;
    }
    Err("a client still waits for a job".to_owned())
}

/// Waits until every worker that still wants a job is blocked without a timeout.
fn await_empty_queues(world: &mut World) -> Result<(), String> {
    let (mut until, mut taken) = (world.now() + WITHIN, world.cluster.counters.jobs_taken);
    loop {
        if taken != world.cluster.counters.jobs_taken {
            // The workers are still emptying the queues.
            (until, taken) = (world.now() + WITHIN, world.cluster.counters.jobs_taken);
        }
        if world.clients.workers.are_all_blocked_forever() {
            return Ok(());
        }
        if world.now() >= until {
            return Err("a client stays blocked beyond its timeout".to_owned());
        }
        world.run_for(POLL_INTERVAL)?;
    }
}

/// Clients on any nodes block one after the other, and get the elements of one push in order. A new
/// leader serves the clients in the order in which it hears of them (P17), so a round that meets a
/// change of the leader may have to be repeated.
fn serve_in_order(world: &mut World) -> Result<(), String> {
    let elements: Vec<String> = (0..IN_LINE).map(|number| number.to_string()).collect();
    for _ in 0..LINE_ROUNDS_MAX {
        let mut term = None;
        for place in 0..IN_LINE {
            let worker = world.clients.workers.block_at(&mut world.cluster, place);
            let until = world.now() + WITHIN;
            while !world.clients.workers.has_asked(worker) && world.now() < until {
                world.run_for(POLL_INTERVAL)?;
            }
            term = term_of_line(&world.cluster);
            world.run_for(BLOCK_GAP)?;
        }
        world.clients.workers.push_elements(&mut world.cluster, &elements);
        await_auditors(world)?;
        let got = world.clients.workers.take_line();
        if got == elements {
            return Ok(());
        }
        let is_same_leader = term.is_some() && term == term_of_line(&world.cluster);
        if is_same_leader || !elements.iter().all(|element| got.contains(element)) {
            return Err(format!("the blocked clients, in their order, got the elements {got:?}"));
        }
    }
    Err("the shard of the blocked clients keeps changing its leader".to_owned())
}

/// The term of the leader whose shard has the line's list, if there is a leader.
fn term_of_line(cluster: &Cluster) -> Option<Term> {
    let slot = slot_of(Workers::LINE.as_bytes()).0;
    let owns = |(first, last): &(u16, u16)| (*first..=*last).contains(&slot);
    let mut owned = cluster.checkers.shard_clocks.owned().into_iter();
    let (shard, _) = owned.find(|(_, ranges)| ranges.iter().any(owns))?;
    Some(cluster.replica(cluster.leader_of(shard)?, shard)?.term)
}

fn count_jobs(world: &mut World) -> Result<(), String> {
    world.clients.workers.read_all_jobs(&mut world.cluster);
    await_auditors(world)?;
    world.cluster.counters.jobs_checked += world.clients.workers.count_jobs()?;
    Ok(())
}
