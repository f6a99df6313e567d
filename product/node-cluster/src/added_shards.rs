//! Shards that the cluster map adds after the founding, when the keys need more shards (P14).
//!
//! The meta shard's leader adds one shard at a time to the map. Each node then starts its replica,
//! if the map names it. The map names the first voters by replica ids that contain the number of
//! the node's disk. So a wiped node, whose new disk has a higher number, never starts the shard a
//! second time with an empty log: its replica is dead, and the leader replaces it (P4).

use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::first_id;
use flotilla_shard::{Membership, NodeId, Placement, ShardId, Survey, voters_of_new_shard};

use super::Cluster;

impl Cluster {
    /// Adds the next shard that the planner of keys wants, once the last one has a leader.
    pub(super) fn add_shard(&self, members: &mut Membership, survey: &Survey) {
        // The meta shard has number 0, so the last number is also the count of data shards.
        let last = ShardId(members.shards.len() as u32 - 1);
        // Only a shard's leader reports the shard.
        if last.0 >= self.planning.wanted_shards || !survey.shards.contains_key(&last) {
            return;
        }
        let Some(voters) = voters_of_new_shard(members, survey) else { return };
        let id_on = |node: &NodeId| Some(first_id(*node, self.founding.disk_number(*node)?).0);
        let Some(mut replicas) = voters.iter().map(id_on).collect::<Option<Vec<_>>>() else {
            return;
        };
        // A leader compares this list with its configuration's, which is sorted.
        replicas.sort_unstable();
        members.shards.push(Placement { voters, replicas, index: 0, goal: None });
    }

    /// Starts this node's replicas of the added shards that name its disk.
    pub(super) fn found_added_shards(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        now: Now,
    ) {
        // The founding record has created the meta shard and the shards of the layout.
        for shard in facts.all_shards().skip(1 + facts.layout.shards.len()) {
            let placement = facts.members.placement(shard);
            let Some(id) = placement.and_then(|it| self.founding.found_shard(shard, it)) else {
                continue;
            };
            if shards.has_recovered(shard) {
                // The log has lost the record of an earlier start, and perhaps a vote.
                self.founding.set_replica(shard, None);
            } else {
                shards.start_replica(
                    facts,
                    io,
                    shard,
                    (id, self.founding.first_voters(shard)),
                    now,
                );
            }
        }
    }
}
