//! What the log remembers of the node itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use flotilla_raft::ReplicaId;
use flotilla_shard::{ClusterMap, FoundingRecord, Layout, Membership, NodeId, ShardId, StorageId};

use super::start::address_in;
use crate::Boot;
use crate::transport::codec::{Announced, Sighting};

/// The format of a disk that takes every program: that of feature level 0.
const FORMAT: u32 = 2;
/// That of one that does not, which may have the fields from `least_level` on.
const LEVELLED_FORMAT: u32 = 3;

/// What a node must not forget: who it is, how often it booted, and what it promised at the
/// founding. It is logged whole whenever a part changes.
///
/// Invariants, checked when it is read: a founded node has a record; the record or the map names
/// this node's first address under its number, and its disk, unless that took the place of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeState {
    format: u32,
    /// Random, drawn at the first boot; who loses the log loses it.
    pub(crate) storage_id: StorageId,
    /// The node's number.
    pub(crate) me: NodeId,
    /// The address with which the node founded or joined the cluster, `host:port`.
    pub(crate) address: String,
    /// Counts the boots; 0 before the first.
    pub(crate) incarnation: u64,
    /// The record this node has agreed to. It is never replaced by another.
    pub(crate) proposed: Option<FoundingRecord>,
    /// Whether `proposed` is what the cluster was founded with.
    pub(crate) founded: bool,
    /// The log had a past that can't be read: it may be told of the cluster it was of, and never
    /// found one.
    pub(crate) forgot: bool,
    /// It was told since: what is left in the log of what it was goes at the next boot.
    pub(crate) clears: bool,
    /// Which of the node's disks this is: 0 is the one that the record names.
    pub(crate) disk: u64,
    /// The replicas here that are not those of the record: the new one, or none yet in the place
    /// of one that is dead (P4).
    pub(crate) replicas: BTreeMap<ShardId, Option<u64>>,
    /// The other nodes' newest disks, where they are not those of the record.
    pub(crate) disks: BTreeMap<NodeId, NewerDisk>,
    /// The newest that was seen of the other nodes' disks; what this node has in memory is newer.
    pub(crate) seen: BTreeMap<NodeId, Sighting>,
    /// No program that knows less than this feature level may use this disk, nor be linked with.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) least_level: u8,
    /// The newest committed cluster map, if one came after the founding's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) map: Option<ClusterMap>,
    /// The newest version of the users that this node has followed: with an older one, or none, it
    /// serves nobody.
    #[serde(default, skip_serializing_if = "is_none")]
    pub(crate) users: u64,
    /// The addresses that nodes have announced since. A disk of feature level 0 does not keep them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) addresses: BTreeMap<NodeId, Announced>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields so")]
fn is_none(version: &u64) -> bool {
    *version == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields so")]
fn is_zero(level: &u8) -> bool {
    *level == 0
}

/// A disk that took the place of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewerDisk {
    /// Counts the disks of the node, from 1.
    pub(crate) number: u64,
    /// Its id.
    pub(crate) storage_id: StorageId,
}

