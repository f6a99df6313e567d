//! After the faults the planner comes to rest: every machine is a member, and replicas are spread
//! evenly, or so that any zone may fail (P22).

use flotilla_shard::{Membership, NodeId, Placement, ShardId};

use super::View;

/// Describes the first thing that the planner has yet to do.
pub(crate) fn pending_work(view: View<'_>) -> Option<String> {
    let Some(members) = view.members_of(0) else {
        return Some("machine 1 is not a member".into());
    };
    if members.is_changing() || members.node_ids().count() != view.machines.len() {
        return Some(format!("the membership is {members:?}"));
    }
    for at in 0..view.machines.len() {
        let Some(status) = view.status_of(at).filter(|_| view.members_of(at) == Some(members))
        else {
            return Some(format!("machine {} has a different cluster map", at + 1));
        };
        let wanted = members.placements().filter(|(it, _)| members.wants(*it, NodeId(status.me)));
        if !wanted.map(|(shard, _)| shard.0).eq(status.replicas.iter().map(|it| it.shard))
            || !status.ready
        {
            return Some(format!("machine {} has {:?}", at + 1, status.replicas));
        }
    }
    if members.zones().len() >= 3 {
        return needed_zone(members);
    }
    let used = view.status_of(0)?.shards.iter().rfind(|it| !it.ranges.is_empty())?.id;
    let is_apart = |(_, it): &(ShardId, &Placement)| {
        it.voters.iter().any(|node| !members.voters_of(ShardId(1)).contains(node))
    };
    if let Some((shard, _)) = members.placements().skip(used as usize + 1).find(is_apart) {
        return Some(format!("the spare shard {shard} is not beside shard 1"));
    }
    let count = |node| members.votes_of(node).filter(|shard| (1..=used).contains(&shard.0)).count();
    let counts: Vec<usize> = members.node_ids().map(count).collect();
    let spread = counts.iter().max()? - counts.iter().min()?;
    (spread > 1).then(|| format!("the nodes have {counts:?} replicas"))
}

/// Names a zone without which a shard has no majority.
fn needed_zone(members: &Membership) -> Option<String> {
    members.placements().find_map(|(shard, placement)| {
        let zones =
            || placement.voters.iter().filter_map(|it| Some(&members.member(*it)?.site.zone));
        let is_needed =
            |zone: &&String| 2 * zones().filter(|it| it == zone).count() >= placement.voters.len();
        zones().find(is_needed).map(|zone| format!("shard {shard} needs zone {zone}"))
    })
}
