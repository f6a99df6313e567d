//! The interface between a node and its driver: events in, outputs out.
//!
//! A driver owns sockets, files, clocks and threads, and nothing else. In each turn the driver
//! passes every available event to `Node::handle`, then calls `Node::end_turn`
//! and executes the outputs in order.
//!
//! All calls come from one thread, the node's event loop.
//!
//! # The driver's contract
//! - The events of one connection arrive in their order, and so do its bytes.
//! - The driver makes the [`WriteBatch`]es durable in their order, and reports each one only after
//!   its sync. Every vote and every acknowledgement of Raft rests on that report.
//! - The driver may send a turn's packets before that turn's batch is durable: the node holds back
//!   all that depends on a write.

use std::collections::BTreeMap;
use std::fmt;

use flotilla_raft::{Entry, Index, SnapshotMeta, Time, Write};
use flotilla_shard::{NodeId, ShardId, Slot};

use crate::log_line::LogLine;

/// The two clocks, read by the driver once a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic, microseconds.
    pub time: Time,
    /// Wall clock, milliseconds since 1970.
    pub wall_ms: u64,
}

/// A connection. The driver numbers accepted ones upwards, from 1 or more; the node numbers those
/// it dials from [`ConnId::FIRST_DIALED`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

impl ConnId {
    /// The first number of a connection that the node dials.
    pub const FIRST_DIALED: Self = Self(1 << 63);
    /// No connection.
    pub const NOBODY: Self = Self(u64::MAX);
}

/// The port on which a connection was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// The one required port: the whole keyspace, and, by a preface, links between nodes.
    Plain,
    /// The port that `CLUSTER SLOTS` advertises: keyless commands are shard-local.
    Cluster,
    /// The port on which clients ask which node to use: no keys.
    Sentinel,
}

impl PortKind {
    /// The kind of server that `INFO` and `HELLO` report on this port.
    pub fn redis_mode(self) -> &'static str {
        match self {
            Self::Plain => "standalone",
            Self::Cluster => "cluster",
            Self::Sentinel => "sentinel",
        }
    }
}

