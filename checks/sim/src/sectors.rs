//! Damages each sector of a small cluster's disks in turn. No acknowledged write may be lost, and
//! every node must serve every shard again without an operator.
//!
//! A *trial* builds a seed's data set, powers all machines off at rest, damages one sector, and
//! powers them on. Then every replica must be complete, every shard must accept a write through
//! every node, all replicas must converge, the histories must pass, and the disks must be intact.

mod scattered;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use flotilla_storage::{Disk as _, MemoryDisk, SnapshotReader, examine};

use crate::check::liveness;
use crate::clock::{Micros, SECOND};
use crate::event::ClusterEvent;
use crate::families::family;
use crate::marks::Mark;
use crate::phases;
use crate::phases::audits::{ask_every_shard, read_every_key};
use crate::run::panic_text;
use crate::wait::{await_agreement, await_answers};
use crate::world::World;

/// Sectors of a disk in memory have this size, bytes.
const SECTOR: u64 = 512;
/// The cluster is founded and filled within this time.
const FILLED_WITHIN: Micros = 2 * SECOND;
/// Clients and helpers finish their work within this time after that.
const AT_REST_WITHIN: Micros = 5 * SECOND;
/// All damage is repaired within this time.
const HEALED_WITHIN: Micros = 10 * SECOND;
/// A wait checks its condition this often.
const POLL_INTERVAL: Micros = SECOND / 20;

pub use self::scattered::{Scattered, try_scattered};

/// One sector of one file of one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sector {
    /// The machine, from 0.
    pub machine: usize,
    /// The file.
    pub file: String,
    /// The sector's number in the file.
    pub number: u64,
}

/// The damage to a sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The bit with this number is flipped.
    Flip(u16),
    /// The sector is zeroed.
    Zeros,
    /// The sector is overwritten with random bytes from this seed.
    Noise(u64),
}

/// The observations of a trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Healing {
    /// Whether the sector's content changed at all.
    pub changed: bool,
    /// Whether a node came up without some payloads, and got them back.
    pub payloads: bool,
    /// Whether a node came up without a state, and fetched another.
    pub state: bool,
    /// Whether a node found that it may have lost a vote or an acknowledged entry.
    pub lost: bool,
    /// Whether the unfinished end of a log was cut.
    pub cut: bool,
}

/// All sectors of the data set of a seed.
pub fn sectors(seed: u64) -> Result<Vec<Sector>, String> {
    let mut world = data_set(seed)?;
    let mut sectors = Vec::new();
    for (machine, it) in world.cluster.machines.iter_mut().enumerate() {
        for file in it.disk.list().expect("a disk in memory lists") {
            let size = it.disk.size(&file).expect("it was listed");
            let sector = |number| Sector { machine, file: file.clone(), number };
            sectors.extend((0..size.div_ceil(SECTOR)).map(sector));
        }
    }
    Ok(sectors)
}

/// Damages one sector of a seed's data set. The error names what was not repaired.
pub fn try_sector(seed: u64, sector: &Sector, change: Change) -> Result<Healing, String> {
    try_all(|| {
        let mut world = data_set(seed)?;
        let mut healing = damage_sector(&mut world, sector, change)?;
        heal(&mut world, &mut healing)?;
        phases::check_histories(&world)?;
        Ok(healing)
    })
    .map_err(|error| format!("seed {seed}, {sector:?}, {change:?}: {error}"))
}

fn damage_sector(world: &mut World, sector: &Sector, change: Change) -> Result<Healing, String> {
    let Sector { machine, file, number } = sector;
    let (disk, offset) = (&mut world.cluster.machines[*machine].disk, number * SECTOR);
    let size = disk.size(file).map_err(|error| error.to_string())?;
    let length = SECTOR.min(size.saturating_sub(offset)) as usize;
    let before = disk.read(file, offset, length).map_err(|error| error.to_string())?;
    let mut after = before.clone();
    match change {
        Change::Flip(bit) => {
            let at = usize::from(bit / 8) % length.max(1);
            if let Some(byte) = after.get_mut(at) {
                *byte ^= 1 << (bit % 8);
            }
        }
        Change::Zeros => after.fill(0),
        Change::Noise(seed) => {
            let mut random = crate::random::Random::new(seed);
            for byte in &mut after {
                *byte = random.word() as u8;
            }
        }
    }
    disk.write_durable(file, offset, &after).map_err(|error| error.to_string())?;
    let changed = before != after;
    world.cluster.machines[*machine].damaged |= changed;
    world.cluster.machines[*machine].ever_damaged |= changed;
    let mut healing = Healing { changed, ..Healing::default() };
    let disk = &mut world.cluster.machines[*machine].disk;
    if changed && let Ok(lane) = examine(disk) {
        healing.payloads = lane.shards.values().any(|found| !found.damaged.is_empty());
        healing.state = !lane.lost_snapshots.is_empty() || file.contains(".snap");
        healing.lost = !lane.lost.is_empty() || lane.incomplete;
        healing.cut = lane.report.cut.is_some();
    }
    Ok(healing)
}

