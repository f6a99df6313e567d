//! The state that all parts of a node share: its identity, its view of the cluster, its links to
//! other nodes, and its pending outputs.
//!
//! The parts are layered: clients, cluster, shards, and the context at the bottom. Each part
//! borrows the lower ones for a call and knows none above it. A part leaves notifications for
//! higher parts here, and the node dispatches them after the call.
//!
//! The context also holds the results that several parts read: the memory budget, the peers'
//! [`health`], the [`grace_period`] and the [`quorum_checks`]. The node keeps these current.
//!
//! Nothing here is replicated. The maps, the feature level and the cluster's settings are this
//! node's copies of replicated state, and may lag. The *founding* is the cluster's first start;
//! before it, those copies are empty.

mod grace_period;
mod health;
pub(crate) mod led_slots;
pub(crate) mod slot_shares;

use std::collections::VecDeque;

use flotilla_access::Secrets;
use flotilla_kv::KeyEvent;
use flotilla_kv::TransactionId;
use flotilla_kv::entry::Origin;
use flotilla_raft::{SplitMix64, Time};
use flotilla_search::limits::WORK_PER_MS;
use flotilla_shard::MemberState;
use flotilla_shard::sharding::SEARCH_TIMEOUT_MS_MAX;
use flotilla_shard::{
    ClusterMap, FoundingRecord, Layout, Membership, NodeId, OLDEST_SERVED_LEVEL, ShardId, SlotMap,
};

use self::grace_period::GracePeriod;
use self::led_slots::LedSlots;
use self::slot_shares::Share;
use crate::boot::{Boot, Durability};
use crate::budget::Budget;
use crate::buffer_pool::BufferPool;
use crate::event::{ConnId, Notice, Now, Output};
use crate::gate::Gate;
use crate::health::monitor::Monitor;
use crate::log_line::{LogLevel, LogLine};
use crate::options::Options;
use crate::transport::codec::{Announcement, BlockedId, Kill};
use crate::transport::links::Links;
use crate::transport::peers::Peers;
use crate::transport::peers::REDIAL_MICROS_MAX;

/// The state that all parts of a node share.
#[derive(Debug)]
pub(crate) struct Context {
    /// The options of the start, with the changes of `CONFIG SET` and of the memory budget.
    pub(crate) options: Options,
    /// The layout in force: the founding record's, once that exists.
    pub(crate) layout: Layout,
    pub(crate) me: NodeId,
    /// The address of this node in this boot, `host:port`.
    pub(crate) address: String,
    /// This start of this node, as the shards' sessions know it.
    pub(crate) origin: Origin,
    /// Seeds the jitter of elections.
    pub(crate) seed: u64,
    pub(crate) started: Now,
    pub(crate) ports: Ports,
    pub(crate) durable_disk: Durability,
    pub(crate) run_state: RunState,
    /// The token that a connection needs in order to write; 0 unless the cluster follows a Redis.
    pub(crate) importer: u64,
    /// The time of the present turn once its timers or `end_turn` have begun; before that, of the
    /// last turn.
    pub(crate) last_now: Now,
    /// No transaction times out before this time, since a node has reported long work (P34).
    pub(crate) timeouts_from: Time,

    /// The founding record; `None` before the founding.
    pub(crate) record: Option<FoundingRecord>,
    /// The slot map; `None` before the founding.
    pub(crate) map: Option<SlotMap>,
    /// The map after the move that the meta shard has recorded, which may have happened already
    /// (P14).
    pub(crate) next_map: Option<SlotMap>,
    /// The shards that own keys, ascending; empty before the founding.
    pub(crate) data_shards: Vec<ShardId>,
    /// The newest committed cluster map that is known here.
    pub(crate) cluster_map: Option<ClusterMap>,
    /// The cluster map's nodes and placements; empty before the founding.
    pub(crate) members: Membership,
    /// The cluster map's feature level; 0 before the founding.
    pub(crate) level: u8,
    pub(crate) cluster_settings: ClusterSettings,
    /// The ranges of slots that each voter serves to cluster clients, ascending by slot; only for
    /// the shards that are divided so.
    pub(crate) slot_shares: Vec<Share>,
    /// The slots that the scans of cluster clients cover.
    pub(crate) led_slots: LedSlots,
    /// The connections to other nodes, and those that have not said what they are.
    pub(crate) links: Links,
    /// The other members, each with its main link and its unsent packets.
    pub(crate) peers: Peers,
    /// This node's measurements, and its findings about all nodes.
    pub(crate) health: Monitor,
    /// The leader announcement that this node sends to its peers.
    pub(crate) announcement: Announcement,
    /// The id of the next connection that this node dials.
    pub(crate) next_dial: u64,
    /// The source of nonces.
    pub(crate) secrets: Secrets,
    /// Every frame of the log up to this one was found durable at this boot.
    pub(crate) recovered_through: u64,
    /// Every frame of the log up to this one is durable.
    pub(crate) durable_through: u64,

