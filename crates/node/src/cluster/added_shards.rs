//! Shards that the cluster map adds after the founding (P14).
//!
//! The map names the first voters, each by its disk, as the founding record does. So a wiped node
//! never founds a shard a second time: its replica is dead, and the leader replaces it (P4).

use flotilla_shard::{Membership, NodeId, Placement, ShardId, Survey, voters_of_new_shard};

use super::Cluster;
use crate::context::Context;
use crate::event::Now;
use crate::shards::Shards;
use crate::shards::replica::first_id;

impl Cluster {
    /// Adds the next shard that the planner of keys wants, once the last one has a leader.
    pub(super) fn add_shard(&self, members: &mut Membership, survey: &Survey) {
        let last = ShardId(members.shards.len() as u32 - 1);
        if last.0 >= self.planning.wanted_shards || !survey.shards.contains_key(&last) {
            return;
        }
        let Some(voters) = voters_of_new_shard(members, survey) else { return };
        let id_on = |node: &NodeId| Some(first_id(*node, self.founding.disk_number(*node)?).0);
        let Some(mut replicas) = voters.iter().map(id_on).collect::<Option<Vec<_>>>() else {
            return;
        };
        replicas.sort_unstable();
        members.shards.push(Placement { voters, replicas, index: 0, goal: None });
    }

    /// Starts this node's replicas of the added shards that name its disk.
    pub(super) fn found_added_shards(&mut self, cx: &mut Context, shards: &mut Shards, now: Now) {
        for shard in cx.all_shards().skip(1 + cx.layout.shards.len()) {
            let placement = cx.members.placement(shard);
            let Some(id) = placement.and_then(|it| self.founding.found_shard(shard, it)) else {
                continue;
            };
            if shards.has_recovered(shard) {
                // The log has lost the record of an earlier start, and perhaps a vote.
                self.founding.set_replica(shard, None);
            } else {
                shards.start_replica(cx, shard, (id, self.founding.first_voters(shard)), now);
            }
        }
    }
}
