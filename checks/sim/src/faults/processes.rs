//! Faults of processes: crashes, kills, power loss and pauses.

use crate::clock::Micros;
use crate::cluster::{Cluster, DOWNTIME_MIN, Loss};
use crate::event::{ClusterEvent, FaultEvent};
use crate::fault::Fault;
use crate::features::Feature;
use crate::random::Random;

pub(super) fn inject(cluster: &mut Cluster, fault: Fault, any: usize, random: &mut Random) -> bool {
    let timeout = cluster.config.node.election_timeout_ms * 1_000;
    match fault {
        Fault::CrashLeader => match cluster.leader(random) {
            Some(leader) => crash(cluster, leader, random),
            None => false,
        },
        Fault::CrashWriter => crash_writer(cluster, random),
        Fault::CrashAtMoment => cluster.arm_crash_point(random),
        Fault::CrashLoop => crash_loop(cluster, any, random),
        Fault::CrashInRecovery => {
            let fired = crash(cluster, any, random);
            cluster.machines[any].crashes_in_recovery = fired;
            fired
        }
        Fault::PowerLoss => {
            let crashed =
                (0..cluster.machines.len()).filter(|&at| crash(cluster, at, random)).count();
            crashed > 0
        }
        Fault::Kill => kill(cluster, any, random),
        Fault::Pause => pause_process(cluster, any, random.between(DOWNTIME_MIN, timeout)),
        Fault::LongPause => {
            let leader = cluster.leader(random).filter(|_| random.chance(60));
            let pause = random.between(2 * timeout, 5 * timeout);
            pause_process(cluster, leader.unwrap_or(any), pause)
        }
        Fault::SlowNode => {
            cluster.machines[any].turn_micros = random.between(1_000, 20_000);
            let lasts = cluster.fault_duration_from(random);
            cluster.after(lasts, FaultEvent::NodeRecovers { at: any });
            true
        }
        _ => crash(cluster, any, random),
    }
}

fn pause_process(cluster: &mut Cluster, at: usize, pause: Micros) -> bool {
    let until = cluster.now + pause;
    let machine = &mut cluster.machines[at];
    machine.paused_until = machine.paused_until.max(until);
    machine.process.is_some()
}

pub(super) fn crash(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    let fired = cluster.power_off(at);
    let downtime = cluster.fault_duration_from(random);
    cluster.after(downtime, ClusterEvent::PowerOn { at });
    fired
}

/// Crashes a node during a write of its log, when the most is not durable yet. If no node writes,
/// a run with zones waits for a later write, and for a step on its files.
fn crash_writer(cluster: &mut Cluster, random: &mut Random) -> bool {
    let Some(at) = writer(cluster, random) else {
        if cluster.config.features.has(Feature::Zones) {
            cluster.arm_crash_in_write(random);
            cluster.arm_crash_point(random);
        }
        return false;
    };
    let fired = cluster.power_off(at);
    let downtime = random.between(DOWNTIME_MIN, 8 * DOWNTIME_MIN);
    cluster.after(downtime, ClusterEvent::PowerOn { at });
    fired
}

/// A machine whose log is being written to.
fn writer(cluster: &Cluster, random: &mut Random) -> Option<usize> {
    let writes = |at: &usize| {
        let process = cluster.machines[*at].process.as_ref();
        process.is_some_and(|process| !process.frames.is_empty())
    };
    let writers: Vec<usize> = (0..cluster.machines.len()).filter(writes).collect();
    (!writers.is_empty()).then(|| *random.pick(&writers))
}

/// Kills a process. The next process reads unsynced writes, which a power loss may still remove.
fn kill(cluster: &mut Cluster, any: usize, random: &mut Random) -> bool {
    let at = writer(cluster, random).unwrap_or(any);
    let fired = cluster.process_ends(at, Loss::Nothing);
    let mut downtime = random.between(DOWNTIME_MIN, 8 * DOWNTIME_MIN);
    cluster.after(downtime, ClusterEvent::PowerOn { at });
    if random.chance(60) {
        let boot = cluster.machines[at].boots + 1;
        downtime += random.between(1_000, 100_000);
        cluster.after(downtime, FaultEvent::PowerOff { at, boot });
        cluster.after(downtime + DOWNTIME_MIN, ClusterEvent::PowerOn { at });
    }
    fired
}

/// Cuts the power several times while a machine starts.
fn crash_loop(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    let fired = cluster.power_off(at);
    let mut delay = 0;
    let next = cluster.machines[at].boots + 1;
    let rounds = random.between(2, 4);
    for round in 0..rounds {
        delay += random.between(1_000, 30_000);
        cluster.after(delay, ClusterEvent::PowerOn { at });
        delay += random.between(100, 20_000);
        cluster.after(delay, FaultEvent::PowerOff { at, boot: next + round });
    }
    cluster.after(delay + DOWNTIME_MIN, ClusterEvent::PowerOn { at });
    fired
}
