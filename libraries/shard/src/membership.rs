//! The nodes of a cluster, the placement of its replicas, and the operator's settings.
//!
//! A placement records a shard's current voters and, optionally, a goal. The shard's own log
//! decides which replicas vote. The placement repeats the last report of the shard's leader, and
//! its goal names the voters that the planner wants instead. The meta shard has a replica on every
//! node, since it stores users and functions.
//!
//! Invariants: a node's number is its position plus one and is never used again; a node that has
//! left is in no placement.
//!
//! A [`Membership`] is part of the cluster map, which the meta shard replicates. The planner
//! (`planner.rs`) computes each next one. A shard's *preferred leader* is the first of its voters:
//! the node to which the leadership should return.

use serde::{Deserialize, Serialize};

use crate::{FoundingRecord, META, NodeId, ShardId, StorageId};

/// The default of [`Settings::replace_after_ms`].
const REPLACE_AFTER_MS: u64 = 300_000;

/// Nodes, placements and settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// The operator's settings.
    pub settings: Settings,
    /// Every node that ever was a member, in the order of their numbers.
    pub nodes: Vec<Member>,
    /// The placement of each shard, indexed by its id, so the meta shard comes first.
    pub shards: Vec<Placement>,
}

/// The operator's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The number of voters of each data shard; `None` keeps the numbers of the founding record.
    pub replicas: Option<u8>,
    /// The planner replaces the replicas of a node that was silent for this long, milliseconds.
    pub replace_after_ms: u64,
    /// The rate at which a node sends snapshots, bytes per second; `None` for the node's default.
    pub copy_rate: Option<u64>,
    /// Whether the planner moves replicas.
    pub moves: bool,
    /// Whether the planner evens out the preferred leaders.
    pub spreads_leaders: bool,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// The address with which the node joined; nodes announce later ones among themselves.
    pub address: String,
    /// The disk with which the node joined.
    pub storage_id: StorageId,
    /// Whether the node is active, leaving or gone.
    pub state: MemberState,
    /// The node's failure domains.
    pub site: Site,
}

/// A node's membership state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The node has or will receive its share of replicas.
    #[default]
    Active,
    /// The node's replicas move to other nodes.
    Leaving,
    /// The node has no replicas and never takes part again.
    Left,
}

/// The failure domains of a node. An empty name is shared with no other node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Site {
    /// The zone that the operator named.
    pub zone: String,
    /// The machine: the host of the node's address.
    pub machine: String,
    /// The process: the address of its first node.
    pub process: String,
}

/// The current voters of a shard, and the planned ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Placement {
    /// The nodes with a voter, the preferred leader first.
    pub voters: Vec<NodeId>,
    /// The replica ids of these voters, ascending. A leader pursues the goal only while these ids
    /// match its own configuration.
    pub replicas: Vec<u64>,
    /// The shard's commit index when its leader reported these voters. The planner ignores reports
    /// with a lower index.
    pub index: u64,
    /// The change that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<Goal>,
}

/// A change of a shard's voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Goal {
    /// The nodes that are to vote, the preferred leader first.
    pub voters: Vec<NodeId>,
    /// The reason for the change.
    pub reason: Reason,
}

/// The reason why a shard's voters change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reason {
    /// A voter's node is down.
    Down,
    /// A voter's node is leaving.
    Leave,
    /// The number of voters changes.
    Replicas,
    /// Two voters share a failure domain.
    Spread,
    /// A voter's node has more than its share.
    Balance,
}

impl Membership {
    /// The membership that a founding record implies. Replica moves are disabled in it.
    pub fn founded(record: &FoundingRecord) -> Self {
        let member = |(address, id): (&String, &StorageId)| Member {
            address: address.clone(),
            storage_id: *id,
            state: MemberState::Active,
            site: Site::default(),
        };
        let placement = |shard| {
            let voters = || record.replicas_of(shard).iter().filter(|member| member.voter);
            let mut replicas: Vec<u64> = voters().map(|member| member.id).collect();
            replicas.sort_unstable();
            let voters = voters().map(|member| member.node).collect();
            Placement { voters, replicas, index: 0, goal: None }
        };
        Self {
            settings: Settings { replace_after_ms: REPLACE_AFTER_MS, ..Settings::default() },
            nodes: record.layout.nodes.iter().zip(&record.storage_ids).map(member).collect(),
            shards: record.shard_ids().map(placement).collect(),
        }
    }

    /// The node with this number, even if it has left.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.nodes.get(node.position()?)
    }

    /// The state of a node; an unknown number counts as [`MemberState::Left`].
    pub fn state_of(&self, node: NodeId) -> MemberState {
        self.member(node).map_or(MemberState::Left, |member| member.state)
    }

    /// The nodes that have not left, ascending.
    pub fn node_ids(&self) -> impl Iterator<Item = NodeId> {
        let all = (0..self.nodes.len()).map(NodeId::at);
        all.filter(|node| self.state_of(*node) != MemberState::Left)
    }

    /// The node that joined with this disk.
    pub fn node_of(&self, id: StorageId) -> Option<NodeId> {
        self.nodes.iter().position(|member| member.storage_id == id).map(NodeId::at)
    }

    /// The placement of a shard.
    pub fn placement(&self, shard: ShardId) -> Option<&Placement> {
        self.shards.get(shard.0 as usize)
    }

    /// Every shard with its placement, with the meta shard first.
    pub fn placements(&self) -> impl Iterator<Item = (ShardId, &Placement)> {
        (0..).map(ShardId).zip(&self.shards)
    }

    /// The nodes with a voter of a shard, the preferred leader first; empty for an unknown shard.
    pub fn voters_of(&self, shard: ShardId) -> &[NodeId] {
        self.placement(shard).map_or(&[], |placement| &placement.voters)
    }

    /// The shards with a voter on a node.
    pub fn votes_of(&self, node: NodeId) -> impl Iterator<Item = ShardId> {
        let votes = self.placements().filter(move |(_, it)| it.voters.contains(&node));
        votes.map(|(shard, _)| shard)
    }

    /// Whether a node should have a replica of a shard once the shard has reached its goal.
    pub fn wants(&self, shard: ShardId, node: NodeId) -> bool {
        if shard == META {
            return self.state_of(node) != MemberState::Left;
        }
        self.placement(shard).is_some_and(|placement| placement.wanted().contains(&node))
    }

    /// Whether only one node has a shard, so that no other node can repair or replace that replica.
    pub fn has_one_replica(&self, shard: ShardId) -> bool {
        let is_single = |it: &Placement| it.voters.len() == 1 && it.goal.is_none();
        self.placement(shard).is_some_and(is_single)
    }

    /// Whether any shard has a goal, or any node is leaving.
    pub fn is_changing(&self) -> bool {
        self.shards.iter().any(|placement| placement.goal.is_some())
            || self.nodes.iter().any(|member| member.state == MemberState::Leaving)
    }
}

impl Placement {
    /// The nodes that vote once the goal is reached.
    pub fn wanted(&self) -> &[NodeId] {
        self.goal.as_ref().map_or(&self.voters, |goal| &goal.voters)
    }

    /// The nodes that get a voter by the goal.
    pub fn targets(&self) -> impl Iterator<Item = NodeId> {
        self.wanted().iter().copied().filter(|node| !self.voters.contains(node))
    }

    /// The nodes that lose their voter by the goal.
    pub fn sources(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().copied().filter(|node| !self.wanted().contains(node))
    }
}
