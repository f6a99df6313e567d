//! Packets of messages between replicas. One packet carries the messages of all shards that two
//! nodes share.
//!
//! The body begins with a number: every frame of the sender's log up to this one is durable. The
//! receiver remembers the number, to detect a later rollback of the sender's disk (P4). Messages
//! follow, and then *signals*, until the end of the body. Signals serve early commits and read
//! leases. Each message or signal is the number of its shard, and its
//! encoding by [`flotilla_raft::codec`].

use std::sync::Arc;

use flotilla_raft::codec::{Decoded, decode};
use flotilla_raft::{Body, Entry, Message, Signal};
use flotilla_shard::ShardId;
use smallvec::SmallVec;

use super::LinkError;
use super::wire::{Reader, put_number};

/// The approximate size of an entry or a message without payloads: few of its numbers are long.
const HEAD_BYTES: usize = 32;

/// Appends messages to the body of a packet.
#[derive(Debug)]
pub struct RaftEncoder<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> RaftEncoder<'a> {
    /// Appends to `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Appends one signal. Signals follow all messages of their packet.
    pub fn push_signal(&mut self, shard: ShardId, signal: &Signal) {
        put_number(self.out, shard.0.into());
        signal.encode(self.out);
    }

    /// Appends one message. Panics if the entries in it don't follow `prev_index` without gaps.
    pub(crate) fn push(&mut self, shard: ShardId, message: &Message) {
        put_number(self.out, shard.0.into());
        message.encode(self.out);
    }
}

/// Estimates the number of bytes that [`RaftEncoder::push`] writes for a message.
pub(crate) fn length_of(message: &Message) -> usize {
    let entries = match &message.body {
        Body::AppendEntries { entries, .. } | Body::FetchedEntries { entries, .. } => &entries[..],
        _ => &[],
    };
    let length = |entry: &Entry| entry.payload.len() + HEAD_BYTES;
    HEAD_BYTES + entries.iter().map(length).sum::<usize>()
}

/// Appends the beginning of a packet's body; the messages follow.
pub(crate) fn begin_raft(out: &mut Vec<u8>, durable_through: u64) {
    put_number(out, durable_through);
}

/// The content of a packet between replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftPacket {
    /// Every frame of the sender's log up to this one is durable.
    pub durable_through: u64,
    /// The messages, in order; most packets have one.
    pub messages: SmallVec<(ShardId, Message), 1>,
    /// The signals, which follow all messages.
    pub signals: Vec<(ShardId, Signal)>,
}

/// Reads the body of a packet; the payloads of entries are views into it.
pub fn decode_raft(body: &Arc<Vec<u8>>) -> Result<RaftPacket, LinkError> {
    let mut reader = Reader::new(body);
    let durable_through = reader.number("durable frame")?;
    let mut packet = RaftPacket { durable_through, messages: SmallVec::new(), signals: Vec::new() };
    while !reader.is_empty() {
        let shard = ShardId(reader.small("shard of a message")?);
        match decode(&mut reader, body)? {
            Decoded::Signal(signal) => packet.signals.push((shard, signal)),
            Decoded::Message(message) if packet.signals.is_empty() => {
                packet.messages.push((shard, message));
            }
            Decoded::Message(_) => return Err(LinkError::Value { field: "kind of message" }),
        }
    }
    Ok(packet)
}