impl NodeState {
    /// Of a fresh disk, before its first boot.
    pub(crate) fn new(storage_id: StorageId, me: NodeId, address: String) -> Self {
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
        }
    }

    /// Agrees to a record: the disk takes no program below its level from now on.
    pub(crate) fn agree_to(&mut self, record: FoundingRecord) {
        self.take_no_less_than(record.level);
        self.proposed = Some(record);
    }

    /// The disk takes no program from now on that knows less than this level.
    pub(crate) fn take_no_less_than(&mut self, level: u8) {
        self.least_level = self.least_level.max(level);
        self.format = if self.least_level == 0 { FORMAT } else { LEVELLED_FORMAT };
    }

    /// The newest cluster map that it knows, once there is a record.
    pub(crate) fn cluster_map(&self) -> Option<ClusterMap> {
        let founded = || self.proposed.as_ref().map(ClusterMap::founded);
        self.map.clone().or_else(founded)
    }

    /// The nodes and placements of the newest map that it knows, once there is a record.
    pub(crate) fn members(&self) -> Option<Membership> {
        let stored = self.map.as_ref().and_then(|map| map.membership.clone());
        stored.or_else(|| self.proposed.as_ref().map(Membership::founded))
    }

    /// Notes the address of this boot. Returns whether the node had another one before.
    pub(crate) fn announce(&mut self, address: &str) -> bool {
        let members = self.members().filter(|_| self.founded);
        let has_moved =
            members.is_some_and(|it| address_in(&self.addresses, &it, self.me) != address);
        if has_moved {
            let announced =
                Announced { address: address.to_owned(), incarnation: self.incarnation };
            self.addresses.insert(self.me, announced);
        }
        has_moved
    }

    /// The replicas that live on this disk, in the order of their shards.
    pub(crate) fn living_replicas(&self) -> Vec<(ShardId, ReplicaId)> {
        let founders = self.record().into_iter().flat_map(|record| record.replicas_on(self.me));
        let mut all: BTreeMap<_, _> = founders.map(|(shard, it)| (shard, Some(it.id))).collect();
        all.extend(&self.replicas);
        all.into_iter().filter_map(|(shard, id)| Some((shard, ReplicaId(id?)))).collect()
    }

    /// The one encoding: JSON without white space.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if self.format == FORMAT && !self.addresses.is_empty() {
            return Self { addresses: BTreeMap::new(), ..self.clone() }.encode();
        }
        serde_json::to_vec(self).expect("a state has only strings, numbers and flags")
    }

    /// Reads what was logged and checks that its parts fit together, and that a program which knows
    /// feature level `known` and the one below may go on with it.
    pub(crate) fn decode(bytes: &[u8], known: u8) -> Result<Self, NodeStateError> {
        let malformed =
            |error: serde_json::Error| NodeStateError::Malformed { reason: error.to_string() };
        let version: Version = serde_json::from_slice(bytes).map_err(malformed)?;
        if version.least_level > known {
            return Err(NodeStateError::LaterLevel { level: version.least_level, known });
        }
        if !matches!(version.format, FORMAT | LEVELLED_FORMAT) {
            return Err(NodeStateError::Format { found: version.format });
        }
        let state: Self = serde_json::from_slice(bytes).map_err(malformed)?;
        if let Some(ClusterMap { level, .. }) = state.cluster_map()
            && level + 1 < known
        {
            return Err(NodeStateError::EarlierLevel { level, known });
        }
        if let Some(record) = &state.proposed {
            // Reading it as a record checks it as a record.
            FoundingRecord::decode(&record.encode())?;
            let members = state.members().unwrap_or_default();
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

    /// The replicas that may have forgotten a promise are dead from this boot on: those lost, and,
    /// where anything may be missing, those of which nothing is left.
    pub(crate) fn bury(&mut self, boot: &Boot) {
        let here = self.living_replicas().into_iter().map(|(shard, _)| shard);
        for shard in here.filter(|shard| is_lost(boot, *shard)) {
            self.replicas.insert(shard, None);
        }
    }

    /// Where a shard has no other replica there is nobody to repair it: what is damaged of it is
    /// not gone on with, since it may be read another time, or from a copy of the disk.
    pub(crate) fn check_sole_replicas(&self, boot: &Boot) -> Result<(), String> {
        let members = self.members().unwrap_or_default();
        for (shard, _) in self.living_replicas() {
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

    /// The layout in force for a node that was started with `asked`: what it has agreed to counts,
    /// founded or not.
    pub(crate) fn layout_in_force<'a>(&'a self, asked: &'a Layout) -> &'a Layout {
        self.proposed.as_ref().map_or(asked, |record| &record.layout)
    }

    /// The record of the founded cluster, if this node knows that it is founded.
    pub(crate) fn record(&self) -> Option<&FoundingRecord> {
        self.proposed.as_ref().filter(|_| self.founded)
    }
}

/// Whether a replica may have forgotten a promise: it is lost, or nothing is left of it where
/// anything may be missing.
fn is_lost(boot: &Boot, shard: ShardId) -> bool {
    boot.lost.contains_key(&shard) || boot.incomplete && !boot.shards.contains_key(&shard)
}

/// Why bytes are not the state of a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NodeStateError {
    /// The bytes are not the JSON of a state.
    #[error("what the log remembers of the node can't be read: {reason}")]
    Malformed {
        /// What the JSON reader says.
        reason: String,
    },
    /// The program is too old for the cluster.
    #[error(
        "this cluster is at feature level {level} and this program knows {known}: install a later \
         one"
    )]
    LaterLevel {
        /// The least that the disk takes.
        level: u8,
        /// The highest that the program knows.
        known: u8,
    },
    /// The program is too new for the cluster.
    #[error(
        "this cluster is at feature level {level} and this program knows {} and {known}: install \
         the version whose highest level is {} on all nodes first, and run \"flotilla upgrade \
         --finish\"", known - 1, level + 1
    )]
    EarlierLevel {
        /// The cluster's.
        level: u8,
        /// The highest that the program knows.
        known: u8,
    },
    /// A version this code does not know.
    #[error(
        "the log's state of the node has format {found}, this program knows formats {FORMAT} and \
         {LEVELLED_FORMAT}"
    )]
    Format {
        /// The version found.
        found: u32,
    },
    /// The record in it is wrong.
    #[error("in what the log remembers of the node: {0}")]
    Record(#[from] flotilla_shard::FoundingError),
    /// The record does not name this node.
    #[error("the founding record in the log does not name this node and its disk")]
    NotNamed,
    /// Founded, but with what?
    #[error("the log says that the cluster is founded, but has no founding record")]
    NoRecord,
}

/// What every version of the state begins with; the rest is passed over.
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

    /// What a program wrote that knows less is as that program wrote it.
    #[test]
    fn a_disk_takes_programs_of_its_level_and_the_next() {
        let mut state = founded();
        assert!(!String::from_utf8(state.encode()).expect("it is text").contains("level"));
        let said = |state: &NodeState, known| {
            NodeState::decode(&state.encode(), known).map_err(|error| error.to_string()).map(|_| ())
        };
        assert_eq!([said(&state, 0), said(&state, 1)], [Ok(()), Ok(())]);
        let far = said(&state, 2).expect_err("two levels ahead");
        assert!(far.contains("at feature level 0 and this program knows 1 and 2"), "{far}");
        assert!(far.contains("whose highest level is 1"), "{far}");

        state.take_no_less_than(1);
        assert_eq!(said(&state, 1), Ok(()));
        let old = said(&state, 0).expect_err("it has given its word");
        assert_eq!(
            old,
            "this cluster is at feature level 1 and this program knows 0: install a later one"
        );
        assert!(said(&state, 2).is_err(), "the level has not risen yet");
        state.map = state.cluster_map().map(|map| map.raised());
        assert_eq!([said(&state, 1), said(&state, 2)], [Ok(()), Ok(())]);
        assert!(said(&state, 3).is_err());
    }

    /// A later program may write what this one can't read at all.
    #[test]
    fn a_later_level_is_told_whatever_else_is_there() {
        let later = br#"{"format":9,"least_level":4,"shards":[]}"#;
        let error = NodeState::decode(later, 3).expect_err("refused").to_string();
        assert!(error.contains("at feature level 4 and this program knows 3"), "{error}");
    }
}
