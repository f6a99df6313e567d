//! Read leases: while a replica's own clock says that it holds a lease, the entries that its reads
//! heed include all that any replica has committed (P37).

use flotilla_raft::Index;

use super::state_machine::StateMachineSafety;
use super::view::View;

/// Checks all holders, also the paused ones, and returns their number.
pub(crate) fn check(view: View<'_>, states: &StateMachineSafety) -> Result<u64, String> {
    let mut holders = 0;
    for (at, machine) in view.machines.iter().enumerate() {
        let Some(process) = &machine.process else { continue };
        let now = machine.clocks.read(view.now).time;
        for (shard, _) in process.node.members().placements() {
            let Some(core) = process.node.core(shard) else { continue };
            let Some(end) = core.leased_index(now) else { continue };
            let Some((index, committed)) = states.last_committed(shard) else { continue };
            let differs = core.entry(Index(index)).is_some_and(|it| it.term.0 != committed.term);
            if end.0 < index || differs {
                return Err(format!(
                    "node {} shard {shard} could read a stale value: its lease lacks entry {index}",
                    at + 1
                ));
            }
            holders += 1;
        }
    }
    Ok(holders)
}
