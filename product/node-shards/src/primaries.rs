//! The roles of the nodes for cluster clients (P10). These functions serve the `CLUSTER` commands,
//! redirects, and the commands on all keys of a cluster port.
//!
//! Each shard has one primary: its leader. Any node can forward any command, so a wrong primary
//! costs only a hop. As in Redis Cluster, a node has one role, since clients keep one for each
//! address:
//!
//! | node | role | lists |
//! |---|---|---|
//! | leads shards | primary, and no replica of the shards that it follows | the shards that it leads |
//! | follows | replica of the primary of one of its shards | the shards of that primary |
//! | a client may know both this node and that primary as primaries | primary without slots | nothing |
//!
//! So while each node holds one shard, all of a shard's nodes list that whole shard, and an old map
//! is as good as a new one. Where nodes hold several shards, an election may change the number of
//! primaries, and no answer is right for both maps (`node-io/led_slots.rs`).

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::SlotSet;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_shard::{MemberState, NodeId, ShardId, Slot, SlotMap};

use crate::leader_table::Leaders;
use crate::replicas::Replicas;

/// A range of one shard's slots, both ends included, and their primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// The first slot of the range.
    pub first: Slot,
    /// The last slot of the range.
    pub last: Slot,
    /// The shard that owns the slots.
    pub shard: ShardId,
    /// The node that is announced as their primary.
    pub node: NodeId,
}

/// The roles of the nodes, as cluster clients see them.
#[derive(Clone, Debug)]
pub struct Roles {
    /// All ranges of slots, ascending, each with its primary.
    pub ranges: Vec<SlotRange>,
    /// The primary of each replica.
    pub replicas: BTreeMap<NodeId, NodeId>,
}

/// The parts from which a node derives the primaries.
pub(super) struct Primaries<'a> {
    pub(super) replicas: &'a Replicas,
    pub(super) leaders: &'a Leaders,
}

