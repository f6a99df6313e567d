//! The packets between replicas.
//!
//! A packet is its length (4 bytes, little-endian), and a body of that length: a CRC-32C of the
//! rest (4 bytes), a tag (1 byte), and the fields below, encoded as in [`flotilla_raft::codec`].
//!
//! | tag | packet | fields |
//! |---|---|---|
//! | 1 | hello | run: number, the [`Identity`], founders: list, protocol, version: numbers |
//! | 2 | seen | run, frame: numbers |
//! | 3 | ping | frame: number, disk is full: flag |
//! | 4 | a message or a signal of Raft | as in [`flotilla_raft::codec`] |
//! | 5 | propose | attempt: number, batch: bytes |
//! | 6 | refused | attempt: number, cause |
//! | 7 | change members | id: number, voters, learners: lists |
//! | 8 | change leader | id: number, address: bytes |
//! | 9 | changed | id: number, has failed: flag, and then the cause |
//! | 10 | offer | term, index, term of the index, bytes, chunk size, digest: numbers, configuration: bytes |
//! | 11 | chunk | name, number, CRC: numbers, content: bytes |
//! | 12 | have | name, session, first missing, bits above: numbers |
//! | 13, 14 | durable, refused snapshot | name |
//! | 15, 16, 17 | add voter, add learner, remove | id: number, address: bytes |
//! | 18 | change advances | id: number |
//! | 19 | removed | index: number |
//! | 20 | digest | index, digest: numbers |
//!
//! A list is a count and that many addresses as bytes. A name is index, term and digest. A cause is
//! its position in [`CAUSES`], or the next number and a text.
//!
//! Packets name a run by its random number, a frame of the log by its sequence number, and an
//! attempt of a batch by its number (`proposals.rs`).
//!
//! A receiver ignores the bytes after a hello's last field. The hello's *protocol* tells which
//! packets its sender knows, and a replica sends no others to that peer. The hello of 0.5.0 ends
//! before that field, and its protocol 0 has the tags up to 14.
//!
//! The bytes come from the network: a packet that is too long, damaged or malformed is an error,
//! and never a panic. The checksum finds accidents, and only TLS keeps out attackers. `network.rs`
//! handles the packets; tags 10 to 14 carry the protocol of [`flotilla_raft::chunks`].

use std::sync::Arc;

use crc_fast::crc32_iscsi;
use flotilla_raft::chunks::{ChunkMessage, ChunkNumber, Crc, Manifest, Session, SnapshotName};
use flotilla_raft::codec::{self, DecodeError, Decoded, Reader, put_bytes, put_number};
use flotilla_raft::{Configuration, Index, Message, Payload, Signal, SnapshotMeta, Term};

use super::Change;
use super::control::Versions;
use super::identity::Identity;
use crate::{COMMAND_BYTES_MAX, Cause};

const LENGTH_BYTES: usize = 4;
const CRC_BYTES: usize = 4;

/// The protocol of this release.
pub(super) const PROTOCOL: u64 = 1;

const HELLO: u8 = 1;
const SEEN: u8 = 2;
const PING: u8 = 3;
const RAFT: u8 = 4;
const PROPOSE: u8 = 5;
const REFUSED: u8 = 6;
const CHANGE_MEMBERS: u8 = 7;
const CHANGE_LEADER: u8 = 8;
const CHANGED: u8 = 9;
const OFFER: u8 = 10;
const CHUNK: u8 = 11;
const HAVE: u8 = 12;
const DURABLE: u8 = 13;
const REFUSED_SNAPSHOT: u8 = 14;
const ADD_VOTER: u8 = 15;
const ADD_LEARNER: u8 = 16;
const REMOVE: u8 = 17;
const CHANGE_ADVANCES: u8 = 18;
const REMOVED: u8 = 19;
const DIGEST: u8 = 20;

