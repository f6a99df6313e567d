//! A node's pending IO: its links to other nodes, their health, and the outputs for its driver.
//!
//! The node does no IO itself. A part that sends a packet or logs a line queues that here, and the
//! driver executes it after the turn. A part also leaves notifications for higher parts here.

// A layer is no library: its documentation is read with its private items.
#![allow(rustdoc::private_intra_doc_links)]

pub mod grace_period;
mod health;
pub mod led_slots;
pub mod transit;
pub mod transport;

use flotilla_access::Secrets;
use flotilla_kv::Recorded;
use flotilla_kv::entry::Origin;
use flotilla_node_base::boot::Boot;
use flotilla_node_base::buffer_pool::BufferPool;
use flotilla_node_base::event::{ConnId, Notice, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::health::monitor::Monitor;
use flotilla_node_base::log_line::{LogLevel, LogLine};
use flotilla_raft::SplitMix64;
use flotilla_shard::{NodeId, ShardId};

use self::grace_period::GracePeriod;
use self::led_slots::LedSlots;
use crate::transport::codec::{Announcement, BlockedId, Kill, MemoryReport};
use crate::transport::links::Links;
use crate::transport::peers::Peers;

/// The links and the outputs that all parts of a node share.
#[derive(Debug)]
pub struct Io {
    /// The connections to other nodes, and those that have not said what they are.
    pub links: Links,
    /// The other members, each with its main link and its unsent packets.
    pub peers: Peers,
    /// This node's measurements, and its findings about all nodes.
    pub health: Monitor,
    /// The leader announcement that this node sends to its peers.
    pub announcement: Announcement,
    /// This node's report of its spare memory; `None` before the first measurement.
    pub memory_report: Option<MemoryReport>,
    /// The id of the next connection that this node dials.
    pub(crate) next_dial: u64,
    /// The source of nonces.
    pub secrets: Secrets,
    /// The time for which a long turn puts off timeouts.
    pub grace_period: GracePeriod,
    /// The slots that the scans of cluster clients cover.
    pub led_slots: LedSlots,
    /// Reusable buffers for commands and outgoing bytes.
    pub pool: BufferPool,
    /// The state of the jitter's generator.
    random: SplitMix64,
    /// The outputs of this turn so far, in the order in which the driver executes them.
    pub outputs: Vec<Output>,
    /// The results that wait for a higher layer.
    pub notifications: Notifications,
    /// The lowest level that is logged, with the change of `CONFIG SET`.
    pub log_level: LogLevel,
    /// Set by a fatal notice: the node no longer participates.
    pub is_stopped: bool,
}

/// Notifications that one part of the node leaves for a higher part.
#[derive(Debug, Default)]
pub struct Notifications {
    /// Whether the cluster map or its feature level may need an update.
    pub map_may_change: bool,
    /// Wakeups for blocked clients whose keys now have data.
    pub woken: Vec<(ShardId, BlockedId)>,
    /// The publications that some subscriber may get, and that the replicas must record.
    pub recorded: Recorded,
    /// The kills that have arrived in this turn, with their senders.
    pub kills: Vec<(Origin, Kill)>,
    /// Whether a client of this node has turned `CLIENT TRACKING` on.
    pub has_tracking_clients: bool,
}

impl Io {
    /// Creates the state of a starting node, which has no links yet.
    pub fn new(boot: &Boot, facts: &Facts) -> Self {
        Self {
            links: Links::default(),
            peers: Peers::of(&facts.layout, facts.me),
            health: Monitor::new(boot.seed, facts.started.time),
            announcement: Announcement { generation: 1, ..Announcement::default() },
            memory_report: None,
            next_dial: ConnId::FIRST_DIALED.0,
            secrets: boot.secrets.fork("links"),
            grace_period: GracePeriod::default(),
            pool: BufferPool::default(),
            random: SplitMix64::new(boot.seed),
            outputs: Vec::new(),
            notifications: Notifications::default(),
            led_slots: LedSlots::default(),
            log_level: boot.options.log_level,
            is_stopped: false,
        }
    }

    /// Asks the driver to report a notice to the operator; a fatal notice stops the node.
    pub fn notice(&mut self, notice: Notice) {
        self.is_stopped |= matches!(notice, Notice::Fatal(_) | Notice::Restart(_));
        self.outputs.push(Output::Notice(notice));
    }

    /// Asks the driver to log a line.
    pub fn log(&mut self, line: LogLine) {
        self.notice(Notice::Log(Box::new(line)));
    }

    /// Whether debug lines are wanted. Frequent events ask before they build a line.
    pub fn logs_details(&self) -> bool {
        self.log_level == LogLevel::Debug
    }

    /// This node and its peers, ascending.
    pub fn node_ids(&self, facts: &Facts) -> impl Iterator<Item = NodeId> + use<> {
        let mut nodes: Vec<NodeId> = self.peers.map.keys().copied().chain([facts.me]).collect();
        nodes.sort_unstable();
        nodes.into_iter()
    }

    /// The present address of a node; empty if the node is not known.
    pub fn address_of<'a>(&'a self, facts: &'a Facts, node: NodeId) -> &'a str {
        match self.peers.map.get(&node) {
            None if node == facts.me => &facts.address,
            peer => peer.map_or("", |peer| &peer.address),
        }
    }

    /// Returns a uniform random number below `bound`: splitmix64 over this boot's seed.
    pub fn jitter(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }
}
