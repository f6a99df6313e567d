//! The cluster map as this node knows it, and how its feature level rises (P12).
//!
//! The meta shard commits each version of the cluster map, which holds the feature level. Every
//! node stores the newest committed map, and sends it to peers that are behind, so a node needs no
//! meta quorum to learn it. Level updates go ahead of requests on the same link, so that no node is
//! forwarded a command that it has to refuse.
//!
//! This binary serves the previous release's level and its own; `migration.rs` raises a lower one.
//! An operator requests the next level at any node, and repeats the request. While a request is
//! active, the meta shard's leader drives the upgrade:
//!
//! | while | the meta shard's leader |
//! |---|---|
//! | a node is down, or its binary does not support the next level | waits, and reports that node |
//! | a disk accepts binaries without that level | asks every node to reject them from now on |
//! | all nodes have confirmed that, in their current boots | proposes the map with the next level |
//!
//! Invariants: the level is committed only once no disk of the cluster accepts a binary below that
//! level; a node that has confirmed has no link with such a binary; a node's map is always a
//! committed one, and its version only rises. The map on the disk has one exception: a disk that
//! gives up its place marks its own node as left there, and the next boot empties that disk
//! (`founding/disks.rs`).

use flotilla_kv::Machine;
use flotilla_kv::cluster::map_entry;
use flotilla_node_base::event::{Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{MapUpdate, PacketKind};
use flotilla_node_io::transport::peers::Peer;
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::Replica;
use flotilla_raft::{Input, Payload, Term, Time};
use flotilla_shard::{ClusterMap, META, NodeId};

use crate::Cluster;

/// The lifetime of an operator's upgrade request, microseconds: the level does not rise long after
/// the operator has gone.
pub const REQUEST_MICROS: u64 = 2_000_000;

/// A node's state of a feature level upgrade.
#[derive(Debug, Default)]
pub struct LevelUpgrade {
    /// The time at which the operator's request expires.
    requested_until: Option<Time>,
    /// The update last sent to peers.
    last_sent: MapUpdate,
    /// The term and version of the last map that this node proposed.
    proposed: Option<(Term, u64)>,
}

impl LevelUpgrade {
    /// Returns the time of the next step.
    pub fn deadline(&self, io: &Io) -> Time {
        if io.notifications.map_may_change {
            Time(0)
        } else {
            self.requested_until.unwrap_or(Time::NEVER)
        }
    }
}

impl Cluster {
    /// Loads the stored map, once the node knows its cluster.
    pub fn begin_with_map(&mut self, facts: &mut Facts, io: &mut Io) {
        facts.cluster_map = self.founding.cluster_map();
        facts.level = facts.cluster_map.as_ref().map_or(0, |map| map.level);
        facts.members = self.founding.members().unwrap_or_default();
        facts.run_state.is_draining = facts.has_no_voters_left();
        io.notifications.map_may_change = true;
        if facts.is_migrating() {
            io.notice(Notice::Info(facts.migration_notice()));
        }
    }

    /// Records an operator's request for the next level. The request lasts two seconds, and must be
    /// repeated until the level has risen.
    pub fn request_next_level(&mut self, io: &mut Io, now: Now) {
        self.upgrade.requested_until = Some(now.time + REQUEST_MICROS);
        io.notifications.map_may_change = true;
    }

    /// Adopts the map of the local meta replica, and takes the next step of an upgrade. Each node
    /// runs this. A peer's request counts as this node's own, so the operator need not find the
    /// leader.
    pub fn raise_level(&mut self, facts: &mut Facts, io: &mut Io, shards: &mut Shards, now: Now) {
        let has_expired =
            self.upgrade.requested_until.take_if(|until| *until <= now.time).is_some();
        let may_change = std::mem::take(&mut io.notifications.map_may_change);
        // The peers must also hear that a request has ended.
        if !may_change && !has_expired && !facts.is_migrating() {
            return;
        }
        let meta = shards.replicas.get(META).and_then(Replica::machine);
        let newer =
            meta.and_then(Machine::cluster_map).filter(|it| it.version > facts.map_version());
        if let Some(map) = newer.cloned() {
            self.learn_map(facts, io, map);
        }
        let Some(map) = &facts.cluster_map else { return };
        let version = map.version;
        let next = map.raised();
        let is_requested_here = self.upgrade.requested_until.is_some();
        let is_requested = is_requested_here
            || io.peers.map.values().any(|peer| peer.map_update.requested == next.level);
        // Only the meta shard's leader drives the upgrade. Any other node requires no level, which
        // is 0 on the wire.
        let leads = shards.replicas.get(META).is_some_and(Replica::is_open);
        let (required, waits_for) = if leads && is_requested && !facts.is_migrating() {
            self.drive_upgrade(facts, io, shards, &next, now)
        } else {
            (0, None)
        };
        let requested = if facts.is_migrating() {
            self.migrate(facts, io, shards, now)
        } else {
            is_requested_here.then_some(next.level)
        };
        let news = MapUpdate {
            version,
            least: self.founding.levels().least,
            requested: requested.unwrap_or(0),
            required,
            waits_for: waits_for.map_or(0, |node| node.0),
            map: None,
        };
        if news != self.upgrade.last_sent {
            self.upgrade.last_sent = news;
            io.linked_nodes().into_iter().for_each(|node| self.send_map(facts, io, node));
        }
    }

    /// Advances an upgrade as the meta shard's leader. Returns the level required of all nodes, or
    /// 0 for none yet, and the node that blocks the upgrade.
    fn drive_upgrade(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        next: &ClusterMap,
        now: Now,
    ) -> (u8, Option<NodeId>) {
        if let Some(node) = self.node_blocking_level(facts, io, next.level) {
            return (0, Some(node));
        }
        self.require_level(io, next.level);
        let waits_for = self.unconfirmed_node(facts, io, next.level);
        if waits_for.is_none() {
            self.propose_map(facts, io, shards, next, now);
        }
        (next.level, waits_for)
    }

    /// Describes why the next level is blocked; empty if this binary supports no further level, or
    /// no obstacle is known.
    pub fn level_waits_for(&self, facts: &Facts, io: &Io) -> String {
        let next = facts.level + 1;
        // The leader may see an obstacle that this node can't, and names it in its updates.
        let told = || io.peers.map.values().map(|peer| peer.map_update.waits_for);
        let by_leader = || told().chain([self.upgrade.last_sent.waits_for]).find(|node| *node != 0);
        let Some(map) = &facts.cluster_map else {
            return "the cluster is not founded yet".to_owned();
        };
        if map.level >= facts.options.known_level {
            return String::new();
        }
        let Some(node) =
            self.node_blocking_level(facts, io, next).or_else(|| by_leader().map(NodeId))
        else {
            return String::new();
        };
        let name = format!("node {node} ({})", io.address_of(facts, node));
        match io.peers.map.get(&node) {
            Some(peer) if peer.link.is_none() => {
                format!("{name} is down: start it, the upgrade needs all nodes")
            }
            Some(Peer { hello: Some(hello), .. }) if hello.levels.known < next => format!(
                "{name} runs a version that supports only feature level {}: install this version \
                 there",
                hello.levels.known
            ),
            _ => format!("{name} has not answered yet"),
        }
    }

    /// Returns the first node that is down, or whose binary does not support `level`.
    pub(crate) fn node_blocking_level(&self, facts: &Facts, io: &Io, level: u8) -> Option<NodeId> {
        let knows = |node: &NodeId| match io.peers.map.get(node) {
            // The only member that is no peer is this node.
            None => facts.options.known_level >= level,
            Some(peer) => peer.hello.as_ref().is_some_and(|hello| {
                peer.link.is_some() && self.founding.admits(hello) && hello.levels.known >= level
            }),
        };
        io.node_ids(facts).find(|node| !knows(node))
    }

    /// Returns the first node whose disk may still accept a binary without `level`. A peer's
    /// minimum is reset to 0 when its link ends, so only a confirmation of its current boot counts.
    fn unconfirmed_node(&self, facts: &Facts, io: &Io, level: u8) -> Option<NodeId> {
        let least = |node: &NodeId| match io.peers.map.get(node) {
            None => self.founding.levels().least,
            Some(peer) => peer.map_update.least,
        };
        io.node_ids(facts).find(|node| least(node) < level)
    }

    /// Makes this disk reject binaries below `level` from now on, and closes links with such
    /// binaries.
    pub(super) fn require_level(&mut self, io: &mut Io, level: u8) {
        if self.founding.least_level() >= level {
            return;
        }
        self.founding.require_level(level);
        for conn in io.links.links_below(level) {
            let reason = "the other node's program does not know the cluster's next level";
            self.changes.refused_links.push((conn, reason));
        }
    }

    /// Proposes the next map, unless a map of that version is already proposed in this term.
    /// Returns whether this call has appended the map to the meta shard's log.
    pub(crate) fn propose_map(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        map: &ClusterMap,
        now: Now,
    ) -> bool {
        let Some(replica) = shards.replicas.get_mut(META) else { return false };
        let before = replica.raft.last_index();
        let Some(lead) = &mut replica.lead else { return false };
        let proposal = Some((lead.term, map.version));
        // Two different maps must not have one version. The next one waits for this one's commit.
        if self.upgrade.proposed == proposal {
            return false;
        }
        let id = lead.next_id();
        let payload = Payload::new(map_entry(map));
        shards.step(facts, io, META, Input::Propose { id, payload }, now);
        // The Raft core may refuse a proposal, and the log then has not grown.
        if shards.replicas.get(META).is_some_and(|replica| replica.raft.last_index() > before) {
            self.upgrade.proposed = proposal;
        }
        self.upgrade.proposed == proposal
    }

    /// Adopts and stores a committed map if it is newer than the known map. The caller must pass
    /// only maps that the meta shard has committed: from the local replica, or from a member of
    /// this cluster.
    pub(crate) fn learn_map(&mut self, facts: &mut Facts, io: &mut Io, map: ClusterMap) {
        // An unfounded node gets its first map with the founding record. Peers may send older maps.
        if facts.cluster_map.as_ref().is_none_or(|known| known.version >= map.version) {
            return;
        }
        let level = map.level;
        let known = facts.options.known_level;
        if level > known {
            return io.notice(Notice::Fatal(format!(
                "this cluster is at feature level {level} and this program knows {known}: install \
                 a later one"
            )));
        }
        if level > facts.level {
            io.notice(Notice::Level { level });
        }
        facts.level = level;
        self.founding.store_map(map.clone());
        if let Some(members) = map.membership.clone() {
            self.adopt_members(facts, io, members);
        }
        facts.cluster_map = Some(map);
        io.notifications.map_may_change = true;
    }

    /// Sends a peer this node's map version and levels, and the map if the peer is behind.
    pub fn send_map(&mut self, facts: &Facts, io: &mut Io, node: NodeId) {
        let Some(map) = &facts.cluster_map else { return };
        let Some(peer) = io.peers.map.get_mut(&node).filter(|peer| peer.link.is_some()) else {
            return;
        };
        let mut news = MapUpdate { version: map.version, ..self.upgrade.last_sent.clone() };
        news.map = (peer.map_update.version < map.version).then(|| map.clone());
        let mut body = Vec::new();
        news.encode(&mut body);
        peer.outbox.first.push((PacketKind::Map, body));
    }

    /// Handles a peer's update on the map and the feature level.
    pub fn on_map_update(
        &mut self,
        facts: &mut Facts,
        io: &mut Io,
        node: NodeId,
        mut news: MapUpdate,
        _now: Now,
    ) {
        if let Some(map) = news.map.take() {
            self.learn_map(facts, io, map);
        }
        // A higher level would lock this binary out of its own disk.
        if news.required <= facts.options.known_level {
            self.require_level(io, news.required);
        }
        let is_behind = facts.cluster_map.as_ref().is_some_and(|map| news.version < map.version);
        if let Some(peer) = io.peers.map.get_mut(&node) {
            peer.map_update = news;
        }
        if is_behind {
            self.send_map(facts, io, node);
        }
        io.notifications.map_may_change = true;
    }
}
