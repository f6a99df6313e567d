//! A cluster in three zones grows, splits by itself, and loses a zone while its clients work.

use flotilla_shard::META;
use flotilla_shard::sharding::Edit;

use super::conversation::{Conversation, key_within};
use super::steps::edit_sharding;
use crate::check::verdict;
use crate::clock::{Micros, SECOND};
use crate::cluster::Cluster;
use crate::hosts::EVEN_ZONES;
use crate::wait::{await_balance, await_leader, await_step};
use crate::world::World;

/// The wait before a split, in which all machines join.
const SPLIT_AFTER_MS: u64 = 2_000;
/// The survivors have new leaders and know the lost nodes after this time.
const FAILED_OVER_WITHIN: Micros = 4 * SECOND;

pub(super) fn grow_and_lose_a_zone(world: &mut World) -> Result<(), String> {
    grow(world)?;
    // The zone of the planner is the worst to lose.
    let zone = await_leader(world, META)? % EVEN_ZONES.len();
    let (lost, survivors): (Vec<usize>, Vec<usize>) =
        (0..world.cluster.machines.len()).partition(|at| at % EVEN_ZONES.len() == zone);
    for &at in &lost {
        world.cluster.power_off(at);
    }
    world.run_for(FAILED_OVER_WITHIN)?;
    verdict::notices(world.view(), &lost)?;
    await_leader(world, META)?;
    survivors.into_iter().try_for_each(|at| write_to_every_shard(world, at))
}

fn grow(world: &mut World) -> Result<(), String> {
    await_step(world, "the cluster is founded", Cluster::is_intact)?;
    world.run_for(SECOND)?;
    edit_sharding(world, &Edit::SplitAfter(SPLIT_AFTER_MS))?;
    await_balance(world)?;
    await_step(world, "the split has ended", |cluster| {
        let report = cluster.leader_of(META).and_then(|at| cluster.node_at(at)?.sharding());
        report.is_some_and(|it| it.sharding.shards > 1 && it.sharding.is_settled())
    })?;
    await_balance(world)
}

fn write_to_every_shard(world: &mut World, at: usize) -> Result<(), String> {
    let shards = world.cluster.status_of(at).ok_or("a survivor does not run")?.shards;
    let owners = shards.iter().filter(|shard| !shard.ranges.is_empty());
    let keys: Vec<String> = owners.map(|shard| key_within(&shard.ranges, "absent")).collect();
    let client = Conversation::open(world, at)?;
    // `DEL` commits an entry, and leaves no key that the final audit would not know.
    let commands: Vec<[&str; 2]> = keys.iter().map(|key| ["DEL", key]).collect();
    let pipeline: Vec<&[&str]> = commands.iter().map(|command| &command[..]).collect();
    client.ask(world, &pipeline)?;
    client.hang_up(world);
    Ok(())
}
