//! What all parts of a node share: who it is, what it knows of its cluster, its links to other
//! nodes, and what it wants done.
//!
//! The parts stand one above the other: clients, cluster, shards, and this one below them all. Each
//! is lent those below it for a call and knows none above it. What concerns a part above is left
//! here as news, which the node passes on when the call is over.

use flotilla_access::Secrets;
use flotilla_kv::KeyEvent;
use flotilla_kv::entry::Origin;
use flotilla_raft::Time;
use flotilla_shard::{ClusterMap, FoundingRecord, Layout, Membership, NodeId, ShardId, SlotMap};

use crate::buffer_pool::BufferPool;
use crate::event::{ConnId, Notice, Now, Output};
use crate::log_writes::Writing;
use crate::options::Options;
use crate::transport::codec::{Claims, Since};
use crate::transport::links::Links;
use crate::transport::peers::Peers;
use crate::{Boot, Durability};

/// What all parts of a node share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) options: Options,
    /// The layout in force: the record's, once there is one.
    pub(crate) layout: Layout,
    pub(crate) me: NodeId,
    /// The address of this node in this boot, `host:port`.
    pub(crate) address: String,
    pub(crate) origin: Origin,
    /// Seeds the jitter of elections.
    pub(crate) seed: u64,
    pub(crate) started: Now,
    /// The cluster port and the HTTP port, 0 if off.
    pub(crate) ports: (u16, u16),
    pub(crate) durable_disk: Durability,
    /// Whether this boot's incarnation is durable; before that nothing is sent.
    pub(crate) booted: bool,
    /// Set by a fatal notice: the node takes no part any more.
    pub(crate) stopped: bool,
    /// The node was told to stop: it takes no leaderships.
    pub(crate) is_stopping: bool,
    /// The node leaves and has no replicas any more: it refuses its clients' commands.
    pub(crate) is_draining: bool,
    /// The clocks of the last turn's end.
    pub(crate) last_now: Now,

    /// What the cluster was founded with, once it is.
    pub(crate) record: Option<FoundingRecord>,
    /// Which shard has which slots, likewise.
    pub(crate) map: Option<SlotMap>,
    /// All shards but meta, likewise.
    pub(crate) data_shards: Vec<ShardId>,
    /// The newest committed cluster map that is known here.
    pub(crate) cluster_map: Option<ClusterMap>,
    /// Its nodes and placements; empty before the founding.
    pub(crate) members: Membership,
    /// Its feature level; 0 before the founding.
    pub(crate) level: u8,

    pub(crate) links: Links,
    pub(crate) peers: Peers,
    /// What peers are told of this node.
    pub(crate) claims: Claims,
    pub(crate) next_dial: u64,
    /// The source of nonces.
    pub(crate) secrets: Secrets,
    /// What is to be written to the log.
    pub(crate) writing: Writing,
    /// Every frame up to this one was found durable at this boot.
    pub(crate) recovered_through: u64,
    /// Every frame up to this one is durable.
    pub(crate) durable_through: u64,

    /// Memory of commands that are over, and of bytes that have left.
    pub(crate) pool: BufferPool,
    /// The state of the jitter's generator.
    random: u64,
    pub(crate) outputs: Vec<Output>,
    pub(crate) news: News,
}

/// What has happened in one part and concerns one above it.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// Something has changed that may let the cluster map or its level change.
    pub(crate) map_may_change: bool,
    /// The membership has changed, and was this before.
    pub(crate) members_before: Option<Membership>,
    /// A shard takes nothing of this boot, since it knows a later one of this node.
    pub(crate) fenced: Option<(ShardId, u64)>,
    /// Clients that wait for keys of a shard have something there.
    pub(crate) rung: Vec<(ShardId, Since)>,
    /// What has happened to keys that are led here, if somebody listens.
    pub(crate) key_events: Vec<KeyEvent>,
    /// Links that are to be closed, and why.
    pub(crate) refused_links: Vec<(ConnId, &'static str)>,
}

impl News {
    /// Whether a boot was fenced, the membership has changed, or a link was refused.
    pub(crate) fn concerns_cluster(&self) -> bool {
        self.fenced.is_some() || self.members_before.is_some() || !self.refused_links.is_empty()
    }
}

impl Context {
    /// That of a node that starts, at a place in this layout.
    pub(crate) fn new(
        boot: &Boot,
        (layout, me, address): (Layout, NodeId, String),
        origin: Origin,
        writing: Writing,
        now: Now,
    ) -> Self {
        Self {
            options: boot.options.clone(),
            peers: Peers::of(&layout, me),
            layout,
            me,
            address,
            origin,
            seed: boot.seed,
            started: now,
            ports: (boot.cluster_port, boot.http_port),
            durable_disk: boot.durable,
            booted: false,
            stopped: false,
            is_stopping: false,
            is_draining: false,
            last_now: now,
            record: None,
            map: None,
            data_shards: Vec::new(),
            cluster_map: None,
            members: Membership::default(),
            level: 0,
            links: Links::default(),
            claims: Claims { generation: 1, ..Claims::default() },
            next_dial: ConnId::FIRST_DIALED.0,
            secrets: boot.secrets.fork("links"),
            writing,
            recovered_through: boot.durable_through,
            durable_through: boot.durable_through,
            pool: BufferPool::default(),
            random: boot.seed,
            outputs: Vec::new(),
            news: News::default(),
        }
    }

    /// Asks the driver to tell the operator something; a fatal notice ends the node.
    pub(crate) fn notice(&mut self, notice: Notice) {
        self.stopped |= matches!(notice, Notice::Fatal(_) | Notice::Restart(_));
        self.outputs.push(Output::Notice(notice));
    }

    /// The feature level for what clients ask: before the founding nobody is told that a command
    /// needs another level, but that the cluster is not founded yet.
    pub(crate) fn level_for_clients(&self) -> u8 {
        if self.cluster_map.is_some() { self.level } else { self.options.known_level }
    }

    /// The version of the newest cluster map; 0 before the founding.
    pub(crate) fn map_version(&self) -> u64 {
        self.cluster_map.as_ref().map_or(0, |map| map.version)
    }

    /// This node and its peers, ascending.
    pub(crate) fn node_ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        let mut nodes: Vec<NodeId> = self.peers.map.keys().copied().chain([self.me]).collect();
        nodes.sort_unstable();
        nodes.into_iter()
    }

    /// The present address of a node; empty if the node is not known.
    pub(crate) fn address_of(&self, node: NodeId) -> &str {
        match self.peers.map.get(&node) {
            None if node == self.me => &self.address,
            peer => peer.map_or("", |peer| &peer.address),
        }
    }

    /// The log that a leader keeps for followers that lag and get no snapshot, bytes.
    pub(crate) fn held_bytes_per_shard(&self) -> usize {
        self.options.catch_up_bytes as usize / self.data_shards.len().max(1)
    }

    /// Until when a request that comes now is held.
    pub(crate) fn hold_until(&self) -> Time {
        self.last_now.time + self.options.hold_ms * 1_000
    }

    /// Uniform below `bound`: splitmix64 over this boot's seed.
    pub(crate) fn jitter(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound.max(1)
    }
}