impl Primaries<'_> {
    /// The primary of a slot; `None` if this node reaches no leader of the slot's shard.
    pub(super) fn primary_of(&self, facts: &Facts, io: &Io, slot: Slot) -> Option<NodeId> {
        let shard = facts.map.as_ref()?.owner(slot)?;
        self.leaders.reachable(facts, io, self.replicas, shard).map(|(_, leader)| leader)
    }

    /// All ranges of slots, ascending, each with the primary that this node announces.
    pub(super) fn primaries(&self, facts: &Facts, io: &Io) -> Vec<SlotRange> {
        let with_primary = |&(first, last, shard)| {
            Some(SlotRange { first, last, shard, node: self.announced_leader(facts, io, shard)? })
        };
        facts.map.iter().flat_map(SlotMap::ranges).filter_map(with_primary).collect()
    }

    /// The primaries and replicas that this node announces.
    pub(super) fn roles(&self, facts: &Facts, io: &Io) -> Roles {
        let ranges = self.primaries(facts, io);
        let with_primary = |node| Some((node, primary_of_replica(facts, &ranges, node)?));
        let replicas = io.node_ids(facts).filter_map(with_primary).collect();
        Roles { ranges, replicas }
    }

    /// The primary as whose replica this node appears; `None` if this node is no replica.
    pub(super) fn own_primary(&self, facts: &Facts, io: &Io) -> Option<NodeId> {
        primary_of_replica(facts, &self.primaries(facts, io), facts.me)
    }

    /// The shards whose keys this node lists for cluster clients, ascending.
    ///
    /// A shard with only pinned keys counts at the primary of slot 0. That shard's leader may have
    /// no slots, and then no client asks the leader.
    pub(super) fn listed_shards(&self, facts: &Facts, io: &Io) -> Vec<ShardId> {
        let ranges = self.primaries(facts, io);
        let listed = listed_primary(facts, &ranges);
        let is_listed = |shard: &ShardId| {
            let range = ranges.iter().find(|range| range.shard == *shard).or(ranges.first());
            range.is_some_and(|range| range.node == listed)
        };
        facts.data_shards.iter().copied().filter(is_listed).collect()
    }

    /// The slots of this node or, if the node is a replica, of its primary.
    pub(super) fn listed_slots(&self, facts: &Facts, io: &Io) -> SlotSet {
        let ranges = self.listed_ranges(facts, io).map(|range| (range.first, range.last));
        SlotSet::from_ranges(&ranges.collect::<Vec<_>>())
    }

    /// Records this node's ranges, for the clients that still expect them here after they have gone
    /// to another node (`node-io/led_slots.rs`).
    pub(super) fn note_led_slots(&self, facts: &Facts, io: &mut Io) {
        let Some(map) = &facts.map else { return };
        // A scan can miss nothing in an empty shard, unless keys of its slots are pinned elsewhere.
        let is_empty = |shard: ShardId| !map.has_pins() && self.is_known_empty(facts, io, shard);
        let listed = self.listed_ranges(facts, io).filter(|range| !is_empty(range.shard));
        let ranges = listed.map(|range| (range.first, range.last)).collect();
        io.led_slots.update(ranges, facts.last_now.time);
        let slots = self.listed_slots(facts, io);
        let is_replica = self.own_primary(facts, io).is_some();
        io.led_slots.listed.update(slots, is_replica, facts.last_now.time);
    }

    fn listed_ranges(&self, facts: &Facts, io: &Io) -> impl Iterator<Item = SlotRange> + use<> {
        let ranges = self.primaries(facts, io);
        let listed = listed_primary(facts, &ranges);
        ranges.into_iter().filter(move |range| range.node == listed)
    }

    /// Whether this node knows that a shard has no keys. An empty table alone may be outdated.
    fn is_known_empty(&self, facts: &Facts, io: &Io, shard: ShardId) -> bool {
        let Some(replica) = self.replicas.get(shard) else { return false };
        if replica.known_bytes() != Some(0) {
            return false;
        }
        // Entries that are not applied yet may have keys, as after a restart.
        let has_applied_log = replica.applied >= replica.raft.last_index();
        // Without a leader, this node can't learn of the entries that its log lacks.
        let has_leader = self.heard_leader(facts, io, shard).is_some();
        let is_current = has_applied_log && has_leader;
        is_current && !io.has_reported_keys(facts, shard)
    }

    /// A shard's leader or else its first voter, so that no reply waits for an election.
    fn announced_leader(&self, facts: &Facts, io: &Io, shard: ShardId) -> Option<NodeId> {
        self.heard_leader(facts, io, shard).or(facts.members.voters_of(shard).first().copied())
    }

    /// The leader of a shard, if this node hears it.
    fn heard_leader(&self, facts: &Facts, io: &Io, shard: ShardId) -> Option<NodeId> {
        let (_, leader) = self.leaders.reachable(facts, io, self.replicas, shard)?;
        io.hears(facts, leader, facts.last_now.time).then_some(leader)
    }
}

/// The primary whose keys this node lists.
fn listed_primary(facts: &Facts, ranges: &[SlotRange]) -> NodeId {
    primary_of_replica(facts, ranges, facts.me).unwrap_or(facts.me)
}

/// The primary as whose replica a node appears, given the primaries of all ranges.
fn primary_of_replica(facts: &Facts, ranges: &[SlotRange], node: NodeId) -> Option<NodeId> {
    if ranges.iter().any(|range| range.node == node) {
        return None;
    }
    let shards: BTreeSet<ShardId> = ranges.iter().map(|range| range.shard).collect();
    let voters = |shard: &ShardId| facts.members.voters_of(*shard);
    let prefers = |shard: &ShardId, leader: NodeId| voters(shard).first() == Some(&leader);
    let preferring = shards.iter().find(|shard| prefers(shard, node));
    let held = shards.iter().find(|shard| voters(shard).contains(&node));
    // A node without replicas may have been the primary of the only shard.
    let only = shards.first().filter(|_| shards.len() == 1);
    let followed = preferring.or(held).or(only)?;
    let primary = ranges.iter().find(|range| range.shard == *followed)?.node;

    // A client that knows both nodes as primaries would count the keys twice.
    let was_primary = preferring.is_some() || facts.members.state_of(node) != MemberState::Active;
    let has_other_shard = shards.iter().any(|shard| shard != followed && prefers(shard, primary));
    if was_primary && has_other_shard {
        return None;
    }
    Some(primary)
}
