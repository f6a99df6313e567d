//! Packets, their kinds, and leader announcements.
//!
//! A *packet* is one message on a link between two nodes; `frame.rs` cuts it into frames. The
//! kinds' numbers are fixed. An unknown kind closes the link, so a node sends a new kind only from
//! the feature level that introduces it.

use std::sync::Arc;

use flotilla_raft::Term;
use flotilla_shard::ShardId;

use super::LinkError;
use super::wire::{Reader, put_number};

/// The kind of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum PacketKind {
    /// A [`super::Hello`].
    Hello = 1,
    /// A [`super::FoundingMessage`].
    Founding = 2,
    /// An [`Announcement`].
    Announcement = 3,
    /// Messages between replicas.
    Raft = 4,
    /// Forwarded commands.
    Requests = 5,
    /// The outcomes of forwarded commands.
    Replies = 6,
    /// A chunk of a snapshot.
    Snapshot = 7,
    /// The answer to a chunk of a snapshot.
    SnapshotReply = 8,
    /// A [`super::AssignmentRequest`].
    AssignmentRequest = 9,
    /// A [`super::ReplicaAssignment`].
    ReplicaAssignment = 10,
    /// [`super::MapUpdate`].
    Map = 11,
    /// [`super::WakeupMessage`], any number.
    Wakeups = 12,
    /// [`super::ChannelUpdate`], any number.
    Channels = 13,
    /// A [`super::Control`].
    Control = 14,
    /// A nonce, for which the receiver has to prove that it knows the secret.
    Challenge = 15,
    /// [`super::TrackingMessage`], any number.
    Tracking = 16,
    /// The options that all nodes should share.
    Options = 17,
    /// The regular messages of [`super::pulse`], any number.
    Pulse = 20,
    /// The requests that operators have skipped.
    Skips = 21,
}

impl PacketKind {
    /// Returns the kind with this number, if there is one.
    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        let kind = match byte {
            1 => Self::Hello,
            2 => Self::Founding,
            3 => Self::Announcement,
            4 => Self::Raft,
            5 => Self::Requests,
            6 => Self::Replies,
            7 => Self::Snapshot,
            8 => Self::SnapshotReply,
            9 => Self::AssignmentRequest,
            10 => Self::ReplicaAssignment,
            11 => Self::Map,
            12 => Self::Wakeups,
            13 => Self::Channels,
            14 => Self::Control,
            15 => Self::Challenge,
            16 => Self::Tracking,
            17 => Self::Options,
            20 => Self::Pulse,
            21 => Self::Skips,
            _ => return None,
        };
        Some(kind)
    }
}

/// A packet as received: whole, and with the right checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The packet's kind.
    pub kind: PacketKind,
    /// The sender's wall clock when it made the packet, milliseconds since 1970.
    pub wall_ms: u64,
    /// The packet's content, shared with the log entries in the packet.
    pub body: Arc<Vec<u8>>,
}

/// The free capacity of a resource, before commands that need more of the resource are refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Capacity {
    /// Enough capacity.
    #[default]
    Ample = 0,
    /// Little capacity.
    Tight = 1,
    /// No capacity: the remainder is reserved for deletes.
    Full = 2,
}

impl Capacity {
    fn decode(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        match reader.byte(field)? {
            0 => Ok(Self::Ample),
            1 => Ok(Self::Tight),
            2 => Ok(Self::Full),
            _ => Err(LinkError::Value { field }),
        }
    }
}

/// The free capacity of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacities {
    /// The free disk space.
    pub disk: Capacity,
    /// The free memory.
    pub memory: Capacity,
}

/// A leader announcement: the shards that the sender leads, and the sender's free capacity. By the
/// announcements, a node finds the leader of a shard even without a replica of that shard (P10).
///
/// | field | |
/// |---|---|
/// | generation | number |
/// | fit to lead | flag |
/// | free disk space, then free memory | a byte each: 0 ample, 1 tight, 2 full |
/// | place | u64, the id of the sender's file system; 0 if unknown |
/// | then until the end: shard | number, at most 32 bits, ascending |
/// | term | number |
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// The number of this announcement in the sender's boot; a later one replaces an earlier one.
    pub generation: u64,
    /// Whether the sender could lead more shards: its tables are loaded, its disk has free space.
    pub fit: bool,
    /// The sender's free capacity.
    pub capacities: Capacities,
    /// The id of the file system with the sender's data, equal for nodes that share it; 0 if
    /// unknown.
    pub place: u64,
    /// Each shard that the sender leads, with its term, ascending by shard.
    pub leads: Vec<(ShardId, Term)>,
}

impl Announcement {
    /// Appends the body of a packet.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.generation);
        out.extend([u8::from(self.fit), self.capacities.disk as u8, self.capacities.memory as u8]);
        out.extend_from_slice(&self.place.to_le_bytes());
        for &(shard, term) in &self.leads {
            put_number(out, u64::from(shard.0));
            put_number(out, term.0);
        }
    }

    /// Reads the body of a packet.
    pub fn decode(body: &[u8]) -> Result<Self, LinkError> {
        let mut reader = Reader::new(body);
        let generation = reader.number("announcement's generation")?;
        let fit = reader.flag("fitness to lead")?;
        let disk = Capacity::decode(&mut reader, "free disk space")?;
        let memory = Capacity::decode(&mut reader, "free memory")?;
        let place = u64::from_le_bytes(reader.array("file system id")?);
        let mut leads: Vec<(ShardId, Term)> = Vec::new();
        while !reader.is_empty() {
            let shard = ShardId(reader.small("announced shard")?);
            if leads.last().is_some_and(|&(last, _)| last >= shard) {
                return Err(LinkError::Value { field: "order of announced shards" });
            }
            leads.push((shard, Term(reader.number("announced term")?)));
        }
        Ok(Self { generation, fit, capacities: Capacities { disk, memory }, place, leads })
    }
}

impl Capacities {
    /// Whether the disk or the memory is full.
    pub fn has_full(self) -> bool {
        self.disk == Capacity::Full || self.memory == Capacity::Full
    }
}
