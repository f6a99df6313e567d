//! A node that recovers its indexes is not ready, leads no shard, and ends no move.

use flotilla_node::Options;
use flotilla_shard::{NodeId, Request, ShardId};

use super::family_with;
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::{Cluster, Loss};
use crate::family::{LOCKS, PLANNING};
use crate::features::Features;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::costs::quiet_world_of;
use crate::scenarios::steps::{join_one, operate};
use crate::wait::{await_leader, await_step};
use crate::world::World;

const SHARD: ShardId = ShardId(1);
/// The time of each job, and so of a build.
const BUILD_MICROS: Micros = 3 * SECOND;

/// Three nodes with a snapshot of documents that only a job can index.
fn indexed_world(joiners: usize) -> Result<World, String> {
    let mut config = family_with(LOCKS, 1, Features::NONE);
    config.joiners = joiners;
    let options = Options {
        max_inline_elements: 100,
        snapshot_log_bytes: 8 << 10,
        preferred_leader_delay_ms: 200,
        ..Options::default()
    };
    let mut world = quiet_world_of(1, &config, 1, options)?;
    let client = Conversation::open(&mut world, 0)?;
    client.ask(&mut world, &[&["FT.CREATE", "i", "PREFIX", "1", "d", "SCHEMA", "t", "TEXT"]])?;
    let text = "word ".repeat(400);
    for number in 0..20 {
        client.ask(&mut world, &[&["HSET", &format!("d{number}"), "t", &text]])?;
    }
    world.run_for(SECOND)?;
    world.cluster.work_time.set_job_factor(BUILD_MICROS, BUILD_MICROS);
    Ok(world)
}

fn is_building(cluster: &Cluster, at: usize) -> bool {
    let Some(status) = cluster.status_of(at) else { return false };
    status.replicas.iter().flat_map(|it| &it.index_builds).any(|build| build.name == "i")
}

fn restart_until_build(world: &mut World, at: usize) -> Result<(), String> {
    world.cluster.process_ends(at, Loss::Nothing);
    world.run_for(SECOND)?;
    world.cluster.power_on(at);
    await_step(world, "the build begins", |it| is_building(it, at))
}

#[test]
fn preferred_leader_is_unready_and_follows_until_its_index_is_built() -> Result<(), String> {
    let world = &mut indexed_world(0)?;
    let preferred = await_leader(world, SHARD)?;
    restart_until_build(world, preferred)?;
    while is_building(&world.cluster, preferred) {
        let status = world.cluster.status_of(preferred).ok_or("the node runs")?;
        assert!(status.unready.concat().contains("indexes are being built"), "{status:?}");
        assert_ne!(world.cluster.leader_of(SHARD), Some(preferred));
        world.run_for(100 * MILLI)?;
    }
    await_step(world, "the node is ready and leads", |it| {
        it.leader_of(SHARD) == Some(preferred) && it.status_of(preferred).is_some_and(|it| it.ready)
    })
}

/// With one of the two followers, the recovering replica wins the election.
#[test]
fn elected_replica_without_its_index_hands_over() -> Result<(), String> {
    let mut handovers = 0;
    for distance in [1, 2] {
        let world = &mut indexed_world(0)?;
        let leader = await_leader(world, SHARD)?;
        let (recovering, fit) = ((leader + distance) % 3, (leader + 3 - distance) % 3);
        restart_until_build(world, recovering)?;
        world.run_for(300 * MILLI)?;
        world.cluster.process_ends(leader, Loss::Nothing);
        await_step(world, "the fit voter leads", |it| it.leader_of(SHARD) == Some(fit))?;
        assert!(is_building(&world.cluster, recovering));
        handovers += world.cluster.node_at(recovering).map_or(0, |it| it.figures().elections_won);
    }
    assert!(handovers > 0);
    Ok(())
}

#[test]
fn moved_replica_votes_only_with_its_index() -> Result<(), String> {
    let world = &mut indexed_world(1)?;
    // In this family, the checkers follow changes of the voters.
    world.cluster.config.family = PLANNING;
    let joiner = join_one(world)?;
    let node = world.cluster.id_of(joiner);
    operate(world, &Request::Leave(vec![NodeId(3)]))?;
    await_step(world, "the build begins", |it| is_building(it, joiner))?;
    while is_building(&world.cluster, joiner) {
        assert!(!world.cluster.voters_at_leader(SHARD).contains(&node));
        world.run_for(100 * MILLI)?;
    }
    await_step(world, "the new replica votes", |it| it.voters_at_leader(SHARD).contains(&node))
}
