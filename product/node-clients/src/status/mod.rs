//! A node's status of itself and the cluster: for `INFO`, `CLUSTER` and `flotilla status`.
//!
//! This file has the types, and `report.rs` fills them. A status is one node's view at one moment,
//! and may be out of date.
//!
//! The field names are released JSON, and tools read the status of nodes of other releases. So no
//! field is renamed or removed, and a new field needs a default.

mod health;
pub mod readers;
pub mod report;
pub mod top;
pub(crate) mod turn_times;

use std::collections::BTreeMap;

use flotilla_shard::{META, MemberState, Reason, Settings};
use serde::{Deserialize, Serialize};

/// One node's view, serialised as the reply of `FLOTILLA STATUS`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The cluster's id in hex; empty before the founding.
    pub cluster: String,
    /// The version of the slot map.
    pub epoch: u64,
    /// The cluster's feature level, as the node knows it.
    #[serde(default)]
    pub level: u8,
    /// The highest feature level that the node's binary supports.
    #[serde(default)]
    pub known_level: u8,
    /// The number of the reporting node, from 1.
    pub me: u32,
    /// The number of boots of this node.
    pub incarnation: u64,
    /// Whether one of these boots was the node's own restart after it had joined the cluster.
    #[serde(default)]
    pub has_restarted_to_join: bool,
    /// Whether the node waits for nothing: `waiting_for` is empty.
    pub ready: bool,
    /// The reasons why the node is not ready, as text.
    pub waiting_for: Vec<String>,
    /// The subset of these reasons that concern this node itself, which should then get no clients.
    #[serde(default)]
    pub unready: Vec<String>,
    /// This node's assessment of the cluster.
    #[serde(default)]
    pub health: flotilla_node_base::health::Health,
    /// The version of the cluster map.
    #[serde(default)]
    pub map_version: u64,
    /// The operator's settings.
    #[serde(default)]
    pub settings: Settings,
    /// The changes of voters that are under way.
    #[serde(default)]
    pub moves: Vec<MoveStatus>,
    /// On the meta shard's leader: why the planner does less than an operator may expect.
    #[serde(default)]
    pub planner_notes: Vec<String>,
    /// The number of snapshots that this node has received since this boot.
    #[serde(default)]
    pub snapshots_received: u64,
    /// Whether every key can be read and written through this node, as far as the node knows.
    #[serde(default)]
    pub serves: bool,
    /// The loaded share of the data on disk; `None` once all data is loaded.
    #[serde(default)]
    pub loaded_percent: Option<u8>,
    /// Whether the disk is full: writes that need space are refused.
    #[serde(default)]
    pub disk_full: bool,
    /// The free disk space, bytes; 0 if unknown.
    #[serde(default)]
    pub disk_free_bytes: u64,
    /// The size of the disk, bytes; 0 if unknown.
    #[serde(default)]
    pub disk_total_bytes: u64,
    /// Whether the memory limit is reached: writes that need memory are refused.
    #[serde(default)]
    pub memory_full: bool,
    /// The memory used by the process with all its nodes, bytes; 0 if unknown.
    #[serde(default)]
    pub used_memory: u64,
    /// The peak of the used memory, sampled several times a second, bytes.
    #[serde(default)]
    pub used_memory_peak: u64,
    /// The part of the used memory that counts against the limit: tables and their overhead, bytes.
    #[serde(default)]
    pub data_memory: u64,
    /// The budget of the buffers, bytes.
    #[serde(default)]
    pub budget_bytes: u64,
    /// The bytes of each kind of buffer.
    #[serde(default)]
    pub buffers: BTreeMap<String, u64>,
    /// The memory limit of the process, bytes; 0 if there is no limit.
    #[serde(default)]
    pub max_memory: u64,
    /// The keys that may be evicted.
    #[serde(default)]
    pub cache: CacheStatus,
    /// The client-side caches of this node's clients.
    #[serde(default)]
    pub tracking: TrackingStatus,
    /// The counts of this node's Sentinel.
    #[serde(default)]
    pub sentinel: SentinelStatus,
    /// The named readers of changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<readers::ReaderStatus>,
    /// The resources of this node that are low or exhausted, as text.
    #[serde(default)]
    pub shortages: Vec<String>,
    /// Milliseconds since this boot.
    pub uptime_ms: u64,
    /// The total shift of the wall clock since this boot, milliseconds; negative if set back.
    #[serde(default)]
    pub wall_clock_shift_ms: i64,
    /// The largest lead of a local replica's shard clock over the wall clocks, after these were set
    /// back, milliseconds.
    #[serde(default)]
    pub shard_clock_ahead_ms: u64,
    /// The process id; 0 if unknown.
    #[serde(default)]
    pub process: u32,
    /// The number of the node's disk: 0 is the disk from the founding, and each replacement of a
    /// disk that may have lost state has a higher number.
    pub disk: u64,
    /// Damaged entries whose payload came back from a peer, or from memory, since this boot.
    pub repaired: u64,
    /// Connected clients.
    pub clients: u64,
    /// Clients' connections accepted since this boot.
    #[serde(default)]
    pub connections: u64,
    /// Commands processed since this boot.
    pub commands: u64,
    /// Reads that this node has answered by a read lease.
    #[serde(default)]
    pub leased_reads: u64,
    /// Error replies to clients since this boot.
    #[serde(default)]
    pub errors: u64,
    /// The longest turn of the node's loop since this boot, microseconds: all clients waited for
    /// it.
    #[serde(default)]
    pub longest_turn_micros: u64,
    /// The longest turn of this minute and the one before, microseconds.
    #[serde(default)]
    pub longest_turn_lately_micros: u64,
    /// Every node of the cluster, ascending.
    pub nodes: Vec<NodeStatus>,
    /// Every shard, meta (0) first.
    pub shards: Vec<ShardStatus>,
    /// The replicas on this node.
    pub replicas: Vec<ReplicaStatus>,
}

