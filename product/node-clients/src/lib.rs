//! The client side of a node: connections, and their commands until the replies arrive.
//!
//! All of this state is local to the node, and owned by its event loop. Each folder is a *part*
//! with private state, and uses only the parts below it. A part gets those as parameters, and
//! returns whatever it needs from a higher part as a value.
//!
//! | part | owns |
//! |---|---|
//! | `exec` | the plan of `EXEC` and `WATCH` |
//! | `blocking`, `scripts`, `local` | blocked clients; scripts and functions; `INFO`, `CLIENT`, `CONFIG` and the other node-local commands |
//! | `batch`, `control`, `redis_replicas`, `sentinel`, `users` | pipelined commands that share a transaction; `CLIENT KILL` and the like for all nodes; the stream of changes for Redis servers and archivers; the node that Sentinel names, and its events; ACL users |
//! | `plan`, `pubsub`, `search`, `tracking` | a command's split by shard; subscriptions; the rounds of searches; the keys that clients cache |
//! | `metadata` | the metadata lease |
//! | `connection` | each client's protocol state and permissions; the table of clients, and why each waits |
//! | `stats` | command counters, latencies, the slow log; the load and the memory by name |
//! | `settings` | the table of settings, and their values |
//!
//! The files beside this one are the *root*. They route commands ([`dispatch`]), replies
//! ([`answers`]), timers ([`turn`]) and closed connections ([`lifecycle`]) to the parts, and carry
//! out the returned values. Only the root adds methods to [`Clients`].
//!
//! The node owns the layers below the clients, and runs their timers. A method that begins or ends
//! commands borrows these layers as a [`Backend`]. A method that only queues requests borrows the
//! queues, and the shards if it needs them.
//!
//! A client may close while its commands are in flight, and any call into another part may close a
//! client. So the root names a client by its `ConnId`, looks the client up again after each such
//! call, and does nothing for a client that is gone.
//!
//! No bytes from a client or a peer may end the node, so lints forbid unchecked indexes and
//! `expect` here. Each exception says why only the node's own bookkeeping reaches it.
//!
//! A label such as P8 names a protocol in `docs/internals/protocols.md`.

// A layer is no library: its documentation is read with its private items.
#![allow(rustdoc::private_intra_doc_links)]
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::string_slice,
        clippy::expect_used,
        clippy::panic,
        clippy::unreachable
    )
)]

pub mod connection;
pub mod status;

mod answers;
pub mod batch;
pub mod blocking;
mod buffers;
mod client_control;
pub mod config_rollback;
mod configuration;
mod control;
mod cross_shard;
mod cursors;
mod cut_reads;
mod dispatch;
mod drops_in_steps;
mod eval;
pub mod exec;
mod fast_transactions;
mod indexes;
mod invalidations;
pub mod leaving;
mod lifecycle;
mod load;
pub mod local;
mod local_ahead;
mod local_commands;
mod messages;
pub mod metadata;
mod multi;
mod node_view;
mod permissions;
pub mod plan;
mod protected_mode;
pub mod pubsub;
pub mod redis_replicas;
mod replication;
mod restarts;
mod saves;
pub mod scripts;
pub mod search;
pub mod sentinel;
pub mod settings;
pub mod stats;
mod submit;
pub mod tracking;
mod turn;
pub mod users;
mod wakeups;
mod write_limits;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use flotilla_access::Users;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_cluster::Cluster;
use flotilla_node_coordinator::gather::Gathers;
use flotilla_node_coordinator::{Coordinator, WaitingClient};
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{LinkError, MetadataLeaseMessage, SentinelMessage};
use flotilla_node_requests::Requests;
use flotilla_node_sharding::ShardingState;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::blocking::BlockedClients;
use crate::config_rollback::ConfigRollback;
use crate::configuration::FirstSettings;
use crate::connection::Connections;
use crate::control::ClientControl;
use crate::metadata::MetadataState;
use crate::protected_mode::ProtectedMode;
use crate::pubsub::PubSub;
use crate::redis_replicas::RedisReplicas;
use crate::scripts::{Kills, Scripts};
use crate::search::Searches;
use crate::sentinel::Sentinel;
use crate::settings::Settings;
use crate::stats::Stats;
use crate::status::{Process, SentinelStatus};
use crate::tracking::Tracking;
use crate::users::Acl;

/// The clients of a node, and their open commands.
#[derive(Debug)]
pub struct Clients {
    /// The clients' connections.
    pub connections: Connections,
    /// The replies of commands whose parts run in several shards.
    gathers: Gathers,
    /// The clients in `BLPOP` and the like.
    pub blocked: BlockedClients,
    /// The subscriptions to channels and patterns.
    pub pubsub: PubSub,
    /// The keys that clients cache, for `CLIENT TRACKING`.
    pub tracking: Tracking,
    /// The commands that control the clients of all nodes, such as `CLIENT KILL`.
    control: ClientControl,
    sentinel: Sentinel,
    /// The Redis servers and archivers that read the stream of changes from this node.
    pub redis_replicas: RedisReplicas,
    scripts: Scripts,
    /// The searches in progress.
    pub searches: Searches,
    /// The `SCRIPT KILL` and `FUNCTION KILL` commands in progress.
    kills: Kills,
    /// The calls that wait for their keys to meet in one shard.
    gatherings: Vec<restarts::Gathering>,
    /// The users and their permissions.
    pub acl: Acl,
    protected_mode: ProtectedMode,
    /// This node's metadata lease: its proof that it has the current users, functions and scripts.
    pub metadata: MetadataState,
    /// The settings that clients have changed and that only the client side uses.
    pub settings: Settings,
    /// The former settings of each `CONFIG SET` that waits for the meta shard.
    pub config_rollbacks: BTreeMap<ConnId, ConfigRollback>,
    first_settings: FirstSettings,
    /// The clients that wait for the driver to write a file, in the order of their tasks.
    file_writers: VecDeque<WaitingClient>,
    saves: saves::Saves,
    write_limits: write_limits::WriteLimits,
    stats: Stats,
    /// The map for cluster clients, once this node drains.
    last_map: Option<Box<leaving::LastMap>>,
}

