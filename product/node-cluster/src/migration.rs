//! Raises a cluster from any older feature level to the oldest that this binary serves (P12).
//!
//! Such a cluster can't roll: its operator stops all nodes, and starts them with this binary. The
//! nodes serve no client, move nothing, and refuse links with older binaries until the end:
//!
//! 1. A node waits for links with a majority of the meta shard's voters. Until then, its old binary
//!    can take the disk back.
//! 2. The node makes its disk reject binaries below the new level, and then starts its replicas.
//!    They apply each entry at that entry's level.
//! 3. Recovery decides the prepared transactions, in entries of the old level. A prepare of that
//!    time stores no level, so an entry of the new level could commit other effects than the client
//!    was told.
//! 4. A node *requests* the new level once none of its voters has such a transaction.
//! 5. The meta shard's leader commits that level once a voter of each shard requests it. A late
//!    node learns the map, and catches up as usual.
//!
//! Steps 2 and 5 are durable, and a restart repeats the others.
//!
//! Invariant: no transaction is prepared when the level rises, since no client can begin one.

use flotilla_kv::TransactionRole;
use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::Replica;
use flotilla_shard::{ClusterMap, META, NodeId, OLDEST_SERVED_LEVEL};

use crate::Cluster;

impl Cluster {
    /// Whether a binary below the oldest served level may still start with this disk. No replica
    /// runs meanwhile.
    pub(super) fn accepts_older_programs(&self) -> bool {
        let least = self.founding.levels().least;
        least < OLDEST_SERVED_LEVEL && self.founding.has_older_level()
    }

    /// Takes the next step. Returns the level that this node requests, if it is ready.
    pub(super) fn migrate(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        now: Now,
    ) -> Option<u8> {
        let voters = facts.members.voters_of(META);
        let is_present = |node: &&NodeId| **node == facts.me || self.has_member_link(io, **node);
        if voters.iter().filter(is_present).count() > voters.len() / 2 {
            self.require_level(io, OLDEST_SERVED_LEVEL);
        }
        let is_ready = self.has_started()
            && facts
                .members
                .votes_of(facts.me)
                .all(|it| shards.replicas.get(it).is_some_and(is_settled));
        let requests = |node: &NodeId| match io.peers.map.get(node) {
            None => is_ready && *node == facts.me,
            Some(peer) => peer.map_update.requested == OLDEST_SERVED_LEVEL,
        };
        let are_shards_ready =
            facts.all_shards().all(|it| facts.members.voters_of(it).iter().any(requests));
        let leads = shards.replicas.get(META).is_some_and(Replica::is_open);
        if leads
            && are_shards_ready
            && let Some(map) = &facts.cluster_map
        {
            let next = ClusterMap { level: OLDEST_SERVED_LEVEL, ..map.raised() };
            self.propose_map(facts, io, shards, &next, now);
        }
        is_ready.then_some(OLDEST_SERVED_LEVEL)
    }

    /// Whether a node has a link, and runs on its member's newest disk.
    fn has_member_link(&self, io: &Io, node: NodeId) -> bool {
        let Some(peer) = io.peers.map.get(&node) else { return false };
        peer.link.is_some() && peer.hello.as_ref().is_some_and(|hello| self.founding.admits(hello))
    }
}

/// Whether a replica has applied all that was committed before the stop, and has no prepared
/// transaction.
fn is_settled(replica: &Replica) -> bool {
    let Some(machine) = replica.machine() else { return false };
    // A known leader was elected since the stop, so an entry of its term follows all older ones.
    let applied_term = replica.raft.snapshot_meta(replica.applied).term;
    let is_current = replica.raft.leader().is_some() && applied_term == replica.raft.term();
    let is_prepared = |role| matches!(role, TransactionRole::Prepared(_));
    is_current && !machine.open_transactions().any(|open| is_prepared(open.role))
}
