//! The shards with a replica on this node: Raft cores, tables, leader state, and snapshots.

pub(crate) mod buffers;
pub(crate) mod cache;
pub(crate) mod disk_full;
mod election_log;
pub(crate) mod forwarded;
pub(crate) mod growth;
mod indexing;
pub(crate) mod leader;
pub(crate) mod leader_table;
mod lease_backoff;
pub(crate) mod leased_reads;
pub(crate) mod max_memory;
pub(crate) mod offload;
pub(crate) mod peer_messages;
mod primaries;
mod progress;
pub(crate) mod raft_driver;
pub(crate) mod read_guard;
pub(crate) mod read_index;
pub(crate) mod readiness;
pub(crate) mod repair;
pub(crate) mod replica;
pub(crate) mod replicas;
pub(crate) mod replies;
pub(crate) mod retired;
mod round_trips;
pub(crate) mod searches;
mod slow_leader;
pub(crate) mod snapshots;
mod wake_warnings;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::Machine;
use flotilla_raft::{
    Config, Configuration, Effect, HardState, Index, Input, Raft, Recovered, ReplicaId, Time,
};
use flotilla_shard::{FoundingRecord, META, ShardId};

use crate::Boot;
use crate::Durations;
use crate::context::Context;
use crate::event::Now;
use crate::shards::buffers::SnapshotPace;
use crate::shards::cache::Cache;
use crate::shards::election_log::ElectionLog;
use crate::shards::growth::Growth;
use crate::shards::indexing::Indexing;
use crate::shards::leader::clock::Clock;
use crate::shards::leader::idle_entry::next_idle_check;
use crate::shards::leader::preferred::Handbacks;
use crate::shards::leader_table::Leaders;
use crate::shards::progress::Progress;
use crate::shards::raft_driver::APPLIED_PER_TURN;
use crate::shards::readiness::Readiness;
use crate::shards::replica::{Member, Replica, node_in};
use crate::shards::replicas::Replicas;
use crate::shards::replies::Replies;
use crate::shards::searches::Scans;
use crate::shards::snapshots::Snapshots;
use crate::shards::snapshots::catch_up::CatchUp;
use crate::shards::snapshots::load::Loading;

/// The number of keys freed per turn from each table's deferred-free queue.
const FREED_PER_TURN: usize = 256;

/// The replicas of a node, and the node's view of the other replicas of all shards.
#[derive(Debug)]
pub(crate) struct Shards {
    pub(crate) replicas: Replicas,
    /// The shards' recovered state, until the replicas are created.
    recovered: BTreeMap<ShardId, Recovered>,
    /// The recovered shards that may have lost a vote or an ack.
    lost: BTreeSet<ShardId>,
    /// The recovered shards whose snapshot is unreadable.
    stateless: BTreeSet<ShardId>,
    /// The entries of recovered shards that the log has lost since recovery.
    pub(crate) holes: BTreeMap<ShardId, Vec<Index>>,
    /// The shards whose replica was deleted, and whose data the log still has.
    retired: BTreeSet<ShardId>,
    /// The tables of deleted replicas, until they are freed.
    garbage: Vec<Machine>,
    /// Entries repaired since this boot.
    pub(crate) repaired: u64,

    /// The end of the latest [warning](wake_warnings) from a peer, for replicas that start later.
    warned_until: Time,
    pub(crate) leaders: Leaders,
    election_log: ElectionLog,
    /// The wall clocks of other nodes.
    pub(crate) clock: Clock,
    /// The pending leadership transfers to preferred leaders.
    pub(crate) handbacks: Handbacks,
    /// The time of the next check for idle shards.
    pub(crate) idle_check_at: Time,
    /// The times from proposal to application of the local leaders' entries.
    pub(crate) commit_times: Durations,
    /// The number of times that a local replica became leader.
    pub(crate) elections_won: u64,
    /// The time before which no further stall is logged: all shards of a node stall together.
    pub(crate) next_stall_notice_at: Time,
    /// The replies of local replicas, until they are delivered to clients or peers.
    pub(crate) replies: Replies,