/// An input to a node.
#[derive(Debug)]
pub enum Event<'a> {
    /// The driver accepted a connection.
    Accepted {
        /// The connection id, chosen by the driver.
        conn: ConnId,
        /// The port that accepted the connection.
        port_kind: PortKind,
        /// The remote address, `ip:port`.
        remote: String,
        /// The address that was dialled, `ip:port`.
        local: String,
    },
    /// An [`Output::Dial`] succeeded or failed. After a failure `conn` is gone.
    Dialed {
        /// The connection id, chosen by the node.
        conn: ConnId,
        /// Whether the connection was established.
        connected: bool,
    },
    /// A link uses TLS, with a node's certificate at both ends. Reported once: for a dial before
    /// its success, and for an accepted link after its preface.
    Encrypted {
        /// The connection.
        conn: ConnId,
    },
    /// The kernel's view of a link or a dial, by which the node tells a dead machine from a hung
    /// process. Reported about twice a second, and before a dial fails.
    Tcp {
        /// The connection.
        conn: ConnId,
        /// The state of the other machine.
        state: crate::health::meters::TcpState,
    },
    /// Bytes arrived.
    Received {
        /// The connection.
        conn: ConnId,
        /// The next bytes, of any length.
        bytes: &'a [u8],
    },
    /// The other side or an error ended a connection. Not reported after [`Output::Close`].
    Closed {
        /// The connection.
        conn: ConnId,
    },
    /// A client has sent requests and half-closed its connection. The node closes the connection
    /// after the last reply.
    Ended {
        /// The connection.
        conn: ConnId,
    },
    /// A client reads its replies too slowly, or has caught up. The node starts no command of a
    /// congested client.
    Congested {
        /// The connection.
        conn: ConnId,
        /// Whether many bytes wait to be sent.
        congested: bool,
    },
    /// The number of bytes that a connection's socket has not taken has changed. For a link, the
    /// driver may report a small number as 0.
    Unsent {
        /// The connection.
        conn: ConnId,
        /// The bytes in the driver's buffer.
        bytes: usize,
        /// Whether the socket has taken any bytes since the last report.
        has_progressed: bool,
    },
    /// A client has too many unread replies. The node sends the replies that are due and an error,
    /// then closes the connection.
    Overrun {
        /// The connection.
        conn: ConnId,
    },
    /// The deadline has arrived. An early or late event is harmless.
    Wake,
    /// The [`WriteBatch`] of this sequence, and so all before it, is durable.
    Written {
        /// The batch's sequence number.
        sequence: u64,
        /// Every frame of the log up to this one is durable. Only compared with the positions that
        /// recovery found and that peers observed.
        durable_through: u64,
    },
    /// Answers an incremental [`Output::SnapshotBegin`] with the reused slots.
    SnapshotReused {
        /// The shard.
        shard: ShardId,
        /// The new snapshot's index.
        index: Index,
        /// The slots that the node must skip, as ascending inclusive ranges.
        slots: Vec<(Slot, Slot)>,
    },
    /// The payloads of these entries of a running shard have become unreadable on disk. The node
    /// returns those still in memory as [`Output::Repair`].
    Damaged {
        /// The shard.
        shard: ShardId,
        /// The indexes of the damaged entries.
        indexes: Vec<Index>,
    },
    /// The answer to [`Output::ReadEntries`].
    EntriesRead {
        /// The shard.
        shard: ShardId,
        /// The index of the first entry.
        from: Index,
        /// Consecutive entries; none if the log no longer has the first, or can't read it.
        entries: Vec<Entry>,
    },
    /// The newest snapshot of a running shard has become unreadable: the node creates another.
    SnapshotDamaged {
        /// The shard.
        shard: ShardId,
        /// The snapshot's index.
        index: Index,
    },
    /// One [`Output::SnapshotAppend`] is in the file (perhaps not yet durable).
    SnapshotAppended {
        /// The shard.
        shard: ShardId,
    },
    /// After [`Output::SnapshotFinish`]: the file is complete, durable and has its final name.
    SnapshotStored {
        /// The shard.
        shard: ShardId,
        /// The snapshot's index.
        index: Index,
    },
    /// Instead of [`Event::SnapshotAppended`] or [`Event::SnapshotStored`]: the disk was full, and
    /// the file is removed.
    SnapshotFailed {
        /// The shard.
        shard: ShardId,
    },
    /// The log has stopped accepting client writes because the disk is full, or has resumed.
    DiskFull {
        /// Whether the disk is full.
        is_full: bool,
    },
    /// A disk space measurement. The driver reports several per second while anything is written.
    Disk(DiskSpace),
    /// A memory measurement, reported as often as the disk space.
    Memory(MemoryUse),
    /// The answer to [`Output::SnapshotRead`]. Answers arrive in the order of the reads.
    SnapshotChunk {
        /// The shard.
        shard: ShardId,
        /// The snapshot's index.
        index: Index,
        /// The chunk's number, from 0.
        number: u32,
        /// The chunk, none after the last; an error names the file and the problem.
        result: Result<ReadChunk, String>,
    },
}

/// The properties of an accepted connection.
#[derive(Clone, Debug)]
pub struct Connected {
    /// The result of `CLIENT ID`; unique on this node in this boot.
    pub id: u64,
    /// The port that accepted the connection.
    pub port_kind: PortKind,
    /// The remote address, `ip:port`.
    pub remote: String,
    /// The address that was dialled, `ip:port`.
    pub local: String,
}

/// The size and free space of a disk, and the space that the log and snapshots use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The file system's id, equal for all nodes whose data is on it; 0 if unknown.
    pub place: u64,
    /// Size of the file system, bytes; 0 if unknown.
    pub total_bytes: u64,
    /// Available space, bytes. Includes files that wait for removal or reuse, and the snapshots
    /// being written. At least [`Self::UNKNOWN_FREE_BYTES`] if the file system does not tell.
    pub free_bytes: u64,
    /// The number of files that can still be created; `None` if there is no such limit.
    pub free_inodes: Option<u64>,
    /// Whether a needed segment could not be created.
    pub is_full: bool,
    /// Entries of the log above their shards' snapshots, bytes.
    pub log_bytes: u64,
    /// Unused space in existing segments, bytes.
    pub ready_bytes: u64,
    /// Size of the largest shard's snapshot, bytes.
    pub snapshot_bytes: u64,
    /// Size of all shards' snapshots, bytes.
    pub all_snapshots_bytes: u64,
    /// Size of a segment, bytes.
    pub segment_bytes: u64,
}

impl DiskSpace {
    /// The free space of a file system without a size, which is full only once it refuses a file.
    pub const UNKNOWN_FREE_BYTES: u64 = 1 << 60;

    /// The free space, if the file system tells it.
    pub fn known_free_bytes(&self) -> Option<u64> {
        (self.free_bytes < Self::UNKNOWN_FREE_BYTES).then_some(self.free_bytes)
    }
}

/// The memory that a node accounts for, bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryShare {
    /// Keys and values.
    pub tables: u64,
    /// All buffers, which share the memory budget.
    pub buffers: u64,
}

