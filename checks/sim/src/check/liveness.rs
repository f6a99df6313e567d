//! Liveness, in two forms. A quorum of every shard whose members together hold every payload makes
//! progress within a bound, whatever the other nodes do [Raft §5.4.1, §5.6; Thesis §6.2]. And after
//! the full repair, every shard commits a fresh write on *every* replica.
//!
//! Faults that come and go hide livelocks, so the nodes outside the quorum stay dead or cut off
//! until the check ends. `phases/` drives both checks.

use std::collections::BTreeMap;

use flotilla_node::Status;
use flotilla_shard::ShardId;

use super::View;

/// Checks that every running node, except those in `but`, is ready.
pub(crate) fn are_ready(view: View<'_>, but: &[usize]) -> Result<(), String> {
    for (at, machine) in view.machines.iter().enumerate().filter(|(at, _)| !but.contains(at)) {
        let Some(process) = &machine.process else { continue };
        is_ready(view, at, &process.node.status(machine.clocks.read(view.now)), but)?;
    }
    Ok(())
}

/// The highest commit index of each shard on any node.
pub(crate) fn reached(view: View<'_>) -> BTreeMap<ShardId, u64> {
    let mut reached = BTreeMap::new();
    for process in view.machines.iter().filter_map(|machine| machine.process.as_ref()) {
        for replica in process.node.inspect() {
            let commit = reached.entry(replica.shard).or_insert(0);
            *commit = replica.commit.0.max(*commit);
        }
    }
    reached
}

/// Checks that every replica of these shards has applied entries beyond `reached`.
pub(crate) fn check_progress(
    view: View<'_>,
    reached: &BTreeMap<ShardId, u64>,
) -> Result<(), String> {
    for (at, machine) in view.machines.iter().enumerate() {
        let Some(process) = &machine.process else { continue };
        for replica in process.node.inspect() {
            if let Some(before) = reached.get(&replica.shard).filter(|it| replica.applied.0 <= **it)
            {
                return Err(format!(
                    "node {} shard {}: a fresh write after {before} was not applied",
                    at + 1,
                    replica.shard
                ));
            }
        }
    }
    Ok(())
}

/// Checks that a node is ready. After its start, it may still wait for its first link to a node in
/// `but`, whose faults go on.
pub(crate) fn is_ready(
    view: View<'_>,
    at: usize,
    status: &Status,
    but: &[usize],
) -> Result<(), String> {
    let repaired = view.machines.iter().enumerate().filter(|(at, _)| !but.contains(at));
    let repaired = repaired.filter_map(|(_, machine)| Some(machine.process.as_ref()?.node.id()));
    let is_excused = |line: &String| {
        let Some(peer) = line.strip_suffix(" has no link to this node yet") else { return false };
        !but.is_empty() && repaired.clone().all(|node| peer != format!("node {node}"))
    };
    if status.waiting_for.iter().all(is_excused) {
        return Ok(());
    }
    Err(format!("node {} is not ready again: {}", at + 1, status.waiting_for.join("; ")))
}
