//! Disks that lose or change acknowledged data: bit rot, lost and misdirected writes, wipes.
//!
//! A node must notice the damage and be repaired by its peers, under a new identity if necessary.
//! The next disk is damaged only after that repair.

use std::sync::Arc;

use flotilla_storage::{Disk as _, MemoryDisk};

use super::processes;
use crate::cluster::Cluster;
use crate::family::LOST_SEED;
use crate::fault::Fault;
use crate::layout::META_VOTERS;
use crate::random::Random;

/// The unit of the log's writes.
const BLOCK: usize = 4_096;

pub(crate) fn damage_disk(
    cluster: &mut Cluster,
    fault: Fault,
    at: usize,
    random: &mut Random,
) -> bool {
    // If shard 0 has learners, the wipe mostly hits one of them.
    let (nodes, learns) = (cluster.machines.len(), fault == Fault::WipedDisk);
    let at = if learns && cluster.config.layout.nodes.len() > META_VOTERS && random.chance(70) {
        META_VOTERS + random.position(nodes - META_VOTERS)
    } else {
        at
    };
    let changes = cluster.config.changes_membership();
    if changes && !cluster.is_known_everywhere(at) {
        return false;
    }
    let is_unfounded = fault == Fault::WipedDisk && !changes && has_unstarted_machine(cluster);
    if !(is_unfounded || may_lose(cluster, at)) || !cluster.is_at_rest(at) {
        return false;
    }
    // Rot also hits a running machine.
    if fault == Fault::Rot && random.chance(30) {
        return rot_alive(cluster, at, random);
    }
    processes::crash(cluster, at, random);
    let damaged = match fault {
        Fault::Rot => rot(cluster, at, random).is_some(),
        Fault::LostWrite => lose_writes(cluster, at, random),
        Fault::MisdirectedWrite => misdirect_write(cluster, at, random),
        _ => {
            blank_disk(cluster, at);
            true
        }
    };
    if !damaged {
        return false;
    }
    cluster.machines[at].was_wiped = fault == Fault::WipedDisk;
    disturb_repair(cluster, at, is_unfounded, random);
    if is_unfounded {
        let there = (0..cluster.machines.len()).filter(|&other| cluster.machines[other].boots > 0);
        cluster.machines[at].unmet_by = there.filter(|&other| other != at).collect();
    }
    // A wipe before the founding loses nothing that was acknowledged.
    let loses_data = !is_unfounded;
    let machine = &mut cluster.machines[at];
    machine.damaged |= loses_data;
    machine.ever_damaged |= loses_data;
    if machine.was_wiped {
        // A blank disk has no earlier damage.
        (machine.ever_damaged, machine.ever_misread) = (false, false);
    }
    true
}

/// Gives a machine that is off an empty disk.
pub(crate) fn blank_disk(cluster: &mut Cluster, at: usize) {
    cluster.machines[at].disk = MemoryDisk::new();
    cluster.machines[at].files.clear();
    cluster.checkers.forget_disk(at);
}

/// Sometimes arms further faults that hit a damaged node during its repair.
fn disturb_repair(cluster: &mut Cluster, at: usize, is_unfounded: bool, random: &mut Random) {
    // Another crash interrupts the repair.
    if random.chance(35) {
        let steps = *random.pick(&[2, 6, 20]);
        let while_busy = steps * (cluster.config.disk_latency + cluster.config.latency);
        cluster.machines[at].crashes_after = Some(random.below(while_busy.max(1)));
    }
    // With this many nodes shard 0 has learners, for which no commit waits.
    if !is_unfounded && cluster.machines.len() > META_VOTERS && random.chance(60) {
        let timeout = cluster.config.node.election_timeout_ms * 1_000;
        cluster.machines[at].pair_off_for =
            Some(cluster.fault_duration_from(random).max(4 * timeout));
    }
}

/// Flips bits under a running process. The scrubber finds the rot, except in the active segment; in
/// that case the machine is restarted.
fn rot_alive(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    let Some(file) = rot(cluster, at, random) else { return false };
    cluster.machines[at].was_wiped = false;
    (cluster.machines[at].damaged, cluster.machines[at].ever_damaged) = (true, true);
    let active = cluster.machines[at].recent.back().is_none_or(|(active, ..)| **active == *file);
    match cluster.machines[at].process.as_mut() {
        Some(process) if !active => {
            // The current round may have passed the place.
            process.sound_after = process.log.scrub_rounds() + 2;
            cluster.counters.rot_alive += 1;
        }
        _ => {
            processes::crash(cluster, at, random);
        }
    }
    true
}