    pub(crate) budget: Budget,
    /// The option `max_pending_bytes`, before the budget has lowered it.
    pub(crate) pending_bytes_at_start: usize,
    pub(crate) grace_period: GracePeriod,
    /// Reusable buffers for commands and outgoing bytes.
    pub(crate) pool: BufferPool,
    /// The state of the jitter's generator.
    random: SplitMix64,
    /// The outputs of this turn so far, in the order in which the driver executes them.
    pub(crate) outputs: Vec<Output>,
    pub(crate) notifications: Notifications,
    /// The lowest level that is logged, with the change of `CONFIG SET`.
    pub(crate) log_level: LogLevel,
    /// Set by a fatal notice: the node no longer participates.
    pub(crate) is_stopped: bool,
}

/// The ports that the driver has opened beside the plain port; 0 for one that is off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    pub(crate) cluster: u16,
    pub(crate) http: u16,
}

/// The states between a node's start and its end that limit what the node may do.
#[derive(Debug)]
pub(crate) struct RunState {
    /// Whether this boot's *incarnation*, its count of starts, is durable. Before that nothing is
    /// sent: after a crash, the next boot would have the same incarnation.
    pub(crate) booted: bool,
    /// Whether the node is stopping, and so accepts no leaderships.
    pub(crate) is_stopping: bool,
    /// Whether the node is leaving and has no replicas left, and so turns client commands away.
    pub(crate) is_draining: bool,
    /// Until this time, a draining node forwards the rest of the pipelines that have begun.
    pub(crate) forwards_until: Time,
    /// Whether the node has heard no majority for seconds, and so sends its clients away (P33).
    pub(crate) is_cut_off: bool,
}

/// This node's copies of the cluster settings that the meta shard stores with the placement of
/// keys.
///
/// The lower parts read these settings, and may not ask `sharding`, which has the stored record.
/// The node renews the copies whenever its replica of the meta shard has a new record, so they may
/// lag like that replica.
#[derive(Debug)]
pub(crate) struct ClusterSettings {
    /// The setting `leader-zone`: the zone whose nodes should lead the shards.
    pub(crate) leader_zone: Option<String>,
    /// Whether the setting `shards` is `auto`, so that their number grows with the nodes.
    pub(crate) has_auto_shards: bool,
    /// The setting `sentinel-name`: the name by which clients ask Sentinel for the cluster.
    pub(crate) sentinel_name: String,
    /// The setting `max-search-timeout`, in a search's units of work.
    pub(crate) search_work_max: u64,
    /// Whether the setting `reads` is `lease`; `None` until the node knows the placement.
    pub(crate) has_read_leases: Option<bool>,
}

/// Notifications that one part of the node leaves for a higher part.
#[derive(Debug, Default)]
pub(crate) struct Notifications {
    /// Whether the cluster map or its feature level may need an update.
    pub(crate) map_may_change: bool,
    /// Wakeups for blocked clients whose keys now have data.
    pub(crate) woken: Vec<(ShardId, BlockedId)>,
    /// Keyspace events of the shards led here, if any client subscribes to them.
    pub(crate) key_events: VecDeque<KeyEvent>,
    /// The kills that have arrived in this turn, with their senders.
    pub(crate) kills: Vec<(Origin, Kill)>,
    /// Whether a client of this node has turned `CLIENT TRACKING` on.
    pub(crate) has_tracking_clients: bool,
}

impl Context {
    /// Creates the context of a starting node, which is `me` in `layout`.
    pub(crate) fn new(
        boot: &Boot,
        layout: Layout,
        me: NodeId,
        address: String,
        origin: Origin,
        now: Now,
    ) -> Self {
        Self {
            options: boot.options.clone(),
            log_level: boot.options.log_level,
            is_stopped: false,
            peers: Peers::of(&layout, me),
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
            slot_shares: Vec::new(),
            led_slots: LedSlots::default(),
            links: Links::default(),
            health: Monitor::new(boot.seed, now.time),
            announcement: Announcement { generation: 1, ..Announcement::default() },
            next_dial: ConnId::FIRST_DIALED.0,
            secrets: boot.secrets.fork("links"),
            recovered_through: boot.durable_through,
            durable_through: boot.durable_through,
            pool: BufferPool::default(),
            budget: Budget::default(),
            pending_bytes_at_start: boot.options.max_pending_bytes,
            grace_period: GracePeriod::default(),
            random: SplitMix64::new(boot.seed),
            outputs: Vec::new(),
            notifications: Notifications::default(),
        }
    }

