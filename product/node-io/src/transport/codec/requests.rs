//! Commands forwarded to the leader of their shard, in the order the origin accepted them (P7, P8).
//!
//! The origin numbers the writes in each request queue, so that the shard applies a repeated write
//! once. Below, `epoch` is a queue epoch. `replies.rs` has the answers.
//!
//! The body is a sequence of items:
//!
//! | tag | item | fields |
//! |---|---|---|
//! | 1 | writes | shard: number, batch: bytes |
//! | 2 | read | shard, epoch, read id, slot, generation: numbers |
//! | | | order: byte, joined and sender: byte, command: bytes |
//! | 3 | confirming term | shard, replica, term: numbers |
//! | 4 | kill | 0, the number of the request: numbers, of a function: flag |
//!
//! In a read's order, bit 0 is `after_writes`, and bit 1 is `is_alone`. In the
//! next byte, bit 0 is `joined`, and the other bits are `sender`.
//!
//! Batches and commands are opaque here: only the key-value machine interprets them.

use flotilla_kv::WHOLE_SHARD;
use flotilla_raft::{ReplicaId, Term};
use flotilla_shard::{SLOTS, ShardId};

use super::LinkError;
use super::wire::{Reader, put_bytes, put_number};

const WRITES: u8 = 1;
const READ: u8 = 2;
const CONFIRMING_TERM: u8 = 3;
const KILL: u8 = 4;

/// One forwarded item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// A batch of numbered writes from the origin's request queue for a shard.
    Writes {
        /// The shard.
        shard: ShardId,
        /// The queue's epoch, sequence numbers and commands, encoded as in the log.
        chunk: &'a [u8],
    },
    /// A read.
    Read {
        /// The shard.
        shard: ShardId,
        /// The request queue's epoch.
        epoch: u64,
        /// The origin's id for the read.
        read_id: u64,
        /// The hash slot of the read's keys, or [`WHOLE_SHARD`].
        slot: u16,
        /// The ownership generation of that slot that the origin knows.
        generation: u32,
        /// Whether the read's connection has earlier writes in this queue, which the read must see.
        after_writes: bool,
        /// Whether that connection is known to have no earlier read open in this shard.
        is_alone: bool,
        /// Whether the next item is a part of the same command, to be read at the same moment.
        joined: bool,
        /// A hash of the read's connection, by which the leader keeps that connection's reads in
        /// order. Several connections share a value. The caller must keep it below 128, since the
        /// encoder drops the highest bit.
        sender: u8,
        /// The command.
        command: &'a [u8],
    },
    /// The confirming term of the origin's replica of a shard, for the following reads in this
    /// packet.
    ConfirmingTerm {
        /// The shard.
        shard: ShardId,
        /// The replica and its term.
        confirming_term: ConfirmingTerm,
    },
    /// A request to the node itself, for all its shards.
    Kill(Kill),
}

/// A client's `SCRIPT KILL` or `FUNCTION KILL` (P34).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kill {
    /// The origin's number for the request.
    pub number: u64,
    /// Whether the command is `FUNCTION KILL`.
    pub is_function: bool,
}

/// The term that a replica was in after its node had received certain reads. If that is the
/// leader's term, the replica counts towards the quorum that confirms the leader for those reads
/// (P6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmingTerm {
    /// The confirming replica.
    pub replica: ReplicaId,
    /// The replica's term.
    pub term: Term,
}

/// Appends items to the body of a packet.
#[derive(Debug)]
pub struct RequestEncoder<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> RequestEncoder<'a> {
    /// Appends to `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Appends one item.
    pub fn push(&mut self, request: Request<'_>) {
        let out = &mut *self.out;
        match request {
            Request::Writes { shard, chunk } => {
                out.push(WRITES);
                put_number(out, u64::from(shard.0));
                put_bytes(out, chunk);
            }
            Request::Read {
                shard,
                epoch,
                read_id,
                slot,
                generation,
                after_writes,
                is_alone,
                joined,
                sender,
                command,
            } => {
                out.push(READ);
                put_number(out, u64::from(shard.0));
                put_number(out, epoch);
                put_number(out, read_id);
                put_number(out, u64::from(slot));
                put_number(out, u64::from(generation));
                out.push(u8::from(after_writes) | u8::from(is_alone) << 1);
                out.push(u8::from(joined) | sender << 1);
                put_bytes(out, command);
            }
            Request::ConfirmingTerm { shard, confirming_term } => {
                out.push(CONFIRMING_TERM);
                put_number(out, u64::from(shard.0));
                put_number(out, confirming_term.replica.0);
                put_number(out, confirming_term.term.0);
            }
            Request::Kill(Kill { number, is_function }) => {
                // Every item has a shard after its tag, and a kill names none.
                out.extend([KILL, 0]);
                put_number(out, number);
                out.push(u8::from(is_function));
            }
        }
    }
}

/// The items of a packet's body, in order. After an error there are no more.
#[derive(Clone, Debug)]
pub struct Requests<'a> {
    reader: Reader<'a>,
    failed: bool,
}

impl<'a> Requests<'a> {
    /// Reads `body`.
    pub fn new(body: &'a [u8]) -> Self {
        Self { reader: Reader::new(body), failed: false }
    }
}

impl<'a> Iterator for Requests<'a> {
    type Item = Result<Request<'a>, LinkError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed || self.reader.is_empty() {
            return None;
        }
        let request = decode(&mut self.reader);
        self.failed = request.is_err();
        Some(request)
    }
}

fn decode<'a>(reader: &mut Reader<'a>) -> Result<Request<'a>, LinkError> {
    let tag = reader.byte("kind of request")?;
    let shard = ShardId(reader.small("shard of a request")?);
    match tag {
        WRITES => Ok(Request::Writes { shard, chunk: reader.bytes("batch of writes")? }),
        READ => {
            let epoch = reader.number("epoch of a read")?;
            let read_id = reader.number("id of a read")?;
            let slot = match reader.small("slot of a read")? {
                slot if slot < SLOTS || slot == WHOLE_SHARD => slot,
                _ => return Err(LinkError::Value { field: "slot of a read" }),
            };
            let generation = reader.small("generation of a read")?;
            let (after_writes, is_alone) = match reader.byte("order of a read")? {
                order @ 0..=3 => (order & 1 > 0, order & 2 > 0),
                _ => return Err(LinkError::Value { field: "order of a read" }),
            };
            let bits = reader.byte("join and sender of a read")?;
            let joined = bits & 1 > 0;
            let sender = bits >> 1;
            let command = reader.bytes("command of a read")?;
            Ok(Request::Read {
                shard,
                epoch,
                read_id,
                slot,
                generation,
                after_writes,
                is_alone,
                joined,
                sender,
                command,
            })
        }
        CONFIRMING_TERM => {
            let replica = ReplicaId(reader.number("confirming replica")?);
            let term = Term(reader.number("confirming term")?);
            Ok(Request::ConfirmingTerm { shard, confirming_term: ConfirmingTerm { replica, term } })
        }
        KILL if shard.0 == 0 => {
            let number = reader.number("number of a kill")?;
            Ok(Request::Kill(Kill { number, is_function: reader.flag("target of a kill")? }))
        }
        _ => Err(LinkError::Value { field: "kind of request" }),
    }
}