/// The causes without fields that a leader sends. Their order is part of the format.
const CAUSES: [Cause; 5] =
    [Cause::NoLeader, Cause::Overloaded, Cause::DiskFull, Cause::NotMember, Cause::Lagging];

/// The longest packet has the longest command, after other entries of less than that size.
const BODY_BYTES_MAX: usize = 2 * COMMAND_BYTES_MAX;

/// The content of one packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Packet {
    /// The first packet of a link, repeated whenever the sender's identity changes.
    Hello(Box<Hello>),
    /// Answers a hello: the receiver has once reported this frame of its log as durable. A receiver
    /// whose log lacks that frame runs on an old copy of its directory.
    Seen(Progress),
    /// Shows that the link is alive, and reports the sender's last durable frame.
    Ping {
        frame: u64,
        is_disk_full: bool,
    },
    Message(Message),
    Signal(Signal),
    /// Asks the leader to append a batch. Only a refusal is answered.
    Propose {
        attempt: u64,
        batch: Payload,
    },
    /// The batch of this attempt was not appended.
    Refused {
        attempt: u64,
        cause: Cause,
    },
    /// Asks the leader for other members or another leader.
    Change {
        id: u64,
        change: Change,
    },
    /// The leader's reply to the change `id`.
    Changed {
        id: u64,
        result: Result<(), Cause>,
    },
    /// The new voters of the change `id` have made progress.
    ChangeAdvances {
        id: u64,
    },
    /// The receiver is no member of the configuration at this committed index, and its id is too
    /// low for a new member.
    Removed(Index),
    /// A part of a snapshot's transfer.
    Chunk(ChunkMessage),
    /// The digest of the sender's state after the entry at `index`.
    Digest {
        index: Index,
        digest: u64,
    },
}

/// The introduction of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    /// A random number for each start.
    pub(super) run: u64,
    pub(super) identity: Identity,
    /// The founders in the sender's settings, in ascending order.
    pub(super) founders: Vec<String>,
    /// The sender's [`PROTOCOL`]; 0 for release 0.5.0.
    pub(super) protocol: u64,
    /// The version of the user's commands in the sender's settings.
    pub(super) version: u32,
}

impl Hello {
    /// The highest versions that the sender can apply.
    pub(super) fn versions(&self) -> Versions {
        Versions { protocol: self.protocol, commands: self.version }
    }
}

/// The last durable frame of a replica's log, and the run that has reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) run: u64,
    pub(super) frame: u64,
}

/// Returns the length of the body that follows a packet's first bytes; `None` if it is too long.
pub(crate) fn packet_length(prefix: [u8; 4]) -> Option<usize> {
    let length = u32::from_le_bytes(prefix) as usize;
    (length <= BODY_BYTES_MAX).then_some(length)
}

impl Packet {
    /// The first protocol that has this packet.
    pub(super) fn protocol(&self) -> u64 {
        match self {
            Self::Hello(_)
            | Self::Seen(_)
            | Self::Ping { .. }
            | Self::Message(_)
            | Self::Signal(_)
            | Self::Propose { .. }
            | Self::Refused { .. }
            | Self::Change { change: Change::Members { .. } | Change::Leader(_), .. }
            | Self::Changed { .. }
            | Self::Chunk(_) => 0,
            Self::Change { .. }
            | Self::ChangeAdvances { .. }
            | Self::Removed(_)
            | Self::Digest { .. } => 1,
        }
    }