/// Powers all machines on, waits for the repair, and runs the final audits.
fn heal(world: &mut World, healing: &mut Healing) -> Result<(), String> {
    let cuts = world.cluster.counters.marks.count(Mark::CutTail);
    for at in 0..world.cluster.machines.len() {
        let delay = world.cluster.random.below(SECOND / 50);
        world.cluster.after(delay, ClusterEvent::PowerOn { at });
    }
    world.cluster.end_fault_phase();
    let until = world.now() + HEALED_WITHIN;
    while let Some(lacks) = lacking_replica(world) {
        if world.now() >= until {
            return Err(format!("not healed in time: {lacks}"));
        }
        world.run_for(POLL_INTERVAL)?;
    }
    healing.cut |= world.cluster.counters.marks.count(Mark::CutTail) > cuts;
    let mut before = liveness::reached(world.view());
    let written = ask_every_shard(world, &[])?;
    before.retain(|shard, _| written.contains(shard));
    await_answers(world, 0, until)?;
    read_every_key(world);
    await_answers(world, 0, until + HEALED_WITHIN)?;
    await_agreement(world, until + HEALED_WITHIN)?;
    liveness::check_progress(world.view(), &before)?;
    for at in 0..world.cluster.machines.len() {
        world.cluster.power_off(at);
        let whole = check_disk(&mut world.cluster.machines[at].disk);
        whole.map_err(|error| format!("node {} at the end: {error}", at + 1))?;
    }
    Ok(())
}

/// Describes a node that is not ready or not whole yet.
fn lacking_replica(world: &World) -> Option<String> {
    world.cluster.machines.iter().enumerate().find_map(|(at, machine)| {
        let Some(process) = &machine.process else {
            return Some(format!("node {} is off: {:?}", at + 1, machine.refused));
        };
        let status = process.node.status(machine.clocks.read(world.now()));
        if !status.ready {
            return Some(format!("node {}: {}", at + 1, status.waiting_for.join("; ")));
        }
        (!world.cluster.is_whole(at)).then(|| format!("node {} is not whole", at + 1))
    })
}

/// Runs a trial, and turns a panic into an error.
fn try_all<T>(trial: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(trial))
        .unwrap_or_else(|panic: Box<dyn Any + Send>| Err(panic_text(&*panic)))
}

/// A small cluster that was filled, has come to rest, and is switched off.
fn data_set(seed: u64) -> Result<World, String> {
    let mut world = World::new(seed, family("sectors", seed), None);
    world.run_for(FILLED_WITHIN)?;
    world.clients.basic.stop_random_commands();
    let until = world.now() + AT_REST_WITHIN;
    let machines = 0..world.cluster.machines.len();
    while !machines.clone().all(|at| world.cluster.is_at_rest(at))
        || world.clients.basic.first_unanswered(0).is_some()
    {
        if world.now() >= until {
            return Err("the cluster does not come to rest".into());
        }
        world.run_for(POLL_INTERVAL)?;
    }
    for at in machines {
        world.cluster.power_off(at);
    }
    Ok(world)
}

/// Whether everything that the log needs can be read, snapshots too.
fn check_disk(disk: &mut MemoryDisk) -> Result<(), String> {
    let lane = examine(disk).map_err(|error| error.to_string())?;
    lane.check_whole()?;
    for file in lane.snapshots.values() {
        let read = SnapshotReader::open(disk, &file.name);
        let read = read.and_then(|(_, reader)| reader.verify(disk));
        read.map_err(|error| error.to_string())?;
    }
    Ok(())
}
