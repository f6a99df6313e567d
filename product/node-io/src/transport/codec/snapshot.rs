//! Snapshot transfer between nodes: chunk by chunk on a separate link, with a few chunks in flight.
//!
//! [`Snapshot`]:
//!
//! | field | |
//! |---|---|
//! | shard, from replica, to replica, term | numbers |
//! | index, term of index | numbers |
//! | voters, outgoing, learners | each a count and that many numbers, ascending |
//! | retired, lease | numbers: the highest id that is a member no more; µs |
//! | digest | u64, little-endian: of the whole snapshot file |
//! | chunk number | number, at most 32 bits |
//! | chunk follows | flag; not after the last chunk |
//! | keys follow | flag, if a chunk follows; then first slot, last slot |
//! | chunk | until the end |
//!
//! [`SnapshotReply`]:
//!
//! | field | |
//! |---|---|
//! | shard, to replica, index, chunk number | numbers |
//! | outcome | u8: 1 next, 2 durable, 3 refused, 4 busy |
//!
//! The first chunk is sent alone. Its reply names the next chunk wanted, which is a later chunk if
//! part of the same file has arrived before: over a link that broke, or from an earlier leader.
//!
//! A *chunk* is a piece of the snapshot's file, usually the keys of a range of hash slots. The
//! digest identifies the file. This module only encodes and decodes; `mod.rs` has the types of the
//! tables.

use flotilla_raft::{Configuration, Index, ReplicaId, SnapshotMeta, Term};
use flotilla_shard::{SLOTS, ShardId, Slot};

use super::LinkError;
use super::wire::{Reader, put_number};

/// One chunk of a leader's snapshot, or its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot<'a> {
    /// The shard.
    pub shard: ShardId,
    /// The leader's replica.
    pub from_replica: ReplicaId,
    /// The receiving replica.
    pub to_replica: ReplicaId,
    /// The leader's term.
    pub term: Term,
    /// The snapshot's last index, term and configuration.
    pub meta: SnapshotMeta,
    /// The digest of the whole file.
    pub digest: u64,
    /// The number of the chunk, from 0.
    pub number: u32,
    /// The chunk; `None` means that the previous chunk was the last.
    pub chunk: Option<ChunkView<'a>>,
}

/// A chunk in a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkView<'a> {
    /// The first and the last slot of the chunk's keys, if the chunk has keys.
    pub slots: Option<(Slot, Slot)>,
    /// The chunk's bytes.
    pub content: &'a [u8],
}

/// The answer to a [`Snapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotReply {
    /// The shard.
    pub shard: ShardId,
    /// The replica that answers.
    pub to_replica: ReplicaId,
    /// The snapshot's last index.
    pub index: Index,
    /// All chunks below this number are in the file, or being written.
    pub number: u32,
    /// The outcome.
    pub outcome: SnapshotOutcome,
}

/// The outcome of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// The receiver wants the next chunk.
    Next,
    /// The whole snapshot is durable.
    Durable,
    /// The snapshot is not wanted, or a chunk is missing.
    Refused,
    /// The node is receiving a snapshot of another shard.
    Busy,
}

impl<'a> Snapshot<'a> {
    /// Appends the body of a packet.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, u64::from(self.shard.0));
        put_number(out, self.from_replica.0);
        put_number(out, self.to_replica.0);
        put_number(out, self.term.0);
        put_number(out, self.meta.index.0);
        put_number(out, self.meta.term.0);
        let configuration = &self.meta.configuration;
        put_replicas(out, &configuration.voters);
        put_replicas(out, &configuration.outgoing);
        put_replicas(out, &configuration.learners);
        put_number(out, configuration.retired.0);
        put_number(out, configuration.lease);
        out.extend_from_slice(&self.digest.to_le_bytes());
        put_number(out, u64::from(self.number));
        out.push(u8::from(self.chunk.is_some()));
        let Some(ChunkView { slots, content }) = self.chunk else { return };
        out.push(u8::from(slots.is_some()));
        if let Some((first, last)) = slots {
            put_number(out, u64::from(first.0));
            put_number(out, u64::from(last.0));
        }
        out.extend_from_slice(content);
    }

    /// Reads the body of a packet.
    pub fn decode(body: &'a [u8]) -> Result<Self, LinkError> {
        let mut reader = Reader::new(body);
        let mut snapshot = Self {
            shard: ShardId(reader.small("shard of a snapshot")?),
            from_replica: ReplicaId(reader.number("sender of a snapshot")?),
            to_replica: ReplicaId(reader.number("receiver of a snapshot")?),
            term: Term(reader.number("leader's term of a snapshot")?),
            meta: meta(&mut reader)?,
            digest: reader.fixed_u64("digest of a snapshot")?,
            number: reader.small("chunk's number of a snapshot")?,
            chunk: None,
        };
        if reader.flag("chunk of a snapshot")? {
            let has_keys = reader.flag("keys of a chunk")?;
            let slots = has_keys.then(|| slots(&mut reader)).transpose()?;
            snapshot.chunk = Some(ChunkView { slots, content: &body[reader.position()..] });
        } else {
            reader.finish()?;
        }
        Ok(snapshot)
    }
}