    /// Appends the whole packet, with its length.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let body_start = start + LENGTH_BYTES;
        let fields_start = body_start + CRC_BYTES;
        // The length and the checksum are filled in once the fields are known.
        out.extend([0; LENGTH_BYTES + CRC_BYTES]);
        self.encode_fields(out);
        let length = out.len() - body_start;
        let crc = crc32_iscsi(&out[fields_start..]);
        out[start..body_start].copy_from_slice(&(length as u32).to_le_bytes());
        out[body_start..fields_start].copy_from_slice(&crc.to_le_bytes());
    }

    fn encode_fields(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => {
                put_head(out, HELLO, &[hello.run]);
                hello.identity.encode(out);
                put_list(out, &hello.founders);
                hello.versions().encode(out);
            }
            Self::Seen(Progress { run, frame }) => put_head(out, SEEN, &[*run, *frame]),
            Self::Ping { frame, is_disk_full } => {
                put_head(out, PING, &[*frame]);
                out.push(u8::from(*is_disk_full));
            }
            Self::Message(message) => {
                out.push(RAFT);
                message.encode(out);
            }
            Self::Signal(signal) => {
                out.push(RAFT);
                signal.encode(out);
            }
            Self::Propose { attempt, batch } => {
                put_head(out, PROPOSE, &[*attempt]);
                put_bytes(out, batch.bytes());
            }
            Self::Refused { attempt, cause } => {
                put_head(out, REFUSED, &[*attempt]);
                put_cause(out, cause);
            }
            Self::Change { id, change } => put_change(out, *id, change),
            Self::ChangeAdvances { id } => put_head(out, CHANGE_ADVANCES, &[*id]),
            Self::Removed(index) => put_head(out, REMOVED, &[index.0]),
            Self::Changed { id, result } => {
                put_head(out, CHANGED, &[*id]);
                out.push(u8::from(result.is_err()));
                if let Err(cause) = result {
                    put_cause(out, cause);
                }
            }
            Self::Chunk(message) => put_chunk_message(out, message),
            Self::Digest { index, digest } => put_head(out, DIGEST, &[index.0, *digest]),
        }
    }

    /// Decodes a packet's body. Entries and chunks are views into the body.
    pub(super) fn decode(body: Vec<u8>) -> Result<Self, DecodeError> {
        let body = Arc::new(body);
        let mut reader: Reader<'_> = Reader::new(&body);
        // The first read fails for a body that is too short for the slice after it.
        if u32::from_le_bytes(reader.array("checksum")?) != crc32_iscsi(&body[CRC_BYTES..]) {
            return Err(DecodeError::Value { field: "checksum" });
        }
        let packet = Self::decode_fields(&mut reader, &body)?;
        // A later release may have added fields to its hello.
        if !matches!(packet, Self::Hello(_)) {
            reader.finish()?;
        }
        Ok(packet)
    }

    fn decode_fields(reader: &mut Reader<'_>, body: &Arc<Vec<u8>>) -> Result<Self, DecodeError> {
        Ok(match reader.byte("kind of packet")? {
            HELLO => Self::Hello(Box::new(take_hello(reader)?)),
            SEEN => {
                Self::Seen(Progress { run: reader.number("run")?, frame: reader.number("frame")? })
            }
            PING => {
                Self::Ping { frame: reader.number("frame")?, is_disk_full: reader.flag("disk")? }
            }
            RAFT => match codec::decode(reader, body)? {
                Decoded::Message(message) => Self::Message(message),
                Decoded::Signal(signal) => Self::Signal(signal),
            },
            PROPOSE => Self::Propose {
                attempt: reader.number("attempt")?,
                batch: take_view(reader, body)?,
            },
            REFUSED => {
                Self::Refused { attempt: reader.number("attempt")?, cause: take_cause(reader)? }
            }
            CHANGE_MEMBERS => Self::Change {
                id: reader.number("request")?,
                change: Change::Members {
                    voters: take_list(reader)?,
                    learners: take_list(reader)?,
                },
            },
            CHANGE_LEADER => take_change(reader, Change::Leader)?,
            ADD_VOTER => take_change(reader, Change::AddVoter)?,
            ADD_LEARNER => take_change(reader, Change::AddLearner)?,
            REMOVE => take_change(reader, Change::Remove)?,
            CHANGE_ADVANCES => Self::ChangeAdvances { id: reader.number("request")? },
            REMOVED => Self::Removed(Index(reader.number("index of a removal")?)),
            CHANGED => Self::Changed {
                id: reader.number("request")?,
                result: if reader.flag("result")? { Err(take_cause(reader)?) } else { Ok(()) },
            },
            DIGEST => Self::Digest {
                index: Index(reader.number("index")?),
                digest: reader.number("digest")?,
            },
            tag => Self::Chunk(take_chunk_message(reader, tag, body)?),
        })
    }
}

