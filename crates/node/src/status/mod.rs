//! What a node says about itself and the cluster: for INFO, CLUSTER, `flotilla status`.

pub(crate) mod figures;
pub(crate) mod inspect;
pub(crate) mod report;
pub(crate) mod turn_times;

use std::collections::BTreeMap;

use flotilla_shard::{META, MemberState, Reason, Settings};
use serde::{Deserialize, Serialize};

/// One node's view, serialised as the reply of `FLOTILLA STATUS`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The cluster's id in hex; empty before the founding.
    pub cluster: String,
    /// The epoch of the map.
    pub epoch: u64,
    /// The cluster's feature level, as the node knows it.
    #[serde(default)]
    pub level: u8,
    /// The highest feature level that the node's program knows.
    #[serde(default)]
    pub known_level: u8,
    /// The node that speaks: its number, from 1.
    pub me: u32,
    /// Boots of this node.
    pub incarnation: u64,
    /// Whether every shard with a replica here has a leader and is readable.
    pub ready: bool,
    /// Why not, in words.
    pub waiting_for: Vec<String>,
    /// The reasons that lie with this node itself, for which it should get no clients.
    #[serde(default)]
    pub unready: Vec<String>,
    /// The version of the cluster map.
    #[serde(default)]
    pub map_version: u64,
    /// The operator's settings.
    #[serde(default)]
    pub settings: Settings,
    /// The changes of voters that are under way.
    #[serde(default)]
    pub moves: Vec<MoveStatus>,
    /// On meta's leader: why the planner does less than an operator may expect.
    #[serde(default)]
    pub planner_notes: Vec<String>,
    /// The snapshots that this node has received since this boot.
    #[serde(default)]
    pub snapshots_received: u64,
    /// Whether every key can be read and written by way of this node, as far as it knows.
    #[serde(default)]
    pub serves: bool,
    /// How much of what was found on disk is loaded; `None` once all of it is.
    #[serde(default)]
    pub loaded_percent: Option<u8>,
    /// Whether the disk has no room for more data: writes that need some are refused.
    #[serde(default)]
    pub disk_full: bool,
    /// What is free of the disk, bytes, and its size; 0 if that is not known.
    #[serde(default)]
    pub disk_free_bytes: u64,
    /// Its size, bytes.
    #[serde(default)]
    pub disk_total_bytes: u64,
    /// Whether all memory is used that may be: writes that need some are refused.
    #[serde(default)]
    pub memory_full: bool,
    /// What the node's process uses of memory, bytes, with all its nodes; 0 if that is not known.
    #[serde(default)]
    pub used_memory: u64,
    /// The most that it was, of what was measured several times a second, bytes.
    #[serde(default)]
    pub used_memory_peak: u64,
    /// The most memory that the process may use, bytes; 0 if there is no limit.
    #[serde(default)]
    pub max_memory: u64,
    /// What there is little or nothing left of here, in words.
    #[serde(default)]
    pub shortages: Vec<String>,
    /// Milliseconds since this boot.
    pub uptime_ms: u64,
    /// By how many milliseconds the wall clock was set ahead since this boot; below 0, back.
    #[serde(default)]
    pub wall_clock_shift_ms: i64,
    /// By how many milliseconds the clock of a shard with a replica here is ahead of the wall
    /// clocks, which were set back; of several shards the most.
    #[serde(default)]
    pub shard_clock_ahead_ms: u64,
    /// The id of its process, 0 if it is not known.
    #[serde(default)]
    pub process: u32,
    /// Which of the node's disks this is: 0 is the one it was founded with, and each that took the
    /// place of one that may have forgotten something has a higher number.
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
    /// Errors that clients were answered with since this boot.
    #[serde(default)]
    pub errors: u64,
    /// The longest turn of the node's loop since this boot, microseconds: all others waited for it.
    #[serde(default)]
    pub longest_turn_micros: u64,
    /// The longest of this minute and the one before, microseconds.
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
    /// The replicas on this node that hold keys.
    pub fn data_replicas(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.replicas.iter().filter(|replica| replica.shard != META.0)
    }

    /// Each database that has keys in these replicas: how many, and how many of them expire.
    pub fn databases(
        &self,
        is_counted: impl Fn(&ReplicaStatus) -> bool,
    ) -> BTreeMap<u8, (u64, u64)> {
        let mut databases = BTreeMap::<u8, (u64, u64)>::new();
        for replica in self.data_replicas().filter(|replica| is_counted(replica)) {
            let (mut keys, mut expires) = (replica.keys, replica.expiring_keys);
            for &(database, of_keys, of_expires) in &replica.databases {
                let sum = databases.entry(database).or_default();
                *sum = (sum.0 + of_keys, sum.1 + of_expires);
                (keys, expires) = (keys - of_keys, expires - of_expires);
            }
            let sum = databases.entry(0).or_default();
            *sum = (sum.0 + keys, sum.1 + expires);
        }
        databases.retain(|_, (keys, _)| *keys > 0);
        databases
    }
}

