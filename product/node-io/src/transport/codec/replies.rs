//! The outcomes of forwarded commands, in the order in which the leader completed them (P7, P8).
//!
//! The leader sends the outcomes to the origin (`requests.rs`). Below, `seq` is a queue position,
//! and `epoch` a queue epoch. A boot of a node is *fenced* once the shard accepts only later boots.
//!
//! The body is a sequence of items, each of which begins with a tag, a shard and two numbers:
//!
//! | tag | item | fields |
//! |---|---|---|
//! | 1 | written | shard, epoch, seq: numbers, reply: bytes |
//! | 2 | not written, not owner | shard, epoch, seq: numbers |
//! | 3 | not written, fenced | shard, epoch, seq, min incarnation: numbers |
//! | 4 | read | shard, epoch, read id: numbers, reply: bytes |
//! | 5 | not read | shard, epoch, read id: numbers |
//! | 6 | refused | shard, epoch, from seq: numbers, reason: u8, leader: number or 0, term: number |
//! | 7 | busy | shard, term, milliseconds: numbers, activity: u8 |
//! | 8 | killed | 0, 0, the number of the request: numbers, outcome: u8 |

use flotilla_raft::Term;
use flotilla_shard::{NodeId, ShardId};

use super::LinkError;
use super::wire::{Reader, put_bytes, put_number};

const WRITTEN: u8 = 1;
const NOT_OWNER: u8 = 2;
const FENCED: u8 = 3;
const READ: u8 = 4;
const NOT_READ: u8 = 5;
const REFUSED: u8 = 6;
const BUSY: u8 = 7;
const KILLED: u8 = 8;

/// One answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// A write is completed.
    Written {
        /// The shard.
        shard: ShardId,
        /// The request queue's epoch in which the write was sent.
        epoch: u64,
        /// The write's sequence number in the queue.
        seq: u64,
        /// The outcome.
        outcome: WriteOutcome<'a>,
    },
    /// A read is completed.
    Read {
        /// The shard.
        shard: ShardId,
        /// The request queue's epoch in which the read was sent.
        epoch: u64,
        /// The origin's id for the read.
        read_id: u64,
        /// The outcome.
        outcome: ReadOutcome<'a>,
    },
    /// Every write of this epoch of the request queue from `from_seq` on, and all unanswered reads
    /// of the epoch, were not and will not be accepted.
    Refused {
        /// The shard.
        shard: ShardId,
        /// The request queue's epoch.
        epoch: u64,
        /// The first number refused.
        from_seq: u64,
        /// The reason for the refusal.
        reason: RefusalReason,
        /// The leader, as far as the refusing node knows.
        leader: Option<NodeId>,
        /// The term of that leader.
        term: Term,
    },
    /// The sender is alive, and its answers will be late.
    Busy(BusyReport),
    /// The answer to the kill with this number.
    Killed(u64, KillOutcome),
}

/// A node's report of long work, which tells the origin that the node is alive (P34).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BusyReport {
    /// The shard that the sender leads; 0 for a computation.
    pub shard: ShardId,
    /// The sender's term in that shard; 0 for a computation.
    pub term: Term,
    /// The work that keeps the sender busy.
    pub activity: Activity,
    /// The time for which a script or function has run.
    pub elapsed_ms: u64,
}

/// The kind of long work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The leader executes commands that will end, and queues further ones.
    Commands,
    /// The leader runs a long script alone, before the other replicas do, so that a client can
    /// still kill it. Meanwhile the leader refuses all requests.
    Script,
    /// The same for a function.
    Function,
    /// A node runs a script on copies of the locked values of several shards, and still needs those
    /// locks.
    Computation,
}

/// The result of a kill. Of several results, the greatest counts, so the order of the variants is
/// part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KillOutcome {
    /// No script or function was running.
    NotBusy,
    /// The script has ended on the leader, and the replicas repeat it.
    TooLate,
    /// `SCRIPT KILL` has met a function, or `FUNCTION KILL` a script.
    OtherKind,
    /// The script will never have an effect.
    Killed,
}

impl Activity {
    /// All activities, by their bytes. The order must be that of the declaration, which the encoder
    /// uses.
    pub(super) const ALL: [Self; 4] =
        [Self::Commands, Self::Script, Self::Function, Self::Computation];
}

impl KillOutcome {
    /// All outcomes, by their bytes. The order must be that of the declaration, which the encoder
    /// uses.
    pub(super) const ALL: [Self; 4] = [Self::NotBusy, Self::TooLate, Self::OtherKind, Self::Killed];
}

/// The outcome of an accepted write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome<'a> {
    /// Applied, now or by an earlier attempt: the write's reply.
    Reply(&'a [u8]),
    /// Skipped: the shard does not own the write's hash slot in the generation of ownership that
    /// the origin has named.
    NotOwner,
    /// Skipped: the origin's boot is fenced.
    Fenced {
        /// The lowest incarnation of that node that the shard still accepts.
        min_incarnation: u64,
    },
}

/// The outcome of an accepted read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome<'a> {
    /// The read's reply.
    Reply(&'a [u8]),
    /// Not served: the origin must retry.
    Refused,
}

/// The reason why an epoch of a request queue was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// The node does not lead the shard.
    NotLeader,
    /// The leader runs a script that a client may still kill; the origin tries again later.
    Busy,
    /// The shard has skipped requests of the queue: begin a new epoch.
    Behind,
    /// The leader's disk is full: the leader accepts no writes until space is free.
    DiskFull,
    /// The leader is loading its table, which takes long; the leader has queued none of the
    /// requests.
    Loading,
}

