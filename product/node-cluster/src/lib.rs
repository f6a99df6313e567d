//! This node as a member of its cluster. [`Cluster`] holds the state, and each submodule adds the
//! methods of one protocol. The event loop calls them for packets (`node/link_events.rs`) and
//! timers (`node/timers.rs`).
//!
//! A node is identified by its disk, not by its address, since Raft needs a voter to remember its
//! votes and entries. The founding record names the first nodes and disks, and the cluster map all
//! later ones.
//!
//! | a node | modules |
//! |---|---|
//! | finds its peers, and checks who they are | `addresses`, `hello`, `start_options` |
//! | takes a changed secret, certificate or password | `credentials` |
//! | founds a cluster, or joins one | `founding`, `founding_gossip`, `joining`, `objections` |
//! | checks that its disk has forgotten nothing | `rollback_detection`, `founding/disks.rs` |
//! | follows the cluster map | `feature_level`, `migration`, `added_shards`, `move_log` |
//! | gets and loses replicas | `replace_replica`, `move_replica` |
//! | plans, as the meta shard's leader | `planning`, `requests`, `settings` |
//! | takes and spreads the skips of fatal requests | `skips` |
//! | stops | `stopping` |
//!
//! Invariant: no replica starts before the node knows its cluster and has checked its disk, or
//! while the disk is being renewed (`founding/disks.rs`).

// A layer is no library: its documentation is read with its private items.
#![allow(rustdoc::private_intra_doc_links)]

mod added_shards;
pub(crate) mod addresses;
pub mod credentials;
pub mod feature_level;
pub mod founding;
pub mod founding_gossip;
pub(crate) mod hello;
pub(crate) mod joining;
mod migration;
mod move_log;
mod move_replica;
pub(crate) mod objections;
pub mod planning;
pub mod quorum_checks;
pub mod replace_replica;
pub mod requests;
pub mod rollback_detection;
pub mod salvage;
pub mod settings;
pub mod skips;
mod start_options;
pub(crate) mod stopping;

