//! The node's own persistent state: its identity, its cluster, its replicas, and its knowledge of
//! the other nodes' disks.
//!
//! The log stores the whole state as one JSON value, and the latest one counts. A start decodes and
//! checks the state (`node/startup.rs`), and `Founding` (`mod.rs`) then makes all changes. The id
//! of a dead or deleted replica is never used again (P4).
//!
//! An older binary must be able to take the disk back until the cluster's feature level rises
//! (P12). Decoding rejects unknown fields. So a field of a later level is omitted while it has its
//! default, and must keep its default below that level.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node_base::boot::Boot;
use flotilla_node_base::gate::Gate;
use flotilla_node_base::skips::Skip;
use flotilla_node_io::transport::codec::{Announced, DiskPosition, Seeds};
use flotilla_raft::ReplicaId;
use flotilla_shard::{ClusterMap, FoundingRecord, Layout, Membership, NodeId, ShardId, StorageId};
use serde::{Deserialize, Serialize};

use super::start::address_in;

/// The format of a disk that accepts every binary: that of feature level 0.
const FORMAT: u32 = 2;
/// The format of a disk with a minimum level, which may have the fields from `least_level` on.
const LEVELLED_FORMAT: u32 = 3;

/// The persistent state of a node: its identity, its boot count, and its promise at the founding.
/// The whole state is logged whenever a part changes.
///
/// Invariants, checked by `decode`: a founded node has a record; the record or the map names this
/// node's first address under its number, and its disk, unless that disk replaced another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeState {
    /// [`FORMAT`] or [`LEVELLED_FORMAT`].
    format: u32,
    /// The disk's random id, drawn at the first boot and lost with the log.
    pub(crate) storage_id: StorageId,
    /// The node's number.
    pub me: NodeId,
    /// The address with which the node founded or joined the cluster, `host:port`.
    pub address: String,
    /// The number of the latest boot; 0 before the first. Each boot adds one, and a new identity of
    /// the disk skips ahead.
    pub incarnation: u64,
    /// The record that this node has agreed to. The node never proposes another one, but adopts the
    /// record of a founded cluster that it joins, or in which it replaces a disk.
    pub proposed: Option<FoundingRecord>,
    /// Whether the cluster was founded with `proposed`.
    pub founded: bool,
    /// Whether the log had data but no readable node state: the node may learn its former cluster
    /// from a peer, but never founds a cluster.
    pub forgot: bool,
    /// Whether a node that `forgot` has learned its cluster since: the next boot discards the
    /// shards of the old log.
    pub clears: bool,
    /// The number of this disk among the node's disks: 0 is the disk that the record names.
    pub(crate) disk: u64,
    /// The replicas on this disk that differ from the record: a new replica, or `None` for a dead
    /// replica without a successor (P4).
    pub replicas: BTreeMap<ShardId, Option<u64>>,
    /// The other nodes' newest disks, where they are not those of the record.
    pub(crate) disks: BTreeMap<NodeId, NewerDisk>,
    /// The observed positions of the other nodes' disks; the copy in memory is newer.
    pub(crate) seen: BTreeMap<NodeId, DiskPosition>,
    /// The minimum feature level of binaries that may use this disk or link with this node.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub least_level: u8,
    /// The newest committed cluster map, if one came after the founding's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub map: Option<ClusterMap>,
    /// The newest version of the users that this node has applied: with an older version, or none,
    /// the node serves no clients.
    #[serde(default, skip_serializing_if = "is_none")]
    pub(crate) users: u64,
    /// The addresses that nodes have announced since. A disk of feature level 0 does not keep them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) addresses: BTreeMap<NodeId, Announced>,
    /// The members at whose announced address another node has joined, and that have been silent
    /// since. The planner lets them leave (P21).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) displaced: BTreeSet<NodeId>,
    /// The first voters of each shard that was added after the founding, if this disk had one of
    /// them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) first_voters: BTreeMap<ShardId, Vec<u64>>,
    /// The memory that the node's search indexes take, bytes.
    #[serde(default, skip_serializing_if = "is_none")]
    pub(crate) index_bytes: u64,
    /// The seeds of the latest boot (`seeds.rs`). A disk below feature level 6 does not keep them.
    #[serde(default, skip_serializing_if = "Seeds::is_unknown")]
    pub(crate) seeds: Seeds,
    /// Whether the seeds have changed, and not all have answered with the new list since.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(crate) has_new_seeds: bool,
    /// The requests that operators have skipped (P13). A disk with one needs feature level 6.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skips: Vec<Skip>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields so")]
