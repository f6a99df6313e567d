//! The facts that all parts of a node read: its identity, its options, the time, and its copies of
//! the cluster's state.
//!
//! Only the crates `node` and `node-cluster` change them. The other layers borrow them immutably.
//!
//! Nothing here is replicated. The maps, the feature level and the cluster's settings are this
//! node's copies of replicated state, and may lag. Before the founding, those copies are empty.

use std::sync::Arc;

use flotilla_kv::TransactionId;
use flotilla_kv::entry::Origin;
use flotilla_kv::selection::Selection;
use flotilla_raft::Time;
use flotilla_search::limits::WORK_PER_MS;
use flotilla_shard::sharding::SEARCH_TIMEOUT_MS_MAX;
use flotilla_shard::{
    ClusterMap, FoundingRecord, Layout, MemberState, Membership, NodeId, OLDEST_SERVED_LEVEL,
    ShardId, SlotMap,
};

use crate::boot::{Boot, Durability};
use crate::budget::Budget;
use crate::event::Now;
use crate::gate::Gate;
use crate::options::Options;
use crate::timeouts::{REDIAL_MICROS_MAX, UNHEARD_MICROS};

/// A peer is silent after it has missed this many of its regular requests for the metadata lease
/// (P19).
const MISSED_LEASE_REQUESTS: u64 = 5;

/// A node's identity, its options, and its copies of the cluster's state.
#[derive(Debug)]
pub struct Facts {
    /// The options of the start, with the changes of the memory budget.
    pub options: Options,
    /// The layout in force: the founding record's, once that exists.
    pub layout: Layout,
    /// This node.
    pub me: NodeId,
    /// The address of this node in this boot, `host:port`.
    pub address: String,
    /// This start of this node, as the shards' sessions know it.
    pub origin: Origin,
    /// Seeds the jitter of elections.
    pub seed: u64,
    /// The time of this boot.
    pub started: Now,
    /// The ports that this node listens on, besides the plain one.
    pub ports: Ports,
    /// Whether a synced write survives a power cut.
    pub durable_disk: Durability,
    /// Whether the node has booted, is stopping, is draining, or is cut off.
    pub run_state: RunState,
    /// The token that a connection needs in order to write; 0 unless the cluster follows a Redis.
    pub importer: u64,
    /// The keys that need this token, unless all do.
    pub imported: Option<Arc<Selection>>,
    /// The time of the present turn once its timers or `end_turn` have begun; before that, of the
    /// last turn.
    pub last_now: Now,
    /// No transaction times out before this time, since a node has reported long work (P34).
    pub timeouts_from: Time,

    /// The founding record; `None` before the founding.
    pub record: Option<FoundingRecord>,
    /// The slot map; `None` before the founding.
    pub map: Option<SlotMap>,
    /// The map after the move that the meta shard has recorded, which may have happened already
    /// (P14).
    pub next_map: Option<SlotMap>,
    /// The shards that own keys, ascending; empty before the founding.
    pub data_shards: Vec<ShardId>,
    /// The newest committed cluster map that is known here.
    pub cluster_map: Option<ClusterMap>,
    /// The cluster map's nodes and placements; empty before the founding.
    pub members: Membership,
    /// The cluster map's feature level; 0 before the founding.
    pub level: u8,
    /// The settings that all nodes share.
    pub cluster_settings: ClusterSettings,
    /// Every frame of the log up to this one was found durable at this boot.
    pub recovered_through: u64,
    /// Every frame of the log up to this one is durable.
    pub durable_through: u64,

    /// The memory that buffers may use.
    pub budget: Budget,
    /// The option `max_pending_bytes`, before the budget has lowered it.
    pub pending_bytes_at_start: usize,
}

/// The ports that the driver has opened beside the plain port; 0 for one that is off.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// The port for clients that follow redirects.
    pub cluster: u16,
    /// The port for metrics and the web page.
    pub http: u16,
}

