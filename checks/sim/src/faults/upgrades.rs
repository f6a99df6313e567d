//! Programs of two feature levels: machines get a later program, or an earlier one again, while an
//! operator raises the level of the cluster.

use flotilla_node_cluster::founding::NodeState;
use flotilla_shard::{FEATURE_LEVEL, OLDEST_SERVED_LEVEL};
use flotilla_storage::examine;

use super::processes;
use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::machine::Machine;
use crate::random::Random;

/// Restarts every machine that has an old program with the latest one.
pub(crate) fn upgrade_all_programs(cluster: &mut Cluster) {
    for at in 0..cluster.machines.len() {
        if std::mem::replace(&mut cluster.machines[at].known_level, FEATURE_LEVEL) < FEATURE_LEVEL {
            cluster.power_off(at);
        }
    }
}

pub(super) fn inject(cluster: &mut Cluster, fault: Fault, at: usize, random: &mut Random) -> bool {
    if fault == Fault::FinishUpgrade {
        cluster.raise_level(at, random.between(1, 12));
        let process = cluster.machines[at].process.as_ref();
        return process.is_some_and(|process| process.node.level() < FEATURE_LEVEL);
    }
    let known = if fault == Fault::Downgrade { OLDEST_SERVED_LEVEL } else { FEATURE_LEVEL };
    let changes = std::mem::replace(&mut cluster.machines[at].known_level, known) != known;
    if changes {
        cluster.trace_line(|| format!("node {} gets a program that knows level {known}", at + 1));
        processes::crash(cluster, at, random);
    }
    changes
}

/// Stops a cluster at the oldest served level, and has it start as one of the level before.
///
/// No program here serves that level, so the logs stay as they are. The cluster must be at rest in
/// its level and map, or a node could learn the true level from a peer.
pub(super) fn begin_migration(cluster: &mut Cluster, random: &mut Random) -> bool {
    let map_at_rest = |machine: &Machine| {
        let level = machine.process.as_ref().filter(|_| machine.serves())?.node.level();
        let state = NodeState::decode(&stored_state(machine)?, FEATURE_LEVEL).ok()?;
        let levels = [level, state.least_level];
        (levels == [OLDEST_SERVED_LEVEL; 2]).then_some(state.map)
    };
    let maps: Option<Vec<_>> = cluster.machines.iter().map(map_at_rest).collect();
    if maps.is_none_or(|maps| maps.iter().any(|map| *map != maps[0])) {
        return false;
    }
    for at in 0..cluster.machines.len() {
        processes::crash(cluster, at, random);
        let machine = &mut cluster.machines[at];
        machine.known_level = FEATURE_LEVEL;
        machine.outdated_state = stored_state(machine);
    }
    true
}

fn stored_state(machine: &Machine) -> Option<Vec<u8>> {
    examine(&mut machine.disk.clone()).ok()?.node_state
}
