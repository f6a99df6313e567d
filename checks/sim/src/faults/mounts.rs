//! Disks that are not mounted when their machines start, and are mounted later.
//!
//! The disks are intact, and each node finds a blank directory. While shard 0 has no majority
//! without them, no blank directory may replace its predecessor, or the cluster would never recover
//! (P4).

use flotilla_storage::MemoryDisk;

use super::processes;
use crate::clock::Micros;
use crate::cluster::{Cluster, DOWNTIME_MIN};
use crate::event::{ClusterEvent, FaultEvent};
use crate::layout::META_VOTERS;
use crate::machine::Unmounted;
use crate::random::Random;

/// A waiting node warns every two seconds, and disks stay away long enough for that.
const AWAY_MAX: Micros = 4_000_000;

/// Restarts so many machines without their disks that the others are no majority.
pub(super) fn unmount(cluster: &mut Cluster, random: &mut Random) -> bool {
    let nodes = cluster.machines.len();
    let all_vote = (2..=META_VOTERS).contains(&nodes);
    if !all_vote || !cluster.is_intact() || cluster.machines.iter().any(|it| it.process.is_none()) {
        return false;
    }
    let away = random.between((nodes - nodes / 2) as u64, nodes as u64 - 1) as usize;
    // A leader that is left alone has not noticed yet, and may be asked at once.
    let leader = cluster.leader(random).filter(|_| random.chance(60));
    let soon = random.chance(50);
    let mut mounted: Vec<usize> = (0..nodes).filter(|at| Some(*at) != leader).collect();
    for _ in 0..away {
        let at = mounted.swap_remove(random.position(mounted.len()));
        take_disk_away(cluster, at);
        let downtime = if soon { DOWNTIME_MIN } else { cluster.fault_duration_from(random) };
        cluster.after(downtime, ClusterEvent::PowerOn { at });
    }
    if random.chance(50) {
        for at in mounted.into_iter().chain(leader) {
            processes::crash(cluster, at, random);
        }
    }
    let mut lasts = cluster.fault_duration_from(random);
    if !cluster.config.is_dense() {
        lasts = lasts.max(random.below(AWAY_MAX));
    }
    cluster.after(lasts, FaultEvent::Mounted);
    true
}

/// Powers a machine off, and replaces its disk with a blank directory.
pub(crate) fn take_disk_away(cluster: &mut Cluster, at: usize) {
    cluster.power_off(at);
    let machine = &mut cluster.machines[at];
    machine.away = Some(Box::new(Unmounted {
        disk: std::mem::replace(&mut machine.disk, MemoryDisk::new()),
        recent: std::mem::take(&mut machine.recent),
        files: std::mem::take(&mut machine.files),
    }));
    cluster.checkers.take_disk(at);
    cluster.trace_line(|| format!("the disk of node {} is not mounted", at + 1));
}

/// Restarts the machines whose disks are unmounted, with their disks.
pub(crate) fn mount(cluster: &mut Cluster) {
    for at in 0..cluster.machines.len() {
        let Some(away) = cluster.machines[at].away.take() else { continue };
        cluster.power_off(at);
        let Unmounted { disk, recent, files } = *away;
        let machine = &mut cluster.machines[at];
        (machine.disk, machine.recent, machine.files) = (disk, recent, files);
        machine.disk.set_capacity(None);
        cluster.checkers.put_disk(at);
        cluster.trace_line(|| format!("the disk of node {} is mounted again", at + 1));
        let downtime = cluster.fault_duration();
        cluster.after(downtime, ClusterEvent::PowerOn { at });
    }
}