/// The states between a node's start and its end that limit what the node may do.
#[derive(Debug)]
pub struct RunState {
    /// Whether this boot's incarnation is durable. Before that nothing is sent: after a crash, the
    /// next boot would have the same incarnation.
    pub booted: bool,
    /// Whether the node is stopping, and so accepts no leaderships.
    pub is_stopping: bool,
    /// Whether the node is leaving and has no replicas left, and so turns client commands away.
    pub is_draining: bool,
    /// Until this time, a draining node forwards the rest of the pipelines that have begun.
    pub forwards_until: Time,
    /// Whether the node has heard no majority for seconds, and so sends its clients away (P33).
    pub is_cut_off: bool,
}

/// This node's copies of the cluster settings that the meta shard stores with the placement of
/// keys.
///
/// The lower layers read these settings, and may not ask `node-sharding`, which has the stored
/// record. The node renews the copies whenever its replica of the meta shard has a new record, so
/// they may lag like that replica.
#[derive(Debug)]
pub struct ClusterSettings {
    /// The setting `leader-zone`: the zone whose nodes should lead the shards.
    pub leader_zone: Option<String>,
    /// Whether the setting `shards` is `auto`, so that their number grows with the nodes.
    pub has_auto_shards: bool,
    /// The setting `sentinel-name`: the name by which clients ask Sentinel for the cluster.
    pub sentinel_name: String,
    /// The setting `max-search-timeout`, in a search's units of work.
    pub search_work_max: u64,
    /// Whether the setting `reads` is `lease`; `None` until the node knows the placement.
    pub has_read_leases: Option<bool>,
}

impl Facts {
    /// Creates the facts of a starting node, which is `me` in `layout`.
    pub fn new(
        boot: &Boot,
        layout: Layout,
        me: NodeId,
        address: String,
        origin: Origin,
        now: Now,
    ) -> Self {
        Self {
            options: boot.options.clone(),
            layout,
            me,
            address,
            origin,
            seed: boot.seed,
            started: now,
            ports: Ports { cluster: boot.cluster_port, http: boot.http_port },
            durable_disk: boot.durable,
            run_state: RunState {
                booted: false,
                is_stopping: false,
                is_draining: false,
                forwards_until: Time(0),
                is_cut_off: false,
            },
            importer: 0,
            imported: None,
            last_now: now,
            timeouts_from: Time(0),
            record: None,
            map: None,
            next_map: None,
            data_shards: Vec::new(),
            cluster_map: None,
            members: Membership::default(),
            level: 0,
            cluster_settings: ClusterSettings {
                leader_zone: None,
                has_auto_shards: false,
                sentinel_name: crate::options::SENTINEL_MASTER_NAME.to_owned(),
                search_work_max: SEARCH_TIMEOUT_MS_MAX * WORK_PER_MS,
                has_read_leases: None,
            },
            recovered_through: boot.durable_through,
            durable_through: boot.durable_through,
            budget: Budget::default(),
            pending_bytes_at_start: boot.options.max_pending_bytes,
        }
    }

    /// Whether the cluster's feature level has this behaviour.
    #[inline]
    pub fn has(&self, gate: Gate) -> bool {
        gate.is_open(self.level)
    }

    /// Whether the node knows its cluster.
    pub fn is_founded(&self) -> bool {
        self.cluster_map.is_some()
    }

    /// Whether the cluster is founded, and has a feature level that this binary serves.
    pub fn may_serve(&self) -> bool {
        self.level >= OLDEST_SERVED_LEVEL
    }

    /// Whether the cluster must first rise to such a level (`node-cluster/migration.rs`).
    pub fn is_migrating(&self) -> bool {
        self.is_founded() && !self.may_serve()
    }

    /// Tells operators and clients what a migrating cluster waits for.
    pub fn migration_notice(&self) -> String {
        format!(
            "the data has feature level {}, and is migrated to level {OLDEST_SERVED_LEVEL} once a \
             majority of each shard runs this version: stop all older nodes, and upgrade them",
            self.level
        )
    }

