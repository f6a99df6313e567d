//! The shards with a replica on this node: Raft cores, tables, leader state, and snapshots.
//!
//! [`Shards`] consists of parts with private state. A part never names `Shards`: its methods take
//! the replicas, or another part, as arguments. A part also never steps a Raft core, because the
//! core's effects may reach any other part. The part returns the input instead. Only [`root`] joins
//! the parts, steps the cores, and has the methods that the rest of the node calls.
//!
//! | part | owns |
//! |---|---|
//! | `replicas`, `replica`, `leader` | the local replicas; one shard's Raft core and table; a leader's queues, clock and blocked clients |
//! | `dormant`, `garbage`, `apply_budget`, `replies`, `held_replies` | the data of shards without a running replica; tables that are being freed; a turn's limit on applied entries; the replies of a turn; those that wait for subscribers |
//! | `snapshots` | the log's size, the queue of due shards, and the snapshots that are created, sent, received or loaded |
//! | `growth`, `disk_full`, `cache`, `buffers`, `archive_pace` | the measured disk and memory, and the shards that can't grow; a log that rejects writes; the plan for eviction; the shards' share of the memory budget; the writes that wait for an archiver |
//! | `indexing`, `readiness`, `searches` | the catalog and upkeep of search indexes; their recovery; the scans of vectors |
//! | `leader_table`, `election_log`, `progress`, `wake_warnings` | each shard's known leader; the log lines of elections; the replicas' lag; the warnings to lease holders |
//!
//! A replica's table is a `Machine`. Its *core* is its Raft state machine, which does no IO.

// A layer is no library: its documentation is read with its private items.
#![allow(rustdoc::private_intra_doc_links)]

pub mod apply_budget;
pub mod archive_pace;
pub mod buffers;
pub mod cache;
pub mod cut;
pub mod disk_full;
pub mod dormant;
pub mod election_log;
pub mod forwarded;
pub mod garbage;
mod grants;
pub mod growth;
pub mod held_replies;
pub mod indexing;
pub mod leader;
pub mod leader_table;
mod lease_backoff;
pub mod leased_reads;
mod left_nodes;
pub mod max_memory;
pub mod primaries;
pub mod progress;
pub mod quotas;
pub mod read_guard;
pub mod read_index;
pub mod readiness;
pub mod replica;
pub mod replicas;
pub mod replies;
pub mod root;
pub mod searches;
mod slow_leader;
pub mod snapshots;
pub mod wake_warnings;

use std::sync::Arc;

use flotilla_node_base::Durations;
use flotilla_node_base::boot::Boot;
use flotilla_node_base::crash_notes::CrashNotes;
use flotilla_node_base::event::Now;
use flotilla_node_base::log_writes::LogWrites;
use flotilla_node_base::skips::Skip;
use flotilla_raft::Effect;

use crate::apply_budget::ApplyBudget;
use crate::buffers::SnapshotPace;
use crate::cache::Cache;
use crate::disk_full::FullDisk;
use crate::dormant::Dormant;
use crate::election_log::ElectionLog;
use crate::garbage::Garbage;
use crate::growth::Growth;
use crate::held_replies::HeldReplies;
use crate::indexing::Indexing;
use crate::leader::clock::Clock;
use crate::leader::idle_entry::IdleCheck;
use crate::leader::preferred::Handbacks;
use crate::leader_table::Leaders;
use crate::progress::Progress;
use crate::readiness::Readiness;
use crate::replicas::Replicas;
use crate::replies::Replies;
use crate::searches::Scans;
use crate::snapshots::Snapshots;
use crate::snapshots::load::Loading;
use crate::wake_warnings::PeerWarnings;

/// The replicas of a node, and the node's view of the other replicas of all shards.
#[derive(Debug)]
pub struct Shards {
    /// This node's replicas.
    pub replicas: Replicas,
    /// The replies of local replicas, until they are delivered to clients or peers.
    pub replies: Replies,
    /// The replies that wait until subscribers have their messages.
    pub held_replies: HeldReplies,
    dormant: Dormant,
    /// The values that wait to be freed.
    pub garbage: Garbage,
    /// Limits the entries that one turn applies.
    pub apply_budget: ApplyBudget,
    /// A pool of effect vectors for the Raft cores, enough for nested steps.
    effect_pool: Vec<Vec<Effect>>,
    /// The number of jobs that tables were lent to in this boot.
    jobs: u64,
    /// The number of log entries that were repaired in this boot.
    repaired: u64,
    /// The entries in which processes have died, and the skipped requests (P13).
    crash_notes: Arc<CrashNotes>,
    skips: Vec<Skip>,

    /// The leader of each shard, as far as this node knows.
    pub leaders: Leaders,
    /// Reports elections to the operator.
    pub election_log: ElectionLog,
    /// The shards that this node leads, or has led, instead of their preferred leaders.
    pub handbacks: Handbacks,
    /// The clock that leaders put into entries.
    pub clock: Clock,
    /// Finds the leaders that need an entry although no client writes.
    pub idle_check: IdleCheck,
    /// The times from proposal to application of the local leaders' entries.
    pub commit_times: Durations,
    peer_warnings: PeerWarnings,
    /// The recent progress of each replica.
    pub progress: Progress,

    /// The snapshots that are being made, sent and received.
    pub snapshots: Snapshots,
    snapshot_pace: SnapshotPace,
    archive_pace: archive_pace::ArchivePace,
    /// The snapshots that are being loaded.
    pub loading: Loading,

    /// Decides whether the shards may grow.
    pub growth: Growth,
    /// The state of a node whose disk is full.
    pub full_disk: FullDisk,
    /// The settings of caches, and this node's memory plan.
    pub cache: Cache,
    /// The cluster's search indexes, and their upkeep on this node.
    pub indexing: Indexing,
    /// Tells whether the replicas have their search indexes.
    pub readiness: Readiness,
    /// The scans of vectors that this node's leaders run outside their shards.
    pub scans: Scans,
    /// The pending writes to the log.
    pub log_writes: LogWrites,
    /// Whether a shard has too few voters for `min-replicas-to-write`.
    pub lacks_replicas: bool,
}

impl Shards {
    /// Creates the state before any replica starts. Unless the disk `is_known`, that is, in use by
    /// this node before, the log's recovered data is ignored.
    pub fn new(
        boot: Boot,
        is_known: bool,
        log_writes: LogWrites,
        skips: Vec<Skip>,
        now: Now,
    ) -> Self {
        let idle_check = IdleCheck::new(&boot.options, now.time);
        Self {
            replicas: Replicas::default(),
            crash_notes: Arc::clone(&boot.crash_notes),
            skips,
            log_writes,
            lacks_replicas: false,
            replies: Replies::default(),
            held_replies: HeldReplies::default(),
            dormant: Dormant::new(boot, is_known),
            garbage: Garbage::default(),
            apply_budget: ApplyBudget::default(),
            effect_pool: Vec::new(),
            jobs: 0,
            repaired: 0,
            leaders: Leaders::default(),
            election_log: ElectionLog::default(),
            handbacks: Handbacks::default(),
            clock: Clock::default(),
            idle_check,
            commit_times: Durations::default(),
            peer_warnings: PeerWarnings::default(),
            progress: Progress::default(),
            snapshots: Snapshots::default(),
            snapshot_pace: SnapshotPace::default(),
            archive_pace: archive_pace::ArchivePace::default(),
            loading: Loading::default(),
            growth: Growth::default(),
            full_disk: FullDisk::default(),
            cache: Cache::default(),
            indexing: Indexing::default(),
            readiness: Readiness::default(),
            scans: Scans::default(),
        }
    }
}