fn put_head(out: &mut Vec<u8>, tag: u8, numbers: &[u64]) {
    out.push(tag);
    for &number in numbers {
        put_number(out, number);
    }
}

fn take_hello(reader: &mut Reader<'_>) -> Result<Hello, DecodeError> {
    let run = reader.number("run")?;
    let identity = Identity::decode(reader)?;
    let founders = take_list(reader)?;
    let Versions { protocol, commands: version } =
        if reader.is_empty() { Versions::default() } else { Versions::decode(reader)? };
    Ok(Hello { run, identity, founders, protocol, version })
}

fn put_change(out: &mut Vec<u8>, id: u64, change: &Change) {
    let (tag, address) = match change {
        Change::Members { voters, learners } => {
            put_head(out, CHANGE_MEMBERS, &[id]);
            put_list(out, voters);
            return put_list(out, learners);
        }
        Change::AddVoter(address) => (ADD_VOTER, address),
        Change::AddLearner(address) => (ADD_LEARNER, address),
        Change::Remove(address) => (REMOVE, address),
        Change::Leader(address) => (CHANGE_LEADER, address),
    };
    put_head(out, tag, &[id]);
    put_bytes(out, address.as_bytes());
}

/// Reads the fields of a change that names one address.
fn take_change(reader: &mut Reader<'_>, kind: fn(String) -> Change) -> Result<Packet, DecodeError> {
    let id = reader.number("request")?;
    Ok(Packet::Change { id, change: kind(take_text(reader, "address")?) })
}

fn put_list(out: &mut Vec<u8>, addresses: &[String]) {
    put_number(out, addresses.len() as u64);
    for address in addresses {
        put_bytes(out, address.as_bytes());
    }
}

fn take_list(reader: &mut Reader<'_>) -> Result<Vec<String>, DecodeError> {
    (0..reader.count(1, "addresses")?).map(|_| take_text(reader, "address")).collect()
}

