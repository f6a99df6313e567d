//! Each node's verdict on the cluster's health is true (P33).

use std::collections::BTreeSet;

use flotilla_node::{Cause, Health, HealthState};
use flotilla_shard::{MemberState, NodeId};

use super::View;

/// The sickness of one machine, which the nodes must find out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sickness {
    pub(crate) at: usize,
    pub(crate) node: NodeId,
    pub(crate) cause: Cause,
    /// Whether the machine can still help to commit.
    pub(crate) counts: bool,
}

/// Checks that every running member says that all is well.
pub(crate) fn all_well(view: View<'_>) -> Result<(), String> {
    match verdicts(view).find(|(_, health)| health.state != HealthState::Well) {
        Some((at, it)) => Err(format!("node {} raises a false alarm: {:?}", at + 1, it.findings)),
        None => Ok(()),
    }
}

/// Checks that the other nodes name the sick one with its cause, blame no other, and know how many
/// nodes may still fail.
pub(crate) fn names(view: View<'_>, sick: Sickness) -> Result<(), String> {
    for (at, health) in verdicts(view).filter(|(at, _)| *at != sick.at) {
        // A slow node may also fall behind.
        let (behind, named): (BTreeSet<_>, BTreeSet<_>) = (health.findings.iter())
            .map(|it| (it.node, it.cause, it.peer))
            .partition(|it| *it == (sick.node.0, Cause::Behind, None));
        let counts = |node: &NodeId| *node != sick.node || (sick.counts && behind.is_empty());
        let (said, truth) = (health.tolerance.as_ref().map(|it| it.nodes), spare(view, at, counts));
        if named != [(sick.node.0, sick.cause, None)].into() || said != Some(truth) {
            let (node, findings) = (at + 1, &health.findings);
            return Err(format!(
                "with {sick:?}, {truth} nodes may fail; node {node} says {said:?}, {findings:?}"
            ));
        }
    }
    Ok(())
}

/// Checks that no other node says that all is well while these machines are off or cut off.
pub(crate) fn notices(view: View<'_>, out: &[usize]) -> Result<(), String> {
    let is_out = |node| view.hosts.machines.get(&node).is_some_and(|at| out.contains(at));
    for (at, health) in verdicts(view).filter(|(at, _)| !out.contains(at)) {
        let has_out = view.members_of(at).is_some_and(|it| it.node_ids().any(is_out));
        if has_out && health.findings.is_empty() {
            return Err(format!("node {} finds nothing wrong with the machines {out:?}", at + 1));
        }
    }
    Ok(())
}

/// The verdicts of the running members that exchange reports.
fn verdicts(view: View<'_>) -> impl Iterator<Item = (usize, Health)> {
    (0..view.machines.len()).filter_map(move |at| {
        let status = view.status_of(at).filter(|it| !it.cluster.is_empty())?;
        let is_member = view.members_of(at)?.state_of(NodeId(status.me)) != MemberState::Left;
        is_member.then_some((at, status.health))
    })
}

/// The least number of counted voters beyond a majority, over all shards in a node's map.
fn spare(view: View<'_>, at: usize, counts: impl Fn(&NodeId) -> bool) -> u32 {
    let spares = view.members_of(at).into_iter().flat_map(|it| &it.shards).map(|it| {
        it.voters.iter().filter(|node| counts(node)).count().saturating_sub(it.voters.len() / 2 + 1)
    });
    spares.min().unwrap_or(0) as u32
}
