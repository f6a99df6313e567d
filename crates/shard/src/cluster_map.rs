//! The cluster map: what all nodes of a cluster agree on besides its data.
//!
//! Meta, shard 0, replicates it; every node knows and stores the newest committed one. The founding
//! record implies the first, so a map is written down only once something has changed.
//!
//! Its *feature level* says which forms of entries, snapshots and node state may be written, and
//! which commands there are. A program writes the forms of the cluster's level and reads those of
//! the next one too, so that programs of neighbouring levels work together.
//!
//! Invariants: the version rises by one with each change; the level never goes down.

use serde::{Deserialize, Serialize};

use crate::{FoundingRecord, Membership};

/// The highest feature level that this code knows. The code also knows all lower levels.
///
/// | level | brings |
/// |--:|---|
/// | 0 | what there was before levels |
/// | 1 | collections, databases, the cluster map itself, and nodes that join and leave |
/// | 2 | scripts that carry their user's rules, run as jobs and are undone at a limit |
pub const FEATURE_LEVEL: u8 = LEVEL_2;

/// Feature level 2. Every rule that begins at this level compares with this constant.
pub const LEVEL_2: u8 = 2;

/// What all nodes of a cluster agree on. Fields may only be added with a higher level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterMap {
    /// Rises by one with each committed change; 1 at the founding.
    pub version: u64,
    /// The feature level that all nodes use.
    pub level: u8,
    /// Nodes, placements and settings; `None` while they are those of the founding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<Membership>,
}

impl ClusterMap {
    /// The map that a cluster begins with.
    pub fn founded(record: &FoundingRecord) -> Self {
        Self { version: 1, level: record.level(), membership: None }
    }

    /// The next map, in which the level is one higher.
    #[must_use]
    pub fn raised(&self) -> Self {
        Self { version: self.version + 1, level: self.level + 1, ..self.clone() }
    }

    /// The next map, with another membership.
    #[must_use]
    pub fn with(&self, membership: Membership) -> Self {
        Self { version: self.version + 1, level: self.level, membership: Some(membership) }
    }

    /// The one encoding of the map: JSON without white space.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a map has only strings, numbers and lists")
    }

    /// Reads a map.
    pub fn decode(bytes: &[u8]) -> Result<Self, ClusterMapError> {
        serde_json::from_slice(bytes).map_err(|error| ClusterMapError { reason: error.to_string() })
    }
}

/// Why bytes are not a cluster map that this code knows.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cluster map can't be read: {reason}")]
pub struct ClusterMapError {
    /// What the JSON reader says.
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