    /// Asks the driver to report a notice to the operator; a fatal notice stops the node.
    pub(crate) fn notice(&mut self, notice: Notice) {
        self.is_stopped |= matches!(notice, Notice::Fatal(_) | Notice::Restart(_));
        self.outputs.push(Output::Notice(notice));
    }

    /// Asks the driver to log a line.
    pub(crate) fn log(&mut self, line: LogLine) {
        self.notice(Notice::Log(Box::new(line)));
    }

    /// Whether debug lines are wanted. Frequent events ask before they build a line.
    pub(crate) fn logs_details(&self) -> bool {
        self.log_level == LogLevel::Debug
    }

    /// Whether the cluster's feature level has this behaviour.
    #[inline]
    pub(crate) fn has(&self, gate: Gate) -> bool {
        gate.is_open(self.level)
    }

    /// Whether the node knows its cluster.
    pub(crate) fn is_founded(&self) -> bool {
        self.cluster_map.is_some()
    }

    /// Whether the cluster is founded, and has a feature level that this binary serves.
    pub(crate) fn may_serve(&self) -> bool {
        self.level >= OLDEST_SERVED_LEVEL
    }

    /// Whether the cluster must first rise to such a level (`cluster/migration.rs`).
    pub(crate) fn is_migrating(&self) -> bool {
        self.is_founded() && !self.may_serve()
    }

    /// Tells operators and clients what a migrating cluster waits for.
    pub(crate) fn migration_notice(&self) -> String {
        format!(
            "the data has feature level {}, and is migrated to level {OLDEST_SERVED_LEVEL} once a \
             majority of each shard runs this version: stop all older nodes, and upgrade them",
            self.level
        )
    }

    /// The feature level for client commands. Until the node may serve, it is the highest known
    /// level, so that the error names the real obstacle.
    pub(crate) fn level_for_clients(&self) -> u8 {
        if self.may_serve() { self.level } else { self.options.known_level }
    }

    /// The version of the newest cluster map; 0 before the founding.
    pub(crate) fn map_version(&self) -> u64 {
        self.cluster_map.as_ref().map_or(0, |map| map.version)
    }

    /// The epoch of the slot map, which rises with each move of keys.
    pub(crate) fn map_epoch(&self) -> u64 {
        self.map.as_ref().map_or(0, SlotMap::epoch)
    }

    /// A shard's generation in this node's slot map. Each request names it, and the shard refuses
    /// the request if keys have moved since (P14).
    pub(crate) fn generation_of(&self, shard: ShardId) -> u32 {
        self.map.as_ref().map_or(0, |map| map.generation(shard))
    }

    /// The meta shard and all other shards, also those without keys.
    pub(crate) fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        // The slot map and the cluster map arrive apart, so either may know more shards.
        let with_keys = self.data_shards.last().map_or(0, |last| last.0 + 1);
        (0..with_keys.max(self.members.shards.len() as u32)).map(ShardId)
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

    /// The log bytes that a leader keeps for lagging followers that get no snapshot.
    pub(crate) fn held_bytes_per_shard(&self) -> usize {
        self.options.catch_up_bytes as usize / self.data_shards.len().max(1)
    }

    /// The longest reply to a read.
    pub(crate) fn reply_max(&self) -> usize {
        self.budget.reply_max()
    }

    /// The time at which a request that arrives now times out.
    pub(crate) fn request_deadline(&self) -> Time {
        self.last_now.time + self.options.request_timeout_ms * 1_000
    }

    /// An eighth of the request timeout, microseconds: the least time that is left for a commit,
    /// and the most by which the deadlines of commands in one transaction differ.
    pub(crate) fn deadline_slack(&self) -> u64 {
        self.options.request_timeout_ms * 1_000 / 8
    }

    /// Returns a uniform random number below `bound`: splitmix64 over this boot's seed.
    pub(crate) fn jitter(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    /// Whether this node is leaving or has left, and votes in no shard.
    pub(crate) fn has_no_voters_left(&self) -> bool {
        self.members.state_of(self.me) != MemberState::Active
            && self.members.votes_of(self.me).next().is_none()
    }

    /// Returns the time within which a running peer has dialled again, microseconds.
    pub(crate) fn peer_wait_micros(&self) -> u64 {
        (2 * self.options.election_timeout_ms * 1_000).max(2 * REDIAL_MICROS_MAX)
    }

    /// The id under which shards know this node's transaction or watch with this number.
    pub(crate) fn transaction_id(&self, number: u64) -> TransactionId {
        TransactionId { node: self.me.0, incarnation: self.origin.incarnation, number }
    }
}