/// The buffers of a driver's IO threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoBuffers {
    /// For requests on their way to the node.
    pub request_bytes: u64,
    /// For replies on their way to the sockets.
    pub reply_bytes: u64,
}

/// A node's memory use and limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Bytes in use by the process: tables, log, unfinished snapshots, clients and all else.
    pub used_bytes: u64,
    /// The limit above which commands that need memory are refused, bytes.
    pub max_bytes: u64,
    /// The number of other nodes in the process.
    pub other_nodes: u32,
    /// The memory that those nodes account for, together.
    pub others: MemoryShare,
    /// The driver's buffers with frames of this node's log, bytes.
    pub frame_bytes: u64,
    /// The buffers of this node's IO threads.
    pub io: IoBuffers,
    /// The most that the process keeps for reuse, such as empty buffers and interpreters, bytes.
    pub kept_bytes_max: u64,
}

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The first and the last slot of the chunk's keys, if it has keys.
    pub slots: Option<(Slot, Slot)>,
    /// The chunk's bytes.
    pub content: Vec<u8>,
}

/// The result of reading a snapshot chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadChunk {
    /// The digest of the whole snapshot: two files with the same digest have the same chunks.
    pub digest: u64,
    /// The number of chunks in the snapshot.
    pub chunks: u32,
    /// The chunk.
    pub chunk: Option<SnapshotChunk>,
}

/// An action that a node requests. The driver executes outputs in order.
#[derive(Debug)]
pub enum Output {
    /// Send these bytes after all earlier bytes on this connection.
    Send {
        /// The connection.
        conn: ConnId,
        /// The bytes to send.
        bytes: Vec<u8>,
    },
    /// Close once all earlier bytes are sent, or at once if they cannot be sent.
    Close {
        /// The connection.
        conn: ConnId,
    },
    /// Close at once, and drop the unsent bytes.
    Abort {
        /// The connection.
        conn: ConnId,
    },
    /// At the next [`Output::Close`] of this client, connect its socket to an address instead, and
    /// copy the bytes in both directions. The client's TLS session ends without an alert.
    Relay {
        /// The client's connection.
        conn: ConnId,
        /// `host:port` of a node.
        address: String,
    },
    /// Stop reading from a connection: its queues are full.
    Pause {
        /// The connection.
        conn: ConnId,
    },
    /// Resume reading from a connection.
    Resume {
        /// The connection.
        conn: ConnId,
    },
    /// Connect; answered by [`Event::Dialed`].
    Dial {
        /// The id of the new connection.
        conn: ConnId,
        /// `host:port`; the driver resolves a name anew for each connection.
        address: String,
    },
    /// Write these payloads to any later frame of the log, to replace damaged ones; no answer.
    Repair {
        /// The shard.
        shard: ShardId,
        /// Whole entries that the log on disk has, perhaps not all of them damaged.
        entries: Vec<Entry>,
    },
    /// Read entries that have left memory from the log; answered by [`Event::EntriesRead`].
    ReadEntries {
        /// The shard.
        shard: ShardId,
        /// The index of the first entry.
        from: Index,
        /// About how many bytes to read; at least one entry.
        bytes: u64,
    },
    /// Begin a snapshot file for this shard. At most one file per shard is being written.
    SnapshotBegin {
        /// The shard.
        shard: ShardId,
        /// The snapshot's index, term and configuration.
        meta: Box<SnapshotMeta>,
        /// The slots that need not be written again if the previous snapshot still exists; answered
        /// by [`Event::SnapshotReused`].
        upon: Option<Unchanged>,
    },
    /// Append a chunk to the open snapshot file; answered by [`Event::SnapshotAppended`], or by
    /// [`Event::SnapshotFailed`] if the disk is full.
    SnapshotAppend {
        /// The shard.
        shard: ShardId,
        /// At most 1 MiB.
        chunk: SnapshotChunk,
    },
    /// Complete the file: sync, rename, sync the directory; answered by [`Event::SnapshotStored`],
    /// or by [`Event::SnapshotFailed`] if the disk is full.
    SnapshotFinish {
        /// The shard.
        shard: ShardId,
    },
    /// Discard the open snapshot file; no answer.
    SnapshotAbort {
        /// The shard.
        shard: ShardId,
    },
    /// Read a chunk of the newest durable snapshot; answered by [`Event::SnapshotChunk`].
    SnapshotRead {
        /// The shard.
        shard: ShardId,
        /// The index that the snapshot must have.
        index: Index,
        /// The chunk's number, from 0.
        number: u32,
    },
    /// Report a notice on the console and in the log.
    Notice(Notice),
}