impl SnapshotReply {
    /// Appends the body of a packet.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, u64::from(self.shard.0));
        put_number(out, self.to_replica.0);
        put_number(out, self.index.0);
        put_number(out, u64::from(self.number));
        out.push(match self.outcome {
            SnapshotOutcome::Next => 1,
            SnapshotOutcome::Durable => 2,
            SnapshotOutcome::Refused => 3,
            SnapshotOutcome::Busy => 4,
        });
    }

    /// Reads the body of a packet.
    pub fn decode(body: &[u8]) -> Result<Self, LinkError> {
        let mut reader = Reader::new(body);
        let reply = Self {
            shard: ShardId(reader.small("shard of a snapshot's answer")?),
            to_replica: ReplicaId(reader.number("replica of a snapshot's answer")?),
            index: Index(reader.number("index of a snapshot's answer")?),
            number: reader.small("chunk's number of a snapshot's answer")?,
            outcome: match reader.byte("outcome of a snapshot's answer")? {
                1 => SnapshotOutcome::Next,
                2 => SnapshotOutcome::Durable,
                3 => SnapshotOutcome::Refused,
                4 => SnapshotOutcome::Busy,
                _ => return Err(LinkError::Value { field: "outcome of a snapshot's answer" }),
            },
        };
        reader.finish()?;
        Ok(reply)
    }
}

fn meta(reader: &mut Reader<'_>) -> Result<SnapshotMeta, LinkError> {
    Ok(SnapshotMeta {
        index: Index(reader.number("index of a snapshot")?),
        term: Term(reader.number("term of a snapshot")?),
        configuration: Configuration {
            voters: replicas(reader, "voters of a snapshot")?,
            outgoing: replicas(reader, "outgoing voters of a snapshot")?,
            learners: replicas(reader, "learners of a snapshot")?,
            retired: ReplicaId(reader.number("highest retired id of a snapshot")?),
            lease: reader.number("lease of a snapshot")?,
        },
    })
}

fn slots(reader: &mut Reader<'_>) -> Result<(Slot, Slot), LinkError> {
    let first: u16 = reader.small("first slot")?;
    let last: u16 = reader.small("last slot")?;
    if first > last || last >= SLOTS {
        return Err(LinkError::Value { field: "slots of a chunk" });
    }
    Ok((Slot(first), Slot(last)))
}

fn put_replicas(out: &mut Vec<u8>, replicas: &[ReplicaId]) {
    put_number(out, replicas.len() as u64);
    for replica in replicas {
        put_number(out, replica.0);
    }
}

/// Reads a list of replicas, which must ascend strictly, as a configuration's lists do.
fn replicas(reader: &mut Reader<'_>, field: &'static str) -> Result<Vec<ReplicaId>, LinkError> {
    let count = reader.count(1, field)?;
    let mut replicas: Vec<ReplicaId> = Vec::with_capacity(count);
    for _ in 0..count {
        let replica = ReplicaId(reader.number(field)?);
        if replicas.last().is_some_and(|&last| last >= replica) {
            return Err(LinkError::Value { field });
        }
        replicas.push(replica);
    }
    Ok(replicas)
}
