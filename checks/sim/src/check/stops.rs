//! A node may stop only if none of its shards loses its majority by that.

use std::collections::BTreeSet;

use flotilla_shard::NodeId;

use super::View;

/// A shard that has a majority of running voters, and none without this machine, while another
/// machine that it is linked with stays. `stopped` has the machine and the boot of each process
/// that has exited with its node's permission.
pub(crate) fn loses_majority(
    view: View<'_>,
    at: usize,
    stopping: &BTreeSet<usize>,
    stopped: &BTreeSet<(usize, u64)>,
) -> Option<u32> {
    let status = view.status_of(at)?;
    let is_linked = |node: u32| status.nodes.iter().any(|it| it.id == node && it.linked);
    let machine = |node: u32| view.hosts.machines.get(&NodeId(node)).copied();
    let runs = |node: &&u32| {
        let Some(other) = machine(**node) else { return is_linked(**node) };
        // A crash takes a moment to reach the peers, but a planned stop was announced to them.
        let has_stopped = stopped.contains(&(other, view.machines[other].boots));
        view.machines[other].process.is_some() || (is_linked(**node) && !has_stopped)
    };
    let stays = |node: &u32| machine(*node).is_some_and(|at| !stopping.contains(&at));
    let needs = status.shards.iter().find(|shard| {
        let running: Vec<&u32> = shard.voters.iter().filter(runs).collect();
        shard.voters.len() >= 3
            && running.len() == shard.voters.len() / 2 + 1
            && running.contains(&&status.me)
            && running.iter().all(|node| is_linked(**node))
            && running.iter().any(|node| stays(node))
    });
    needs.map(|shard| shard.id)
}