impl Status {
    /// Returns the replicas on this node that hold keys.
    pub fn data_replicas(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.replicas.iter().filter(|replica| replica.shard != META.0)
    }

    /// Returns, for each non-empty database in these replicas, the numbers of keys and expiring
    /// keys.
    pub fn databases(
        &self,
        is_counted: impl Fn(&ReplicaStatus) -> bool,
    ) -> BTreeMap<u8, (u64, u64)> {
        let counted = self.data_replicas().filter(|replica| is_counted(replica));
        Self::sum_databases(counted.map(|it| (it.keys, it.expiring_keys, &it.databases)))
    }

    /// The same for these shards. Shards without a replica here count by their last report.
    pub(crate) fn databases_of_shards(
        &self,
        is_counted: impl Fn(u32) -> bool,
    ) -> BTreeMap<u8, (u64, u64)> {
        let is_remote = |shard: u32| self.replicas.iter().all(|own| own.shard != shard);
        let own = self.data_replicas().filter(|it| is_counted(it.shard));
        let own = own.map(|it| (it.keys, it.expiring_keys, &it.databases));
        let others = self.health.shards.iter().filter(|it| is_counted(it.id) && is_remote(it.id));
        Self::sum_databases(own.chain(others.map(|it| (it.keys, it.details.0, &it.details.1))))
    }

    /// Sums the keys and expiring keys of each database. Each shard gives its two totals and the
    /// counts of its databases above 0; the rest is in database 0. The totals must include those
    /// counts.
    fn sum_databases<'a>(
        shards: impl Iterator<Item = (u64, u64, &'a Vec<(u8, u64, u64)>)>,
    ) -> BTreeMap<u8, (u64, u64)> {
        let mut databases = BTreeMap::<u8, (u64, u64)>::new();
        for (mut keys, mut expires, others) in shards {
            for &(database, of_keys, of_expires) in others {
                let sum = databases.entry(database).or_default();
                *sum = (sum.0 + of_keys, sum.1 + of_expires);
                keys -= of_keys;
                expires -= of_expires;
            }
            let sum = databases.entry(0).or_default();
            *sum = (sum.0 + keys, sum.1 + expires);
        }
        databases.retain(|_, (keys, _)| *keys > 0);
        databases
    }
}

