//! The *control messages*: all messages between nodes that are too rare or too small for a binary
//! format of their own. The body of a packet is the JSON of one [`Control`].
//!
//! This file only defines the messages. The files in the table send them, `node/link_events.rs`
//! passes each to its handler, and `docs/internals/protocols.md` has the protocols. A link delivers
//! a message at most once and in order. A link that breaks loses messages, so a protocol repeats
//! its messages or does without them.
//!
//! The cluster's feature level rises only once all nodes know the next level. An unknown variant
//! closes the link, so **the sender of a new message must check the level**.
//!
//! | message | sent in |
//! |---|---|
//! | `Directory`, `Join`, `Refused` | `node-cluster`: `addresses.rs`, `joining.rs`, `founding_gossip.rs` |
//! | `Stopping`, `StopSeen` | `node-cluster/stopping.rs`; the answer in `node/link_events.rs` |
//! | `Removed` | `node-cluster/replace_replica.rs` |
//! | `Report` | `node-cluster/planning.rs` |
//! | `Lease` | `node-clients/metadata/` |
//! | `LongRead` | `node-shards/replica/reads.rs` |
//! | `Allowances`, `Memory` | `node-shards/root/capacity.rs` |
//! | `DatabaseSizes` | `node-shards/quotas.rs` |
//! | `Sentinel` | `node-clients/sentinel/` |
//! | `Found` | `node-sharding/sampling.rs` |
//! | `GroupCalls` | `node-sharding/sampling.rs` |
//! | `LongTurns` | `grace_period.rs` |
//! | `Probe`, `Echo`, `Vitals` | `node/health_checks.rs`; the echo in `node/link_events.rs` |
//! | `WakingKeys` | `node-shards/leader/early_replies.rs` |
//! | `Uses` | `node-shards/cache/leased_uses.rs` |
//! | `PauseCommits` | `node-coordinator/cut/pause.rs` |
//! | `Abandoned` | `node/long_work.rs` |
//! | `CursorQuestion`, `CursorAnswer` | `node-clients/cursors.rs` |
//! | `Clients` | `node-clients`: `client_control.rs`, `load.rs` |
//! | `JobTime` | `node/offload.rs` |
//! | `KeySamples` | `node-clients/stats/key_samples.rs` |
//!
//! `Lease`, `Probe`, `Echo` and `Vitals` travel in a binary form instead
//! ([`super::pulse`]), since even idle nodes send them all the time. From a node that is no member,
//! `node/link_events.rs` ignores all but the first row.
//!
//! # The wire format
//! Nodes of different releases read each other's JSON. So the names of variants and fields are
//! fixed, and so are the order and the number of unnamed fields. This includes the imported types.
//! A struct of this file ignores an unknown field, but a missing field closes the link. So a new
//! field must be an `Option`, or have `#[serde(default)]`.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node_base::health::vitals::Vitals;
use flotilla_shard::sharding::Group;
use flotilla_shard::{Applicant, ClusterMap, NodeId, ShardFacts, ShardId, Site};
use serde::{Deserialize, Serialize};

use super::{ClientsMessage, JobTime, LinkError};