/// What the system says of the process that a node runs in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// Its id, 0 if it is not known.
    pub id: u32,
    /// The time it has computed, microseconds.
    pub user_micros: u64,
    /// The time the system has computed for it, microseconds.
    pub system_micros: u64,
    /// What the system counts as its memory, bytes; 0 if it is not known.
    pub resident_bytes: u64,
}

/// A node as seen by another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its number, from 1.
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
    /// Whether a link to it is up (true for the node that speaks).
    pub linked: bool,
    /// Whether it stays.
    #[serde(default)]
    pub state: MemberState,
    /// Its zone; empty if it has none.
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
    /// The nodes that get one.
    pub to: Vec<u32>,
    /// Why.
    pub reason: Reason,
    /// On the shard's leader: how much of the snapshot is sent, while it is being sent.
    pub copied_percent: Option<u8>,
}

/// A shard as known to the node that speaks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// Its number; 0 is meta.
    pub id: u32,
    /// Its slots, ascending, both ends inclusive.
    pub ranges: Vec<(u16, u16)>,
    /// The nodes with a voting replica.
    pub voters: Vec<u32>,
    /// The nodes with a learner.
    pub learners: Vec<u32>,
    /// Its leader's node, if known.
    pub leader: Option<u32>,
    /// The term in which it was last known to lead.
    pub term: u64,
}

/// A replica on the node that speaks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// Its shard.
    pub shard: u32,
    /// Its id; one that took the place of another has a higher one.
    pub id: u64,
    /// Entries of its log whose payload is damaged on disk and not repaired yet.
    pub damaged: u64,
    /// `leader`, `follower`, `candidate`, `pre-candidate`, `learner` or `halted`.
    pub role: String,
    /// Its current term.
    pub term: u64,
    /// Its commit index.
    pub commit: u64,
    /// Its applied index.
    pub applied: u64,
    /// Its last index.
    pub last: u64,
    /// Its last durable index.
    pub durable: u64,
    /// The last applied index at which a transaction over several shards may have been open.
    #[serde(default)]
    pub last_transaction: u64,
    /// The index of its snapshot.
    pub snapshot: u64,
    /// Keys in its table.
    pub keys: u64,
    /// Those of them that expire.
    #[serde(default)]
    pub expiring_keys: u64,
    /// The databases above 0 that have keys: number, keys, and those of them that expire.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<(u8, u64, u64)>,
    /// Bytes of keys and values in its table.
    pub bytes: u64,
    /// Keys that reads have looked up in its table since this boot.
    #[serde(default)]
    pub lookups: u64,
    /// How many of them were there.
    #[serde(default)]
    pub found: u64,
    /// Keys that were removed while it led since they had expired, since this boot.
    #[serde(default)]
    pub expired: u64,
    /// On a leader: how many entries each follower's node lags behind.
    pub lag: Vec<(u32, u64)>,
    /// On a leader: how many of the shard's voters can be lost before it stops.
    #[serde(default)]
    pub survivable_losses: Option<u32>,
}
