//! The codec of connections between nodes: the meaning of their bytes, not their timing.
//!
//! A node that dials another sends the [`PREFACE`], so that one port serves clients and links
//! ([`sniff`]). After it both directions are a sequence of *frames*, which make up packets
//! ([`FrameWriter`], [`FrameReader`]). The first packet of either side is its [`Hello`].
//!
//! | kind | packet | body | content |
//! |---|---|---|---|
//! | 1 | [`Hello`] | one struct | the sender's node, cluster, disk and boot |
//! | 2 | Founding | [`FoundingMessage`] | the sender's founding phase (P1) |
//! | 3 | [`Announcement`] | one struct | the led shards and their terms (P10); free capacity |
//! | 4 | Raft | [`RaftEncoder`], [`decode_raft`] | messages between replicas |
//! | 5 | Requests | [`Request`]s | commands forwarded to a leader (P7, P8) |
//! | 6 | Replies | [`Reply`]s | the outcomes of forwarded commands |
//! | 7 | [`Snapshot`] | one struct | a chunk of a snapshot, on a connection of its own (P15) |
//! | 8 | [`SnapshotReply`] | one struct | next chunk, durable, refused, or busy |
//! | 9 | [`AssignmentRequest`] | one struct | the shards for which a node requests a new replica (P4) |
//! | 10 | [`ReplicaAssignment`] | one struct | the assigned replica |
//! | 11 | [`MapUpdate`] | one struct | the cluster map, and the state of a level upgrade |
//! | 12 | `Wakeups` | [`WakeupItems`] | registrations and wakeups of blocked clients (P17) |
//! | 13 | Channels | [`ChannelItems`] | published messages and subscriber counts (P18) |
//! | 14 | [`Control`] | JSON | addresses, joins, stops, reports for the planner (P21 to P23) |
//! | 15 | Challenge | a nonce | goes before the hello where links have a secret (P20) |
//! | 16 | Tracking | [`TrackingItems`] | the keys that clients cache, and their changes (P28) |
//! | 17 | Options | JSON | the options that all nodes should share (`node-cluster/start_options.rs`) |
//! | 20 | Pulse | [`pulse`] | the lease on users and functions, probes, health reports (P19, P33) |
//!
//! In the byte tables `number` is an unsigned LEB128 number of at most 64 bits, `flag` a byte that
//! is 0 or 1, and `bytes` a number (the length) and that many bytes; every other integer is
//! little-endian and of the width named. Lists at the end of a packet have no count: they end where
//! the packet ends, so that they can be written item by item straight into the frame.
//!
//! Invariants:
//! - No received bytes make this code panic: invalid bytes are an error, after which the connection
//!   is unusable.
//! - Buffers grow with the bytes received, never with a length that was declared (P15).
//! - A packet is decoded only after its frames have passed the CRC-32C check, and in the order of
//!   sending on this connection: each frame has a number, which is checked too.

mod admission;
mod client_control;
mod control;
mod describe;
mod founding;
pub mod frame;
mod hello;
mod load_reports;
mod map_update;
mod messages;
mod packet;
pub mod pulse;
mod raft_codec;
mod replies;
mod requests;
mod snapshot;
mod tracking;
mod wakeups;
mod wire;

#[cfg(any(test, fuzzing))]
pub mod laws;
#[cfg(test)]
mod tests;

