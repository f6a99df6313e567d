//! A learner becomes a voter only after it was able to vote [Thesis §4.2.1].

use std::collections::BTreeSet;

use flotilla_node::Node;
use flotilla_raft::ReplicaId;
use flotilla_shard::ShardId;

#[derive(Debug, Default)]
pub(crate) struct Promotions {
    /// The replicas that were seen able to vote.
    were_ready: BTreeSet<(ShardId, u64)>,
}

impl Promotions {
    /// Records a node's replicas after a turn, and checks the voters of the shards that it leads.
    pub(crate) fn observe(&mut self, node: &Node) -> Result<(), String> {
        let mut early = None;
        for replica in node.inspect() {
            let Some(core) = node.core(replica.shard) else { continue };
            if replica.could_vote {
                self.were_ready.insert((replica.shard, core.id().0));
            }
            if !replica.leads {
                continue;
            }
            let mut later = core.configuration().voters.iter().filter(|id| id.0 >> 32 > 0);
            let is_ready = |id: &&ReplicaId| self.were_ready.contains(&(replica.shard, id.0));
            early = early.or(later.find(|id| !is_ready(id)).map(|id| (replica.shard, *id)));
        }
        early.map_or(Ok(()), |(shard, id)| {
            Err(format!("shard {shard}: replica {id} votes, and its table was never loaded"))
        })
    }
}
