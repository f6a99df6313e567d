//! The startup parameters of a node.
//!
//! The driver recovers the node's log from disk, draws the random values that a pure node can't
//! draw, and passes all that to `Node::new` as a [`Boot`]. `node/startup.rs` checks the parameters
//! against each other.
//!
//! Raft assumes that a voter remembers its votes and entries. So recovery also reports what the
//! disk may have *lost*, and the node never uses such a replica under its old id (P4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_access::Secrets;
use flotilla_raft::Recovered;
use flotilla_shard::{Layout, NodeId, ShardId};

use crate::crash_notes::CrashNotes;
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
    /// The nodes and shards that the command line asks for. After the founding, the cluster's first
    /// start, its addresses only help to find the other nodes.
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
    /// Every frame of the log up to this one was found durable; 0 on a fresh disk. A peer that has
    /// seen a later frame thereby notices an older image of the disk.
    pub durable_through: u64,
    /// The shards, lost or not, whose snapshot is unreadable: they need one from a peer.
    pub stateless: BTreeSet<ShardId>,
    /// Random bytes, used as the storage id if the disk is fresh or needs a new identity.
    pub storage_id: [u8; 16],
    /// Random for each boot. Tells two boots apart that have the same count of starts, as after the
    /// restore of a disk's image.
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
    /// The entries in which earlier processes have died (P13).
    pub crash_notes: Arc<CrashNotes>,
    /// Limits and timeouts.
    pub options: Options,
}

impl Boot {
    /// The addresses at which the node looks for its cluster: its seeds, or the list of all nodes.
    pub fn seeds(&self) -> &[String] {
        self.options.serve.as_ref().map_or(&self.layout.nodes, |serve| &serve.seeds)
    }

    /// Whether the log holds, or may have held, data of a shard.
    pub fn has_past(&self) -> bool {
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