    /// Bytes of entries that may still be applied in this turn as soon as they are committed.
    pub(crate) apply_budget: usize,
    /// The shard whose backlog of committed entries is applied next.
    pub(crate) next_backlog: ShardId,
    /// Whether tables have more to free.
    pub(crate) freeing: bool,
    /// A pool of effect vectors for the Raft cores, enough for nested steps.
    pub(crate) effect_pool: Vec<Vec<Effect>>,
    /// The number of jobs that tables were lent to in this boot.
    jobs: u64,
    pub(crate) indexing: Indexing,
    pub(crate) readiness: Readiness,
    pub(crate) scans: Scans,

    pub(crate) snapshots: Snapshots,
    pub(crate) catch_up: CatchUp,
    snapshot_pace: SnapshotPace,
    /// The replicas' recent counters, for the health report.
    pub(crate) progress: Progress,
    pub(crate) loading: Loading,

    /// The disk and memory capacity of this node and its peers.
    pub(crate) growth: Growth,
    /// The keys that may be evicted, and the memory plan.
    pub(crate) cache: Cache,
    /// Whether the log rejects client writes, since the disk is full.
    pub(crate) is_disk_full: bool,
    /// The time of the next leadership transfer attempt while the disk is full.
    pub(crate) transfer_at: Time,
}

impl Shards {
    /// Creates the state before any replica starts. Without `is_known`, recovered data is ignored.
    pub(crate) fn new(boot: Boot, is_known: bool, now: Now) -> Self {
        let (mut recovered, mut lost) = (BTreeMap::new(), BTreeSet::new());
        let idle_check_at = next_idle_check(&boot.options, now);
        if is_known {
            lost = boot.lost.keys().copied().collect();
            recovered = boot.shards;
            recovered.extend(boot.lost);
        }
        Self {
            replicas: Replicas::default(),
            recovered,
            lost,
            stateless: boot.stateless,
            holes: BTreeMap::new(),
            retired: BTreeSet::new(),
            garbage: Vec::new(),
            warned_until: Time(0),
            repaired: 0,
            leaders: Leaders::default(),
            election_log: ElectionLog::default(),
            clock: Clock::default(),
            handbacks: Handbacks::default(),
            idle_check_at,
            commit_times: Durations::default(),
            elections_won: 0,
            next_stall_notice_at: Time(0),
            replies: Replies::default(),
            apply_budget: APPLIED_PER_TURN,
            next_backlog: ShardId(0),
            freeing: false,
            effect_pool: Vec::new(),
            jobs: 0,
            indexing: Indexing::default(),
            readiness: Readiness::default(),
            scans: Scans::default(),
            snapshots: Snapshots::default(),
            catch_up: CatchUp::default(),
            snapshot_pace: SnapshotPace::default(),
            progress: Progress::default(),
            loading: Loading::default(),
            growth: Growth::default(),
            cache: Cache::default(),
            is_disk_full: false,
            transfer_at: Time::NEVER,
        }
    }

    /// Starts a replica with its recovered state. Only an added shard has `first_voters`.
    pub(crate) fn start_replica(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        (id, first_voters): (ReplicaId, &[u64]),
        now: Now,
    ) {
        let Some(record) = cx.record.take() else { return };
        let mut replica = self.replica(cx, &record, shard, (id, first_voters), now);
        // The leader takes this node for warned, and repeats nothing for a while.
        replica.unapplied.warnings = wake_warnings::Warnings::missed_until(self.warned_until);
        cx.record = Some(record);
        self.replicas.insert(shard, replica);
        self.readiness.on_new_replica();
        if self.stateless.remove(&shard) {
            self.lose_state(cx, shard, "its file can't be used", now);
        }
        if let Some(indexes) = self.holes.remove(&shard) {
            self.on_damaged(cx, shard, indexes, now);
        }
        self.load_next(cx);
        for peer in cx.linked_nodes() {
            self.notify_raft_of_peer(cx, shard, (peer, Input::PeerAlive), now);
        }
    }

