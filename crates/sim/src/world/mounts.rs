//! Disks that are not mounted when their machines start, and are later.
//!
//! Nothing is wrong with them, and a blank directory stands in their place. While so many are away
//! that meta has no majority, no blank one may take the place of the one before it: the cluster
//! would never come back (P4).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use flotilla_storage::MemoryDisk;

use super::faults::DARK_MIN;
use super::{Happening, META_VOTERS, World};
use crate::check::shadow::NodeLogs;
use crate::queue::Micros;
use crate::random::Random;

/// Who waits for others says so every two seconds.
const AWAY_MAX: Micros = 4_000_000;

/// A disk that is away, and what is known of it.
#[derive(Debug)]
pub(crate) struct Unmounted {
    disk: MemoryDisk,
    recent: VecDeque<(Arc<str>, u64, usize)>,
    files: BTreeSet<Arc<str>>,
    logs: NodeLogs,
}

impl World {
    /// The power goes on so many machines at once that the others are no majority, and they come
    /// back without their disks, for a while.
    pub(super) fn unmount(&mut self, random: &mut Random) -> bool {
        let nodes = self.machines.len();
        let all_vote = (2..=META_VOTERS).contains(&nodes);
        if !all_vote || !self.is_unhurt() || self.machines.iter().any(|it| it.process.is_none()) {
            return false;
        }
        let away = random.between((nodes - nodes / 2) as u64, nodes as u64 - 1) as usize;
        // A leader that is left alone does not know it yet, and may be asked at once.
        let leader = self.leader(random).filter(|_| random.chance(60));
        let soon = random.chance(50);
        let mut mounted: Vec<usize> = (0..nodes).filter(|at| Some(*at) != leader).collect();
        for _ in 0..away {
            let at = mounted.swap_remove(random.position(mounted.len()));
            self.take_disk_away(at);
            let dark = if soon { DARK_MIN } else { self.lasting_by(random) };
            self.after(dark, Happening::SwitchOn { at });
        }
        if random.chance(50) {
            for at in mounted.into_iter().chain(leader) {
                self.crash(at, random);
            }
        }
        let lasts = self.lasting_by(random).max(random.below(AWAY_MAX));
        self.after(lasts, Happening::Mounted);
        true
    }

    /// A machine loses its power, and has a blank directory in place of its disk.
    pub(super) fn take_disk_away(&mut self, at: usize) {
        self.power_goes(at);
        let machine = &mut self.machines[at];
        machine.away = Some(Box::new(Unmounted {
            disk: std::mem::replace(&mut machine.disk, MemoryDisk::new()),
            recent: std::mem::take(&mut machine.recent),
            files: std::mem::take(&mut machine.files),
            logs: self.checkers.take_disk(at),
        }));
        self.tell(|| format!("the disk of node {} is not mounted", at + 1));
    }

    /// The disks that were away are there again, each when its machine starts next.
    pub(crate) fn mount(&mut self) {
        for at in 0..self.machines.len() {
            let Some(away) = self.machines[at].away.take() else { continue };
            self.power_goes(at);
            let Unmounted { disk, recent, files, logs } = *away;
            let machine = &mut self.machines[at];
            (machine.disk, machine.recent, machine.files) = (disk, recent, files);
            machine.disk.set_capacity(None);
            self.checkers.put_disk(at, logs);
            self.tell(|| format!("the disk of node {} is mounted again", at + 1));
            let dark = self.lasting();
            self.after(dark, Happening::SwitchOn { at });
        }
    }
}
