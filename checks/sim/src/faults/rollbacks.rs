//! Disks that go back in time: an older image is restored, or syncs were not carried out.
//!
//! Such a disk looks intact, and only the node's peers can notice the loss. So the fault happens
//! only if no peer has restarted since, and all other faults are suspended for a while.

use flotilla_storage::MemoryDisk;

use super::{Faults, damage};
use crate::clock::Micros;
use crate::cluster::{Cluster, DOWNTIME_MIN};
use crate::event::{ClusterEvent, FaultEvent};
use crate::fault::Fault;
use crate::machine::{DiskFault, Machine};
use crate::random::Random;

/// Other faults are suspended for this time plus three election timeouts.
const CALM: Micros = 500_000;
/// A message is delivered within this time.
const DELIVERED_WITHIN: Micros = 50_000;

/// The state of one disk's rollback faults.
#[derive(Debug, Default)]
pub(super) struct Rollback {
    /// An image of the disk to restore, and the boot counts of all machines when it was taken.
    image: Option<(Box<MemoryDisk>, Vec<u64>)>,
    /// The boot counts of all machines when the disk began to skip syncs.
    lying_since: Vec<u64>,
    /// Whether the machine receives nothing, because it is about to lose its unsynced writes.
    is_deaf: bool,
}

impl Faults {
    /// Takes an image of a disk, or restores the image that an earlier fault took.
    pub(super) fn restore_image(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        random: &mut Random,
    ) -> bool {
        let copied = self.rollbacks.iter().position(|disk| disk.image.is_some());
        let at = copied.unwrap_or(at);
        let on = cluster.machines[at].process.is_some();
        let image = self.rollbacks[at]
            .image
            .take()
            .filter(|(_, boots)| on && have_run_since(cluster, at, boots));
        let Some((image, boots)) = image else {
            if cluster.machines.iter().all(|machine| machine.founded) {
                let image = Box::new(cluster.machines[at].disk.clone());
                self.rollbacks[at].image = Some((image, boots(cluster)));
                cluster.machines[at].unannounced_since = None;
            }
            return false;
        };
        if !is_announced(cluster, at) || !damage::may_lose(cluster, at) {
            self.rollbacks[at].image = Some((image, boots));
            return false;
        }
        self.suspend_faults(cluster, at);
        cluster.power_off(at);
        let downtime = random.between(DOWNTIME_MIN, 2 * DOWNTIME_MIN);
        cluster.after(downtime, ClusterEvent::PowerOn { at });
        cluster.trace_line(|| format!("node {} gets an older disk", at + 1));
        cluster.machines[at].disk = *image;
        cluster.machines[at].was_wiped = false;
        (cluster.machines[at].damaged, cluster.machines[at].ever_damaged) = (true, true);
        cluster.checkers.trust_disk(at);
        true
    }

