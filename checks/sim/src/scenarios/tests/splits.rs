//! A cluster with `shards auto` grows.

use flotilla_shard::sharding::{Edit, ShardCount};
use flotilla_shard::{META, Membership, ShardId};

use super::world_with_joiners;
use crate::clock::SECOND;
use crate::family::PLANNING;
use crate::scenarios::primaries::check_primaries;
use crate::scenarios::steps::{await_placement, edit_sharding, join_one, watch};
use crate::wait::{await_balance, await_leader};
use crate::world::World;

fn copies_a_replica(members: &Membership) -> bool {
    members.shards[1..].iter().any(|placement| placement.goal.is_some())
}

fn uses_a_joiner(members: &Membership) -> bool {
    let mut voters = members.shards[1..].iter().flat_map(|placement| &placement.voters);
    copies_a_replica(members) || voters.any(|node| node.0 > 3)
}

fn notes(world: &mut World) -> Result<String, String> {
    let at = await_leader(world, META)?;
    let report = world.cluster.node_at(at).and_then(flotilla_node::Node::sharding);
    Ok(report.ok_or("the planner has no report")?.notes.concat())
}

#[test]
#[ignore = "slow"]
fn nodes_that_join_one_by_one_form_a_trio_without_a_copy() -> Result<(), String> {
    let world = &mut world_with_joiners(3)?;
    // In this family, the checkers follow changes of the voters.
    world.cluster.config.family = PLANNING;
    edit_sharding(world, &Edit::Shards(ShardCount::Auto))?;
    edit_sharding(world, &Edit::SplitAfter(100))?;
    for missing in [Some("needs 2 more machines"), Some("needs 1 more machine"), None] {
        join_one(world)?;
        watch(world, 3 * SECOND, copies_a_replica, "growth copies a replica")?;
        await_placement(world)?;
        let notes = notes(world)?;
        assert!(missing.map_or(notes.is_empty(), |text| notes.contains(text)), "{notes}");
    }
    let members = world.cluster.newest_members().ok_or("the cluster has no map")?;
    assert!(members.voters_of(ShardId(2)).iter().all(|node| node.0 > 3));
    assert_eq!(check_primaries(world, 0)?.len(), 2);
    Ok(())
}

/// Three shards of three replicas: four nodes need a split, and balance alone would move a replica.
#[test]
#[ignore = "slow"]
fn replicas_wait_for_a_due_split() -> Result<(), String> {
    let world = &mut world_with_joiners(1)?;
    // In this family, the checkers follow changes of the voters.
    world.cluster.config.family = PLANNING;
    edit_sharding(world, &Edit::Shards(ShardCount::Fixed(3)))?;
    world.run_for(SECOND)?;
    await_placement(world)?;
    edit_sharding(world, &Edit::Shards(ShardCount::Auto))?;
    join_one(world)?;
    watch(world, 3 * SECOND, uses_a_joiner, "a replica moves before the split")?;
    assert!(notes(world)?.contains("splitting into 4 shards"));
    edit_sharding(world, &Edit::SplitAfter(100))?;
    world.run_for(SECOND)?;
    await_placement(world)?;
    await_balance(world)
}

#[test]
fn a_restarted_voter_of_an_added_shard_needs_no_new_replica() -> Result<(), String> {
    let world = &mut world_with_joiners(0)?;
    edit_sharding(world, &Edit::Shards(ShardCount::Fixed(2)))?;
    world.run_for(SECOND)?;
    await_placement(world)?;
    for at in 0..3 {
        world.cluster.power_off(at);
    }
    world.cluster.power_on(0);
    world.run_for(SECOND)?;
    let findings = world.view().status_of(0).ok_or("the node is down")?.health.findings;
    assert!(findings.iter().all(|it| !it.text.contains("new replica")), "{findings:?}");
    Ok(())
}