    /// The feature level for client commands. Until the node may serve, it is the highest known
    /// level, so that the error names the real obstacle.
    pub fn level_for_clients(&self) -> u8 {
        if self.may_serve() { self.level } else { self.options.known_level }
    }

    /// The version of the newest cluster map; 0 before the founding.
    pub fn map_version(&self) -> u64 {
        self.cluster_map.as_ref().map_or(0, |map| map.version)
    }

    /// The epoch of the slot map, which rises with each move of keys.
    pub fn map_epoch(&self) -> u64 {
        self.map.as_ref().map_or(0, SlotMap::epoch)
    }

    /// A shard's generation in this node's slot map. Each request names it, and the shard refuses
    /// the request if keys have moved since (P14).
    pub fn generation_of(&self, shard: ShardId) -> u32 {
        self.map.as_ref().map_or(0, |map| map.generation(shard))
    }

    /// The meta shard and all other shards, also those without keys.
    pub fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        // The slot map and the cluster map arrive apart, so either may know more shards.
        let with_keys = self.data_shards.last().map_or(0, |last| last.0 + 1);
        (0..with_keys.max(self.members.shards.len() as u32)).map(ShardId)
    }

    /// The log bytes that a leader keeps for lagging followers that get no snapshot.
    pub fn held_bytes_per_shard(&self) -> usize {
        self.options.catch_up_bytes as usize / self.data_shards.len().max(1)
    }

    /// The longest reply to a read.
    pub fn reply_max(&self) -> usize {
        self.budget.reply_max()
    }

    /// The time at which a request that arrives now times out.
    pub fn request_deadline(&self) -> Time {
        self.last_now.time + self.options.request_timeout_ms * 1_000
    }

    /// An eighth of the request timeout, microseconds: the least time that is left for a commit,
    /// and the most by which the deadlines of commands in one transaction differ.
    pub fn deadline_slack(&self) -> u64 {
        self.options.request_timeout_ms * 1_000 / 8
    }

    /// Whether this node is leaving or has left, and votes in no shard.
    pub fn has_no_voters_left(&self) -> bool {
        self.members.state_of(self.me) != MemberState::Active
            && self.members.votes_of(self.me).next().is_none()
    }

    /// Returns the time within which a running peer has dialled again, microseconds.
    pub fn peer_wait_micros(&self) -> u64 {
        (2 * self.options.election_timeout_ms * 1_000).max(2 * REDIAL_MICROS_MAX)
    }

    /// The id under which shards know this node's transaction or watch with this number.
    pub fn transaction_id(&self, number: u64) -> TransactionId {
        TransactionId { node: self.me.0, incarnation: self.origin.incarnation, number }
    }

    /// Whether the cluster follows a Redis with all its keys.
    pub fn imports_all_keys(&self) -> bool {
        self.importer > 0 && self.imported.is_none()
    }

    /// The shard in which an importer stores its progress; `None` unless the cluster follows a
    /// server.
    pub fn shard_of_import_marker(&self) -> Option<ShardId> {
        if self.importer == 0 {
            return None;
        }
        self.map.as_ref()?.owner(flotilla_shard::slot_of(flotilla_kv::following::MARKER))
    }

    /// The longest silence of a running peer; a second by default.
    pub fn silence_micros_max(&self) -> u64 {
        // A node asks for its lease twice per election timeout, or at a configured interval.
        let usual_micros = self.election_timeouts_micros(1) / 2;
        let configured_micros = self.options.lease_tick_ms.unwrap_or(0) * 1_000;
        MISSED_LEASE_REQUESTS * usual_micros.max(configured_micros)
    }

    /// The length of so many election timeouts.
    pub fn election_timeouts_micros(&self, count: u64) -> u64 {
        count * self.options.election_timeout_ms * 1_000
    }

    /// Whether this node also dials the peers that should dial it: before the founding, once they
    /// have been silent for a while. Their list may have another address for this node, or none.
    pub fn dials_all(&self, now: Time) -> bool {
        self.map.is_none() && now.since(self.started.time) >= UNHEARD_MICROS
    }
}
