//! A node's reports for `FLOTILLA TOP`, `HOTKEYS GET` and `INFO keysizes`. They travel in the
//! answers of `client_control.rs`, and the rules for JSON in `control.rs` apply.
//!
//! Reports have all names. The node of the asking client removes those that its user may not see.

use flotilla_shard::{NodeId, ShardId};
use serde::{Deserialize, Serialize};

/// One node's part of a reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeReport {
    /// For `FLOTILLA TOP`.
    Top(Box<TopReport>),
    /// For `HOTKEYS GET`.
    HotKeys(Box<HotKeysReport>),
    /// For `INFO keysizes`.
    KeySizes(KeySizes),
}

/// The sums for one key, prefix, client or other name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The database of a key or a prefix; otherwise 0.
    pub database: u8,
    /// The name, or the first bytes of a long one.
    pub name: Vec<u8>,
    /// The sums.
    pub amount: Amount,
}

/// An amount of load or of memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    /// Calls, or keys.
    pub count: u64,
    /// Bytes of requests and replies, or of memory.
    pub bytes: u64,
    /// The rank: estimated nanoseconds of work, or else the bytes.
    pub weight: u64,
}

impl Amount {
    /// Adds another amount. A peer's numbers may be of any size.
    pub fn add(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.weight = self.weight.saturating_add(other.weight);
    }
}

/// A node's part of `FLOTILLA TOP`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopReport {
    /// The sender.
    pub node: NodeId,
    /// The load from the sender's clients.
    pub load: LoadReport,
    /// The SHA-1 and the first bytes of the scripts in `load`.
    pub script_texts: Vec<(Vec<u8>, Vec<u8>)>,
    /// The last scan of the shards that the sender leads, if one has ended.
    pub memory: Option<MemoryByName>,
    /// The newest entries of the sender's slow log.
    pub slow_log: Vec<SlowCommand>,
    /// The sender's builds of search indexes, and the imports that it knows, a sentence each.
    pub activities: Vec<String>,
}

/// The heaviest names of each kind in the last seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadReport {
    /// The time that the sums cover.
    pub micros: u64,
    /// The sum over all commands.
    pub total: Amount,
    /// By key.
    pub keys: Vec<Row>,
    /// By the prefixes of the keys.
    pub prefixes: Vec<Row>,
    /// By connection. A name has the id, the user, the client's name and the address, with spaces
    /// between them.
    pub clients: Vec<Row>,
    /// By the clients' IP addresses.
    pub hosts: Vec<Row>,
    /// By user.
    pub users: Vec<Row>,
    /// By command.
    pub commands: Vec<Row>,
    /// By the SHA-1 of a script, in hexadecimal.
    pub scripts: Vec<Row>,
    /// By the name of a function.
    pub functions: Vec<Row>,
}

/// The memory of some shards, in one replica of each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryByName {
    /// The shards.
    pub shards: Vec<ShardId>,
    /// The time since the scan began.
    pub age_ms: u64,
    /// By the prefixes of the keys.
    pub prefixes: Vec<Row>,
    /// By type; together, all keys.
    pub types: Vec<Row>,
    /// By search index.
    pub indexes: Vec<Row>,
    /// The largest keys with their types. A row counts the bytes of a string, or the entries of a
    /// collection.
    pub largest: Vec<(Row, String)>,
}

/// The histograms of the lengths of values in some shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySizes {
    /// The shards.
    pub shards: Vec<ShardId>,
    /// The buckets with keys.
    pub buckets: Vec<SizeBucket>,
}

/// The keys of one database and type whose lengths have the same number of bits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeBucket {
    /// The database.
    pub database: u8,
    /// The type, as in `TYPE`.
    pub type_name: String,
    /// The bits of the length; 0 for an empty string.
    pub bits: u8,
    /// The number of keys.
    pub keys: u64,
}

/// An entry of a slow log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommand {
    /// The end of the command's work, seconds since 1970.
    pub unix_seconds: u64,
    /// The time of that work.
    pub micros: u64,
    /// The command, shortened and without passwords.
    pub words: Vec<Vec<u8>>,
    /// The client.
    pub client: ClientNames,
}

/// The names by which people know a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientNames {
    /// `ip:port`.
    pub address: String,
    /// The name from `CLIENT SETNAME`.
    pub name: Vec<u8>,
    /// The ACL user.
    pub user: Vec<u8>,
}

/// The options of `HOTKEYS START`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKeysOptions {
    /// Whether keys are ranked by their time.
    pub tracks_cpu: bool,
    /// Whether keys are ranked by their traffic.
    pub tracks_net: bool,
    /// The number of keys in each ranking.
    pub count: usize,
    /// The time after which the tracking stops by itself.
    pub duration_ms: Option<u64>,
    /// One of this many commands counts for the rankings.
    pub sample_ratio: u64,
    /// The slots whose keys count, ascending; empty for all.
    pub slots: Vec<u16>,
}

/// A node's part of `HOTKEYS GET`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKeysReport {
    /// The options of the start.
    pub options: HotKeysOptions,
    /// Whether the tracking goes on.
    pub is_active: bool,
    /// The start, milliseconds since 1970.
    pub started_ms: u64,
    /// The time from the start until now, or until the stop.
    pub duration_ms: u64,
    /// The user CPU time of the process since the start.
    pub user_micros: u64,
    /// The system CPU time of the process since the start.
    pub system_micros: u64,
    /// All commands with keys.
    pub all: Amount,
    /// Those in the selected slots.
    pub selected: Amount,
    /// Those of them that were sampled.
    pub sampled: Amount,
    /// The keys by their time.
    pub by_cpu: Vec<Row>,
    /// The keys by their traffic.
    pub by_net: Vec<Row>,
}

/// The traffic of some nodes' clients in about the last second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rates {
    /// Commands.
    pub commands_per_second: u64,
    /// Error replies.
    pub errors_per_second: u64,
    /// The 99th percentile of the latencies; of several nodes, the highest.
    pub p99_micros: u64,
}

/// The time that a job has taken for one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTime {
    /// The start of the receiver that has sent the request.
    pub incarnation: u64,
    /// The request's shard.
    pub shard: ShardId,
    /// The request.
    pub request: RequestNumber,
    /// The time.
    pub micros: u64,
}

/// Names a request among those of one origin for one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestNumber {
    /// The seq of a request for the log.
    Write(u64),
    /// The id of a read.
    Read(u64),
}