pub(super) fn take_text(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<String, DecodeError> {
    String::from_utf8(reader.bytes(field)?.to_vec()).map_err(|_| DecodeError::Value { field })
}

/// Reads a length and that many bytes, as a view into `body`.
fn take_view(reader: &mut Reader<'_>, body: &Arc<Vec<u8>>) -> Result<Payload, DecodeError> {
    let length = reader.bytes("content")?.len();
    Ok(Payload::view(body, reader.position() - length..reader.position()))
}

/// Encodes a cause. One that [`CAUSES`] lacks travels as its text, and arrives as
/// [`Cause::Invalid`].
fn put_cause(out: &mut Vec<u8>, cause: &Cause) {
    let position = CAUSES.iter().position(|known| known == cause);
    put_number(out, position.unwrap_or(CAUSES.len()) as u64);
    if position.is_none() {
        put_bytes(out, cause.to_string().as_bytes());
    }
}

fn take_cause(reader: &mut Reader<'_>) -> Result<Cause, DecodeError> {
    match CAUSES.get(reader.small::<usize>("cause")?) {
        Some(cause) => Ok(cause.clone()),
        None => take_text(reader, "cause").map(Cause::Invalid),
    }
}

fn put_chunk_message(out: &mut Vec<u8>, message: &ChunkMessage) {
    let mut put_named = |tag, name: &SnapshotName, numbers: &[u64]| {
        put_head(out, tag, &[&[name.index.0, name.term.0, name.digest.0.into()], numbers].concat());
    };
    match message {
        ChunkMessage::Offer { term, manifest: Manifest { meta, bytes, chunk_bytes, digest } } => {
            let chunk_bytes = u64::from(*chunk_bytes);
            let numbers = [term.0, meta.index.0, meta.term.0, *bytes, chunk_bytes, digest.0.into()];
            put_head(out, OFFER, &numbers);
            put_bytes(out, &meta.configuration.encode());
        }
        ChunkMessage::Chunk { name, number, crc, bytes } => {
            put_named(CHUNK, name, &[number.0.into(), crc.0.into()]);
            put_bytes(out, bytes.bytes());
        }
        ChunkMessage::Have { name, session, first_missing, above } => {
            put_named(HAVE, name, &[session.0, first_missing.0.into(), *above]);
        }
        ChunkMessage::Durable { name } => put_named(DURABLE, name, &[]),
        ChunkMessage::Refused { name } => put_named(REFUSED_SNAPSHOT, name, &[]),
    }
}

fn take_chunk_message(
    reader: &mut Reader<'_>,
    tag: u8,
    body: &Arc<Vec<u8>>,
) -> Result<ChunkMessage, DecodeError> {
    Ok(match tag {
        OFFER => ChunkMessage::Offer {
            term: Term(reader.number("term")?),
            manifest: take_manifest(reader)?,
        },
        CHUNK => ChunkMessage::Chunk {
            name: take_name(reader)?,
            number: ChunkNumber(reader.small("chunk")?),
            crc: Crc(reader.small("checksum of a chunk")?),
            bytes: take_view(reader, body)?,
        },
        HAVE => ChunkMessage::Have {
            name: take_name(reader)?,
            session: Session(reader.number("session")?),
            first_missing: ChunkNumber(reader.small("first missing chunk")?),
            above: reader.number("stored chunks")?,
        },
        DURABLE => ChunkMessage::Durable { name: take_name(reader)? },
        REFUSED_SNAPSHOT => ChunkMessage::Refused { name: take_name(reader)? },
        _ => return Err(DecodeError::Value { field: "kind of packet" }),
    })
}

fn take_name(reader: &mut Reader<'_>) -> Result<SnapshotName, DecodeError> {
    Ok(SnapshotName {
        index: Index(reader.number("index of a snapshot")?),
        term: Term(reader.number("term of a snapshot")?),
        digest: Crc(reader.small("digest")?),
    })
}

fn take_manifest(reader: &mut Reader<'_>) -> Result<Manifest, DecodeError> {
    let index = Index(reader.number("index of a snapshot")?);
    let term = Term(reader.number("term of a snapshot")?);
    let bytes = reader.number("size of a snapshot")?;
    let chunk_bytes = reader.small("size of a chunk")?;
    let digest = Crc(reader.small("digest")?);
    let field = "configuration";
    let configuration = Configuration::decode(reader.bytes(field)?);
    let configuration = configuration.ok_or(DecodeError::Value { field })?;
    Ok(Manifest { meta: SnapshotMeta { index, term, configuration }, bytes, chunk_bytes, digest })
}

#[cfg(test)]
mod tests {
    use flotilla_raft::{Body, ReplicaId};

    use super::super::identity::{Binding, DiskId, Group};
    use super::*;

    fn samples() -> Vec<Packet> {
        let founder = Binding { address: "a:1".to_owned(), disk: DiskId(7) };
        let group = Some(Group::found(vec![founder]));
        let identity =
            Identity { address: "a:1".to_owned(), disk: DiskId(7), is_outdated: false, group };
        let list = vec!["a:1".to_owned(), "b:2".to_owned()];
        let configuration = Configuration::of_voters([ReplicaId(1)]);
        let meta = SnapshotMeta { index: Index(9), term: Term(2), configuration };
        let manifest = Manifest { meta, bytes: 300, chunk_bytes: 200, digest: Crc(5) };
        let name = manifest.name();
        let bytes = Payload::new(vec![1, 2, 3]);
        let body = Body::TimeoutNow;
        let number = ChunkNumber(1);
        let hello =
            Hello { run: 4, identity, founders: list.clone(), protocol: PROTOCOL, version: 2 };
        vec![
            Packet::Hello(Box::new(hello)),
            Packet::Seen(Progress { run: 4, frame: 300 }),
            Packet::Ping { frame: 300, is_disk_full: true },
            Packet::Message(Message { from: ReplicaId(1), to: ReplicaId(2), term: Term(3), body }),
            Packet::Propose { attempt: 1, batch: bytes.clone() },
            Packet::Refused { attempt: 1, cause: Cause::DiskFull },
            Packet::Change {
                id: 2,
                change: Change::Members { voters: list, learners: Vec::new() },
            },
            Packet::Change { id: 2, change: Change::Leader("b:2".to_owned()) },
            Packet::Change { id: 2, change: Change::AddVoter("b:2".to_owned()) },
            Packet::Change { id: 2, change: Change::AddLearner("b:2".to_owned()) },
            Packet::Change { id: 2, change: Change::Remove("b:2".to_owned()) },
            Packet::ChangeAdvances { id: 2 },
            Packet::Removed(Index(9)),
            Packet::Changed { id: 2, result: Ok(()) },
            Packet::Changed { id: 2, result: Err(Cause::Invalid("no".to_owned())) },
            Packet::Chunk(ChunkMessage::Offer { term: Term(3), manifest }),
            Packet::Chunk(ChunkMessage::Chunk { name, number, crc: Crc(6), bytes }),
            Packet::Chunk(ChunkMessage::Have {
                name,
                session: Session(8),
                first_missing: number,
                above: 2,
            }),
            Packet::Chunk(ChunkMessage::Durable { name }),
            Packet::Chunk(ChunkMessage::Refused { name }),
            Packet::Digest { index: Index(9), digest: 300 },
        ]
    }

    fn body_of(packet: &Packet) -> Vec<u8> {
        let mut bytes = Vec::new();
        packet.encode(&mut bytes);
        let (prefix, body) = bytes.split_first_chunk().expect("a packet has a length");
        assert_eq!(packet_length(*prefix), Some(body.len()));
        body.to_vec()
    }

    #[test]
    fn packets_decode_unchanged_and_any_flipped_bit_is_an_error() {
        for packet in samples() {
            let body = body_of(&packet);
            assert_eq!(Packet::decode(body.clone()), Ok(packet));
            for position in 0..body.len() {
                let mut flipped = body.clone();
                flipped[position] ^= 1;
                assert_eq!(Packet::decode(flipped), Err(DecodeError::Value { field: "checksum" }));
            }
        }
    }

    #[test]
    fn only_a_hello_may_have_unknown_fields() {
        for packet in samples() {
            let mut fields = body_of(&packet).split_off(CRC_BYTES);
            fields.push(7);
            let body = [&crc32_iscsi(&fields).to_le_bytes(), fields.as_slice()].concat();
            let is_hello = matches!(packet, Packet::Hello(_));
            assert_eq!(Packet::decode(body).ok(), is_hello.then_some(packet));
        }
    }

    #[test]
    fn cut_packet_with_a_valid_checksum_is_an_error_or_a_hello_of_protocol_0() {
        for packet in samples() {
            let fields = &body_of(&packet)[4..];
            for cut in (0..fields.len()).map(|length| &fields[..length]) {
                let body = [&crc32_iscsi(cut).to_le_bytes(), cut].concat();
                // The hello of 0.5.0 ends with the founders.
                let is_old_hello = fields[0] == HELLO && cut.ends_with(b"b:2");
                match Packet::decode(body) {
                    Ok(Packet::Hello(hello)) if is_old_hello => assert_eq!(hello.protocol, 0),
                    decoded => assert!(decoded.is_err() && !is_old_hello, "{packet:?}: {cut:?}"),
                }
            }
        }
    }
}