fn is_none(number: &u64) -> bool {
    *number == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields so")]
fn is_zero(level: &u8) -> bool {
    *level == 0
}

/// A disk that replaced another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewerDisk {
    /// The number of the disk among the node's disks, from 1.
    pub(crate) number: u64,
    /// The disk's id.
    pub(crate) storage_id: StorageId,
}

impl NodeState {
    /// Creates the state of a fresh disk, before its first boot.
    pub fn new(storage_id: StorageId, me: NodeId, address: String) -> Self {
        let format = FORMAT;
        Self {
            format,
            storage_id,
            me,
            address,
            incarnation: 0,
            proposed: None,
            founded: false,
            forgot: false,
            clears: false,
            disk: 0,
            replicas: BTreeMap::new(),
            disks: BTreeMap::new(),
            seen: BTreeMap::new(),
            least_level: 0,
            map: None,
            users: 0,
            addresses: BTreeMap::new(),
            displaced: BTreeSet::new(),
            first_voters: BTreeMap::new(),
            index_bytes: 0,
            seeds: Seeds::default(),
            has_new_seeds: false,
            skips: Vec::new(),
        }
    }

    /// Agrees to a record: from now on the disk rejects binaries below the record's level.
    pub(crate) fn agree_to(&mut self, record: FoundingRecord) {
        self.require_level(record.level());
        self.proposed = Some(record);
    }

    /// Makes the disk reject binaries below `level` from now on.
    pub(crate) fn require_level(&mut self, level: u8) {
        self.least_level = self.least_level.max(level);
        self.format = if self.least_level == 0 { FORMAT } else { LEVELLED_FORMAT };
    }

    /// Notes the members that the new nodes of the next map displace, and forgets those that left.
    pub(super) fn note_displaced(&mut self, next: &ClusterMap) {
        let Some(members) = &next.membership else { return };
        let known = self.members().map_or(0, |it| it.nodes.len());
        // The map keeps every node that has ever joined, in the order of joining, so the new nodes
        // are the last ones.
        for joined in members.nodes.iter().skip(known) {
            let there = self.addresses.iter().filter(|(_, it)| it.address == joined.address);
            self.displaced.extend(there.map(|(node, _)| *node));
        }
        self.displaced.retain(|node| *node != self.me && members.node_ids().any(|it| it == *node));
    }

    /// Returns the newest known cluster map, once there is a record.
    pub fn cluster_map(&self) -> Option<ClusterMap> {
        let founded = || self.proposed.as_ref().map(ClusterMap::founded);
        self.map.clone().or_else(founded)
    }

    /// Returns the nodes and placements of the newest known map, once there is a record.
    pub fn members(&self) -> Option<Membership> {
        let stored = self.map.as_ref().and_then(|map| map.membership.clone());
        stored.or_else(|| self.proposed.as_ref().map(Membership::founded))
    }

    /// Notes the address of this boot. Returns whether the node had another one before.
    pub fn announce(&mut self, address: &str) -> bool {
        // Before the founding, a node keeps the address of its list.
        if !self.founded {
            return false;
        }
        let Some(members) = self.members() else { return false };
        let has_moved = address_in(&self.addresses, &members, self.me) != address;
        if has_moved {
            let announced =
                Announced { address: address.to_owned(), incarnation: self.incarnation };
            self.addresses.insert(self.me, announced);
        }
        has_moved
    }

    /// Returns the live replicas on this disk, ordered by shard.
    pub fn live_replicas(&self) -> Vec<(ShardId, ReplicaId)> {
        let founders = self.record().into_iter().flat_map(|record| record.replicas_on(self.me));
        let mut all: BTreeMap<_, _> = founders.map(|(shard, it)| (shard, Some(it.id))).collect();
        // The stored differences override the founding's replicas, and `None` removes one.
        all.extend(&self.replicas);
        all.into_iter().filter_map(|(shard, id)| Some((shard, ReplicaId(id?)))).collect()
    }

    /// Encodes the state canonically: JSON without white space.
    pub fn encode(&self) -> Vec<u8> {
        // A binary of level 0 could not decode the addresses, so they stay in memory.
        if self.format == FORMAT && !self.addresses.is_empty() {
            return Self { addresses: BTreeMap::new(), ..self.clone() }.encode();
        }
        if !Gate::StoredSeeds.is_open(self.least_level) && !self.seeds.is_unknown() {
            return Self { seeds: Seeds::default(), has_new_seeds: false, ..self.clone() }.encode();
        }
        serde_json::to_vec(self).expect("a state has only strings, numbers and flags")
    }

