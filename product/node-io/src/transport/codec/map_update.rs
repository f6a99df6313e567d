//! Updates between nodes on the cluster map, and on an upgrade of its feature level.
//!
//! `node-cluster/feature_level.rs` has the protocol, and `mod.rs` the types of the byte table.

use flotilla_shard::ClusterMap;

use super::LinkError;
use super::wire::{Reader, put_number};

/// The sender's map version and upgrade state. Sent when a link comes up and on every change.
///
/// | field | |
/// |---|---|
/// | version | number |
/// | least | u8 |
/// | requested | u8 |
/// | required | u8 |
/// | waits_for | number, at most 32 bits |
/// | then until the end: map | [`ClusterMap::encode`], or nothing |
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MapUpdate {
    /// The version of the newest map that the sender knows.
    pub version: u64,
    /// The sender's durable minimum level: its disk rejects binaries below this level.
    pub least: u8,
    /// The level that an operator has requested recently, or that a migrating node is ready for;
    /// otherwise 0.
    pub requested: u8,
    /// From the meta shard's leader: the minimum level that the receiver must require of binaries
    /// from now on; otherwise 0.
    pub required: u8,
    /// From the meta shard's leader: the node that must be up and answer before the level rises;
    /// otherwise 0.
    pub waits_for: u32,
    /// The map, for a receiver that is behind.
    pub map: Option<ClusterMap>,
}

impl MapUpdate {
    /// Appends the body of a packet.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.version);
        out.extend([self.least, self.requested, self.required]);
        put_number(out, self.waits_for.into());
        out.extend(self.map.iter().flat_map(ClusterMap::encode));
    }

    /// Reads the body of a packet.
    pub fn decode(body: &[u8]) -> Result<Self, LinkError> {
        let mut reader = Reader::new(body);
        let mut update = Self {
            version: reader.number("version of the cluster map")?,
            least: reader.byte("least level")?,
            requested: reader.byte("requested level")?,
            required: reader.byte("required level")?,
            waits_for: reader.small("node that is waited for")?,
            map: None,
        };
        if !reader.is_empty() {
            let map = ClusterMap::decode(&body[reader.position()..]);
            let map = map.map_err(|_| LinkError::Value { field: "cluster map" })?;
            update.map = Some(map);
        }
        Ok(update)
    }
}