/// One message. The numbers such as P37 name sections of `docs/internals/protocols.md`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Control {
    /// The sender's knowledge of the nodes. The receiver adopts the parts that are newer.
    Directory(Directory),
    /// A blank node asks to join. A member passes the same message on to the meta shard's leader.
    Join(Applicant),
    /// The blank receiver may not join or take a member's place. It shows this reason to its
    /// operator.
    Refused(String),
    /// The sender's process is about to exit. The number is its *ticket*, a place in the order of
    /// stops: lower tickets go first. The receiver answers with `StopSeen`.
    Stopping(u64),
    /// The sender has seen the receiver's ticket.
    StopSeen,
    /// The sender's state, for the meta shard's leader.
    Report(Report),
    /// The replica with this id has left the shard's committed configuration, and can never return.
    /// The receiver deletes its replica if that has this very id.
    Removed(ShardId, u64),
    /// A step of the metadata lease.
    Lease(MetadataLeaseMessage),
    /// The shard's leader runs a read of the receiver on another thread, which may take long. The
    /// receiver postpones its resend, which would start that work anew.
    LongRead(ShardId),
    /// The clients of the sender's reads with these ids have gone. The receiver, the shard's
    /// leader, need not run those reads.
    Abandoned(ShardId, BTreeSet<u64>),
    /// The sender makes a cut through all shards. The receiver keeps the commits of its cross-shard
    /// transactions for this many microseconds; 0 ends the pause (P40).
    PauseCommits(u64),
    /// A question about a cursor of the receiver, with a number that the answer repeats.
    CursorQuestion(u64, CursorQuestion),
    /// The answer to the receiver's question with this number.
    CursorAnswer(u64, CursorAnswer),
    /// A step of `CLIENT KILL`, `MONITOR` or another command for the clients of all nodes.
    Clients(ClientsMessage),
    /// A job of the sender has worked for a request of the receiver.
    JobTime(JobTime),
    /// For `OBJECT FREQ` at the shard's leader: the hashes of keys whose uses the leader does not
    /// see, each with its number of samples.
    KeySamples(ShardId, Vec<(u64, u32)>),
    /// A long value is on its way, and may block each node's event loop for this many microseconds.
    /// Meanwhile the receiver counts silent peers as alive.
    LongTurns(u64),
    /// The next entries of this shard may wake blocked clients, as a push wakes `BLPOP`, on keys in
    /// these hash buckets. No client may see the state between the push and the pop. So for a
    /// while, the receiver leaves the reads of those keys to the leader (P37).
    WakingKeys(ShardId, Vec<u16>),
    /// A shard, a database, and the hashes of the keys that the sender has read there by its read
    /// lease. The leader has not seen those reads, and counts them for its eviction (P27).
    Uses(ShardId, u8, Vec<u64>),
    /// The bytes of keys that the sender has room for in each of these shards. The receiver leads
    /// the shards, and evicts for all replicas. Sent only while keys may be evicted (P27).
    Allowances(Vec<(ShardId, u64)>),
    /// The sender's spare memory, for the grants of leaders. Sent from level 6 on (P41).
    Memory(MemoryReport),
    /// The sizes in the shards that the sender leads. Sent only while a database has a quota, and
    /// so from level 6 on.
    DatabaseSizes(Vec<(ShardId, DatabaseSizes)>),
    /// The sender's view as a Sentinel.
    Sentinel(SentinelMessage),
    /// The groups of keys that the sender's clients use together, and that should share a shard.
    /// For the meta shard's leader, which places keys.
    Found(Vec<Group>),
    /// For the same leader: members of such groups, each a prefix or a key, with the number of
    /// calls since the last message.
    GroupCalls(Vec<(Vec<u8>, u64)>),
    /// The sender's monotonic time, microseconds. The receiver returns it in an `Echo`, so that the
    /// sender can measure the round trip (P33).
    Probe(u64),
    /// The time from the receiver's probe, unchanged.
    Echo(u64),
    /// The sender's measurements, for the receiver's assessment of the cluster's health.
    Vitals(Box<Vitals>),
}

/// The memory of the databases with a quota in one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseSizes {
    /// The index of the last applied entry.
    pub index: u64,
    /// The bytes of each database.
    pub bytes: std::collections::BTreeMap<u8, u64>,
}

/// The memory that a node has for the requests of its shards (P41).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryReport {
    /// The bytes that all requests together may take.
    pub spare_bytes: u64,
    /// The shard that has the sender's token, and so may take nearly all of them, with the entry in
    /// which its request began to wait.
    pub token: Option<(ShardId, u64)>,
}

/// A request of a client's node to the node that holds a cursor of `FT.AGGREGATE` (P39).
///
/// A read takes two questions. The asking node *peeks*, which changes no position, and makes the
/// page. It then *advances* the cursor, and only after that replies to its client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorQuestion {
    /// The cursor's id.
    pub id: u64,
    /// The name of the client's user.
    pub user: Vec<u8>,
    /// The id of the search index for which the asking node has checked that user's rights. The
    /// answer is `NotFound` unless the cursor has this user and this index.
    pub index: u64,
    /// What the node that holds the cursor is to do.
    pub action: CursorAction,
}

/// The subject of a [`CursorQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorAction {
    /// Asks for the next page, of this many rows or else of the cursor's own count.
    Peek {
        /// The number of rows, if not the cursor's own.
        count: Option<usize>,
    },
    /// Moves the cursor past a page, if the cursor still has the `version` of the peek. `progress`
    /// is the encoded step; `None` means that the page was the last, and ends the cursor.
    Advance {
        /// The cursor's version that the page was read at.
        version: u64,
        /// The encoded step; `None` ends the cursor.
        progress: Option<Vec<u8>>,
    },
    /// Ends the cursor.
    Delete,
}