/// The slots that have not changed since an earlier snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unchanged {
    /// The index of that snapshot.
    pub since: Index,
    /// The slots, as ascending inclusive ranges.
    pub slots: Vec<(Slot, Slot)>,
}

// Every reply is an `Output`, and moving a larger one would need a function call.
const _: () = assert!(size_of::<Output>() <= 64);

/// The writes of one or more turns, as one frame of the node's log; answered by [`Event::Written`].
/// Up to [`OPEN_WRITES_MAX`](crate::log_writes::OPEN_WRITES_MAX) batches are in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteBatch {
    /// Numbered from 1 without gaps in this boot.
    pub sequence: u64,
    /// The node's own state (storage id, founding record, incarnation). Opaque; replaces the stored
    /// state.
    pub node_state: Option<Vec<u8>>,
    /// The shards whose data the log must drop, before the rest of this batch.
    pub removed: Vec<ShardId>,
    /// Lost shards whose remaining data belongs to a new replica from this batch on.
    pub renewed: Vec<ShardId>,
    /// The writes of the shards' cores, in order within a shard.
    pub writes: Vec<(ShardId, Write)>,
}

/// A file that a client asks a node to write or read. Users are lines of an ACL file.
#[derive(Clone, PartialEq, Eq)]
pub enum FileTask {
    /// `CONFIG REWRITE`.
    Settings {
        /// The values that the start or a client has set, by name.
        settings: BTreeMap<&'static str, String>,
        /// The users that the meta shard stores.
        users: Vec<u8>,
    },
    /// `ACL SAVE`, with all users.
    Users(Vec<u8>),
    /// `ACL LOAD`.
    LoadUsers {
        /// Whether new users begin with all channels (`acl-pubsub-default`).
        has_all_channels: bool,
    },
    /// `CONFIG SET` of TLS files: each setting's name, and its new path.
    Tls(Vec<(&'static str, String)>),
}

/// The result of a [`FileTask`] that has succeeded.
#[derive(Debug)]
pub enum FileOutcome {
    /// The file is on disk.
    Written,
    /// The ACL file has these users.
    Users(flotilla_access::Users),
    /// The files are in force, and these settings have new values.
    Settings(Vec<(&'static str, String)>),
}

impl fmt::Debug for FileTask {
    /// The hashes of passwords are secret.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("FileTask")
    }
}

/// A message for the operator, or a request that concerns the node's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Not founded yet: these nodes have not answered.
    WaitingFor {
        /// Their addresses.
        addresses: Vec<String>,
    },
    /// The cluster is founded, or this node has joined it.
    Founded {
        /// The cluster's id in hex.
        cluster: String,
    },
    /// The cluster has reached a feature level.
    Level {
        /// The new level.
        level: u8,
    },
    /// This node transfers a shard's leadership back to the preferred leader.
    TransfersToPreferred {
        /// The shard.
        shard: ShardId,
    },
    /// This node transfers a shard's leadership because it is slow (P33).
    HandsOver {
        /// The shard.
        shard: ShardId,
        /// The finding about this node.
        reason: String,
    },
    /// Tables are still loading; reported about once a second.
    Loading {
        /// The progress of all tables together.
        percent: u8,
    },
    /// An event with a topic and fields.
    Log(Box<LogLine>),
    /// An informational message.
    Info(String),
    /// A warning.
    Warning(String),
    /// The shard's state machine is halted on this node, since an entry could not be applied (P13).
    Halted {
        /// The shard.
        shard: ShardId,
        /// The index of the entry that could not be applied.
        index: Index,
        /// The error message.
        reason: String,
    },
    /// The node's disk may have forgotten a promise, and has durably taken a new identity (P4): the
    /// driver stops this node and restarts it from its disk.
    Restart(String),
    /// The node must not run, for example on another cluster's data: the driver prints this and
    /// exits with an error.
    Fatal(String),
    /// A `SHUTDOWN` or a signal needs no further dump: the driver stops the process.
    Stop {
        /// Whether the node stops without waiting for other nodes.
        is_forced: bool,
    },
    /// The driver writes a file, and then calls `Node::finish_file_task`.
    WriteFile(Box<FileTask>),
    /// The driver reads a dump through `Node::connect_dump_writer`, writes it to the file
    /// of the setting `dbfilename`, and then calls `Node::finish_save`.
    Save,
    /// The link to a node came up or broke.
    Link {
        /// The peer.
        node: NodeId,
        /// Whether the link is up.
        up: bool,
    },
}
