//! What a node is started with, and whether its disk allows that.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_access::Secrets;
use flotilla_kv::entry::Origin;
use flotilla_raft::Recovered;
use flotilla_shard::{FoundingRecord, Layout, MemberState, NodeId, ShardId, StorageId};

use crate::clients::Clients;
use crate::clients::access::Access;
use crate::cluster::Cluster;
use crate::cluster::founding::{Founding, NodeState, Start};
use crate::context::Context;
use crate::event::Now;
use crate::log_writes::Writing;
use crate::node::Node;
use crate::options::Options;
use crate::shards::Shards;

/// Whether a disk keeps what was synced, also when the power goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// It does, as far as its file system says.
    Yes,
    /// It does not: it is memory, or syncs are left out.
    No,
    /// What is below can't be seen from here.
    Unknown,
}

impl Durability {
    /// In `INFO`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::No => "no",
            Self::Unknown => "unknown",
        }
    }
}

/// What a node is started with.
#[derive(Clone, Debug)]
pub struct Boot {
    /// The nodes and shards asked for. After the founding its addresses only help to find the other
    /// nodes.
    pub layout: Layout,
    /// The node of the layout whose address this node has.
    pub me: NodeId,
    /// What the log remembers of the node itself; `None` on a fresh disk.
    pub node_state: Option<Vec<u8>>,
    /// What the log remembers of each shard.
    pub shards: BTreeMap<ShardId, Recovered>,
    /// What is left of the shards whose replica here may have forgotten a promise (P4).
    pub lost: BTreeMap<ShardId, Recovered>,
    /// Whether frames of the log were lost that may have held anything.
    pub incomplete: bool,
    /// Every frame of the log up to this one was found durable; 0 on a fresh disk.
    pub durable_through: u64,
    /// The shards among all of them whose snapshot can't be read: they need one from a peer.
    pub stateless: BTreeSet<ShardId>,
    /// Random, used as the storage id if the disk is fresh, or has to become another one.
    pub storage_id: [u8; 16],
    /// Random per boot.
    pub nonce: u64,
    /// From a seed that is random and nobody knows.
    pub secrets: Secrets,
    /// Seeds the jitter of elections and retries.
    pub seed: u64,
    /// The cluster port that was opened, 0 if off.
    pub cluster_port: u16,
    /// The HTTP port that was opened, 0 if off.
    pub http_port: u16,
    /// Whether the disk keeps what was synced.
    pub durable: Durability,
    /// Limits and times.
    pub options: Options,
}

impl Boot {
    /// Whether there is, or may have been, more in the log than its first checkpoint.
    fn has_past(&self) -> bool {
        self.incomplete || !self.shards.is_empty() || !self.lost.is_empty()
    }
}

/// Why a node does not start.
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
        // Numbers count by the layout that the disk has agreed to, if it has.
        if state.proposed.is_none() {
            state.me = boot.me;
        }
        let me = state.me;
        state.incarnation += 1;
        let origin =
            Origin { node: me.0, incarnation: state.incarnation, nonce: boot.nonce, lane: 0 };
        state.bury(&boot);
        let has_moved = state.announce(&address);
        let writing = Writing::new(state.encode(), removed);
        let layout = state.layout_in_force(&boot.layout).clone();
        if !state.founded && layout.address(me) != Some(&state.address) {
            let reason = format!("node {me} of the list asked for is not {}", state.address);
            return Err(BootError::Refused(reason));
        }
        let start = Start::of(&boot.options, &address);
        let founding = Founding::new(&boot.layout, me, state, boot.options.known_level).at(start);
        let access = Access::new(boot.options.password, boot.secrets.clone());
        let mut node = Self {
            cx: Context::new(&boot, (layout, me, address), origin, writing, now),
            cluster: Cluster::new(founding, &boot, has_moved, now.time),
            shards: Shards::new(boot, !unused, now),
            clients: Clients::new(access, now.time),
        };
        if let Some(record) = node.cluster.founding.record().cloned() {
            node.join(record, now);
        }
        node.pass_news_on(now);
        Ok(node)
    }
}

/// Whether a node may take another address: its cluster is founded, and it finds that by seeds or
/// has a list of the same shape. With any other list the directory is most likely the wrong one.
fn may_move(state: &NodeState, boot: &Boot) -> bool {
    let fits = |record: &FoundingRecord| record.layout.shards == boot.layout.shards;
    state.record().is_some_and(|record| boot.options.serve.is_some() || fits(record))
}

/// What the disk remembers of the node, if it may be this one.
fn state_of(boot: &Boot, address: &str) -> Result<NodeState, String> {
    let mut state = match &boot.node_state {
        Some(bytes) => {
            NodeState::decode(bytes, boot.options.known_level).map_err(|error| error.to_string())?
        }
        // A disk that has lost all is a blank one; the shards go with it.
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
