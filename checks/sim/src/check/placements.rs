//! Replicas are placed by the rules of P22: nodes act only on committed maps, every goal is sound,
//! and replicas and voters follow the goals.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node::Node;
use flotilla_raft::{Configuration, EntryKind, ReplicaId, Write};
use flotilla_shard::{MemberState, Membership, NodeId, Placement, ShardId};

use crate::trace::mixed;

/// The replica ids of the cluster's founding are below this number.
const FOUNDING_IDS_END: u64 = 1 << 16;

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
    first_voters: FirstVoters,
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
        self.first_voters.on_map(members);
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

    /// A running node creates a replica only if its map wants one, with an id from a leader, or as
    /// a first voter of an added shard.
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
            let is_first_start = self.first_voters.note_replica((at, boot), shard, id);
            let is_wanted = !now.insert(shard);
            let was_expected = before.is_none_or(|(_, had)| had.contains(&shard));
            if !is_wanted && !was_expected && !is_first_start {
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

/// The first voters of the shards that were added after the founding. Such a voter counts toward
/// the shard's majority before its node has seen the map. So a late node starts that replica even
/// if a goal already drops the voter.
#[derive(Debug, Default)]
struct FirstVoters {
    /// Each voter that a map has named, with the machines and boots in which the voter has run.
    boots: BTreeMap<(ShardId, ReplicaId), BTreeSet<(usize, u64)>>,
}

impl FirstVoters {
    /// Notes the first voters in a committed map. They stay noted, since a node may start a replica
    /// by this map and adopt a later map in the same turn.
    fn on_map(&mut self, members: &Membership) {
        for (shard, placement) in members.placements().filter(|(_, it)| it.index == 0) {
            for &id in placement.replicas.iter().filter(|id| **id >= FOUNDING_IDS_END) {
                self.boots.entry((shard, ReplicaId(id))).or_default();
            }
        }
    }

    /// Notes that a machine runs a replica. Returns whether the replica is a first voter that has
    /// not run in this boot before. A crash may lose the record of an earlier boot's start.
    fn note_replica(&mut self, (at, boot): (usize, u64), shard: ShardId, id: ReplicaId) -> bool {
        self.boots.get_mut(&(shard, id)).is_some_and(|boots| boots.insert((at, boot)))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{Goal, META, Reason};

    use super::*;

    const ADDED: ShardId = ShardId(1);
    const FOUNDER: ReplicaId = ReplicaId(1);
    const FIRST_VOTER: ReplicaId = ReplicaId(FOUNDING_IDS_END + 1);

    /// Returns a map whose added shard has this voter on node 1, and a goal that drops the voter.
    fn map_with(voter: ReplicaId, index: u64) -> Membership {
        let meta =
            Placement { voters: vec![NodeId(1)], replicas: vec![FOUNDER.0], index: 0, goal: None };
        let goal = Some(Goal { voters: vec![NodeId(2)], reason: Reason::Leave });
        let added = Placement { voters: vec![NodeId(1)], replicas: vec![voter.0], index, goal };
        Membership { shards: vec![meta, added], ..Membership::default() }
    }

    #[test]
    fn first_voter_that_a_goal_drops_starts_once_in_a_boot() {
        let mut voters = FirstVoters::default();
        voters.on_map(&map_with(FIRST_VOTER, 0));
        assert!(voters.note_replica((0, 1), ADDED, FIRST_VOTER));
        voters.on_map(&map_with(FIRST_VOTER, 0));
        assert!(!voters.note_replica((0, 1), ADDED, FIRST_VOTER));
        assert!(voters.note_replica((0, 2), ADDED, FIRST_VOTER));
    }

    #[test]
    fn only_the_first_placement_of_an_added_shard_names_first_voters() {
        let assigned = ReplicaId(1 << 32);
        let mut voters = FirstVoters::default();
        voters.on_map(&map_with(FIRST_VOTER, 0));
        voters.on_map(&map_with(assigned, 7));
        assert!(!voters.note_replica((0, 1), ADDED, assigned));
        assert!(!voters.note_replica((0, 1), META, FOUNDER));
        assert!(voters.note_replica((0, 1), ADDED, FIRST_VOTER));
    }
}
