//! Nodes that reach their memory limit (P15).

use crate::cluster::Cluster;
use crate::event::FaultEvent;
use crate::random::Random;

/// A node's memory is full for a while. Returns whether the node runs.
pub(super) fn fill_memory(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    let lasts = cluster.fault_duration_from(random) / 2;
    cluster.after(lasts, FaultEvent::MemoryReturns { at });
    measure_memory(cluster, at, true)
}

/// Tells a node that its memory is full, or no longer is. Returns whether that is a change.
pub(super) fn measure_memory(cluster: &mut Cluster, at: usize, is_full: bool) -> bool {
    let now = cluster.now;
    let process = cluster.machines[at].process.as_mut();
    let Some(process) = process.filter(|it| it.memory_full_since.is_some() != is_full) else {
        return false;
    };
    process.memory_full_since = is_full.then_some(now);
    cluster.report_memory(at);
    true
}