pub use admission::{AssignmentRequest, ReplicaAssignment, ReplicaRequest};
pub use client_control::{
    ClientsMessage, ControlAnswer, ControlId, ControlRequest, FoundClients, MonitorLines,
    PauseReport,
};
pub use control::{
    Announced, Assignment, Control, CursorAction, CursorAnswer, CursorPage, CursorQuestion,
    DatabaseSizes, Directory, MemoryReport, MetadataLeaseMessage, Report, SentinelMessage,
};
pub use describe::describe_link;
pub use founding::FoundingMessage;
pub use frame::{FrameNumber, FrameWriter};
pub(crate) use frame::{FrameReader, MAX_BODY, MAX_PACKET};
pub use hello::{
    COMMON_ADDRESSES_MIN, DiskPosition, FORMAT, Hello, KnownDisk, Levels, OLDEST_FORMAT, Purpose,
    SEEDS_FORMAT, Seeds,
};
pub use load_reports::{
    Amount, ClientNames, HotKeysOptions, HotKeysReport, JobTime, KeySizes, LoadReport,
    MemoryByName, NodeReport, Rates, RequestNumber, Row, SizeBucket, SlowCommand, TopReport,
};
pub use map_update::MapUpdate;
pub use messages::{
    AbsenceStep, ChannelItem, ChannelItems, ChannelUpdate, EntryHead, Segment, SegmentKind, Topic,
    put_channel,
};
pub use packet::{Announcement, Capacities, Capacity, Packet, PacketKind};
pub use raft_codec::{RaftEncoder, RaftPacket, decode_raft};
pub(crate) use raft_codec::{begin_raft, length_of};
pub use replies::{
    Activity, BusyReport, KillOutcome, ReadOutcome, RefusalReason, Replies, Reply, ReplyEncoder,
    WriteOutcome,
};
pub use requests::{ConfirmingTerm, Kill, Request, RequestEncoder, Requests};
pub use snapshot::{ChunkView, Snapshot, SnapshotOutcome, SnapshotReply};
pub(crate) use tracking::put_tracking;
pub use tracking::{TrackingItem, TrackingItems, TrackingMessage};
pub use wakeups::{BlockedId, WakeupItem, WakeupItems, WakeupMessage, put_wakeup};

/// The first bytes that the dialling node sends. No request of a client begins with byte 0xF1.
pub const PREFACE: [u8; 8] = *b"\xF1flotlnk";

/// The kind of peer on an accepted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sniff {
    /// A client: all received bytes belong to its requests.
    Client,
    /// A node: the frames begin after the [`PREFACE`].
    Link,
    /// The bytes so far may become a [`PREFACE`].
    NeedMore,
}

/// Distinguishes a node from a client by the first bytes received, `prefix`.
pub fn sniff(prefix: &[u8]) -> Sniff {
    let known = prefix.len().min(PREFACE.len());
    if prefix[..known] != PREFACE[..known] {
        Sniff::Client
    } else if known == PREFACE.len() {
        Sniff::Link
    } else {
        Sniff::NeedMore
    }
}

/// An error in the bytes of a link. The connection is closed after any of these errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// A frame does not begin with the magic number.
    #[error("a frame of a link has a wrong magic number")]
    Magic,
    /// The peer has answered as to a client, which a node does if the link lacks TLS.
    #[error(
        "the peer accepts only TLS connections, or is not a Flotilla node. If the other nodes use \
         TLS, start this node with --tls-cert, --tls-key and --tls-ca too"
    )]
    ErrorReply,
    /// The checksum of a frame is wrong.
    #[error("the checksum of a frame of a link is wrong")]
    Checksum,
    /// Frames were lost, repeated, or reordered.
    #[error("frame {number} of a link came in the place of frame {due}")]
    OutOfOrder {
        /// The received frame number.
        number: u32,
        /// The expected frame number.
        due: u32,
    },
    /// A frame declares a body above the maximum length.
    #[error("a frame of a link declares {length} bytes, the limit is {MAX_BODY}")]
    FrameLength {
        /// The declared length.
        length: u32,
    },
    /// The frames of a packet exceed the maximum packet length.
    #[error("a packet of a link is longer than {MAX_PACKET} bytes")]
    PacketLength,
    /// A frame has an unknown flag, or has the MORE flag without a full body.
    #[error("a frame of a link has the wrong flags {flags:#04x}")]
    Flags {
        /// The flags.
        flags: u8,
    },
    /// The kind of packet is not known, or changes between a packet's frames.
    #[error("a frame of a link has the wrong kind {kind}")]
    Kind {
        /// The kind.
        kind: u8,
    },
    /// The other node supports no link format that this code supports.
    #[error(
        "the other node speaks format {found} of the link, this program speaks {OLDEST_FORMAT} to \
         {FORMAT}: run the same version, or neighbouring ones, on all nodes"
    )]
    Format {
        /// The other node's nearest format.
        found: u16,
    },
    /// The body is truncated.
    #[error("a packet of a link ends before its {field}")]
    Short {
        /// The missing field.
        field: &'static str,
    },
    /// A field has an invalid value.
    #[error("a packet of a link has a wrong {field}")]
    Value {
        /// The invalid field.
        field: &'static str,
    },
    /// The body has trailing bytes.
    #[error("a packet of a link has trailing bytes")]
    Long,
}
