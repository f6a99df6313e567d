//! The operator who takes backups (P25). Each backup counts as a read of all keys (R4).
//!
//! A node makes the cut, and the operator loads the snapshots from the leaders' disks. Like
//! `flotilla backup`, the operator drops a cut that lacks a snapshot or a shard.

use std::collections::BTreeMap;

use flotilla_node::CutSnapshot;
use flotilla_resp::Value;
use flotilla_shard::{META, ShardId};

use super::archive::read;
use crate::check::copies::{append_only_values, file_of};
use crate::check::snapshots;
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::Cluster;
use crate::event::ClientEvent;
use crate::features::Feature;
use crate::history::FullCopy;

/// The time between two steps of a backup, and the longest pause between two backups.
const PACE: Micros = 10 * MILLI;
const PAUSE_MAX: Micros = 600 * MILLI;
/// The operator waits this long for the snapshots of a cut.
const STORED_WITHIN: Micros = SECOND;

/// The state of the operator's backup.
#[derive(Debug, Default)]
pub(super) enum Backups {
    #[default]
    Idle,
    /// The node of this machine and boot makes a cut.
    Cutting { at: usize, boot: u64, began: Micros },
    /// The copy still lacks these snapshots.
    Loading { copy: FullCopy, missing: Vec<(ShardId, CutSnapshot)> },
}

impl Backups {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let config = &cluster.config;
        if config.features.has(Feature::Replication) && config.workload.plain_clients > 0 {
            cluster.after(cluster.rest(PACE), ClientEvent::BackUp);
        }
        Self::Idle
    }

    /// Takes the next step. Returns the backup that this step completes.
    pub(super) fn step(&mut self, cluster: &mut Cluster) -> Option<FullCopy> {
        if !cluster.is_in_fault_phase() {
            return None;
        }
        let mut complete = None;
        *self = match std::mem::take(self) {
            Self::Idle => begin_cut(cluster),
            Self::Cutting { at, boot, began } => await_cut(cluster, at, boot, began),
            Self::Loading { mut copy, mut missing } => {
                missing.retain(|(shard, it)| load(cluster, *shard, *it, &mut copy).is_none());
                if missing.is_empty() {
                    cluster.counters.backups_taken += 1;
                    complete = Some(copy);
                    Self::Idle
                } else if cluster.now < copy.ended + STORED_WITHIN {
                    Self::Loading { copy, missing }
                } else {
                    Self::Idle
                }
            }
        };
        let pause = match self {
            Self::Idle => cluster.random.below(PAUSE_MAX) / cluster.config.tempo.haste,
            _ => PACE,
        };
        cluster.after(pause, ClientEvent::BackUp);
        complete
    }
}

fn begin_cut(cluster: &mut Cluster) -> Backups {
    let at = cluster.random.position(cluster.machines.len());
    let machine = &mut cluster.machines[at];
    let boot = machine.boots;
    let is_awake = machine.paused_until <= cluster.now;
    let Some(process) = machine.process.as_mut().filter(|_| is_awake) else { return Backups::Idle };
    process.node.begin_backup_cut();
    cluster.schedule_turn(at);
    Backups::Cutting { at, boot, began: cluster.now }
}

fn await_cut(cluster: &mut Cluster, at: usize, boot: u64, began: Micros) -> Backups {
    let Some(process) = cluster.machines[at].process_of(boot) else { return Backups::Idle };
    let Some(outcome) = process.node.take_backup_cut() else {
        return Backups::Cutting { at, boot, began };
    };
    cluster.trace_line(|| format!("the cut of a backup: {outcome:?}"));
    let Some(mut missing) = outcome.ok().filter(|cut| cut.len() == cluster.checkers.voters.len())
    else {
        return Backups::Idle;
    };
    missing.retain(|(shard, _)| *shard != META);
    let name = format!("the backup of {began}..{}", cluster.now);
    let copy = FullCopy { name, began, ended: cluster.now, values: BTreeMap::new() };
    Backups::Loading { copy, missing }
}

/// Adds the keys of a snapshot to the copy, if the snapshot is on its node's disk.
fn load(
    cluster: &mut Cluster,
    shard: ShardId,
    snapshot: CutSnapshot,
    copy: &mut FullCopy,
) -> Option<()> {
    let machine = &mut cluster.machines[*cluster.hosts.machines.get(&snapshot.node)?];
    let process = machine.process.as_ref()?;
    let file = process.log.snapshot_at(shard, snapshot.index)?;
    // A disk may be damaged.
    let table = snapshots::load(&mut machine.disk, file, process.node.hash_seed()?).ok()?;
    let mut values = append_only_values(&file_of(|file| table.write_to(file)));
    // During a move, a table also has copies of keys that its shard does not own.
    let Value::Array(owned) = read(&table, 0, b"KEYS", None)? else { return None };
    values.retain(|key, _| owned.iter().any(|name| name.as_bytes() == Some(key.as_bytes())));
    copy.values.append(&mut values);
    Some(())
}
