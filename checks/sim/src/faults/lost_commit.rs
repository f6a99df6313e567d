//! A disk loses entries that only it and the leader have, and then the leader is cut off.
//!
//! A replica that has lost data must not vote, or the two remaining nodes could elect a leader that
//! lacks acknowledged writes (P4). Random faults rarely get there.
//!
//! 1. One of three nodes is cut off, and clients keep writing.
//! 2. The remaining follower loses its power and some writes of its log.
//! 3. The leader is cut off, and the first node returns.

use super::damage;
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::event::FaultEvent;
use crate::fault::Fault;
use crate::random::Random;

/// The range of the time for which clients write to only two nodes.
const ALONE: (Micros, Micros) = (200_000, 800_000);
/// The fault polls this often for a sealed log.
const RETRY_AFTER: Micros = 2_000;
const TRIES: u32 = 100;
/// The range of the time that the other two nodes get for an election, in election timeouts.
const TIMEOUTS: (u64, u64) = (4, 12);

/// Cuts off the third node, so that it lacks the writes which `at` will lose.
pub(super) fn begin(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    if let Some(leader) = cluster.leader(random).filter(|leader| *leader != at) {
        cluster.partition_into(&[&[at, leader]]);
        let word = random.word();
        let alone = random.between(ALONE.0, ALONE.1);
        cluster.after(alone, FaultEvent::Forget { at, word, tries: TRIES });
    }
    // The fault counts when the writes are lost.
    false
}

/// Damages the disk once its log is sealed, and cuts the leader off.
pub(super) fn forget(cluster: &mut Cluster, at: usize, word: u64, tries: u32) {
    if !cluster.may_begin_fault() {
        return;
    }
    if tries > 0 && !cluster.is_at_rest(at) {
        return cluster.after(RETRY_AFTER, FaultEvent::Forget { at, word, tries: tries - 1 });
    }
    let mut random = Random::new(word);
    if damage::damage_disk(cluster, Fault::LostWrite, at, &mut random) {
        cluster.fired(Fault::LostWrite, [at]);
    }
    if let Some(leader) = cluster.leader(&mut random).filter(|leader| *leader != at) {
        cluster.partition_into(&[&[at, 3 - at - leader]]);
    }
    let partition = cluster.partition();
    let timeout = cluster.config.node.election_timeout_ms * 1_000;
    let lasts = random.between(TIMEOUTS.0 * timeout, TIMEOUTS.1 * timeout);
    cluster.after(lasts, FaultEvent::Heal { partition });
}