/// Whether some machine has never booted, so that no node can have proposed the founding (P1).
fn has_unstarted_machine(cluster: &Cluster) -> bool {
    cluster.machines.iter().any(|machine| machine.boots == 0)
}

/// Whether every shard has a quorum without this node, and all earlier damage is repaired. Before
/// the founding, a damaged node looks like a new one.
pub(super) fn may_lose(cluster: &mut Cluster, at: usize) -> bool {
    // A cluster that has grown from one seed has three replicas, unlike its layout.
    cluster.is_intact()
        && (cluster.config.family == LOST_SEED || cluster.has_quorums(|node| node != at))
}

/// Flips bits in a random file. Returns the file's name.
fn rot(cluster: &mut Cluster, at: usize, random: &mut Random) -> Option<String> {
    let disk = &mut cluster.machines[at].disk;
    let names = disk.list().expect("a disk in memory lists");
    let name = random.pick(&names).clone();
    let size = disk.size(&name).expect("it was listed").max(1);
    // Prefer recently written ranges, where rot hits data.
    let recent: Vec<(u64, usize)> = cluster.machines[at]
        .recent
        .iter()
        .filter(|(file, _, _)| **file == *name)
        .map(|(_, offset, length)| (*offset, *length))
        .collect();
    let offset = if recent.is_empty() || random.chance(20) {
        random.below(size)
    } else {
        let (offset, length) = *random.pick(&recent);
        offset + random.below(length as u64)
    };
    let mut flipped = false;
    for bit in 0..random.between(1, 24) {
        flipped |= cluster.machines[at].disk.flip(&name, offset + bit / 8, (bit % 8) as u8);
    }
    cluster.trace_line(|| format!("node {} has rot in {name} at {offset}", at + 1));
    flipped.then_some(name)
}

/// Picks consecutive writes that are not among the newest, whose loss would look like a torn write.
fn older_writes(
    cluster: &Cluster,
    at: usize,
    count: usize,
    random: &mut Random,
) -> Vec<(Arc<str>, u64, usize)> {
    let recent = &cluster.machines[at].recent;
    let older = recent.len().saturating_sub(3);
    if older == 0 {
        return Vec::new();
    }
    let chosen = random.position(older);
    // A recycled file may have a later write in the same range.
    let is_there = |place: &usize| {
        let (file, offset, length) = &recent[*place];
        let end = offset + *length as u64;
        !recent
            .iter()
            .skip(place + 1)
            .any(|(other, at, long)| other == file && *at < end && *offset < at + *long as u64)
    };
    let places = chosen..(chosen + count).min(older);
    places.filter(is_there).map(|place| recent[place].clone()).collect()
}

/// Zeroes recent writes, mostly several in a row: then the first frame's table is lost together
/// with its copy in the next frame.
fn lose_writes(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    let count = if random.chance(35) { 1 } else { random.between(2, 6) as usize };
    let lost = older_writes(cluster, at, count, random);
    // The first write of a segment is more than one frame.
    let one_frame = lost.len() == 1 && lost[0].1 > 0;
    cluster.machines[at].lacks_frame = one_frame && !cluster.machines[at].ever_damaged;
    let mut damaged = false;
    for (file, offset, length) in lost {
        cluster.trace_line(|| format!("node {} has lost its write to {file} at {offset}", at + 1));
        // The file may be gone, and the disk may have no room to create it again.
        let disk = &mut cluster.machines[at].disk;
        damaged |= disk.write_durable(&file, offset, &vec![0; length]).is_ok();
    }
    damaged
}

fn misdirect_write(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    let mut one = || older_writes(cluster, at, 1, random).pop();
    let (Some(from), Some(to)) = (one(), one()) else {
        return false;
    };
    let disk = &mut cluster.machines[at].disk;
    let length = from.2.min(to.2).min(BLOCK);
    let Ok(bytes) = disk.read(&from.0, from.1, length) else { return false };
    let lost = disk.write_durable(&from.0, from.1, &vec![0; length]).is_ok();
    // If the other file is gone and the disk has no room for it, the write is only lost.
    let went = lost && disk.write_durable(&to.0, to.1, &bytes).is_ok();
    cluster.trace_line(|| format!("node {}: a write went to {} at {}: {went}", at + 1, to.0, to.1));
    lost
}
