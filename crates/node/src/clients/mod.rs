//! The client side of a node: connections, and their commands until the replies arrive.
//!
//! All of this state is local to the node, and owned by its event loop. Each folder is a *part*
//! with private state, and uses only the parts below it. A part gets those as parameters, and
//! returns whatever it needs from a higher part as a value. `ARCHITECTURE.md` lists the parts.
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

mod answers;
pub(crate) mod batch;
mod blocking;
mod buffers;
mod config_rollback;
mod configuration;
mod cursors;
mod dispatch;
mod eval;
mod exec;
mod indexes;
mod invalidations;
pub(crate) mod leaving;
mod lifecycle;
mod local;
mod local_ahead;
mod local_commands;
pub(crate) mod metadata;
mod multi;
mod node_view;
mod permissions;
pub(crate) mod plan;
mod protected_mode;
mod pubsub;
mod redis_replicas;
mod replication;
mod restarts;
mod saves;
mod scripts;
pub(crate) mod search;
pub(crate) mod sentinel;
pub(crate) mod settings;
pub(crate) mod stats;
mod submit;
#[cfg(test)]
mod tests;
mod tracking;
mod transactions;
mod turn;
pub(crate) mod users;
mod wakeups;
mod write_limits;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use flotilla_access::Users;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::Process;
use crate::clients::blocking::BlockedClients;
use crate::clients::config_rollback::ConfigRollback;
use crate::clients::configuration::FirstSettings;
use crate::clients::connection::Connections;
use crate::clients::metadata::MetadataState;
use crate::clients::protected_mode::ProtectedMode;
use crate::clients::pubsub::PubSub;
use crate::clients::redis_replicas::RedisReplicas;
use crate::clients::scripts::{Kills, Scripts};
use crate::clients::search::Searches;
use crate::clients::sentinel::Sentinel;
use crate::clients::settings::Settings;
use crate::clients::stats::Stats;
use crate::clients::tracking::Tracking;
use crate::clients::users::Acl;
use crate::coordinator::gather::Gathers;
use crate::coordinator::{Coordinator, WaitingClient};
use crate::event::ConnId;
use crate::facts::Facts;
use crate::io::Io;
use crate::requests::Requests;
use crate::sharding::ShardingState;
use crate::shards::Shards;
use crate::status::SentinelStatus;
use crate::transport::codec::{LinkError, MetadataLeaseMessage, SentinelMessage};

/// The clients of a node, and their open commands.
#[derive(Debug)]
pub(crate) struct Clients {
    connections: Connections,
    /// The replies of commands whose parts run in several shards.
    gathers: Gathers,
    /// The clients in `BLPOP` and the like.
    blocked: BlockedClients,
    pubsub: PubSub,
    /// The keys that clients cache, for `CLIENT TRACKING`.
    tracking: Tracking,
    sentinel: Sentinel,
    /// The Redis servers and archivers that read the stream of changes from this node.
    redis_replicas: RedisReplicas,
    scripts: Scripts,
    searches: Searches,
    /// The `SCRIPT KILL` and `FUNCTION KILL` commands in progress.
    kills: Kills,
    /// The calls that wait for their keys to meet in one shard.
    gatherings: Vec<restarts::Gathering>,
    acl: Acl,
    protected_mode: ProtectedMode,
    /// This node's metadata lease: its proof that it has the current users, functions and scripts.
    metadata: MetadataState,
    /// The settings that clients have changed and that only the client side uses.
    settings: Settings,
    /// The former settings of each `CONFIG SET` that waits for the meta shard.
    config_rollbacks: BTreeMap<ConnId, ConfigRollback>,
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
pub(crate) struct Backend<'a> {
    pub(crate) shards: &'a mut Shards,
    pub(crate) requests: &'a mut Requests,
    pub(crate) coordinator: &'a mut Coordinator,
    pub(crate) sharding: &'a mut ShardingState,
}

impl Clients {
    /// Creates the state of a node without clients.
    pub(crate) fn new(facts: &Facts, acl: Acl) -> Self {
        Self {
            connections: Connections::new(facts.started.time),
            gathers: Gathers::default(),
            blocked: BlockedClients::default(),
            pubsub: PubSub::default(),
            tracking: Tracking::new(&Settings::default()),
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
    pub(crate) fn on_peer_lost(&mut self, node: NodeId) {
        self.pubsub.on_peer_lost(node);
        self.blocked.on_peer_lost(node);
        self.tracking.on_peer_lost(node);
        self.sentinel.on_peer_lost(node);
    }

    /// Asks a peer for its subscriber counts, unless this node has them.
    pub(crate) fn request_subscriber_counts(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        now: Time,
    ) {
        self.pubsub.request_counts(facts, io, node, now);
    }

    /// Handles a peer's packet of messages and subscriber counts.
    pub(crate) fn on_channels(
        &mut self,
        io: &mut Io,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        self.pubsub.on_packet(io, &mut self.settings, node, body)
    }

    /// Handles a peer's message about the metadata lease.
    pub(crate) fn on_lease_message(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        message: MetadataLeaseMessage,
        now: Time,
    ) {
        self.metadata.on_message(facts, io, node, message, now);
        // Every running peer sends these messages regularly, so they also serve as signs of life.
        self.sentinel.on_heard(node);
    }

    /// Handles the report of a peer's Sentinel.
    pub(crate) fn on_sentinel_message(&mut self, node: NodeId, message: SentinelMessage) {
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
    pub(crate) fn note_process(&mut self, process: Process) {
        self.stats.process = process;
    }

    /// The connections, for the driver's events that concern no other part.
    #[inline]
    pub(crate) fn connections_mut(&mut self) -> &mut Connections {
        &mut self.connections
    }

    /// The kills of scripts that this node has sent or received.
    #[inline]
    pub(crate) fn kills_mut(&mut self) -> &mut Kills {
        &mut self.kills
    }

    /// The connected clients.
    #[inline]
    pub(crate) fn connections(&self) -> &Connections {
        &self.connections
    }

    /// The number of clients that are blocked on a key or, as Redis counts them, by `CLIENT PAUSE`.
    pub(crate) fn blocked_count(&self) -> u64 {
        (self.blocked.count() + self.connections.paused().len()) as u64
    }

    /// The ACL users.
    pub(crate) fn users(&self) -> &Arc<Users> {
        self.acl.users()
    }

    /// This node's knowledge of the cluster's users, functions and scripts.
    pub(crate) fn metadata(&self) -> &MetadataState {
        &self.metadata
    }

    /// The subscriptions.
    pub(crate) fn pubsub(&self) -> &PubSub {
        &self.pubsub
    }

    /// The statistics.
    pub(crate) fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Checks the invariants of the connections and counters. Panics with the violated invariant.
    pub(crate) fn check_invariants(&self) {
        self.connections.check();
        assert_eq!(
            self.blocked.count(),
            self.blocked.clients().count(),
            "blocked clients are counted"
        );
    }
}