    /// Decodes a logged state. Checks that its parts are consistent, and that a binary which
    /// knows feature level `known` may use the state.
    pub fn decode(bytes: &[u8], known: u8) -> Result<Self, NodeStateError> {
        let malformed =
            |error: serde_json::Error| NodeStateError::Malformed { reason: error.to_string() };
        // The level and the format come first: a later state has unknown fields, and would look
        // malformed.
        let version: Version = serde_json::from_slice(bytes).map_err(malformed)?;
        if version.least_level > known {
            return Err(NodeStateError::LaterLevel { level: version.least_level, known });
        }
        if !matches!(version.format, FORMAT | LEVELLED_FORMAT) {
            return Err(NodeStateError::Format { found: version.format });
        }
        let state: Self = serde_json::from_slice(bytes).map_err(malformed)?;
        if let Some(record) = &state.proposed {
            // Decoding the record validates it.
            FoundingRecord::decode(&record.encode())?;
            let members = state.members().unwrap_or_default();
            // The membership keeps a node's first disk, so exactly the disk with number 0 has that
            // id.
            let is_named = members.member(state.me).is_some_and(|member| {
                (member.storage_id == state.storage_id) == (state.disk == 0)
                    && member.address == state.address
            });
            if !is_named {
                return Err(NodeStateError::NotNamed);
            }
        } else if state.founded {
            return Err(NodeStateError::NoRecord);
        }
        Ok(state)
    }

    /// Marks as dead the replicas that may have forgotten a promise: lost replicas and, if the log
    /// is incomplete, replicas without any remaining data. The log is *incomplete* if damage may
    /// have taken whole shards.
    pub fn mark_lost_replicas(&mut self, boot: &Boot) {
        let here = self.live_replicas().into_iter().map(|(shard, _)| shard);
        for shard in here.filter(|shard| is_lost(boot, *shard)) {
            self.replicas.insert(shard, None);
        }
    }

    /// Refuses to start if the only replica of a shard is damaged: no peer can repair that replica,
    /// and the data may be readable later, or from a copy of the disk.
    pub fn check_sole_replicas(&self, boot: &Boot) -> Result<(), String> {
        let members = self.members().unwrap_or_default();
        for (shard, _) in self.live_replicas() {
            let damaged = boot.shards.get(&shard).map_or(0, |found| found.damaged.len());
            let hurt = damaged > 0 || boot.stateless.contains(&shard) || is_lost(boot, shard);
            if hurt && members.has_one_replica(shard) && members.voters_of(shard) == [self.me] {
                return Err(format!(
                    "shard {shard} is damaged on this disk, and has no other replica that it could \
                     be repaired from: restore the data directory from a copy, or make the disk \
                     readable again"
                ));
            }
        }
        Ok(())
    }

    /// Returns the layout in force for a node that was started with `asked`: an agreed record takes
    /// precedence, founded or not.
    pub fn layout_in_force<'a>(&'a self, asked: &'a Layout) -> &'a Layout {
        self.proposed.as_ref().map_or(asked, |record| &record.layout)
    }

    /// Returns the founding record, if this node knows that the cluster is founded.
    pub fn record(&self) -> Option<&FoundingRecord> {
        self.proposed.as_ref().filter(|_| self.founded)
    }
}

/// Whether a replica may have forgotten a promise: the replica is lost, or has no remaining data in
/// an incomplete log.
fn is_lost(boot: &Boot, shard: ShardId) -> bool {
    boot.lost.contains_key(&shard) || boot.incomplete && !boot.shards.contains_key(&shard)
}

/// An error from decoding a node state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeStateError {
    /// The bytes are not the JSON of a state.
    #[error("the node state in the log can't be read: {reason}")]
    Malformed {
        /// The JSON parser's error.
        reason: String,
    },
    /// The binary is too old for the cluster.
    #[error(
        "this cluster is at feature level {level} and this program knows {known}: install a later \
         one"
    )]
    LaterLevel {
        /// The disk's minimum level.
        level: u8,
        /// The highest level that the binary supports.
        known: u8,
    },
    /// A version this code does not know.
    #[error(
        "the node state in the log has format {found}, this program knows formats {FORMAT} and \
         {LEVELLED_FORMAT}"
    )]
    Format {
        /// The version found.
        found: u32,
    },
    /// The state's founding record is invalid.
    #[error("the node state in the log is invalid: {0}")]
    Record(#[from] flotilla_shard::FoundingError),
    /// The record does not name this node.
    #[error("the founding record in the log does not name this node and its disk")]
    NotNamed,
    /// The state is founded but has no record.
    #[error("the log says that the cluster is founded, but has no founding record")]
    NoRecord,
}

