//! Large clusters: the traffic of idle nodes, their health, and growth to the limit of nodes.

use flotilla_shard::MAX_NODES;
use flotilla_shard::sharding::ShardCount;

use super::deployment::Deployment;
use super::{Depth, Sweep};
use crate::check::verdict;
use crate::clock::SECOND;
use crate::families::family_with;
use crate::family::PLANNING;
use crate::features::Features;
use crate::forcing::Forcing;
use crate::layout::local;
use crate::run::run;
use crate::scenario::Scenario;
use crate::wait::await_step;
use crate::world::World;

/// The headers of IP and TCP, for a packet and for an acknowledgement of its own.
const OVERHEAD_BYTES: u64 = 2 * 52;
/// Numbers of nodes, each with the most bytes that an idle node sends in a second, on average.
const IDLE_BYTES_MAX: [(usize, u64); 2] = [(30, 60_000), (MAX_NODES, 100_000)];
/// The size to which the usual sweeps grow a cluster: three nodes in each zone.
const GROWN_NODES: usize = 9;

pub(super) fn sweeps(depth: Depth) -> Vec<Sweep> {
    match depth {
        Depth::Quick => Vec::new(),
        Depth::Full => vec![growth("sizes", GROWN_NODES)],
    }
}

pub(super) fn largest() -> Vec<Sweep> {
    let mut sweeps = vec![growth("largest/nodes", MAX_NODES)];
    for (nodes, bytes_max) in IDLE_BYTES_MAX {
        let check = move || check_idle_traffic(nodes, bytes_max).map(|()| 1);
        sweeps.push(Sweep::new(format!("largest/nodes/{nodes} idle"), check));
    }
    sweeps
}

fn growth(group: &str, nodes: usize) -> Sweep {
    Sweep::new(format!("{group}/growth to {nodes}"), move || check_growth(nodes).map(|()| 1))
}

/// Runs [`Scenario::Growth`] from three nodes, with all phases and checkers of a seed's run.
fn check_growth(nodes: usize) -> Result<(), String> {
    let mut config = family_with(PLANNING, 1, Features::NONE);
    config.scenario = Some(Scenario::Growth);
    config.layout = local(3, 1, 3);
    config.joiners = nodes - 3;
    config.forcing = Forcing::default();
    config.node = Deployment::default().options;
    config.node.first_shards = Some(ShardCount::Auto);
    run(1, config, None).map(drop).map_err(|failure| failure.reason)
}

/// Founds a cluster with a shard for every three nodes, and waits until all is well.
fn idle_world(nodes: usize) -> Result<World, String> {
    let deployment = Deployment { seeds: nodes, shards: Some(nodes / 3), ..Deployment::default() };
    let mut world = deployment.found()?;
    world.run_for(SECOND)?;
    await_step(&mut world, "the cluster is at rest", |cluster| {
        cluster.newest_members().is_some_and(|members| !members.is_changing())
            && verdict::all_well(cluster.view()).is_ok()
    })?;
    Ok(world)
}

fn check_idle_traffic(nodes: usize, bytes_max: u64) -> Result<(), String> {
    let mut world = idle_world(nodes)?;
    let sent = |world: &World| {
        let counters = &world.cluster.counters;
        counters.link_bytes + OVERHEAD_BYTES * counters.link_pieces
    };
    // A report has its full size once the meters have their first values.
    world.run_for(SECOND)?;
    let before = sent(&world);
    world.run_for(SECOND)?;
    let bytes = (sent(&world) - before) / nodes as u64;
    if bytes > bytes_max {
        return Err(format!("an idle node sends {bytes} bytes a second, not {bytes_max} at most"));
    }
    verdict::all_well(world.view())
}

#[cfg(test)]
mod tests {
    use flotilla_node::Cause;
    use flotilla_shard::NodeId;

    use super::*;
    use crate::check::verdict::Sickness;
    use crate::clock::MILLI;
    use crate::layout::META_VOTERS;
    use crate::sweeps::deployment::{ask, found_listed};

    /// Nodes 1 to 5 vote in meta, and 1 to 3 in the data shard. Node 7 is no neighbour of node 3.
    fn seven_nodes() -> Result<World, String> {
        let mut world = found_listed(local(7, 1, 3))?;
        world.run_for(2 * SECOND)?;
        verdict::all_well(world.view())?;
        Ok(world)
    }

    #[test]
    fn all_nodes_name_a_slow_node_and_show_its_round_trip() -> Result<(), String> {
        let mut world = seven_nodes()?;
        let sick = Sickness { at: 6, node: NodeId(7), cause: Cause::SlowLink, counts: true };
        world.cluster.network.delayed.extend((0..sick.at).map(|to| ((sick.at, to), 80 * MILLI)));
        world.run_for(4 * SECOND)?;
        let health = world.cluster.status_of(2).ok_or("the node runs")?.health;
        assert!(health.nodes[sick.at].round_trip_micros > Some(70 * MILLI), "{health:?}");
        verdict::names(world.view(), sick)
    }

    #[test]
    fn all_nodes_name_a_dead_link_between_nodes_that_are_no_neighbours() -> Result<(), String> {
        let mut world = seven_nodes()?;
        world.cluster.set_cut([(2, 6), (6, 2)]);
        world.run_for(4 * SECOND)?;
        for at in 0..7 {
            let health = world.cluster.status_of(at).ok_or("the node runs")?.health;
            assert_eq!(health.summary(), "degraded: node 3 is cut off from node 7");
        }
        Ok(())
    }

    /// The other nodes still have meta, and so defer their grants.
    #[test]
    fn deferred_grants_keep_a_node_serving_that_has_lost_meta() -> Result<(), String> {
        // Of six shards with one replica each, node 6 has one, and node 7 has none.
        let mut world = found_listed(local(7, 6, 1))?;
        world.cluster.set_cut((0..META_VOTERS).map(|voter| (voter, 6)));
        for _ in 0..60 {
            world.run_for(50 * MILLI)?;
            let began = world.now();
            let replies = ask(&mut world, 6, &[vec!["PUBLISH", "news", "1"]])?;
            assert_eq!(replies[0].as_error(), None);
            assert!(world.now() - began < 10 * MILLI, "the command has waited for a lease");
        }
        Ok(())
    }
}