    /// Cuts the power of a machine whose disk has skipped syncs. If no peer could notice the loss,
    /// the disk syncs after all.
    ///
    /// The crash may lose only the latest writes, which no peer knows of. So the machine first
    /// receives nothing for as long as an announcement takes; no other node relies on the writes of
    /// that time.
    pub(super) fn lose_unsynced_writes(&mut self, cluster: &mut Cluster, at: usize) {
        if !cluster.machines[at].lying || !cluster.is_in_fault_phase() {
            return;
        }
        if cluster.are_faults_suspended() {
            return cluster.after(CALM, FaultEvent::LoseUnsyncedWrites { at });
        }
        let others = (0..cluster.machines.len()).filter(|other| *other != at);
        let ways: Vec<(usize, usize)> = others.map(|other| (other, at)).collect();
        let heard_nobody = ways.iter().all(|way| cluster.network.cut.contains(way));
        let was_deaf = std::mem::take(&mut self.rollbacks[at].is_deaf);
        if was_deaf {
            cluster.network.cut.retain(|way| !ways.contains(way));
            cluster.release();
        }
        let since = self.rollbacks[at].lying_since.clone();
        let on = cluster.machines[at].process.is_some() && cluster.machines[at].boots == since[at];
        if !on
            || !have_run_since(cluster, at, &since)
            || !is_announced(cluster, at)
            || !damage::may_lose(cluster, at)
        {
            return cluster.sync_lying_disk(at);
        }
        if !was_deaf {
            self.rollbacks[at].is_deaf = true;
            cluster.network.cut.extend(ways);
            return cluster
                .after(announcement_delay(cluster), FaultEvent::LoseUnsyncedWrites { at });
        }
        if !heard_nobody {
            return cluster.sync_lying_disk(at);
        }
        self.suspend_faults(cluster, at);
        // From here on the disk is honest: the crash loses its unsynced writes.
        (cluster.machines[at].lying, cluster.machines[at].was_wiped) = (false, false);
        cluster.trace_line(|| format!("node {} loses the writes whose syncs were skipped", at + 1));
        cluster.power_off(at);
        (cluster.machines[at].damaged, cluster.machines[at].ever_damaged) = (true, true);
        cluster.checkers.trust_disk(at);
        cluster.fired(Fault::LyingSync, [at]);
        cluster.after(DOWNTIME_MIN, ClusterEvent::PowerOn { at });
    }

    /// Makes a disk skip its syncs from now on. The fault counts only when data is lost.
    pub(super) fn begin_to_lie(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        random: &mut Random,
    ) -> bool {
        if cluster.machines[at].lying || cluster.machines[at].process.is_none() {
            return false;
        }
        (cluster.machines[at].lying, self.rollbacks[at].is_deaf) = (true, false);
        self.rollbacks[at].lying_since = boots(cluster);
        cluster.machines[at].unannounced_since = None;
        let lasts = cluster.fault_duration_from(random);
        cluster.after(lasts, FaultEvent::LoseUnsyncedWrites { at });
        false
    }

    /// Ends and suspends all faults for a while, before the rollback of `at`.
    fn suspend_faults(&mut self, cluster: &mut Cluster, at: usize) {
        let timeout = cluster.config.node.election_timeout_ms * 1_000;
        cluster.suspend_faults(3 * timeout + CALM);
        self.clear_network(cluster);
        for machine in &mut cluster.machines {
            machine.disk_fault = None;
            machine.fails_change = None;
            machine.disk_slowness = 1;
            machine.disk_stalled_until = 0;
            machine.turn_micros = 0;
            machine.paused_until = 0;
            if let Some(process) = &mut machine.process {
                // The scheduled turn may be at the end of a pause that was just cancelled.
                process.has_turn_scheduled = false;
            }
            machine.disk.set_capacity(None);
        }
        for other in (0..cluster.machines.len()).filter(|other| *other != at) {
            cluster.schedule_turn(other);
        }
        cluster.counters.calms += 1;
    }
}

/// The boot count of each machine.
fn boots(cluster: &Cluster) -> Vec<u64> {
    cluster.machines.iter().map(|machine| machine.boots).collect()
}

/// Whether all machines except `at` have been running since these boots, and no disk hangs.
fn have_run_since(cluster: &Cluster, at: usize, boots: &[u64]) -> bool {
    let runs = |(number, machine): (usize, &Machine)| {
        let on = machine.process.is_some() && machine.boots == boots[number];
        (on || number == at) && machine.disk_fault != Some(DiskFault::Hangs)
    };
    cluster.machines.iter().enumerate().all(runs)
}

/// Whether peers know of a frame that the disk is about to lose, if there is one. A node announces
/// its durable frames with every message, so within a heartbeat. Until then it may have counted
/// itself for a commit and answered a client without any peer's knowledge.
fn is_announced(cluster: &Cluster, at: usize) -> bool {
    let told = |since: Micros| cluster.now >= since + announcement_delay(cluster);
    cluster.machines[at].unannounced_since.is_none_or(told)
}

fn announcement_delay(cluster: &Cluster) -> Micros {
    3 * cluster.config.node.heartbeat_ms * 1_000 + DELIVERED_WITHIN
}
