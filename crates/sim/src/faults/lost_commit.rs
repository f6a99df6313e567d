//! A disk loses what only it and a leader's disk have, and then the leader is gone.
//!
//! Chance rarely brings this about, and it is what a replica that has forgotten something must not
//! vote for: the two that are left could elect one that lacks what was acknowledged (P4).
//!
//! 1. Of three nodes one is cut off, and clients write on.
//! 2. Of the others the one that does not lead loses its power and some writes of its log.
//! 3. Now the leader is cut off, and the first one is back.

use super::damage;
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::event::FaultEvent;
use crate::fault::Fault;
use crate::random::Random;

/// So long clients write to two nodes only.
const ALONE: (Micros, Micros) = (200_000, 800_000);
/// A log is at rest now and then: it is looked at so often.
const RETRY_AFTER: Micros = 2_000;
const TRIES: u32 = 100;
/// So many election timeouts the other two have for an election.
const TIMEOUTS: (u64, u64) = (4, 12);

/// Leaves one of three nodes behind, before `at` loses what that one lacks.
pub(super) fn begin(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    if let Some(leader) = cluster.leader(random).filter(|leader| *leader != at) {
        cluster.partition_into(&[&[at, leader]]);
        let word = random.word();
        let alone = random.between(ALONE.0, ALONE.1);
        cluster.after(alone, FaultEvent::Forget { at, word, tries: TRIES });
    }
    // It counts when it has happened.
    false
}

/// Spoils the disk once its log is at rest, and leaves the other two to each other.
pub(super) fn forget(cluster: &mut Cluster, at: usize, word: u64, tries: u32) {
    if !cluster.in_fault_phase || cluster.are_faults_suspended() {
        return;
    }
    if tries > 0 && !cluster.is_at_rest(at) {
        return cluster.after(RETRY_AFTER, FaultEvent::Forget { at, word, tries: tries - 1 });
    }
    let mut random = Random::new(word);
    if damage::damage_disk(cluster, Fault::LostWrite, at, &mut random) {
        cluster.counters.fired(Fault::LostWrite);
    }
    if let Some(leader) = cluster.leader(&mut random).filter(|leader| *leader != at) {
        cluster.partition_into(&[&[at, 3 - at - leader]]);
    }
    let partition = cluster.partition;
    let timeout = cluster.config.node.election_timeout_ms * 1_000;
    let lasts = random.between(TIMEOUTS.0 * timeout, TIMEOUTS.1 * timeout);
    cluster.after(lasts, FaultEvent::Heal { partition });
}
