//! Programs of two feature levels: machines get a later program, or an earlier one again, while an
//! operator raises the level of the cluster.

use flotilla_shard::{FEATURE_LEVEL, OLDEST_SERVED_LEVEL};

use super::processes;
use crate::cluster::Cluster;
use crate::fault::Fault;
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
