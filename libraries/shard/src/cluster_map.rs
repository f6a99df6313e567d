//! The cluster map: the feature level, the nodes and the placement of replicas, on which all nodes
//! agree.
//!
//! The meta shard replicates the map, and every node stores the newest committed version. The
//! founding record implies the first version, so a map is written only after a change.
//!
//! The map's *feature level* determines the available commands and the formats in which entries,
//! snapshots and node state may be written. A node writes the formats of the cluster's level and
//! also reads those of the next level, so releases of adjacent levels work together.
//!
//! Invariants: the version increases by one with each change; the level never decreases.

use serde::{Deserialize, Serialize};

use crate::{FoundingRecord, Membership};

/// The highest feature level that this code knows.
pub const FEATURE_LEVEL: u8 = 6;

/// The lowest feature level at which a cluster serves clients: that of the previous release. A
/// cluster of a lower level first migrates to this one.
pub const OLDEST_SERVED_LEVEL: u8 = 5;

/// Feature level 2. A cluster that was founded below it keeps its first number of shards.
pub const LEVEL_2: u8 = 2;

/// The state that all nodes of a cluster agree on. A new field requires a higher feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterMap {
    /// Increases by one with each committed change; 1 in a new cluster.
    pub version: u64,
    /// The feature level that all nodes use.
    pub level: u8,
    /// Nodes, placements and settings; `None` while they are as in the founding record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<Membership>,
}

impl ClusterMap {
    /// Returns the initial map of a cluster.
    pub fn founded(record: &FoundingRecord) -> Self {
        Self { version: 1, level: record.level(), membership: None }
    }

    /// Returns the next version of the map, with the feature level raised by one.
    #[must_use]
    pub fn raised(&self) -> Self {
        Self { version: self.version + 1, level: self.level + 1, ..self.clone() }
    }

    /// Returns the next version of the map, with this membership.
    #[must_use]
    pub fn with(&self, membership: Membership) -> Self {
        Self { version: self.version + 1, level: self.level, membership: Some(membership) }
    }

    /// Returns the canonical encoding of the map: JSON without white space.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a map has only strings, numbers and lists")
    }

    /// Decodes a map. An unknown field is an error, so that an older node can't drop it unnoticed.
    pub fn decode(bytes: &[u8]) -> Result<Self, ClusterMapError> {
        serde_json::from_slice(bytes).map_err(|error| ClusterMapError { reason: error.to_string() })
    }
}

/// The bytes are not a cluster map that this version can read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cluster map can't be read: {reason}")]
pub struct ClusterMapError {
    /// The JSON parser's error message.
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_and_back() {
        let map = ClusterMap { version: 1, level: 0, membership: None }.raised();
        assert_eq!(map.encode(), br#"{"version":2,"level":1}"#);
        assert_eq!(ClusterMap::decode(&map.encode()), Ok(map));
        let later = br#"{"version":3,"level":2,"nodes":[]}"#;
        let error = ClusterMap::decode(later).expect_err("it is of a later level").to_string();
        assert!(error.contains("unknown field `nodes`"), "{error}");
    }
}
