//! The requests by which a node reads all shards at one cut, and the leaders' replies (P40).
//!
//! `node-coordinator/cut.rs` sends the requests, and `leader/barriers.rs` answers them. They travel
//! as reads, and are in no log. Each has the arguments [`NAME`], a verb, and numbers of 8 bytes,
//! little-endian:
//!
//! | verb | numbers | further argument | the leader |
//! |---|---|---|---|
//! | `begin` | cut, microseconds | | places a barrier, and replies once its index is committed |
//! | `read` | cut, read, flags | the encoded read | answers the read at that index |
//! | `end` | cut | | lets writes go on, and replies with the shard's open transactions |
//!
//! The last byte tells the kind of a reply:
//!
//! | last byte | before that byte | [`Reply`] |
//! |---|---|---|
//! | 1 | a body, and the term and serial number of a [`BarrierId`] | `AtBarrier` |
//! | 2 | nothing | `Again` |
//! | 3 | nothing | `Scanned` |
//! | line feed | the rest of an integer or an error in RESP | `Settled` or `Failed` |
//!
//! The body of `end` has four numbers for each transaction: its node, incarnation and number, and
//! its primary shard, or `u64::MAX` if this shard has committed it. The body for a [`snapshot`] has
//! two: the leader's node, and the index.

use flotilla_kv::args::{Args, ArgsBuf};
use flotilla_kv::{Machine, TransactionId, TransactionRole};
use flotilla_raft::Index;
use flotilla_shard::{NodeId, ShardId};

/// No command has these names, so no client can send the requests.
const NAME: &[u8] = b"cut";
const SNAPSHOT: &[u8] = b"cut snapshot";

const AT_BARRIER: u8 = 1;
const AGAIN: u8 = 2;
const SCANNED: u8 = 3;

const IS_SETTLED: u64 = 1;
const HAS_SCANNED: u64 = 2;
const IS_PRELIMINARY: u64 = 4;
const COMMITTED_HERE: u64 = u64::MAX;

/// A request to a leader. `cut` is a number that the sending node uses once.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Asks for a barrier.
    Begin {
        /// The cut's number.
        cut: u64,
        /// The longest time for which the barrier holds writes. With 0 the leader places none.
        hold_micros: u64,
    },
    /// Asks for a read at the barrier.
    Read {
        /// The cut's number.
        cut: u64,
        /// The read's earlier attempts.
        history: ReadHistory,
        /// A read of the whole shard, or [`snapshot`].
        args: Args<'a>,
    },
    /// Releases the barrier.
    End {
        /// The cut's number.
        cut: u64,
    },
}

/// The results that the earlier attempts of a read have had in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadHistory {
    /// The read's number on its node, which all attempts share.
    pub number: u64,
    /// Whether the log has all expiries and all pops of woken clients that were due when the read
    /// began. Later ones must not starve the read.
    pub is_settled: bool,
    /// Whether the shard has scanned its vectors for this search.
    pub has_scanned: bool,
    /// Whether the read only gathers the input of another read at the same barrier. The barrier
    /// holds until the reply, so the read waits for no entry; the other read does.
    pub is_preliminary: bool,
}

/// Identifies a barrier among all of its shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BarrierId {
    pub(crate) term: u64,
    pub(crate) serial: u64,
}

/// The reply to a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// The leader has served the request at this barrier, and the reply has this body.
    AtBarrier(BarrierId, &'a [u8]),
    /// The leader has no such barrier, or the cut has no time left for a heavy read.
    Again,
    /// The leader has waited for expiries, woken clients or locks. The next attempt is settled.
    Settled,
    /// The leader has scanned vectors, and keeps the distances for the next attempt.
    Scanned,
    /// The request has failed with this error.
    Failed(&'a [u8]),
}

/// A shard's open transactions at a barrier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenTransactions {
    /// The transactions that have locks in the shard, each with its primary shard.
    pub prepared: Vec<(TransactionId, ShardId)>,
    /// The transactions that the shard has committed, and whose other shards may lack the decision.
    pub committed: Vec<TransactionId>,
}

/// A snapshot that a leader has begun at a barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutSnapshot {
    /// The leader's node, which writes the file.
    pub node: NodeId,
    /// The barrier's index.
    pub index: Index,
}