/// The parts of the node that execute the clients' commands, borrowed for one call.
pub struct Backend<'a> {
    /// The node's replicas and leaders.
    pub shards: &'a mut Shards,
    /// The node's part in the cluster.
    pub cluster: &'a mut Cluster,
    /// The node's queues of requests to the shards.
    pub requests: &'a mut Requests,
    /// The commands over several shards that are in progress.
    pub coordinator: &'a mut Coordinator,
    /// The placement of keys, and its planner.
    pub sharding: &'a mut ShardingState,
}

impl Clients {
    /// Creates the state of a node without clients.
    pub fn new(facts: &Facts, acl: Acl) -> Self {
        Self {
            connections: Connections::new(facts.started.time),
            gathers: Gathers::default(),
            blocked: BlockedClients::default(),
            pubsub: PubSub::default(),
            tracking: Tracking::new(&Settings::default()),
            control: ClientControl::default(),
            sentinel: Sentinel::default(),
            redis_replicas: RedisReplicas::new(),
            scripts: Scripts::default(),
            searches: Searches::default(),
            kills: Kills::default(),
            gatherings: Vec::new(),
            acl,
            protected_mode: ProtectedMode::default(),
            metadata: MetadataState::new(facts),
            settings: Settings::new(facts.options.log_level),
            config_rollbacks: BTreeMap::new(),
            first_settings: FirstSettings::DueAt(Time(0)),
            file_writers: VecDeque::new(),
            saves: saves::Saves::new(facts.started),
            write_limits: write_limits::WriteLimits::default(),
            stats: Stats::new(&Settings::default()),
            last_map: None,
        }
    }

    /// Handles a lost link to a node.
    pub fn on_peer_lost(&mut self, node: NodeId) {
        self.pubsub.on_peer_lost(node);
        self.blocked.on_peer_lost(node);
        self.tracking.on_peer_lost(node);
        self.sentinel.on_peer_lost(node);
        self.end_control_link(node);
    }

    /// Handles the arrival of any packet of a peer, before its content.
    #[inline]
    pub fn on_peer_heard(&mut self, facts: &Facts, io: &mut Io, node: NodeId) {
        self.pubsub.on_peer_heard(facts, io, node);
    }

    /// Handles a peer's packet of messages and subscriber counts.
    pub fn on_channels(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        self.pubsub.on_packet(facts, io, (&mut self.settings, &mut self.metadata), node, body)
    }

    /// Handles a peer's message about the metadata lease.
    pub fn on_lease_message(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        mut message: MetadataLeaseMessage,
        now: Time,
    ) {
        self.pubsub.on_peer_heard(facts, io, node);
        // A peer that another node has given up must learn that before it serves again (P18).
        if self.pubsub.withholds_grant(node) {
            message.asks_at = None;
        }
        // A node that has restarted or hung must know the pause before it has a lease.
        self.control.pause.report_to(io, node, now);
        self.metadata.on_message(facts, io, node, message, now);
        // Every running peer sends these messages regularly, so they also serve as signs of life.
        self.sentinel.on_heard(node);
    }

    /// Handles the report of a peer's Sentinel.
    pub fn on_sentinel_message(&mut self, node: NodeId, message: SentinelMessage) {
        self.sentinel.on_message(node, message);
    }

    /// The names of this node's archivers that report a lasting failure, with its cause.
    pub(crate) fn failing_archivers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.redis_replicas.failures()
    }

    /// The counts of this node's Sentinel.
    pub(crate) fn sentinel_status(&self) -> SentinelStatus {
        self.sentinel.status()
    }

    /// Records the driver's report about its process.
    pub fn note_process(&mut self, process: Process) {
        self.stats.process = process;
    }

    /// The connections, for the driver's events that concern no other part.
    #[inline]
    pub fn connections_mut(&mut self) -> &mut Connections {
        &mut self.connections
    }

    /// The kills of scripts that this node has sent or received.
    #[inline]
    pub fn kills_mut(&mut self) -> &mut Kills {
        &mut self.kills
    }

    /// The connected clients.
    #[inline]
    pub fn connections(&self) -> &Connections {
        &self.connections
    }

    /// The number of clients that are blocked on a key or, as Redis counts them, by `CLIENT PAUSE`.
    pub fn blocked_count(&self) -> u64 {
        (self.blocked.count() + self.connections.paused().len()) as u64
    }

    /// The ACL users.
    pub fn users(&self) -> &Arc<Users> {
        self.acl.users()
    }

    /// This node's knowledge of the cluster's users, functions and scripts.
    pub fn metadata(&self) -> &MetadataState {
        &self.metadata
    }

    /// The subscriptions.
    pub fn pubsub(&self) -> &PubSub {
        &self.pubsub
    }

    /// The statistics.
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Checks the invariants of the connections and counters. Panics with the violated invariant.
    pub fn check_invariants(&self) {
        self.connections.check();
        assert_eq!(
            self.blocked.count(),
            self.blocked.clients().count(),
            "blocked clients are counted"
        );
    }
}