/// Appends items to the body of a packet.
#[derive(Debug)]
pub struct ReplyEncoder<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> ReplyEncoder<'a> {
    /// Appends to `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Appends one item. Panics if a refusal names node 0, which stands for "no leader" on the
    /// wire.
    pub fn push(&mut self, reply: Reply<'_>) {
        match reply {
            Reply::Written { shard, epoch, seq, outcome } => match outcome {
                WriteOutcome::Reply(bytes) => {
                    self.begin(WRITTEN, shard, epoch, seq);
                    put_bytes(self.out, bytes);
                }
                WriteOutcome::NotOwner => self.begin(NOT_OWNER, shard, epoch, seq),
                WriteOutcome::Fenced { min_incarnation } => {
                    self.begin(FENCED, shard, epoch, seq);
                    put_number(self.out, min_incarnation);
                }
            },
            Reply::Read { shard, epoch, read_id, outcome } => match outcome {
                ReadOutcome::Reply(bytes) => {
                    self.begin(READ, shard, epoch, read_id);
                    put_bytes(self.out, bytes);
                }
                ReadOutcome::Refused => self.begin(NOT_READ, shard, epoch, read_id),
            },
            Reply::Refused { shard, epoch, from_seq, reason, leader, term } => {
                assert!(leader != Some(NodeId(0)), "node 0 does not exist");
                self.begin(REFUSED, shard, epoch, from_seq);
                self.out.push(reason_byte(reason));
                put_number(self.out, leader.map_or(0, |node| u64::from(node.0)));
                put_number(self.out, term.0);
            }
            Reply::Busy(BusyReport { shard, term, activity, elapsed_ms }) => {
                self.begin(BUSY, shard, term.0, elapsed_ms);
                self.out.push(activity as u8);
            }
            Reply::Killed(number, outcome) => {
                self.begin(KILLED, ShardId(0), 0, number);
                self.out.push(outcome as u8);
            }
        }
    }

    /// Appends the fields that all items have. A busy report and a kill put other values into them.
    fn begin(&mut self, tag: u8, shard: ShardId, epoch: u64, number: u64) {
        self.out.push(tag);
        put_number(self.out, u64::from(shard.0));
        put_number(self.out, epoch);
        put_number(self.out, number);
    }
}

/// The items of a packet's body, in order. After an error there are no more.
#[derive(Clone, Debug)]
pub struct Replies<'a> {
    reader: Reader<'a>,
    failed: bool,
}

impl<'a> Replies<'a> {
    /// Reads `body`.
    pub fn new(body: &'a [u8]) -> Self {
        Self { reader: Reader::new(body), failed: false }
    }
}

impl<'a> Iterator for Replies<'a> {
    type Item = Result<Reply<'a>, LinkError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed || self.reader.is_empty() {
            return None;
        }
        let reply = decode(&mut self.reader);
        self.failed = reply.is_err();
        Some(reply)
    }
}

fn decode<'a>(reader: &mut Reader<'a>) -> Result<Reply<'a>, LinkError> {
    let tag = reader.byte("kind of reply")?;
    let shard = ShardId(reader.small("shard of a reply")?);
    let epoch = reader.number("epoch of a reply")?;
    let number = reader.number("number of a reply")?;
    let written = |outcome| Reply::Written { shard, epoch, seq: number, outcome };
    let read = |outcome| Reply::Read { shard, epoch, read_id: number, outcome };
    Ok(match tag {
        WRITTEN => written(WriteOutcome::Reply(reader.bytes("reply of a write")?)),
        NOT_OWNER => written(WriteOutcome::NotOwner),
        FENCED => {
            let min_incarnation = reader.number("lowest incarnation")?;
            written(WriteOutcome::Fenced { min_incarnation })
        }
        READ => read(ReadOutcome::Reply(reader.bytes("reply of a read")?)),
        NOT_READ => read(ReadOutcome::Refused),
        REFUSED => Reply::Refused {
            shard,
            epoch,
            from_seq: number,
            reason: reason(reader.byte("reason of a refusal")?)?,
            leader: match reader.small("leader in a refusal")? {
                0 => None,
                node => Some(NodeId(node)),
            },
            term: Term(reader.number("term of a refusal")?),
        },
        BUSY => {
            let activity = one_of(&Activity::ALL, reader, "activity of a busy node")?;
            Reply::Busy(BusyReport { shard, term: Term(epoch), activity, elapsed_ms: number })
        }
        KILLED if (shard.0, epoch) == (0, 0) => {
            Reply::Killed(number, one_of(&KillOutcome::ALL, reader, "outcome of a kill")?)
        }
        _ => return Err(LinkError::Value { field: "kind of reply" }),
    })
}

/// Reads a byte that is an index into `all`.
fn one_of<T: Copy>(
    all: &[T],
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<T, LinkError> {
    all.get(usize::from(reader.byte(field)?)).copied().ok_or(LinkError::Value { field })
}

fn reason_byte(reason: RefusalReason) -> u8 {
    match reason {
        RefusalReason::NotLeader => 1,
        RefusalReason::Busy => 2,
        RefusalReason::Behind => 3,
        RefusalReason::DiskFull => 4,
        RefusalReason::Loading => 5,
    }
}

fn reason(byte: u8) -> Result<RefusalReason, LinkError> {
    match byte {
        1 => Ok(RefusalReason::NotLeader),
        2 => Ok(RefusalReason::Busy),
        3 => Ok(RefusalReason::Behind),
        4 => Ok(RefusalReason::DiskFull),
        5 => Ok(RefusalReason::Loading),
        _ => Err(LinkError::Value { field: "reason of a refusal" }),
    }
}
