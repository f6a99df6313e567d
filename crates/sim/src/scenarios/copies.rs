//! The family `copies` (P24): a wiped node returns with a slow disk, and needs one snapshot per
//! shard; or with a disk that stalls, and no leader keeps a log for it.

use std::collections::BTreeSet;

use flotilla_raft::FollowerState;

use super::steps::wipe;
use crate::clock::{Micros, SECOND};
use crate::event::FaultEvent;
use crate::wait::await_step;
use crate::world::World;

const SLOW_FOR: Micros = 8 * SECOND;
/// A leader gives up a stalled copy within this many election timeouts.
const GIVEN_UP_AFTER: u64 = 80;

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
                } else if installed.contains(&copy) && !it.hosts.gave_up_a_copy {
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

pub(super) fn copy_to_stalled_disk(world: &mut World) -> Result<(), String> {
    let at = wipe_after_snapshots(world)?;
    world.cluster.machines[at].disk_slowness = 10;
    await_step(world, "a snapshot has arrived", |it| {
        it.config.layout.shard_ids().any(|shard| it.has_applied(at, shard))
    })?;
    let stall = GIVEN_UP_AFTER * world.cluster.config.node.election_timeout_ms * 1_000;
    world.cluster.machines[at].disk_stalled_until = world.now() + stall;
    world.run_for(stall)?;
    world.cluster.machines[at].disk_slowness = 1;
    for (shard, core) in
        world.cluster.leaders().filter(|(shard, _)| world.cluster.has_applied(at, *shard))
    {
        let held = core.kept_log_bytes() - core.log_bytes();
        if held > 0 && !core.configuration().learners.is_empty() {
            return Err(format!("shard {shard} keeps {held} bytes for a stalled copy"));
        }
    }
    Ok(())
}

/// Wipes a node once every shard needs a snapshot to replace its replica there.
fn wipe_after_snapshots(world: &mut World) -> Result<usize, String> {
    world.run_for(5 * SECOND)?;
    let at = world.cluster.random.position(world.cluster.machines.len());
    wipe(world, at)?;
    Ok(at)
}
