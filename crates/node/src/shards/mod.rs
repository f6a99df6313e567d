//! The shards with a replica on this node: Raft cores, tables, leader state, and snapshots.
//!
//! [`Shards`] consists of parts with private state. A part never names `Shards`: its methods take
//! the replicas, or another part, as arguments. A part also never steps a Raft core, because the
//! core's effects may reach any other part. The part returns the input instead. Only [`root`] joins
//! the parts, steps the cores, and has the methods that the rest of the node calls.
//!
//! The shards use these terms throughout. A *table* is a replica's state machine, a `Machine`. A
//! *core* is its Raft state machine, which does no IO. A *turn* is one iteration of the event loop,
//! and a *job* is heavy work on another thread. An *origin* is one start of the node that a client
//! is connected to. The *driver* is the server or the simulator, which does the node's IO.

mod apply_budget;
mod archive_pace;
pub(crate) mod buffers;
pub(crate) mod cache;
mod disk_full;
mod dormant;
mod election_log;
pub(crate) mod forwarded;
mod garbage;
mod growth;
pub(crate) mod indexing;
pub(crate) mod leader;
mod leader_table;
mod lease_backoff;
mod leased_reads;
mod left_nodes;
pub(crate) mod max_memory;
pub(crate) mod primaries;
mod progress;
pub(crate) mod read_guard;
pub(crate) mod read_index;
pub(crate) mod readiness;
pub(crate) mod replica;
pub(crate) mod replicas;
pub(crate) mod replies;
pub(crate) mod root;
pub(crate) mod searches;
mod slow_leader;
pub(crate) mod snapshots;
mod wake_warnings;

use flotilla_raft::Effect;

use crate::event::Now;
use crate::log_writes::LogWrites;
use crate::shards::apply_budget::ApplyBudget;
use crate::shards::buffers::SnapshotPace;
use crate::shards::cache::Cache;
use crate::shards::disk_full::FullDisk;
use crate::shards::dormant::Dormant;
use crate::shards::election_log::ElectionLog;
use crate::shards::garbage::Garbage;
use crate::shards::growth::Growth;
use crate::shards::indexing::Indexing;
use crate::shards::leader::clock::Clock;
use crate::shards::leader::idle_entry::IdleCheck;
use crate::shards::leader::preferred::Handbacks;
use crate::shards::leader_table::Leaders;
use crate::shards::progress::Progress;
use crate::shards::readiness::Readiness;
use crate::shards::replicas::Replicas;
use crate::shards::replies::Replies;
use crate::shards::searches::Scans;
use crate::shards::snapshots::Snapshots;
use crate::shards::snapshots::load::Loading;
use crate::shards::wake_warnings::PeerWarnings;
use crate::{Boot, Durations};

/// The replicas of a node, and the node's view of the other replicas of all shards.
#[derive(Debug)]
pub(crate) struct Shards {
    pub(crate) replicas: Replicas,
    /// The replies of local replicas, until they are delivered to clients or peers.
    pub(crate) replies: Replies,
    dormant: Dormant,
    pub(crate) garbage: Garbage,
    pub(crate) apply_budget: ApplyBudget,
    /// A pool of effect vectors for the Raft cores, enough for nested steps.
    effect_pool: Vec<Vec<Effect>>,
    /// The number of jobs that tables were lent to in this boot.
    jobs: u64,
    /// The number of log entries that were repaired in this boot.
    repaired: u64,

    pub(crate) leaders: Leaders,
    pub(crate) election_log: ElectionLog,
    pub(crate) handbacks: Handbacks,
    pub(crate) clock: Clock,
    pub(crate) idle_check: IdleCheck,
    /// The times from proposal to application of the local leaders' entries.
    pub(crate) commit_times: Durations,
    peer_warnings: PeerWarnings,
    pub(crate) progress: Progress,

    pub(crate) snapshots: Snapshots,
    snapshot_pace: SnapshotPace,
    archive_pace: archive_pace::ArchivePace,
    pub(crate) loading: Loading,

    pub(crate) growth: Growth,
    pub(crate) full_disk: FullDisk,
    pub(crate) cache: Cache,
    pub(crate) indexing: Indexing,
    pub(crate) readiness: Readiness,
    pub(crate) scans: Scans,
    /// The pending writes to the log.
    pub(crate) log_writes: LogWrites,
    /// Whether a shard has too few voters for `min-replicas-to-write`.
    pub(crate) lacks_replicas: bool,
}

impl Shards {
    /// Creates the state before any replica starts. Unless the disk `is_known`, that is, in use by
    /// this node before, the log's recovered data is ignored.
    pub(crate) fn new(boot: Boot, is_known: bool, log_writes: LogWrites, now: Now) -> Self {
        let idle_check = IdleCheck::new(&boot.options, now.time);
        Self {
            replicas: Replicas::default(),
            log_writes,
            lacks_replicas: false,
            replies: Replies::default(),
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
