//! The primary of each slot: the node to which cluster clients send the slot's keys (P10).
//!
//! The primary is the holder of the slot's [share](flotilla_node_base::facts::slot_shares). The
//! shard's leader has the slots without a share, and those whose holder can't serve. Any node can
//! forward any command, so a wrong primary costs only a hop. But clients add up the primaries'
//! keys, so all nodes should name the same ones: they judge a holder by whether the leader hears
//! that node.
//!
//! A *share* is a range of one shard's slots that a follower's node holds, so that all nodes have
//! cluster clients. These functions only read, and serve `CLUSTER` commands and redirects.
//!
//! As in Redis Cluster, a node is a primary, or the *replica* of one primary, or has no keys. A
//! replica lists and reads all keys of its primary. A node that lacks its slots only for a while is
//! no replica: a client with an older map would count the primary's keys twice.

use std::collections::BTreeMap;

use flotilla_kv::SlotSet;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::facts::slot_shares::Share;
use flotilla_node_io::Io;
use flotilla_shard::{MemberState, NodeId, ShardId, Slot, SlotMap};

use crate::leader_table::Leaders;
use crate::replicas::Replicas;

/// The roles of the nodes, as cluster clients see them.
#[derive(Clone, Debug)]
pub struct Roles {
    /// All ranges of slots, ascending, each with its primary.
    pub ranges: Vec<Share>,
    /// The primary of each replica.
    pub replicas: BTreeMap<NodeId, NodeId>,
}

/// The parts from which a node derives the primaries.
pub(super) struct Primaries<'a> {
    pub(super) replicas: &'a Replicas,
    pub(super) leaders: &'a Leaders,
}

