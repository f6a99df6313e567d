//! The family `copies` (P24): a wiped node returns with a slow disk, and needs one snapshot per
//! shard; or with a disk that stalls, and no leader keeps a log for it.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft::FollowerState;
use flotilla_shard::ShardId;

use super::steps::wipe;
use crate::clock::{Micros, SECOND};
use crate::cluster::Cluster;
use crate::event::FaultEvent;
use crate::wait::await_step;
use crate::world::World;

const SLOW_FOR: Micros = 8 * SECOND;
/// A leader gives up a stalled copy within this many election timeouts.
const GIVEN_UP_AFTER: u64 = 80;
/// The disk stalls for this many election timeouts.
const STALLED_FOR: u64 = GIVEN_UP_AFTER + 10;

pub(super) fn copy_to_slow_disk(world: &mut World) -> Result<(), String> {
    let at = wipe_after_snapshots(world)?;
    world.cluster.machines[at].disk_slowness = world.cluster.random.between(5, 60);
    world.cluster.after(SLOW_FOR, FaultEvent::DiskRecovers { at });
    let (mut installed, mut repeated) = (BTreeSet::new(), None);
    // The learners that have had a snapshot from this leader, or have needed none. A new leader may
    // have compacted its log as a follower, so its first snapshot is no repetition.
    let mut served = BTreeSet::new();
    await_step(world, "the wiped node votes everywhere", |it| {
        for (shard, core) in it.leaders() {
            let status = core.status();
            for one in status.followers.iter().filter(|it| !core.configuration().is_voter(it.id)) {
                let copy = (shard, core.term(), one.id);
                if one.state == FollowerState::Snapshot || one.matched >= status.snapshot_index {
                    served.insert(copy);
                }
                if one.state != FollowerState::Snapshot && one.matched.0 > 0 {
                    installed.extend(served.get(&copy).copied());
                } else if installed.contains(&copy) && !has_given_up(it, shard) {
                    repeated = Some(shard);
                }
            }
        }
        let process = it.machines[at].process.as_ref();
        repeated.is_some() || process.is_some_and(|it| it.node.has_all_memberships() == Some(true))
    })?;
    match repeated {
        Some(shard) => Err(format!("shard {shard}: a learner needs a second snapshot")),
        None => Ok(()),
    }
}

/// Whether the leader of a shard has given up a copy.
fn has_given_up(cluster: &Cluster, shard: ShardId) -> bool {
    cluster.leader_of(shard).is_some_and(|at| cluster.machines[at].gave_up_a_copy)
}

pub(super) fn copy_to_stalled_disk(world: &mut World) -> Result<(), String> {
    let at = wipe_after_snapshots(world)?;
    world.cluster.machines[at].disk_slowness = 10;
    await_step(world, "a snapshot has arrived", |it| {
        it.config.layout.shard_ids().any(|shard| it.has_applied(at, shard))
    })?;
    let timeout = world.cluster.config.node.election_timeout_ms * 1_000;
    world.cluster.machines[at].disk_stalled_until = world.now() + STALLED_FOR * timeout;
    // A copy stalls only once its learner lacks an entry, which a quiet shard commits late.
    let mut lagging_for = BTreeMap::new();
    for _ in 0..STALLED_FOR {
        world.run_for(timeout)?;
        for (shard, core) in world.cluster.leaders() {
            let (status, learners) = (core.status(), &core.configuration().learners);
            let mut lagging = status.followers.iter().filter(|it| it.matched < status.commit);
            if !lagging.any(|it| learners.contains(&it.id)) {
                continue;
            }
            let timeouts = lagging_for.entry(shard).or_insert(0);
            *timeouts += 1;
            let held = core.kept_log_bytes() - core.log_bytes();
            if *timeouts == GIVEN_UP_AFTER && held > 0 && world.cluster.has_applied(at, shard) {
                return Err(format!("shard {shard} keeps {held} bytes for a stalled copy"));
            }
        }
    }
    world.cluster.machines[at].disk_slowness = 1;
    Ok(())
}

/// Wipes a node once every shard needs a snapshot to replace its replica there.
fn wipe_after_snapshots(world: &mut World) -> Result<usize, String> {
    world.run_for(5 * SECOND)?;
    let at = world.cluster.random.position(world.cluster.machines.len());
    wipe(world, at)?;
    Ok(at)
}
