//! The families `idle` and `staged`: short scenarios on three nodes without other clients.
//!
//! Under load, the next request hides a lost wakeup, and the next snapshot hides a wrong one. Here
//! nothing else happens, so each scenario knows its right outcome. The seed chooses commands and
//! faults. A scenario must pass with any timing; its cuts only make a rare order of events likely.

mod caches;
mod channels;
mod clocks;
mod disks;
mod long_work;
mod moves;
mod requests;
mod sentinels;
mod transactions;
mod wakeups;

use flotilla_resp::Value;
use flotilla_shard::ShardId;

use super::conversation::{Conversation, key_in};
use super::delays::{MOMENT, Stage};
use crate::cluster::Cluster;
use crate::layout::position;
use crate::wait::await_step;
use crate::world::World;

/// The shard of [`Stage::lower`].
const LOWER: ShardId = ShardId(1);

type Scenario = fn(&mut World, &Stage) -> Result<(), String>;

/// A run of the family `staged` has this many scenarios.
const STAGED_SCENARIOS: usize = 2;

const SCENARIOS: [Scenario; 26] = [
    channels::come_and_go,
    wakeups::pass_on_a_wakeup,
    wakeups::wake_after_an_isolation,
    wakeups::wake_after_a_fault,
    wakeups::time_out_beside_data,
    wakeups::revoke_a_right,
    wakeups::invalidate_after_a_fault,
    wakeups::invalidate_behind_a_late_reply,
    requests::read_one_shard_late,
    requests::read_at_a_deaf_follower,
    requests::split_a_batch,
    requests::retry_on_full_disks,
    requests::disorder_frames,
    transactions::queue_behind_a_lock,
    transactions::restart_the_coordinator,
    caches::overfill_a_cache,
    sentinels::fail_over_and_return,
    disks::wipe_under_an_old_program,
    disks::restore_an_image,
    disks::lose_writes,
    disks::rot_snapshots,
    moves::overtake_requests,
    long_work::outlast_the_timeout,
    long_work::end_a_trial,
    clocks::carry_an_expiry,
    moves::ask_every_primary,
];

/// Runs all scenarios.
pub(super) fn run_idle(world: &mut World) -> Result<(), String> {
    run_scenarios(world, 0..SCENARIOS.len())
}

/// Runs a few neighbouring scenarios.
pub(super) fn run_staged(world: &mut World) -> Result<(), String> {
    let first = world.cluster.random.position(SCENARIOS.len());
    run_scenarios(world, (first..first + STAGED_SCENARIOS).map(|it| it % SCENARIOS.len()))
}

fn run_scenarios(world: &mut World, numbers: impl Iterator<Item = usize>) -> Result<(), String> {
    for number in numbers {
        let stage = empty_stage(world)?;
        world.cluster.trace_line(|| format!("scenario {number} begins"));
        SCENARIOS[number](world, &stage).map_err(|wrong| format!("scenario {number}: {wrong}"))?;
    }
    empty_stage(world).map(drop)
}

/// Removes all keys, and waits until each shard has its preferred leader.
fn empty_stage(world: &mut World) -> Result<Stage, String> {
    await_step(world, "the cluster has settled", has_settled)?;
    // Each node also learns that it reaches both leaders again.
    for at in 0..world.cluster.machines.len() {
        ask(world, at, &["FLUSHALL"])?;
    }
    await_step(world, "the cluster has settled", has_settled)?;
    Ok(Stage::find(world)?.expect("the shards prefer different leaders"))
}

fn has_settled(cluster: &mut Cluster) -> bool {
    let layout = &cluster.config.layout;
    let is_home = |shard| cluster.leader_of(shard) == Some(position(layout.replicas(shard)[0]));
    layout.shard_ids().all(is_home) && cluster.is_intact() && cluster.is_known_everywhere(0)
}

/// Sends one command on a new connection, and returns its reply. An error fails the run.
fn ask(world: &mut World, at: usize, command: &[&str]) -> Result<Value, String> {
    Ok(Conversation::open(world, at)?.ask(world, &[command])?.remove(0))
}

/// Writes enough random bytes to the lower shard that its replicas take snapshots.
fn fill_log(world: &mut World, stage: &Stage) -> Result<(), String> {
    let writer = Conversation::open(world, stage.lower.leader)?;
    for number in 0..12 {
        let key = key_in(world, LOWER, &format!("filler{number}-"));
        let value: String = (0..50).map(|_| world.cluster.random.word().to_string()).collect();
        writer.ask(world, &[&["SET", &key, &value]])?;
    }
    world.run_for(5 * MOMENT)
}

fn restart(world: &mut World, at: usize) {
    world.cluster.power_off(at);
    world.cluster.power_on(at);
}