/// The settings of eviction, as a node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheStatus {
    /// The value of `maxmemory-policy`; `None` for `noeviction`.
    pub policy: Option<String>,
    /// The databases that are caches.
    pub databases: Vec<CacheDatabase>,
    /// The databases that have a quota.
    #[serde(default)]
    pub quotas: Vec<DatabaseQuota>,
    /// The memory of the keys in the reporting node's replicas that may be evicted, bytes.
    pub evictable_bytes: u64,
    /// The memory of that node's buffers, which eviction does not count, bytes.
    pub uncounted_bytes: u64,
    /// The number of that node's replicas that are still freeing removed values.
    pub freeing: u64,
}

impl CacheStatus {
    /// The value of `maxmemory-policy`.
    pub fn policy(&self) -> &str {
        self.policy.as_deref().unwrap_or("noeviction")
    }
}

/// A database that is a cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheDatabase {
    /// The database's number.
    pub database: u8,
    /// The budget over all shards, bytes.
    pub budget: u64,
    /// The memory of its keys in the reporting node's replicas, bytes.
    pub bytes: u64,
}

/// A database with a quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseQuota {
    /// The database's number.
    pub database: u8,
    /// The quota over all shards, bytes.
    pub quota: u64,
    /// The memory of one copy of its keys and search indexes in all shards, bytes.
    pub bytes: u64,
}

/// The counts of client-side caching on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackingStatus {
    /// The clients that have turned tracking on.
    pub clients: u64,
    /// The keys that these clients have read.
    pub keys: u64,
    /// The pairs of such a key and a client.
    pub items: u64,
    /// The prefixes of the clients in broadcast mode.
    pub prefixes: u64,
    /// The invalidation messages since this boot.
    pub invalidations: u64,
    /// Number of null invalidations of all clients since boot, for a new leader or a lost link.
    pub losses: u64,
}

/// The counts of a node's Sentinel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentinelStatus {
    /// The clients of the Sentinel port.
    pub clients: u64,
    /// The number of times since this boot that such a client has got a new master.
    pub switches: u64,
}

/// The system's statistics of the process that a node runs in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// The process id; 0 if unknown.
    pub id: u32,
    /// The user CPU time, microseconds.
    pub user_micros: u64,
    /// The system CPU time, microseconds.
    pub system_micros: u64,
    /// The resident memory, bytes; 0 if unknown.
    pub resident_bytes: u64,
    /// The memory of the machine, bytes; 0 if unknown.
    pub system_memory_bytes: u64,
    /// The most clients that the driver accepts; 0 if unknown.
    pub clients_max: u64,
    /// The clients that the driver has refused at that limit.
    pub rejected_connections: u64,
    /// The work of this node's IO threads.
    pub io: IoActivity,
}

/// The work of a driver's IO threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoActivity {
    /// Whether the node is busy enough to use the threads.
    pub is_active: bool,
    /// The number of reads from clients.
    pub reads: u64,
    /// The number of writes to clients.
    pub writes: u64,
}

/// A node as seen by another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's number, from 1.
    pub id: u32,
    /// 40 hex digits, the name in CLUSTER replies.
    pub name: String,
    /// IP address or host name.
    pub ip: String,
    /// The plain port.
    pub port: u16,
    /// The cluster port, 0 if off.
    pub cluster_port: u16,
    /// The HTTP port, 0 if off.
    pub http_port: u16,
    /// Whether the node answers on a link (true for the reporting node).
    pub linked: bool,
    /// Whether the reporting node's link to the node uses TLS; `None` without a link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<bool>,
    /// Whether the node is active, is leaving or has left.
    #[serde(default)]
    pub state: MemberState,
    /// The node's zone; empty if it has none.
    #[serde(default)]
    pub zone: String,
}

