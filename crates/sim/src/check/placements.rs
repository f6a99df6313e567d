//! Replicas are placed by the rules of P22: nodes act only on committed maps, every goal is sound,
//! and replicas and voters follow the goals.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node::Node;
use flotilla_raft::{Configuration, EntryKind, ReplicaId, Write};
use flotilla_shard::{MemberState, Membership, NodeId, Placement, ShardId};

use crate::trace::mixed;

/// The maps and replicas that the nodes have shown so far.
#[derive(Debug, Default)]
pub(crate) struct Placements {
    /// The highest version of the map that a replica of meta has applied.
    committed: u64,
    /// The highest version that was checked.
    checked: u64,
    /// Each goal with its shard, and the voters that it was made for.
    goals: BTreeSet<(ShardId, Vec<u64>, BTreeSet<NodeId>)>,
    /// The replicas that a leader has had in its configuration.
    admitted: BTreeSet<(ShardId, ReplicaId)>,
    /// By machine: its boot, and the replicas that it had or its map wanted after its last turn.
    expected: BTreeMap<usize, (u64, BTreeSet<ShardId>)>,
    /// By machine: a hash of the boot, the map's version and the replicas that `expected` is of.
    judged: BTreeMap<usize, u64>,
}

impl Placements {
    /// Checks a node after a turn.
    pub(crate) fn observe(&mut self, (at, boot): (usize, u64), node: &Node) -> Result<(), String> {
        let (me, (known, applied)) = (node.id(), node.map_versions());
        self.committed = self.committed.max(applied).max(1);
        if known > self.committed {
            return Err(format!("node {me} acts on version {known} of the map before its commit"));
        }
        if known > self.checked {
            self.checked = known;
            self.check_map(node.members())?;
        }
        self.on_writes(node.unwritten());
        for replica in node.inspect().filter(|replica| replica.leads) {
            self.check_leader(node, replica.shard)?;
        }
        self.check_replicas((at, boot), me, node)
    }

    /// Notes the members of new configurations. A leader's configuration after its turn does not
    /// show them all: the leader may be deposed in the turn in which it assigns an id.
    pub(crate) fn on_writes(&mut self, writes: &[(ShardId, Write)]) {
        for (shard, write) in writes {
            let entries = write.entries.iter().filter(|it| it.kind == EntryKind::Configuration);
            for configuration in entries.filter_map(|it| Configuration::decode(it.payload.bytes()))
            {
                self.admitted.extend(configuration.members().into_iter().map(|id| (*shard, id)));
            }
        }
    }

    fn check_map(&mut self, members: &Membership) -> Result<(), String> {
        for (shard, Placement { replicas, goal, .. }) in members.placements() {
            let Some(voters) = goal.as_ref().map(|goal| &goal.voters) else { continue };
            let process = |node: &NodeId| members.member(*node).map(|it| it.site.process.clone());
            let mut named: Vec<String> = voters.iter().filter_map(process).collect();
            named.retain(|process| !process.is_empty());
            if voters.len().is_multiple_of(2) {
                return Err(format!("shard {shard} has a goal with an even number of voters"));
            }
            if named.iter().collect::<BTreeSet<_>>().len() < named.len() {
                return Err(format!("shard {shard} has a goal with two voters in one process"));
            }
            self.goals.insert((shard, replicas.clone(), voters.iter().copied().collect()));
        }
        Ok(())
    }

    /// Voters move to other nodes only for a goal that was made for the voters before the move.
    fn check_leader(&mut self, node: &Node, shard: ShardId) -> Result<(), String> {
        let Some(configuration) = node.core(shard).map(flotilla_raft::Raft::configuration) else {
            return Ok(());
        };
        let nodes = |ids: &[ReplicaId]| -> BTreeSet<NodeId> {
            ids.iter().filter_map(|id| node.node_of(shard, *id)).collect()
        };
        let (before, after) = (&configuration.outgoing, nodes(&configuration.voters));
        if before.is_empty() || nodes(before) == after {
            return Ok(());
        }
        let goal = (shard, before.iter().map(|id| id.0).collect(), after);
        if self.goals.contains(&goal) {
            Ok(())
        } else {
            Err(format!("shard {shard} moves to {:?} without a goal for its voters", goal.2))
        }
    }

    /// A running node creates a replica only if its map wants one, with an id from a leader.
    fn check_replicas(
        &mut self,
        (at, boot): (usize, u64),
        me: NodeId,
        node: &Node,
    ) -> Result<(), String> {
        let id_in = |shard| node.core(shard).map_or(ReplicaId(0), flotilla_raft::Raft::id);
        let ids = node.inspect().map(|it| id_in(it.shard).0 ^ mixed(it.shard.0.into()));
        let words = [boot, node.map_versions().0].into_iter().chain(ids);
        let hash = words.fold(1, |sum, word| mixed(sum ^ word));
        if self.judged.get(&at) == Some(&hash) {
            return Ok(());
        }
        let members = node.members();
        let placed = members.placements().map(|(shard, _)| shard);
        let mut now: BTreeSet<ShardId> = placed.filter(|it| members.wants(*it, me)).collect();
        let before = self.expected.get(&at).filter(|(of, _)| *of == boot);
        for shard in node.inspect().map(|replica| replica.shard) {
            let id = id_in(shard);
            if id.0 >> 32 > 0 && !self.admitted.contains(&(shard, id)) {
                return Err(format!("shard {shard}: no leader has given node {me} the id {id}"));
            }
            if now.insert(shard) && before.is_some_and(|(_, had)| !had.contains(&shard)) {
                return Err(format!(
                    "node {me} creates a replica of shard {shard} against its map"
                ));
            }
        }
        // A node starts the replicas on its disk some turns after its boot.
        if node.has_all_memberships().is_some() && members.state_of(me) != MemberState::Left {
            self.expected.insert(at, (boot, now));
            self.judged.insert(at, hash);
        }
        Ok(())
    }
}