use flotilla_node_base::boot::Boot;
use flotilla_node_base::event::{ConnId, Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::id_map::IdMap;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{Membership, NodeId, ShardId, StorageId};

use crate::addresses::Introductions;
use crate::feature_level::LevelUpgrade;
use crate::founding::Founding;
use crate::founding_gossip::UnknownDisk;
use crate::objections::Objections;
use crate::planning::Planning;
use crate::quorum_checks::QuorumChecks;
use crate::replace_replica::Assignments;
use crate::rollback_detection::OlderDisk;
use crate::stopping::Stopping;

/// The interval between notices of the nodes that the founding waits for, microseconds.
const WAITING_NOTICE_MICROS: u64 = 2_000_000;

/// A node at its former address introduces itself this long after its start, microseconds: usually
/// all links are up by then.
const FIRST_INTRODUCTION_MICROS: u64 = 400_000;

/// This node's state in the protocols of membership.
#[derive(Debug)]
pub struct Cluster {
    /// The node's persistent state: its identity, its cluster and its replicas.
    pub founding: Founding,
    pub(crate) objections: Objections,
    /// The time of the last notice of the nodes that the founding waits for.
    waiting_reported_at: Time,
    /// The links to blank nodes whose disks the founding record does not name.
    pub unknown_disks: IdMap<ConnId, UnknownDisk>,
    /// The nodes of which a replaced disk has called lately.
    pub older_disks: SmallMap<NodeId, OlderDisk>,

    /// The id that this disk gets if it must be renewed.
    pub(crate) fresh_id: StorageId,
    /// No votes or acks before this time, unless all peers have confirmed this disk's position.
    pub(crate) votes_allowed_at: Option<Time>,
    /// The reason for that wait, if a peer has reported one.
    pub wait_reason: Option<String>,
    /// The time at which this node's replicas started; `None` while the node checks its disk.
    pub started_at: Option<Time>,
    /// The time at which the observed disk positions of peers were last persisted.
    pub(crate) persisted_at: Time,

    pub(crate) assignments: Assignments,
    /// The progress towards the next feature level.
    pub upgrade: LevelUpgrade,
    introductions: Introductions,
    /// The time from which a blank seed may found a cluster; never for other nodes.
    found_at: Time,
    /// The time of a blank node's next join request.
    join_at: Time,
    /// The planner of replicas.
    pub planning: Planning,
    stopping: Option<Stopping>,
    /// The link on which each peer was told the options of this node.
    told_options: SmallMap<NodeId, ConnId>,
    /// The last options of each peer, and the link on which they came.
    heard_options: SmallMap<NodeId, (ConnId, start_options::StartOptions)>,
    credentials: credentials::Credentials,
    /// The plain links that this node has closed in order to get one with TLS.
    tls_attempts: SmallMap<NodeId, start_options::TlsAttempts>,
    /// The latest proofs that each shard has a quorum.
    pub quorum_checks: QuorumChecks,
    /// The changes on which the whole node must act.
    pub changes: Changes,
}

impl Cluster {
    /// Creates the state of a node that starts, perhaps at a new address.
    pub fn new(founding: Founding, boot: &Boot, has_moved: bool, now: Time) -> Self {
        let serve = boot.options.serve.as_ref();
        let is_blank = founding.record().is_none();
        // Peers can't dial a node whose address they don't know, so such a node calls at once. So
        // does a node that must learn the epoch of its new seeds.
        let waits = if has_moved || is_blank || founding.has_new_seeds() {
            0
        } else {
            FIRST_INTRODUCTION_MICROS
        };
        let seed = serve.filter(|serve| serve.may_found && is_blank);
        Self {
            founding,
            objections: Objections::default(),
            quorum_checks: QuorumChecks::default(),
            changes: Changes::default(),
            waiting_reported_at: Time(0),
            unknown_disks: IdMap::default(),
            older_disks: SmallMap::default(),
            fresh_id: StorageId(boot.storage_id),
            votes_allowed_at: None,
            wait_reason: None,
            started_at: None,
            persisted_at: now,
            assignments: Assignments::default(),
            upgrade: LevelUpgrade::default(),
            introductions: Introductions::new(now + waits),
            found_at: seed.map_or(Time::NEVER, |seed| now + seed.founding_delay_ms * 1_000),
            join_at: now,
            planning: Planning::default(),
            stopping: None,
            told_options: SmallMap::default(),
            heard_options: SmallMap::default(),
            credentials: credentials::Credentials::default(),
            tls_attempts: SmallMap::default(),
        }
    }

    /// Starts the live replicas on this disk.
    pub(crate) fn start_replicas(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        now: Now,
    ) {
        assert!(facts.record.is_some(), "only a founded node starts replicas");
        assert!(!self.founding.awaits_restart(), "a disk that is being renewed makes no promise");
        self.votes_allowed_at = None;
        for (shard, id) in self.founding.live_replicas() {
            shards.start_replica(facts, io, shard, (id, self.founding.first_voters(shard)), now);
        }
        self.request_replicas(facts, io, shards, now);
    }

    /// Periodically reports to the operator which nodes the founding waits for.
    pub fn report_waiting(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        // The first notice does not wait for the interval.
        let is_due =
            now.time >= self.next_waiting_notice_at(facts) || self.waiting_reported_at == Time(0);
        // A node has a slot map from the founding on.
        if facts.map.is_some() || !facts.run_state.booted || !is_due {
            return;
        }
        self.waiting_reported_at = now.time;
        let addresses = self.missing_addresses(facts, io);
        if let Some(obstacle) = self.founding.obstacle() {
            io.notice(Notice::Warning(obstacle));
        } else if !addresses.is_empty() {
            io.notice(Notice::WaitingFor { addresses });
        }
    }

    /// Returns the addresses at which a blank node waits for an answer.
    pub(crate) fn missing_addresses(&self, facts: &Facts, io: &Io) -> Vec<String> {
        match facts.options.serve.as_ref().filter(|serve| !serve.may_found) {
            // A node of `serve` that may not found needs only one seed, and one has answered.
            Some(_) if self.founding.wants_to_join() => Vec::new(),
            Some(serve) => serve.seeds.clone(),
            None => {
                let nodes = self.founding.waiting_for().into_iter();
                nodes.map(|node| io.address_of(facts, node).to_owned()).collect()
            }
        }
    }

    /// Returns the time of the next such report.
    pub fn next_waiting_notice_at(&self, facts: &Facts) -> Time {
        if facts.map.is_none() && facts.run_state.booted {
            self.waiting_reported_at + WAITING_NOTICE_MICROS
        } else {
            Time::NEVER
        }
    }
}

/// Changes of the cluster that concern other parts of the node too.
#[derive(Debug, Default)]
pub struct Changes {
    /// The previous membership, if the membership has changed.
    pub members_before: Option<Membership>,
    /// A shard that rejects this boot's requests, with the later incarnation of this node that the
    /// shard knows. This disk is then an older image (P4).
    pub fenced: Option<(ShardId, u64)>,
    /// The links to close, with the reasons.
    pub refused_links: Vec<(ConnId, &'static str)>,
}

impl Changes {
    /// Whether a boot was fenced, the membership has changed, or a link was refused.
    pub fn has_any(&self) -> bool {
        self.fenced.is_some() || self.members_before.is_some() || !self.refused_links.is_empty()
    }
}