impl<'a> Request<'a> {
    /// Builds the read that carries the request.
    pub fn encode(self) -> ArgsBuf {
        match self {
            Self::Begin { cut, hold_micros } => {
                ArgsBuf::from_slices(&[NAME, b"begin", &to_bytes(&[cut, hold_micros])])
            }
            Self::Read { cut, history, args } => {
                let settled = if history.is_settled { IS_SETTLED } else { 0 };
                let scanned = if history.has_scanned { HAS_SCANNED } else { 0 };
                let preliminary = if history.is_preliminary { IS_PRELIMINARY } else { 0 };
                let numbers = to_bytes(&[cut, history.number, settled | scanned | preliminary]);
                ArgsBuf::from_slices(&[NAME, b"read", &numbers, args.bytes()])
            }
            Self::End { cut } => ArgsBuf::from_slices(&[NAME, b"end", &to_bytes(&[cut])]),
        }
    }

    /// Parses a request; `None` for any other read.
    pub(crate) fn decode(args: Args<'a>) -> Option<Self> {
        args.name().filter(|name| *name == NAME)?;
        match (args.get(1)?, &numbers_in(args.get(2)?)[..]) {
            (b"begin", &[cut, hold_micros]) => Some(Self::Begin { cut, hold_micros }),
            (b"read", &[cut, number, flags]) => {
                let is_settled = flags & IS_SETTLED > 0;
                let has_scanned = flags & HAS_SCANNED > 0;
                let is_preliminary = flags & IS_PRELIMINARY > 0;
                let history = ReadHistory { number, is_settled, has_scanned, is_preliminary };
                Some(Self::Read { cut, history, args: Args::parse(args.get(3)?).ok()? })
            }
            (b"end", &[cut]) => Some(Self::End { cut }),
            _ => None,
        }
    }
}

impl<'a> Reply<'a> {
    /// Parses a reply.
    pub fn decode(reply: &'a [u8]) -> Self {
        match reply.split_last() {
            Some((&AT_BARRIER, rest)) => {
                let Some((body, id)) = rest.split_last_chunk::<16>() else { return Self::Again };
                let [term, serial] = numbers_in(id)[..] else { return Self::Again };
                Self::AtBarrier(BarrierId { term, serial }, body)
            }
            Some((&AGAIN, _)) => Self::Again,
            Some((&SCANNED, _)) => Self::Scanned,
            // The leader waits by means of an ordinary `DBSIZE`, and this is its reply.
            _ if reply.starts_with(b":") => Self::Settled,
            _ => Self::Failed(reply),
        }
    }
}

impl BarrierId {
    /// Appends the trailer of [`Reply::AtBarrier`] to its body.
    pub(crate) fn end_reply(self, out: &mut Vec<u8>) {
        out.extend(to_bytes(&[self.term, self.serial]));
        out.push(AT_BARRIER);
    }
}

/// The bytes of [`Reply::Again`].
pub(crate) const AGAIN_REPLY: &[u8] = &[AGAIN];
/// The bytes of [`Reply::Scanned`].
pub(crate) const SCANNED_REPLY: &[u8] = &[SCANNED];

impl OpenTransactions {
    /// Encodes the open transactions of a table.
    pub(crate) fn encode(machine: &Machine) -> Vec<u8> {
        let mut body = Vec::new();
        for transaction in machine.open_transactions() {
            let TransactionId { node, incarnation, number } = transaction.id;
            let primary = match transaction.role {
                TransactionRole::Prepared(primary) => primary.into(),
                TransactionRole::Committed(_) => COMMITTED_HERE,
            };
            body.extend(to_bytes(&[node.into(), incarnation, number, primary]));
        }
        body
    }

    /// Parses the body of the reply to [`Request::End`].
    pub fn decode(body: &[u8]) -> Self {
        let mut all = Self::default();
        for &[node, incarnation, number, primary] in numbers_in(body).as_chunks().0 {
            let id = TransactionId { node: node as u32, incarnation, number };
            if primary == COMMITTED_HERE {
                all.committed.push(id);
            } else {
                all.prepared.push((id, ShardId(primary as u32)));
            }
        }
        all
    }
}

impl CutSnapshot {
    pub(crate) fn encode(self) -> Vec<u8> {
        to_bytes(&[self.node.0.into(), self.index.0])
    }

    /// Parses the body of the reply to a [`snapshot`].
    pub fn decode(body: &[u8]) -> Option<Self> {
        let [node, index] = numbers_in(body)[..] else { return None };
        Some(Self { node: NodeId(node.try_into().ok()?), index: Index(index) })
    }
}

/// The read that begins a snapshot at the barrier, for a backup (P25).
pub fn snapshot() -> ArgsBuf {
    ArgsBuf::from_slices(&[SNAPSHOT])
}

/// Whether a read is a [`snapshot`].
pub(crate) fn is_snapshot(args: Args<'_>) -> bool {
    args.iter().eq([SNAPSHOT])
}

fn to_bytes(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn numbers_in(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number)).collect()
}
