//! The messages by which nodes agree on a cluster's founding record
//! (`node-cluster/founding/mod.rs`).
//!
//! A *layout* is the list of nodes that a node was started with. The founding record adds all
//! nodes' disks, and the first placement of slots and replicas. The sender may be a stranger, so
//! decoding validates both.

use flotilla_shard::{FoundingRecord, Layout, ShardId};

use super::LinkError;

const BLANK: u8 = 1;
const PROPOSED: u8 = 2;
const FOUNDED: u8 = 3;

/// The sender's founding phase, durable before it is sent. Sent when a link comes up and whenever
/// the phase changes; duplicates do no harm. The link's hello names the sender's disk.
///
/// | bytes | field | |
/// |---|---|---|
/// | 0 | phase | u8: 1 blank, 2 proposed, 3 founded |
/// | 1.. | | if founded: u32 count and u32 ids of the shards without a leader |
/// | rest | | JSON: of the layout if blank, else of the founding record |
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundingMessage {
    /// The sender has agreed to nothing yet, and was started with this layout.
    Blank(Layout),
    /// The sender has agreed to this record and will never agree to another.
    Proposed(FoundingRecord),
    /// The sender's cluster is founded with this record. The listed shards have not proven a quorum
    /// since the receiver's disk arrived, so their dead replicas can't be replaced now.
    Founded(FoundingRecord, Vec<ShardId>),
}

impl FoundingMessage {
    /// Appends the body of a packet.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Blank(layout) => {
                out.push(BLANK);
                out.extend(layout.canonical_bytes());
            }
            Self::Proposed(record) => {
                out.push(PROPOSED);
                out.extend(record.encode());
            }
            Self::Founded(record, leaderless) => {
                out.push(FOUNDED);
                out.extend((leaderless.len() as u32).to_le_bytes());
                out.extend(leaderless.iter().flat_map(|shard| shard.0.to_le_bytes()));
                out.extend(record.encode());
            }
        }
    }

    /// Reads the body of a packet.
    pub fn decode(body: &[u8]) -> Result<Self, LinkError> {
        let (&phase, rest) = body.split_first().ok_or(LinkError::Short { field: "phase" })?;
        let record = |json: &[u8]| {
            let record = FoundingRecord::decode(json);
            record.map_err(|_| LinkError::Value { field: "founding record" })
        };
        match phase {
            BLANK => {
                let wrong = LinkError::Value { field: "layout" };
                let layout: Layout = serde_json::from_slice(rest).map_err(|_| wrong)?;
                layout.validate().map_err(|_| wrong)?;
                Ok(Self::Blank(layout))
            }
            PROPOSED => record(rest).map(Self::Proposed),
            FOUNDED => {
                let short = LinkError::Short { field: "shards without a leader" };
                let (count, rest) = rest.split_first_chunk().ok_or(short)?;
                let length = (u32::from_le_bytes(*count) as usize).checked_mul(size_of::<u32>());
                let parts = length.and_then(|length| rest.split_at_checked(length));
                let (ids, json) = parts.ok_or(short)?;
                let ids = ids.as_chunks().0.iter().map(|id| ShardId(u32::from_le_bytes(*id)));
                Ok(Self::Founded(record(json)?, ids.collect()))
            }
            _ => Err(LinkError::Value { field: "phase" }),
        }
    }

    /// Returns the layout that the sender has in force.
    pub fn layout(&self) -> &Layout {
        match self {
            Self::Blank(layout) => layout,
            Self::Proposed(record) | Self::Founded(record, _) => &record.layout,
        }
    }
}