    fn replica(
        &mut self,
        cx: &mut Context,
        record: &FoundingRecord,
        shard: ShardId,
        (id, first_voters): (ReplicaId, &[u64]),
        now: Now,
    ) -> Replica {
        let added =
            first_voters.iter().copied().map(ReplicaId).filter_map(|replica| {
                Some(Member { replica, node: node_in(replica)?, voter: true })
            });
        let members: Vec<Member> = record
            .replicas_of(shard)
            .iter()
            .map(|member| Member {
                replica: ReplicaId(member.id),
                node: member.node,
                voter: member.voter,
            })
            .chain(added)
            .collect();
        let mut recovered = self.recovered.remove(&shard).unwrap_or_default();
        if self.lost.remove(&shard) {
            cx.log_writes.renewed.push(shard);
            let last = recovered.entries.last().map(|entry| entry.term);
            let term = last.unwrap_or(recovered.snapshot.term);
            recovered.hard_state = HardState { term, voted_for: None };
        }
        if recovered.snapshot.index.0 == 0 {
            recovered.snapshot.configuration = founding_configuration(&members);
        }
        let mut config = Config::new(id, cx.seed ^ u64::from(shard.0) << 32);
        config.election_timeout = cx.options.election_timeout_ms * 1_000;
        config.heartbeat_interval = cx.options.heartbeat_ms * 1_000;
        config.stall_timeout = cx.options.beyond_election_micros(config.stall_timeout);
        config.max_message_bytes = cx.options.max_append_bytes;
        config.max_held_bytes = cx.held_bytes_per_shard();
        config.max_trailing_bytes = config.max_trailing_bytes.min(config.max_held_bytes / 8);
        let first = cx.members.voters_of(shard).first().filter(|_| !first_voters.is_empty());
        let preferred =
            members.iter().find(|it| it.voter && first.is_none_or(|node| *node == it.node));
        config.campaign_at_start = preferred.is_some_and(|member| member.replica == id);
        let ranges = record.map.ranges_of(shard);
        let machine = Machine::new(record.hash_seed, &ranges);
        let snapshot = recovered.snapshot.clone();
        if shard != META {
            config.max_window_bytes = cx.budget.log_tail() as usize;
        }
        let mut raft = Raft::new(config, recovered, now.time);
        raft.load_payloads_on_demand();
        raft.enable_read_leases();
        raft.set_promotable(Some(Vec::new()));
        let mut replica =
            Replica::new(shard, id, members, raft, snapshot, machine, record.hash_seed);
        replica.tune(cx);
        replica
    }

    /// Whether the log has data of a shard whose replica has not started.
    pub(crate) fn has_recovered(&self, shard: ShardId) -> bool {
        self.recovered.contains_key(&shard)
    }

    /// Frees a slice of the memory that tables no longer use (P15).
    pub(crate) fn free_memory(&mut self) {
        self.freeing = !self.garbage.is_empty();
        if self.garbage.last_mut().is_some_and(|table| table.free(FREED_PER_TURN)) {
            self.garbage.pop();
        }
        if !self.replicas.summary().has_garbage {
            return;
        }
        for shard in self.replicas.shards_of(|it| it.has_garbage) {
            let replica = self.replicas.get_mut(shard);
            self.freeing |= replica.is_some_and(|replica| !replica.free(FREED_PER_TURN));
        }
    }
}

fn founding_configuration(members: &[Member]) -> Configuration {
    let ids = |voter: bool| {
        let mut ids: Vec<ReplicaId> = members
            .iter()
            .filter(|member| member.voter == voter)
            .map(|member| member.replica)
            .collect();
        ids.sort_unstable();
        ids
    };
    Configuration { voters: ids(true), learners: ids(false), ..Configuration::default() }
}
