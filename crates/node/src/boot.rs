//! The startup parameters of a node.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_access::Secrets;
use flotilla_raft::Recovered;
use flotilla_shard::{Layout, NodeId, ShardId};

use crate::options::Options;

/// Whether a disk keeps synced data through a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The disk is durable, according to its file system.
    Yes,
    /// The disk is not durable: it is memory, or syncs are skipped.
    No,
    /// The underlying device can't be determined.
    Unknown,
}

impl Durability {
    /// The name shown in `INFO`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::No => "no",
            Self::Unknown => "unknown",
        }
    }
}

/// The startup parameters of a node.
#[derive(Clone, Debug)]
pub struct Boot {
    /// The requested nodes and shards. After the founding its addresses only help to find the other
    /// nodes.
    pub layout: Layout,
    /// The node of the layout whose address this node has.
    pub me: NodeId,
    /// The node state recovered from the log; `None` on a fresh disk.
    pub node_state: Option<Vec<u8>>,
    /// The recovered state of each shard.
    pub shards: BTreeMap<ShardId, Recovered>,
    /// The remaining state of shards whose local replica may have lost a vote or an ack (P4).
    pub lost: BTreeMap<ShardId, Recovered>,
    /// Whether the log has lost frames of unknown content.
    pub incomplete: bool,
    /// Every frame of the log up to this one was found durable; 0 on a fresh disk.
    pub durable_through: u64,
    /// The shards, lost or not, whose snapshot is unreadable: they need one from a peer.
    pub stateless: BTreeSet<ShardId>,
    /// Random bytes, used as the storage id if the disk is fresh or needs a new identity.
    pub storage_id: [u8; 16],
    /// Random per boot.
    pub nonce: u64,
    /// Secrets derived from a random, private seed.
    pub secrets: Secrets,
    /// Seeds the jitter of elections and retries.
    pub seed: u64,
    /// The cluster port that was opened, 0 if off.
    pub cluster_port: u16,
    /// The HTTP port that was opened, 0 if off.
    pub http_port: u16,
    /// Whether the disk keeps synced data.
    pub durable: Durability,
    /// Limits and timeouts.
    pub options: Options,
}

impl Boot {
    /// Whether the log holds, or may have held, more than its first checkpoint.
    pub(crate) fn has_past(&self) -> bool {
        self.incomplete || !self.shards.is_empty() || !self.lost.is_empty()
    }
}

/// The reason why a node does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootError {
    /// The disk or the layout can't be used.
    #[error("{0}")]
    Refused(String),
    /// The node has left its cluster, so its data is worthless.
    #[error(
        "node {0} has left its cluster: empty its data directory, or start it by `flotilla serve`, \
         which joins as a new node"
    )]
    Left(NodeId),
}
