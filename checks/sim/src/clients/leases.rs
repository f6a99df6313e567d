//! The operator who turns read leases on and off (P37).

use flotilla_shard::META;
use flotilla_shard::sharding::Edit;

use crate::clock::{MILLI, SECOND};
use crate::cluster::Cluster;
use crate::event::ClientEvent;
use crate::features::Feature;

pub(super) fn start(cluster: &mut Cluster) {
    if cluster.config.features.has(Feature::Leases) {
        cluster.after(MILLI, ClientEvent::SetReads);
    }
}

/// Changes the setting. Leases are on for most of the time.
pub(super) fn switch(cluster: &mut Cluster) {
    if !cluster.is_in_fault_phase() {
        return;
    }
    let is_on = cluster.random.chance(80);
    let mut pause_max = 50 * MILLI;
    if let Some(at) = cluster.leader_of(META) {
        let process = cluster.machines[at].process.as_mut();
        let result = process.map(|it| it.node.edit_sharding(Edit::ReadLeases(is_on)));
        cluster.trace_line(|| format!("the operator wants leases: {is_on}, {result:?}"));
        cluster.schedule_turn(at);
        if is_on && matches!(result, Some(Ok(_))) {
            pause_max = SECOND;
        }
    }
    let pause = cluster.random.between(MILLI, pause_max);
    cluster.after(pause / cluster.config.tempo.haste, ClientEvent::SetReads);
}