/// A change of a shard's voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The shard.
    pub shard: u32,
    /// The nodes that lose their voter.
    pub from: Vec<u32>,
    /// The nodes that get a voter.
    pub to: Vec<u32>,
    /// The reason for the move.
    pub reason: Reason,
    /// On the shard's leader: the sent share of the snapshot, during the transfer.
    pub copied_percent: Option<u8>,
}

/// A shard as known to the reporting node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The shard's number; 0 is meta.
    pub id: u32,
    /// The shard's slots, ascending, both ends inclusive.
    pub ranges: Vec<(u16, u16)>,
    /// The nodes with a voting replica.
    pub voters: Vec<u32>,
    /// The nodes with a learner.
    pub learners: Vec<u32>,
    /// The leader's node, if known.
    pub leader: Option<u32>,
    /// The term of the last known leader.
    pub term: u64,
}

/// A replica on the reporting node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The replica's shard.
    pub shard: u32,
    /// The replica's id; a replacement has a higher id than its predecessor.
    pub id: u64,
    /// The number of log entries whose payload is damaged on disk and not repaired yet.
    pub damaged: u64,
    /// `leader`, `follower`, `candidate`, `pre-candidate`, `learner` or `halted`.
    pub role: String,
    /// The current term.
    pub term: u64,
    /// The commit index.
    pub commit: u64,
    /// The applied index.
    pub applied: u64,
    /// The last index.
    pub last: u64,
    /// The last durable index.
    pub durable: u64,
    /// The last applied index at which a transaction over several shards may have been open.
    #[serde(default)]
    pub last_transaction: u64,
    /// The index of the snapshot.
    pub snapshot: u64,
    /// The number of keys in the table.
    pub keys: u64,
    /// The number of keys with an expiry.
    #[serde(default)]
    pub expiring_keys: u64,
    /// The databases above 0 that have keys: number, keys, and keys with an expiry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<(u8, u64, u64)>,
    /// The size of the keys and values in the table, bytes.
    pub bytes: u64,
    /// The number of key lookups by reads since this boot.
    #[serde(default)]
    pub lookups: u64,
    /// The number of lookups that found their key.
    #[serde(default)]
    pub found: u64,
    /// The number of expired keys that the replica has removed as leader since this boot.
    #[serde(default)]
    pub expired: u64,
    /// The same for the fields of hashes, since the replica has loaded its table.
    #[serde(default)]
    pub expired_fields: u64,
    /// The number of keys that the replica has evicted as leader since this boot.
    #[serde(default)]
    pub evicted: u64,
    /// The search indexes that the replica is building.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub index_builds: Vec<IndexBuildStatus>,
    /// On a leader: each follower's node, with the number of entries by which the follower lags.
    pub lag: Vec<(u32, u64)>,
    /// On a leader: the number of voters that the shard can lose and stay available.
    #[serde(default)]
    pub survivable_losses: Option<u32>,
    /// The entry that has halted the replica, if one has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halt: Option<HaltStatus>,
}

/// The entry in which a node has failed twice (P13).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaltStatus {
    /// The entry's index.
    pub entry: u64,
    /// The failure and its request, as a sentence without keys.
    pub reason: String,
    /// The id of that request, if it may be skipped.
    pub request: Option<String>,
    /// The highest entry that the node is known to have applied, also before its start.
    pub applied_before: u64,
}

/// A replica's build of a search index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexBuildStatus {
    /// The index's name.
    pub name: String,
    /// The share of the keys that the index has read.
    pub percent: u8,
    /// Whether the build waits for memory.
    pub is_paused: bool,
}

#[cfg(test)]
mod tests {
    use flotilla_node_base::health::ShardHealth;

    use super::*;

    #[test]
    fn shard_without_a_local_replica_counts_by_its_report() {
        let report = |id, keys| ShardHealth { id, keys, ..ShardHealth::default() };
        let mut status = Status::default();
        status.health.shards.extend([report(1, 5), report(2, 7)]);
        assert_eq!(status.databases_of_shards(|id| id == 2), BTreeMap::from([(0, (7, 0))]));
    }
}
