//! Changes the members of the shards that this node leads, towards the goal in the cluster map.
//!
//! `node-cluster/move_replica.rs` describes the steps of a move and their invariants (P22).
//!
//! The cluster map has a shard's voters, and the planner's goal for them. Each member *reports* to
//! the leader whether it is ready to vote.

use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Input, ReplicaId, Time};
use flotilla_shard::{META, Membership, NodeId, Placement, ShardId};

use crate::Shards;
use crate::replica::Replica;

/// The interval between a node's replica requests, microseconds.
pub const REQUEST_EVERY: u64 = 200_000;

impl Shards {
    /// Whether this node, as leader, may add a replica of a shard on a node that has none.
    pub fn may_add(&self, facts: &Facts, shard: ShardId, node: NodeId) -> bool {
        let placement = self.replicas.get(shard).and_then(|it| current_placement(facts, it));
        // Every node has a replica of the meta shard, whatever the voters are.
        facts.members.wants(shard, node) && (shard == META || placement.is_some())
    }

    /// Adds a learner to a shard that this node leads.
    pub fn add_learner(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        id: ReplicaId,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get(shard) else { return };
        let configuration = replica.raft.configuration();
        let learners = [&configuration.learners[..], &[id]].concat();
        self.change_members(facts, io, shard, (configuration.voters.clone(), learners), now);
    }

    /// Forgets the members' reports in the shards whose placement has changed: a member may have
    /// died between its report for one goal and the next goal.
    pub fn forget_reports(&mut self, facts: &Facts, before: &Membership) {
        let changed =
            facts.members.placements().filter(|(it, now)| before.placement(*it) != Some(now));
        for (shard, _) in changed {
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.ready_at.clear();
            }
        }
    }

    /// Takes the next step towards the goal of a shard that this node leads, or removes learners
    /// that the map does not want.
    pub fn approach_goal(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, now: Now) {
        let Some(replica) = self.replicas.get(shard) else { return };
        let Some(placement) = current_placement(facts, replica) else { return };
        let configuration = replica.raft.configuration();
        let voters = placement.goal.as_ref().and_then(|it| ready_voters(replica, &it.voters));
        let Some(voters) = voters.filter(|voters| are_alive(facts, io, replica, voters, now.time))
        else {
            let mut learners = configuration.learners.clone();
            learners.retain(|id| !is_surplus(facts, replica, *id));
            if learners != configuration.learners {
                self.change_members(
                    facts,
                    io,
                    shard,
                    (configuration.voters.clone(), learners),
                    now,
                );
            }
            return;
        };
        let is_wanted = |id: &ReplicaId| {
            replica.node_of(*id).is_some_and(|node| facts.members.wants(shard, node))
        };
        // An old voter stays as a learner if the map still wants a replica there, as in the meta
        // shard.
        let mut learners = configuration.members();
        learners.retain(|id| !voters.contains(id) && is_wanted(id));
        let is_leader_leaving = !voters.contains(&replica.id);
        // A long script would fail if the leader changed.
        if is_leader_leaving && replica.leads_long_script() {
            return;
        }
        // After a transfer, the successor makes the change. If no transfer can begin, this leader
        // does.
        if !is_leader_leaving
            || !self.transfer_leadership(facts, io, shard, |id| voters.contains(&id), now)
        {
            self.change_members(facts, io, shard, (voters, learners), now);
        }
    }

    /// Proposes these voters and learners, if this node leads the shard. The Raft core may refuse,
    /// and a later report then repeats the step.
    fn change_members(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        (voters, learners): (Vec<ReplicaId>, Vec<ReplicaId>),
        now: Now,
    ) {
        let Some(lead) = self.replicas.get_mut(shard).and_then(|it| it.lead.as_mut()) else {
            return;
        };
        let id = lead.next_id();
        self.step(facts, io, shard, Input::ChangeMembership { id, voters, learners }, now);
    }
}

/// Returns the placement of a shard that this node leads, if it was made for the current voters.
fn current_placement<'a>(facts: &'a Facts, replica: &Replica) -> Option<&'a Placement> {
    let configuration = replica.raft.configuration();
    let placement = facts.members.placement(replica.shard)?;
    let is_current = configuration.voters.iter().map(|id| &id.0).eq(&placement.replicas);
    (replica.raft.is_leader() && !configuration.is_joint() && is_current).then_some(placement)
}

/// Returns the replicas on these nodes, if each node has exactly one, which votes or is ready to.
fn ready_voters(replica: &Replica, nodes: &[NodeId]) -> Option<Vec<ReplicaId>> {
    let is_ready = |id: &ReplicaId| {
        replica.raft.configuration().is_voter(*id) || replica.ready_learners.contains(id)
    };
    let only = |node: &NodeId| <[ReplicaId; 1]>::try_from(replica.on_node(*node)).ok();
    nodes.iter().map(|node| only(node).map(|[id]| id).filter(is_ready)).collect()
}

/// Whether a majority of the next voters runs now. The planner takes a dead node for alive during
/// some seconds. A joint configuration can't be taken back, and commits nothing without that
/// majority.
fn are_alive(facts: &Facts, io: &Io, replica: &Replica, voters: &[ReplicaId], now: Time) -> bool {
    let is_alive = |id: &&ReplicaId| {
        let is_here = |node| node == facts.me || io.peers.is_linked(node);
        // A report counts for two intervals, since the next one may be late.
        replica.ready_at.get(id).is_some_and(|at| now.since(*at) < 2 * REQUEST_EVERY)
            && replica.node_of(**id).is_some_and(is_here)
    };
    let before = replica.raft.configuration().voters.len();
    // The shard has a live majority, and a smaller set of voters is taken from that majority first.
    let needed =
        if voters.len() < before { voters.len().min(before / 2 + 1) } else { voters.len() / 2 + 1 };
    voters.iter().filter(is_alive).count() >= needed
}

/// Whether a learner is on a node that the map does not want, and replaces no voter there.
pub fn is_surplus(facts: &Facts, replica: &Replica, learner: ReplicaId) -> bool {
    replica.node_of(learner).is_some_and(|node| {
        !facts.members.wants(replica.shard, node) && !replica.voters().any(|voter| voter == node)
    })
}