/// The answer to a [`CursorQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorAnswer {
    /// The result of a peek.
    Page(CursorPage),
    /// The cursor has advanced, or has ended.
    Done,
    /// The user has no such cursor on that index.
    NotFound,
    /// Another reader has advanced the cursor since the peek.
    Overtaken,
    /// The next row is too large for a message.
    TooLarge,
}

/// All that a node needs to make the next page of a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorPage {
    /// The number of times that the cursor has advanced.
    pub version: u64,
    /// The arguments of the aggregation, from the index's name on.
    pub words: Vec<Vec<u8>>,
    /// The cursor's position, or its next rows. Only the crate `search` reads these bytes.
    pub portion: Vec<u8>,
}

/// A Sentinel's report to the others (P29). Every node serves every key, so a *master* is only the
/// node that Sentinel recommends to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentinelMessage {
    /// The serving nodes that the sender hears; the sender too, if it serves.
    pub hears: Vec<NodeId>,
    /// The assignments that the sender has not sent on this link yet.
    pub assignments: Vec<Assignment>,
}

/// The master for the clients whose IP addresses hash to one `group`.
///
/// Of two assignments of a group, the greater one counts, by the derived `Ord`. All nodes must
/// reach the same result, so **the order of the fields is part of the protocol**.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Assignment {
    /// The group of clients that gets this master.
    pub group: u16,
    /// Rises with each new master of the group.
    pub epoch: u64,
    /// The master.
    pub node: NodeId,
    /// The node whose Sentinel the group has asked first. That node is the last choice as master,
    /// so that one failure does not take both a client's Sentinel and its master.
    pub asked: NodeId,
}

/// A message of the metadata lease (P19).
///
/// A node asks each peer for a *grant*, and the grants of a majority of the meta shard's voters are
/// a lease. A change is acknowledged only once the voters of each shard report it as `settled`.
/// So no holder misses an acknowledged change. `node-clients/metadata/lease.rs` has the proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataLeaseMessage {
    /// The version of the users, functions and scripts that is in force on the sender.
    pub version: u64,
    /// The version that every node with an unexpired grant of the sender has applied.
    pub settled: u64,
    /// The sender asks for a grant, at this time of its monotonic clock, microseconds. The lease
    /// counts from then, so a delayed answer can't extend the lease.
    pub asks_at: Option<u64>,
    /// The sender grants the receiver's request with this `asks_at`.
    pub grants: Option<u64>,
}

/// The cluster's nodes and their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// The newest committed cluster map; left out between linked members, which exchange it anyway.
    pub map: Option<ClusterMap>,
    /// The nodes that have announced another address than the one they joined with.
    pub addresses: BTreeMap<NodeId, Announced>,
}

/// An address that a node has announced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    /// `host:port`.
    pub address: String,
    /// The number of the node's start that has announced the address; the highest wins.
    pub incarnation: u64,
}

/// A node's report to the planner, on the meta shard's leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The nodes from which the sender has received data recently.
    pub hears: Vec<NodeId>,
    /// The sender's free capacity for more data, bytes.
    pub room_bytes: u64,
    /// Whether the sender's process is about to exit. The node stays a member.
    pub is_stopping: bool,
    /// Whether the sender is leaving the cluster for good, and has answered its last client.
    pub is_drained: bool,
    /// The site where the sender runs.
    pub site: Site,
    /// The shards that the sender leads.
    pub shards: Vec<(ShardId, ShardFacts)>,
    /// The nodes that have a learner in one of these shards, other than the meta shard.
    pub learners: BTreeSet<NodeId>,
    /// The version of the map on the sender's disk. The planner relies on that map surviving a
    /// crash, so the value is 0 while a write of the node's state is outstanding.
    pub map_version: u64,
    /// The nodes whose new replicas have lately failed to catch up with a shard that the sender
    /// leads. The planner gives those nodes no replicas for now.
    pub stalled: Vec<NodeId>,
}

impl Control {
    /// Appends the body of a packet.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        // JSON rejects only a map whose keys are neither strings nor integers, and no message has
        // such a map.
        serde_json::to_writer(out, self).expect("a message has only strings, numbers and lists");
    }

    /// Reads the body of a packet. The caller closes the link after an error.
    pub fn decode(body: &[u8]) -> Result<Self, LinkError> {
        serde_json::from_slice(body).map_err(|_| LinkError::Value { field: "control message" })
    }
}
