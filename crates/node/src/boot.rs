//! The startup parameters of a node, and their validation against the state on disk.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_access::Secrets;
use flotilla_kv::entry::Origin;
use flotilla_raft::Recovered;
use flotilla_shard::{FoundingRecord, Layout, MemberState, NodeId, ShardId, StorageId};

use crate::clients::Clients;
use crate::clients::users::Acl;
use crate::cluster::Cluster;
use crate::cluster::founding::{Founding, NodeState, Start};
use crate::context::Context;
use crate::event::Now;
use crate::log_writes::LogWrites;
use crate::node::Node;
use crate::options::Options;
use crate::shards::Shards;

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
    fn has_past(&self) -> bool {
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

impl Node {
    /// Starts a node.
    pub fn new(boot: Boot, now: Now) -> Result<Self, BootError> {
        let missing = || BootError::Refused(format!("node {} is not in the layout", boot.me));
        let address = boot.layout.address(boot.me).ok_or_else(missing)?.to_owned();
        let mut state = state_of(&boot, &address).map_err(BootError::Refused)?;
        if state.members().is_some_and(|it| it.state_of(state.me) == MemberState::Left) {
            return Err(BootError::Left(state.me));
        }
        let is_new = boot.node_state.is_none();
        let (unused, found) = (is_new || state.clears, boot.shards.keys().chain(boot.lost.keys()));
        state.clears = false;
        let removed = found.copied().filter(|_| unused).collect();
        // Once the disk has agreed to a layout, node numbers follow that layout.
        if state.proposed.is_none() {
            state.me = boot.me;
        }
        let me = state.me;
        state.incarnation += 1;
        let origin =
            Origin { node: me.0, incarnation: state.incarnation, nonce: boot.nonce, lane: 0 };
        state.mark_lost_replicas(&boot);
        let has_moved = state.announce(&address);
        let log_writes = LogWrites::new(state.encode(), removed);
        let layout = state.layout_in_force(&boot.layout).clone();
        if !state.founded && layout.address(me) != Some(&state.address) {
            let reason = format!("node {me} of the requested list is not {}", state.address);
            return Err(BootError::Refused(reason));
        }
        let start = Start::of(&boot.options, &address);
        let founding = Founding::new(&boot.layout, me, state, boot.options.known_level).at(start);
        let access = Acl::new(boot.options.password, boot.secrets.clone())
            .with_first_users(boot.options.startup.users.clone());
        let cx = Context::new(&boot, (layout, me, address), origin, log_writes, now);
        let mut node = Self {
            cluster: Cluster::new(founding, &boot, has_moved, now.time),
            shards: Shards::new(boot, !unused, now),
            clients: Clients::new(&cx, access),
            cx,
        };
        let Self { cx, shards, clients, .. } = &mut node;
        clients.apply_first_settings(cx, shards, now).map_err(BootError::Refused)?;
        if let Some(record) = node.cluster.founding.record().cloned() {
            node.join(record, now);
        }
        node.dispatch_notifications(now);
        Ok(node)
    }
}

/// Whether a node may change its address: its cluster is founded, and the node uses seeds or a list
/// of the same shape. With any other list the directory is most likely the wrong one.
fn may_move(state: &NodeState, boot: &Boot) -> bool {
    let fits = |record: &FoundingRecord| record.layout.shards == boot.layout.shards;
    state.record().is_some_and(|record| boot.options.serve.is_some() || fits(record))
}

/// Returns the node state on disk, or an error if this node must not use that state.
fn state_of(boot: &Boot, address: &str) -> Result<NodeState, String> {
    let mut state = match &boot.node_state {
        Some(bytes) => {
            NodeState::decode(bytes, boot.options.known_level).map_err(|error| error.to_string())?
        }
        // A disk without node state counts as blank; its shards are discarded.
        None => NodeState::new(StorageId(boot.storage_id), boot.me, address.to_owned()),
    };
    let is_new = boot.node_state.is_none();
    state.forgot |= is_new && boot.has_past();
    state.check_sole_replicas(boot)?;
    if boot.incomplete && !is_new && !state.founded {
        return Err("the log has lost what this node agreed to while the cluster was founded: \
                    empty its data directory and start it again"
            .to_string());
    }
    if state.proposed.is_none() {
        address.clone_into(&mut state.address);
    } else if state.address != address && !may_move(&state, boot) {
        return Err(format!(
            "the data directory belongs to node {} at {}, and this is {address}: start it with a \
             directory of its own",
            state.me, state.address
        ));
    }
    Ok(state)
}