impl Primaries<'_> {
    /// The primary of a slot; `None` if that is a leader which this node does not reach.
    pub(super) fn primary_of(&self, facts: &Facts, io: &Io, slot: Slot) -> Option<NodeId> {
        match facts.share_of(slot) {
            Some(share) if self.is_served(facts, io, share) => Some(share.node),
            _ => self
                .leaders
                .reachable(facts, io, self.replicas, facts.map.as_ref()?.owner(slot)?)
                .map(|(_, leader)| leader),
        }
    }

    /// All ranges of slots, ascending, each with the primary that this node announces.
    pub(super) fn primaries(&self, facts: &Facts, io: &Io) -> Vec<Share> {
        let mut primaries = Vec::new();
        let mut shares = facts.slot_shares.iter().copied().peekable();
        for &(first, last, shard) in facts.map.iter().flat_map(SlotMap::ranges) {
            let Some(node) = self.announced_leader(facts, io, shard) else { continue };
            if facts.share_of(first).is_none() {
                primaries.push(Share { first, last, shard, node });
            }
            while let Some(share) = shares.next_if(|share| share.last <= last) {
                primaries.push(if self.is_served(facts, io, share) {
                    share
                } else {
                    Share { node, ..share }
                });
            }
        }
        primaries
    }

    /// The primaries and replicas that this node announces.
    pub(super) fn roles(&self, facts: &Facts, io: &Io) -> Roles {
        let with_primary = |node| Some((node, self.primary_of_replica(facts, io, node)?));
        let replicas = io.node_ids(facts).filter_map(with_primary).collect();
        Roles { ranges: self.primaries(facts, io), replicas }
    }

    /// The primary as whose replica a node appears: the first primary of the node's first shard.
    pub(super) fn primary_of_replica(
        &self,
        facts: &Facts,
        io: &Io,
        node: NodeId,
    ) -> Option<NodeId> {
        let leads = |shard: &ShardId| self.announced_leader(facts, io, *shard) == Some(node);
        if facts.members.state_of(node) != MemberState::Active
            || is_meant_as_primary(facts, io, node)
            || facts.data_shards.iter().any(leads)
        {
            return None;
        }
        let ranges = facts.map.as_ref()?.ranges().iter();
        let held = ranges.filter(|(.., shard)| facts.members.voters_of(*shard).contains(&node));
        let &(first, _, shard) = held.min_by_key(|(.., shard)| *shard)?;
        match facts.share_of(first) {
            Some(share) if self.is_served(facts, io, share) => Some(share.node),
            _ => self.announced_leader(facts, io, shard),
        }
    }

    /// The shards whose keys this node counts for cluster clients, with the slots that count. Keys
    /// that are pinned to a shard have slots of other shards, and count at its first primary.
    ///
    /// A shard with only pinned keys counts at the primary of slot 0. That shard's leader may have
    /// no slots, and then no client asks the leader.
    pub(super) fn counted_slots(&self, facts: &Facts, io: &Io) -> Vec<(ShardId, SlotSet)> {
        let primaries = self.primaries(facts, io);
        let listed = self.listed_primary(facts, io);
        let mut counted = Vec::new();
        for &shard in &facts.data_shards {
            let ranges = || primaries.iter().copied().filter(|range| range.shard == shard);
            let first = ranges().next().or(primaries.first().copied()).map(|range| range.node);
            // The first primary counts all slots but those of the shard's other primaries.
            let slots = if first == Some(listed) {
                slots_of(ranges().filter(|range| range.node != listed)).complement()
            } else {
                slots_of(ranges().filter(|range| range.node == listed))
            };
            if !slots.is_empty() {
                counted.push((shard, slots));
            }
        }
        counted
    }

    /// The ranges of this node or, if the node is a replica, of its primary.
    pub(super) fn own_ranges(&self, facts: &Facts, io: &Io) -> impl Iterator<Item = Share> + use<> {
        let listed = self.listed_primary(facts, io);
        self.primaries(facts, io).into_iter().filter(move |range| range.node == listed)
    }

    /// The slots that a tool which copies a Redis Cluster, node by node, expects from this node.
    pub(super) fn copied_slots(&self, facts: &Facts, io: &Io) -> SlotSet {
        slots_of(self.own_ranges(facts, io))
    }

    /// Records this node's ranges, so that a cluster client's `SCAN` still covers them after they
    /// have gone to another node (`node-io/led_slots.rs`).
    pub(super) fn note_led_slots(&self, facts: &Facts, io: &mut Io) {
        let Some(map) = &facts.map else { return };
        // A scan can miss nothing in an empty shard, unless keys of its slots are pinned elsewhere.
        let is_empty = |shard: ShardId| !map.has_pins() && self.is_known_empty(facts, io, shard);
        let own = self.own_ranges(facts, io).filter(|share| !is_empty(share.shard));
        let ranges = own.map(|share| (share.first, share.last)).collect();
        io.led_slots.update(ranges, facts.last_now.time);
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

    /// The primary whose keys this node lists.
    fn listed_primary(&self, facts: &Facts, io: &Io) -> NodeId {
        self.primary_of_replica(facts, io, facts.me).unwrap_or(facts.me)
    }

    /// Whether the holder of a share serves it.
    fn is_served(&self, facts: &Facts, io: &Io, Share { shard, node, .. }: Share) -> bool {
        if !io.takes_cluster_clients(facts, node) {
            return false;
        }
        // A holder always serves its own share. If it trusted a stale report of the leader, it
        // would send the client to the leader, and the leader would send the client back.
        if node == facts.me {
            return true;
        }
        let by_leader =
            self.heard_leader(facts, io, shard).and_then(|it| io.reports_hearing(it, node));
        by_leader.unwrap_or_else(|| io.hears(facts, node, facts.last_now.time))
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

/// Whether a node has slots whenever the cluster is healthy.
fn is_meant_as_primary(facts: &Facts, io: &Io, node: NodeId) -> bool {
    let is_preferred = |shard: &ShardId| facts.members.voters_of(*shard).first() == Some(&node);
    let has_share = facts.slot_shares.iter().any(|share| share.node == node);
    io.has_cluster_port(facts, node) && (has_share || facts.data_shards.iter().any(is_preferred))
}

fn slots_of(shares: impl Iterator<Item = Share>) -> SlotSet {
    SlotSet::from_ranges(&shares.map(|share| (share.first, share.last)).collect::<Vec<_>>())
}
