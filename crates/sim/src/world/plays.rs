//! Rare orders of events, played step by step while clients work and nothing else goes wrong.
//!
//! - `late`: a node returns with an outdated address of another. That address must not spread, nor
//!   break a link (P21).
//! - `lost seed`: the only seed returns with an empty disk, and must not found a second cluster.
//! - `copies`: a wiped node returns with a slow disk, and needs one snapshot per shard; or with a
//!   disk that stalls, and no leader keeps a log for it (P24).

use std::collections::BTreeSet;

use flotilla_raft::{FollowerState, Raft};
use flotilla_shard::{NodeId, ShardId};

use super::disks::Loss;
use super::{Happening, World};
use crate::elastic::{COPIES, LATE, LOST_SEED};
use crate::fault::Fault;
use crate::queue::Micros;
use crate::scenario::{MILLI, SECOND};
use crate::transactions::LOCKS;

const LOOK_EVERY: Micros = 10 * MILLI;
/// Each step of a play ends within this time.
const STEP_WITHIN: Micros = 90 * SECOND;
const SLOW_FOR: Micros = 8 * SECOND;
/// A leader has given a stalled copy up after so many election timeouts.
const GIVEN_UP_AFTER: u64 = 80;

impl World {
    /// Plays the story of the run's family, if it has one.
    pub(crate) fn play(&mut self) -> Result<(), String> {
        match self.config.family {
            LATE => self.come_back_late(),
            LOST_SEED => self.lose_the_seed(),
            COPIES if self.config.node.catch_up_bytes < 1 << 20 => self.copy_to_slow_disk(),
            COPIES => self.copy_to_stalled_disk(),
            LOCKS => self.play_with_locks(),
            _ => self.config.play.map_or(Ok(()), |play| self.play_with_planner(play)),
        }
    }

    /// Lets time pass until a step of a play is done.
    pub(super) fn await_step(
        &mut self,
        step: &str,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), String> {
        let until = self.now + STEP_WITHIN;
        while !is_done(self) {
            if self.now >= until {
                return Err(format!("waited in vain until {step}"));
            }
            self.run_until(self.now + LOOK_EVERY)?;
        }
        Ok(())
    }

    fn come_back_late(&mut self) -> Result<(), String> {
        let first = self.random.position(self.machines.len());
        let [mover, late, witness] = [0, 1, 2].map(|at| (first + at) % self.machines.len());
        self.await_step("the cluster is founded", Self::is_unhurt)?;
        self.restart_elsewhere(mover);
        self.await_step("all know the new address", |it| it.is_known_everywhere(mover))?;
        self.run_until(self.now + SECOND)?;
        self.power_goes(late);
        self.restart_elsewhere(mover);
        self.await_step("the next address is known", |it| it.knows_address(witness, mover))?;
        self.run_until(self.now + 2 * SECOND)?;
        let is_off = self.random.chance(50) && self.process_ends(mover, Loss::Nothing);
        self.run_until(self.now + SECOND)?;
        self.places.links_lost.clear();
        self.switch_on(late);
        let until = self.now + 3 * SECOND;
        while self.now < until {
            self.run_until(self.now + LOOK_EVERY)?;
            if !self.knows_address(witness, mover) {
                return Err(format!("node {} went back to an outdated address", witness + 1));
            }
        }
        if !is_off && self.places.links_lost.contains(&(witness, NodeId::at(mover))) {
            return Err(format!("node {} closed a working link", witness + 1));
        }
        if !self.knows_address(late, mover) {
            return Err(format!("node {} keeps an outdated address", late + 1));
        }
        self.switch_on(mover);
        Ok(())
    }

    fn restart_elsewhere(&mut self, at: usize) {
        self.process_ends(at, Loss::Nothing);
        self.places.rename(at);
        self.switch_on(at);
    }

    /// The check that all nodes name one cluster is part of every run.
    fn lose_the_seed(&mut self) -> Result<(), String> {
        self.await_balance()?;
        self.wipe(0)?;
        self.await_step("the seed is a member again", |it| it.is_whole(0))
    }

    pub(super) fn wipe(&mut self, at: usize) -> Result<(), String> {
        let mut random = self.random.apart();
        self.await_step("a disk can be wiped", |it| {
            it.spoil_disk(Fault::WipedDisk, at, &mut random)
        })?;
        self.machines[at].crashes_after = None;
        Ok(())
    }

    /// Wipes a node once every shard needs a snapshot to replace its replica there.
    fn wipe_after_snapshots(&mut self) -> Result<usize, String> {
        self.run_until(self.now + 5 * SECOND)?;
        let at = self.random.position(self.machines.len());
        self.wipe(at)?;
        Ok(at)
    }

    fn copy_to_slow_disk(&mut self) -> Result<(), String> {
        let at = self.wipe_after_snapshots()?;
        self.machines[at].disk_slowness = self.random.between(5, 60);
        self.after(SLOW_FOR, Happening::DiskRecovers { at });
        let (mut installed, mut repeated) = (BTreeSet::new(), None);
        self.await_step("the wiped node votes everywhere", |it| {
            for (shard, core) in it.leaders() {
                let followers = core.status().followers;
                for one in followers.iter().filter(|it| !core.configuration().is_voter(it.id)) {
                    let copy = (shard, core.term(), one.id);
                    if one.state != FollowerState::Snapshot && one.matched.0 > 0 {
                        installed.insert(copy);
                    } else if installed.contains(&copy) && !it.places.gave_up_a_copy {
                        repeated = Some(shard);
                    }
                }
            }
            let process = it.machines[at].process.as_ref();
            repeated.is_some()
                || process.is_some_and(|it| it.node.has_all_memberships() == Some(true))
        })?;
        match repeated {
            Some(shard) => Err(format!("shard {shard}: a learner needs a second snapshot")),
            None => Ok(()),
        }
    }

    fn copy_to_stalled_disk(&mut self) -> Result<(), String> {
        let at = self.wipe_after_snapshots()?;
        self.machines[at].disk_slowness = 10;
        self.await_step("a snapshot has arrived", |it| {
            it.config.layout.shard_ids().any(|shard| it.has_applied(at, shard))
        })?;
        let stall = GIVEN_UP_AFTER * self.config.node.election_timeout_ms * 1_000;
        self.machines[at].disk_stalled_until = self.now + stall;
        self.run_until(self.now + stall)?;
        self.machines[at].disk_slowness = 1;
        for (shard, core) in self.leaders().filter(|(shard, _)| self.has_applied(at, *shard)) {
            let held = core.kept_log_bytes() - core.log_bytes();
            if held > 0 && !core.configuration().learners.is_empty() {
                return Err(format!("shard {shard} keeps {held} bytes for a stalled copy"));
            }
        }
        Ok(())
    }

    fn leaders(&self) -> impl Iterator<Item = (ShardId, &Raft)> {
        let nodes = self.machines.iter().filter_map(|it| Some(&it.process.as_ref()?.node));
        let cores = nodes.flat_map(|node| {
            node.inspect().filter_map(|replica| Some((replica.shard, node.core(replica.shard)?)))
        });
        cores.filter(|(_, core)| core.is_leader())
    }

    fn has_applied(&self, at: usize, shard: ShardId) -> bool {
        let mut replicas = self.machines[at].process.iter().flat_map(|one| one.node.inspect());
        replicas.any(|replica| replica.shard == shard && replica.applied.0 > 0)
    }
}
