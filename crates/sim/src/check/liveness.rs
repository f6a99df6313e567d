//! Liveness, in two forms. A quorum of every shard whose members together hold every payload makes
//! progress within a bound, whatever has become of the rest [Raft §5.4.1, §5.6; Thesis §6.2]. And
//! when everybody is well again, every shard commits a fresh write on *every* replica.
//!
//! Uniform faults hide livelocks: that is why the rest of a quorum stays out for good, dead or deaf
//! or dumb, and does not come and go.

use std::collections::BTreeMap;

use flotilla_node::Status;
use flotilla_shard::ShardId;

use super::View;

/// Every node but some serves all that it should.
pub(crate) fn are_ready(view: View<'_>, but: &[usize]) -> Result<(), String> {
    for (at, machine) in view.machines.iter().enumerate().filter(|(at, _)| !but.contains(at)) {
        let Some(process) = &machine.process else { continue };
        is_ready(at, &process.node.status(machine.clocks.read(view.now)))?;
    }
    Ok(())
}

/// How far each shard had got, anywhere.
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

/// Whether every data shard has gone beyond that on every replica; the error names one that
/// has not.
pub(crate) fn check_progress(
    view: View<'_>,
    reached: &BTreeMap<ShardId, u64>,
) -> Result<(), String> {
    for (at, machine) in view.machines.iter().enumerate() {
        let Some(process) = &machine.process else { continue };
        for replica in process.node.inspect() {
            let before = reached.get(&replica.shard).copied().unwrap_or(0);
            if replica.shard != flotilla_shard::META && replica.applied.0 <= before {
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

pub(crate) fn is_ready(at: usize, status: &Status) -> Result<(), String> {
    if status.ready {
        return Ok(());
    }
    Err(format!("node {} is not ready again: {}", at + 1, status.waiting_for.join("; ")))
}
