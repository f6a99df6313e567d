//! The planner's questions about zones. A node without a zone is alone in a zone of its own.
//!
//! A *zone* is a failure domain that the operator names. A shard survives the loss of a zone only
//! if less than half of its voters are there. That matters most for the meta shard, which every
//! node needs at a restart. No two voters of a shard share a process, so these functions count
//! processes, not nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Life, Planner};
use crate::{MemberState, Membership, NodeId};

impl Membership {
    /// The named zones of the nodes that stay.
    pub fn zones(&self) -> BTreeSet<&str> {
        let active = self.nodes.iter().filter(|member| member.state == MemberState::Active);
        active.map(|member| member.site.zone.as_str()).filter(|zone| !zone.is_empty()).collect()
    }
}

impl Planner<'_> {
    /// Whether a node is in the leader zone, or no zone is preferred.
    pub(super) fn may_lead(&self, node: NodeId) -> bool {
        self.leader_zone.is_none_or(|zone| self.site(node).zone == zone)
    }

    /// The number of the meta shard's voters: `usual`, or three if only three survive the loss of
    /// any zone. Five voters in the zones a, a, a, b, c would lose their majority with zone a.
    pub(super) fn meta_size(&self, usual: usize) -> usize {
        let active: Vec<NodeId> =
            self.members.node_ids().filter(|it| self.is_active(*it)).collect();
        // Five voters may also be unsafe only because the nodes of some zone are down.
        let mut running = active.clone();
        running.retain(|node| self.survey.life(*node) != Life::Down);
        let needs_three =
            |nodes: &[NodeId]| self.can_spread(3, nodes) && !self.can_spread(usual, nodes);
        // Without a shared zone, `needs_three` only says that there are fewer than `usual`
        // processes, which is no matter of zones.
        let shares_zones = self.processes_by_zone(&active).any(|count| count > 1);
        if usual > 3 && shares_zones && (needs_three(&active) || needs_three(&running)) {
            3
        } else {
            usual
        }
    }

    /// Whether these voters keep a majority without any one zone.
    pub(super) fn survives_zone(&self, voters: &[NodeId]) -> bool {
        self.can_spread(voters.len(), voters)
    }

    /// Whether `size` voters fit on these nodes with less than half of them in each zone. `size`
    /// must be at least 1.
    fn can_spread(&self, size: usize, nodes: &[NodeId]) -> bool {
        self.processes_by_zone(nodes).map(|count| count.min((size - 1) / 2)).sum::<usize>() >= size
    }

    /// The number of processes that these nodes have in each zone.
    fn processes_by_zone(&self, nodes: &[NodeId]) -> impl Iterator<Item = usize> {
        let mut zones = BTreeMap::new();
        let mut processes = BTreeSet::new();
        for &node in nodes {
            let site = self.site(node);
            if site.process.is_empty() || processes.insert(&site.process) {
                // The node's id in the key keeps the nodes without a zone apart.
                *zones.entry((&site.zone, site.zone.is_empty().then_some(node))).or_insert(0) += 1;
            }
        }
        zones.into_values()
    }
}
