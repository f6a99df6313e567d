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
use flotilla_shard::{ClusterMap, META, NodeId, OLDEST_SERVED_LEVEL};

use crate::cluster::Cluster;
use crate::event::Now;
use crate::facts::Facts;
use crate::io::Io;
use crate::shards::Shards;
use crate::shards::replica::Replica;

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

#[cfg(test)]
mod tests {
    use flotilla_kv::command::table_version;
    use flotilla_raft::Payload;
    use flotilla_shard::FEATURE_LEVEL;

    use super::*;
    use crate::cluster::founding::NodeState;
    use crate::testing::Host;

    /// Rewrites a disk as if its cluster had always been at level 1.
    fn set_back_to_level_1(host: &mut Host) {
        let stored = host.state.as_deref().expect("the state was logged");
        let mut state = NodeState::decode(stored, FEATURE_LEVEL).expect("the state is whole");
        state.least_level = 1;
        state.map = Some(ClusterMap { version: 1, level: 1, membership: None });
        host.state = Some(state.encode());
        for entry in host.disk.values_mut().flat_map(|shard| &mut shard.entries) {
            let mut bytes = entry.payload.bytes().to_vec();
            if let Some(version) = bytes.get_mut(1) {
                *version = table_version(1) as u8;
                entry.payload = Payload::new(bytes);
            }
        }
    }

    /// Level 1 refuses such long strings, and a later level would create one at the commit.
    #[test]
    fn prepared_transaction_commits_at_its_own_level() {
        let mut host = Host::knowing(OLDEST_SERVED_LEVEL);
        host.ask("MULTI");
        for key in ["a", "c"] {
            host.ask(&format!("SET {key} 1"));
            host.ask(&format!("SETRANGE {{{key}}}long 17000000 x"));
        }
        host.ask("EXEC");
        // The cluster stops after the primary shard's commit, and before the other's.
        host.disk.remove(&META);
        for shard in host.disk.values_mut() {
            let has_commands = |bytes: &[u8]| bytes.windows(4).any(|word| word == b"long");
            let last = shard.entries.iter().position(|it| has_commands(it.payload.bytes()));
            shard.entries.truncate(last.expect("each shard has a part") + 1);
        }
        set_back_to_level_1(&mut host);

        let mut host = host.restart();
        assert_eq!(host.node.level(), 1);
        host.ask("MGET a c");
        host.ask("DBSIZE");
        host.wait(1_000_000);
        assert_eq!(host.node.level(), OLDEST_SERVED_LEVEL);
        assert_eq!(host.take_answer(), "*2\r\n$1\r\n1\r\n$1\r\n1\r\n:2\r\n");
    }
}
