//! Damages all machines' logs at once, at different places: no replica has an intact log, but each
//! record is intact somewhere.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft::Index;
use flotilla_shard::ShardId;
use flotilla_storage::{Disk as _, MemoryDisk, examine};

use super::heal;
use super::{Change, Healing, SECTOR, Sector, damage_sector, data_set, try_all};
use crate::phases;
use crate::random::Random;
use crate::world::World;

/// The maximum number of damaged sectors per machine.
const PLACES: usize = 6;
/// The attempts to find one more such sector.
const ATTEMPTS: usize = 40;

/// The observations of [`try_scattered`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scattered {
    /// Machines that had lost payloads: where logs are short, not always all of them.
    pub machines: usize,
    /// Entries whose payload was lost at some machine.
    pub damaged: u64,
    /// Those of them that all machines but one had lost.
    pub in_one_place: u64,
}

/// The damage in a machine's log.
#[derive(Debug, Default)]
struct Lacks {
    /// The last entry of each shard.
    last: BTreeMap<ShardId, Index>,
    damaged: BTreeSet<(ShardId, Index)>,
}

impl Lacks {
    /// Examines a disk; `None` if its damage costs more than payloads.
    fn of(disk: &mut MemoryDisk) -> Option<Self> {
        let lane = examine(disk).ok()?;
        if lane.incomplete || !lane.lost.is_empty() || lane.report.cut.is_some() {
            return None;
        }
        let mut lacks = Self::default();
        for (shard, found) in &lane.shards {
            let last = found.entries.last().map_or(found.snapshot.index, |entry| entry.index);
            lacks.last.insert(*shard, last);
            lacks.damaged.extend(found.damaged.iter().map(|index| (*shard, *index)));
        }
        Some(lacks)
    }

    fn has_whole(&self, record: &(ShardId, Index)) -> bool {
        let known = self.last.get(&record.0).is_some_and(|last| record.1 <= *last);
        known && !self.damaged.contains(record)
    }
}

/// Damages the logs of all machines of a seed's data set, at places that `word` chooses. The error
/// names what was not repaired.
pub fn try_scattered(seed: u64, word: u64) -> Result<Scattered, String> {
    try_all(|| {
        let mut world = data_set(seed)?;
        let seen = scatter(&mut world, &mut Random::new(word))?;
        heal(&mut world, &mut Healing::default())?;
        phases::check_histories(&world)?;
        Ok(seen)
    })
    .map_err(|error| format!("seed {seed}, places of {word}: {error}"))
}

fn scatter(world: &mut World, random: &mut Random) -> Result<Scattered, String> {
    let machines = world.cluster.machines.len();
    let mut lacks = Vec::new();
    for machine in &mut world.cluster.machines {
        lacks.push(Lacks::of(&mut machine.disk).ok_or("a log is damaged at the outset")?);
    }
    for at in (0..machines).cycle().take(machines * PLACES) {
        damage_one_more(world, at, &mut lacks, random)?;
    }
    let damaged: BTreeSet<_> = lacks.iter().flat_map(|lacks| &lacks.damaged).collect();
    let whole_once =
        |record: &&&_| lacks.iter().filter(|lacks| lacks.has_whole(record)).count() == 1;
    Ok(Scattered {
        machines: lacks.iter().filter(|lacks| !lacks.damaged.is_empty()).count(),
        damaged: damaged.len() as u64,
        in_one_place: damaged.iter().filter(whole_once).count() as u64,
    })
}

/// Damages one more record on machine `at` that is intact elsewhere, if one is found.
fn damage_one_more(
    world: &mut World,
    at: usize,
    lacks: &mut [Lacks],
    random: &mut Random,
) -> Result<(), String> {
    let mut segments = world.cluster.machines[at].disk.list().expect("a disk in memory lists");
    segments.retain(|name| name.starts_with("segment-"));
    for _ in 0..ATTEMPTS {
        let file = random.pick(&segments).clone();
        let size = world.cluster.machines[at].disk.size(&file).expect("it was listed");
        let sector = Sector { machine: at, file, number: random.below(size / SECTOR) };
        let before = world.cluster.machines[at].disk.clone();
        damage_sector(world, &sector, Change::Noise(random.word()))?;
        let now = Lacks::of(&mut world.cluster.machines[at].disk);
        let grown = now.filter(|now| now.damaged.len() > lacks[at].damaged.len());
        let former = grown.map(|now| std::mem::replace(&mut lacks[at], now));
        let stays = former.is_some()
            && lacks[at]
                .damaged
                .iter()
                .all(|record| lacks.iter().any(|lacks| lacks.has_whole(record)));
        if stays {
            return Ok(());
        }
        world.cluster.machines[at].disk = before;
        if let Some(former) = former {
            lacks[at] = former;
        }
    }
    Ok(())
}