/// The fields that every version of the state has; other fields are ignored.
#[derive(Deserialize)]
struct Version {
    format: u32,
    #[serde(default)]
    least_level: u8,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn founded() -> NodeState {
        let addresses = ["127.0.0.1:5001".to_string(), "127.0.0.1:5002".to_string()];
        let layout = Layout::local(&addresses, 1, 2).expect("valid");
        let ids = vec![StorageId([1; 16]), StorageId([2; 16])];
        let mut state = NodeState::new(ids[1], NodeId(2), addresses[1].clone());
        state.proposed = Some(FoundingRecord::build(layout, ids));
        state.founded = true;
        state
    }

    #[test]
    fn there_and_back() {
        let blank = NodeState::new(StorageId([7; 16]), NodeId(3), "127.0.0.1:5003".to_string());
        let text = String::from_utf8(blank.encode()).expect("JSON is text");
        let id = "07".repeat(16);
        assert_eq!(
            text,
            format!(r#"{{"format":2,"storage_id":"{id}","me":3,"address":"127.0.0.1:5003","#)
                + r#""incarnation":0,"proposed":null,"founded":false,"forgot":false,"#
                + r#""clears":false,"disk":0,"replicas":{},"#
                + r#""disks":{},"seen":{}}"#
        );
        assert_eq!(NodeState::decode(&blank.encode(), 1), Ok(blank.clone()));
        assert_eq!(blank.record(), None);

        let mut state = founded();
        assert_eq!(NodeState::decode(&state.encode(), 1), Ok(state.clone()));
        assert_eq!(state.record(), state.proposed.as_ref());
        state.founded = false;
        assert_eq!(state.record(), None, "a proposal is not a founding");
        let asked = Layout::local(&["127.0.0.1:5002".to_string()], 1, 1).expect("valid");
        assert_eq!(state.layout_in_force(&asked).nodes.len(), 2);
        assert_eq!(blank.layout_in_force(&asked), &asked);
    }

    #[test]
    fn what_contradicts_itself_is_refused() {
        type Spoil = fn(&mut NodeState);
        let spoilt: [(Spoil, &str); 6] = [
            (|state| state.format = 1, "has format 1"),
            (|state| state.me = NodeId(1), "does not name this node"),
            (|state| state.address = "127.0.0.1:1".to_string(), "does not name this node"),
            (|state| state.storage_id = StorageId([9; 16]), "does not name this node"),
            (|state| state.proposed = None, "no founding record"),
            (
                |state| state.proposed.as_mut().expect("proposed").replicas.clear(),
                "one configuration per shard",
            ),
        ];
        for (spoil, reason) in spoilt {
            let mut state = founded();
            spoil(&mut state);
            let error = NodeState::decode(&state.encode(), 1).expect_err("refused").to_string();
            assert!(error.contains(reason), "{error}");
        }
        assert!(NodeState::decode(b"", 1).is_err());
    }

    /// State written at a lower level keeps the format of that level.
    #[test]
    fn a_disk_takes_programs_of_its_level_and_all_later_ones() {
        let mut state = founded();
        assert!(!String::from_utf8(state.encode()).expect("JSON is text").contains("level"));
        let said = |state: &NodeState, known| {
            NodeState::decode(&state.encode(), known).map_err(|error| error.to_string()).map(|_| ())
        };
        assert_eq!([0, 1, 2].map(|known| said(&state, known)), [Ok(()), Ok(()), Ok(())]);

        state.require_level(1);
        assert_eq!(said(&state, 1), Ok(()));
        let old = said(&state, 0).expect_err("the disk requires level 1");
        assert_eq!(
            old,
            "this cluster is at feature level 1 and this program knows 0: install a later one"
        );
        assert_eq!(said(&state, 2), Ok(()));
        state.map = state.cluster_map().map(|map| map.raised());
        assert_eq!([1, 2, 3].map(|known| said(&state, known)), [Ok(()), Ok(()), Ok(())]);
    }

    /// A later binary may write a state that this binary can't parse.
    #[test]
    fn a_later_level_is_told_whatever_else_is_there() {
        let later = br#"{"format":9,"least_level":4,"shards":[]}"#;
        let error = NodeState::decode(later, 3).expect_err("refused").to_string();
        assert!(error.contains("at feature level 4 and this program knows 3"), "{error}");
    }
}
