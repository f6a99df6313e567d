//! Disks that are slow, hang, fail or fill up. `damage.rs` has the faults that lose data.

use super::processes;
use crate::cluster::{Cluster, DOWNTIME_MIN};
use crate::event::{ClusterEvent, FaultEvent};
use crate::fault::Fault;
use crate::machine::DiskFault;
use crate::random::Random;

/// The failing change of a file is among this many next ones.
const CHANGES: u64 = 12;

pub(super) fn inject(cluster: &mut Cluster, fault: Fault, at: usize, random: &mut Random) -> bool {
    let timeout = cluster.config.node.election_timeout_ms * 1_000;
    let on = cluster.machines[at].process.is_some();
    let machine = &mut cluster.machines[at];
    if matches!(fault, Fault::SlowDisk | Fault::DiskStall) {
        machine.is_only_log_slow = random.chance(50);
    }
    match fault {
        Fault::SlowDisk => {
            machine.disk_slowness = random.between(5, 60);
            let lasts = cluster.fault_duration_from(random);
            cluster.after(lasts, FaultEvent::DiskRecovers { at });
            true
        }
        Fault::DiskStall => {
            machine.disk_stalled_until = cluster.now + random.between(timeout, 5 * timeout);
            on
        }
        Fault::DiskHang => {
            machine.disk_fault = Some(DiskFault::Hangs);
            let downtime = cluster.fault_duration_from(random).max(2 * timeout);
            let boot = cluster.machines[at].boots;
            cluster.after(downtime, FaultEvent::PowerOff { at, boot });
            cluster.after(downtime + DOWNTIME_MIN, ClusterEvent::PowerOn { at });
            on
        }
        Fault::RepeatedWrite => {
            machine.disk_fault.get_or_insert(DiskFault::Repeats);
            on
        }
        Fault::WriteError => {
            machine.disk_fault.get_or_insert(DiskFault::FailsWrite);
            on
        }
        Fault::SyncError => {
            machine.fails_change = Some(random.below(CHANGES));
            // The fault counts when the change has failed.
            false
        }
        Fault::ReadError => {
            processes::crash(cluster, at, random);
            let after = random.below(30);
            cluster.machines[at].disk_fault = Some(DiskFault::FailsRead(after));
            // The fault counts when a read has failed.
            false
        }
        _ => {
            let used = machine.disk.used_bytes();
            machine.disk.set_capacity(Some(used + random.below(64 << 10)));
            let lasts = cluster.fault_duration_from(random);
            cluster.after(lasts, FaultEvent::SpaceReturns { at });
            on
        }
    }
}
