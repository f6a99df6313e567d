//! Bounds: without faults, no log grows for ever and no replica lags for ever. A lost trigger or a
//! stuck transfer breaks no other property at first.
//!
//! | property | checked by |
//! |---|---|
//! | under load, every replica applies the committed entries | `check_caught_up` |
//! | a log that cannot get another file keeps a reserve, or takes no writes (P15) | `check_reserve` |
//! | the log above a snapshot stays within a multiple of the snapshot threshold | `check_logs` |

use std::collections::BTreeMap;

use flotilla_node::Now;
use flotilla_raft::Index;
use flotilla_shard::ShardId;

use super::View;
use crate::clock::Micros;
use crate::machine::Process;

/// A log in memory may reach this multiple of the snapshot threshold: shards take their snapshots
/// in turn, and the log grows meanwhile.
const SNAPSHOTS_LATE: u64 = 8;
/// The extra bytes that may arrive while a snapshot is written.
const WRITTEN_BYTES: u64 = 96 << 10;
/// The extra bytes if a snapshot has failed on a full disk; the retry comes five seconds later.
const WITHOUT_ROOM_BYTES: u64 = 512 << 10;

/// Checks that every replica, except on the machines `out`, has applied the entries in `reached`.
pub(crate) fn check_caught_up(
    view: View<'_>,
    reached: &BTreeMap<ShardId, u64>,
    out: &[usize],
) -> Result<(), String> {
    for (at, machine) in view.machines.iter().enumerate() {
        let Some(process) = machine.process.as_ref().filter(|_| !out.contains(&at)) else {
            continue;
        };
        for replica in process.node.inspect() {
            let committed = reached.get(&replica.shard).copied().unwrap_or(0);
            if replica.applied.0 < committed {
                return Err(format!(
                    "node {} shard {} does not keep up: it has applied {}, and {committed} was \
                     committed long ago",
                    at + 1,
                    replica.shard,
                    replica.applied
                ));
            }
        }
    }
    Ok(())
}

/// The time that the simulated threads and disks need for the committed entries that replicas have
/// yet to apply. The load sets the size of that backlog, so no fixed bound covers it.
pub(crate) fn time_for_backlog(view: View<'_>) -> Micros {
    time_for_jobs(view) + time_for_reads(view)
}

/// The time that a replica needs for the entries behind its job, if each is a job too.
/// A job takes as long as a message here, and a restarted node runs the jobs of its log again.
fn time_for_jobs(view: View<'_>) -> Micros {
    let processes = view.machines.iter().filter_map(|machine| machine.process.as_ref());
    let replicas = processes.flat_map(|process| process.node.inspect());
    let busy = replicas.filter(|replica| replica.is_offloaded || replica.awaits_job);
    let entries = busy.map(|replica| replica.commit.0.saturating_sub(replica.applied.0)).max();
    entries.unwrap_or(0) * view.config.latency * 3 / 2
}

/// The time that a node needs for the unapplied entries that are only on its disk. Under the tiny
/// memory budget a read may bring a single entry, and all shards share one reading thread.
fn time_for_reads(view: View<'_>) -> Micros {
    let processes = view.machines.iter().filter_map(|machine| machine.process.as_ref());
    let entries = processes.map(|Process { node, .. }| {
        let on_disk = node.inspect().filter_map(|replica| {
            let (core, unapplied) =
                (node.core(replica.shard)?, replica.applied.0 + 1..=replica.commit.0);
            Some(unapplied.filter(|index| core.is_only_on_disk(Index(*index))).count() as u64)
        });
        on_disk.sum::<u64>()
    });
    entries.max().unwrap_or(0) * (view.config.disk_latency * 3 / 2 + view.config.turn_delay)
}

/// Checks that no log exceeds its bound.
pub(crate) fn check_logs(view: View<'_>) -> Result<(), String> {
    for (at, machine) in view.machines.iter().enumerate() {
        let Some(process) = &machine.process else { continue };
        let now = machine.clocks.read(view.now);
        let waits = !machine.without_room.is_empty();
        let more = if waits { WITHOUT_ROOM_BYTES } else { WRITTEN_BYTES };
        let checked = check_log(view, process, now, more);
        checked.map_err(|wrong| format!("node {}: {wrong}", at + 1))?;
    }
    Ok(())
}

fn check_log(view: View<'_>, process: &Process, now: Now, more: u64) -> Result<(), String> {
    let cores = process.node.inspect().filter_map(|it| process.node.core(it.shard));
    let entries: u64 = cores.map(flotilla_raft::Raft::log_bytes).sum();
    let data: u64 = process.node.status(now).replicas.iter().map(|it| it.bytes).sum();
    let due = view.config.node.snapshot_log_bytes.max(data / 2);
    let entries_max = SNAPSHOTS_LATE * due + more;
    if entries > entries_max {
        return Err(format!(
            "the logs hold {entries} bytes above their snapshots; the threshold is {due}"
        ));
    }
    Ok(())
}

/// Checks that a log which cannot get another file keeps a reserve: for writes that cannot be
/// refused, and for the next start.
pub(crate) fn check_reserve(process: &Process) -> Result<(), String> {
    let ready = process.log.ready_bytes();
    if process.lacks_files && !process.lacks_room && ready < process.log.reserve_bytes() {
        return Err(format!(
            "the log cannot get another file, but accepts writes with {ready} bytes left"
        ));
    }
    Ok(())
}
