//! The leader of each shard, as this node knows from its own replicas and from the leader
//! announcements of its peers (P10).
//!
//! Both sources may be stale. Announcements travel on the peer's link, while snapshots use another
//! connection, so an announcement may be older than the known leader. The higher term is the newer
//! one, since a node's terms never decrease.

use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Announcement;
use flotilla_shard::{NodeId, ShardId};

use crate::replicas::Replicas;

/// The known leaders.
#[derive(Debug, Default)]
pub struct Leaders {
    /// Each shard's term and leader. The term stays when the leader is forgotten.
    known: SmallMap<ShardId, (u64, Option<NodeId>)>,
}

impl Leaders {
    /// The last term in which a leader was known, or 0, and that leader, if it still leads.
    pub fn get(&self, shard: ShardId) -> (u64, Option<NodeId>) {
        self.known.get(&shard).copied().unwrap_or((0, None))
    }

    /// The term and node of the shard's leader, if that leader is this node or has a link.
    #[inline]
    pub(super) fn reachable(
        &self,
        facts: &Facts,
        io: &Io,
        replicas: &Replicas,
        shard: ShardId,
    ) -> Option<(u64, NodeId)> {
        let (term, node) = self.get(shard);
        let node = node?;
        let reachable = if node == facts.me {
            replicas.get(shard).is_some_and(|replica| replica.lead.is_some())
        } else {
            io.peers.is_linked(node)
        };
        reachable.then_some((term, node))
    }

    /// Records that `node` leads `shard` in `term`, unless a newer leader is known.
    pub fn learn(&mut self, shard: ShardId, term: u64, node: NodeId) {
        let known = self.known.get_or_insert(shard, || (term, None));
        if term > known.0 || (term == known.0 && known.1.is_none()) {
            *known = (term, Some(node));
        }
    }

    /// Forgets `node` as the leader of `shard`. The same term may be learned again: if a stale
    /// announcement caused this call, the newer announcement follows.
    pub fn forget(&mut self, shard: ShardId, node: NodeId) {
        if let Some(known) = self.known.get_mut(&shard)
            && known.1 == Some(node)
        {
            known.1 = None;
        }
    }

    /// Resets the term of `shard`, so that the next reported leader is accepted in any term.
    pub fn reset(&mut self, shard: ShardId) {
        if let Some(known) = self.known.get_mut(&shard) {
            *known = (0, None);
        }
    }

    /// Applies a peer's leader announcement: the peer leads no shard that it omits. An announced
    /// term older than the known one is stale and changes nothing.
    pub(crate) fn on_announcement(&mut self, node: NodeId, announcement: &Announcement) {
        for (shard, known) in self.known.iter_mut() {
            let named = || announcement.leads.iter().any(|(claimed, _)| claimed == shard);
            if known.1 == Some(node) && !named() {
                known.1 = None;
            }
        }
        for (shard, term) in &announcement.leads {
            self.learn(*shard, term.0, node);
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft::Term;

    use super::*;

    const SHARD: ShardId = ShardId(1);
    const NODE: NodeId = NodeId(3);

    fn announcement(terms: &[u64]) -> Announcement {
        Announcement {
            generation: 1,
            leads: terms.iter().map(|&term| (SHARD, Term(term))).collect(),
            ..Announcement::default()
        }
    }

    #[test]
    fn the_newer_term_counts() {
        let mut leaders = Leaders::default();
        assert_eq!(leaders.get(SHARD), (0, None));
        leaders.learn(SHARD, 4, NODE);
        leaders.learn(SHARD, 3, NodeId(1));
        leaders.forget(SHARD, NodeId(1));
        assert_eq!(leaders.get(SHARD), (4, Some(NODE)));
        leaders.forget(SHARD, NODE);
        assert_eq!(leaders.get(SHARD), (4, None));
        leaders.learn(SHARD, 5, NodeId(1));
        assert_eq!(leaders.get(SHARD), (5, Some(NodeId(1))));
        leaders.reset(SHARD);
        leaders.learn(SHARD, 2, NodeId(1));
        assert_eq!(leaders.get(SHARD), (2, Some(NodeId(1))));
    }

    #[test]
    fn what_is_not_announced_is_not_led() {
        let mut leaders = Leaders::default();
        leaders.on_announcement(NODE, &announcement(&[4]));
        leaders.on_announcement(NodeId(1), &announcement(&[]));
        assert_eq!(leaders.get(SHARD), (4, Some(NODE)));
        leaders.on_announcement(NODE, &announcement(&[]));
        assert_eq!(leaders.get(SHARD), (4, None));
    }

    /// A snapshot has its own connection, and may overtake announcements that wait on the link.
    #[test]
    fn stale_announcements_do_not_bar_the_leader() {
        let mut leaders = Leaders::default();
        leaders.on_announcement(NODE, &announcement(&[6]));
        leaders.learn(SHARD, 7, NODE);
        leaders.on_announcement(NODE, &announcement(&[6]));
        assert_eq!(leaders.get(SHARD), (7, Some(NODE)), "the announcement is stale");
        leaders.on_announcement(NODE, &announcement(&[]));
        leaders.on_announcement(NODE, &announcement(&[7]));
        assert_eq!(leaders.get(SHARD), (7, Some(NODE)), "term 7 is learned again");
    }
}
