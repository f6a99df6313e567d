//! A wire format for [`Message`]s and [`Signal`]s. A host may also use a format of its own.
//!
//! ```
//! use std::sync::Arc;
//!
//! use flotilla_raft::codec::{Decoded, Reader, decode};
//! use flotilla_raft::{Body, Message, ReplicaId, Term};
//!
//! let body = Body::TimeoutNow;
//! let message = Message { from: ReplicaId(1), to: ReplicaId(2), term: Term(3), body };
//! let mut packet = Vec::new();
//! message.encode(&mut packet);
//! assert_eq!(packet, [1, 2, 3, 8]);
//!
//! let packet = Arc::new(packet);
//! let mut reader: Reader = Reader::new(&packet);
//! assert_eq!(decode(&mut reader, &packet), Ok(Decoded::Message(message)));
//! ```
//!
//! The format has no checksum and names no group, so the host must add both. No bytes make the
//! decoder panic, or allocate for more items than the bytes can hold.
//!
//! A `number` is an unsigned LEB128 number of at most 64 bits, a `flag` is a byte that is 0 or 1,
//! and `bytes` is a number (the length) and that many bytes. Each message begins with
//! `from, to, term: numbers, tag: u8`, and continues according to its tag:
//!
//! | tag | message | fields |
//! |---|---|---|
//! | 1 | RequestPreVote | last index, last term: numbers |
//! | 2 | PreVoteReply | granted: flag |
//! | 3 | RequestVote | last index, last term: numbers, transfer: flag |
//! | 4 | VoteReply | granted: flag |
//! | 5 | AppendEntries | prev index, prev term, commit, round, count: numbers, then the entries |
//! | 6 | AppendReply, matched | round, index: numbers |
//! | 7 | AppendReply, conflict | round, prev index, hint index, hint term: numbers |
//! | 8 | TimeoutNow | |
//! | 9 | ReadIndex | nonce, number: numbers |
//! | 10 | ReadIndexReply | nonce, number, index: numbers |
//! | 11 | FetchEntries | count, then index and term of each: numbers |
//! | 12 | FetchedEntries | count, then the indexes missing, count: numbers, then index and entry of each |
//! | 13 | FetchSnapshot | least index: number |
//! | 14 to 19 | the signals Announce, Commit, Receipt, Request, Grant, Return | index, start, time: numbers |
//!
//! An entry is `term: number, kind: u8 (0 empty, 1 normal, 2 configuration), payload: bytes`; its
//! index follows from its position. A received payload is a view into the packet, which therefore
//! stays in memory as long as any of its entries.

mod fields;

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

pub use fields::{DecodeError, Reader, put_bytes, put_number};

use crate::{
    AppendOutcome, Body, Entry, EntryKind, Index, Message, Payload, ReplicaId, Signal, SignalKind,
    Stamp, Term, Time,
};

const REQUEST_PRE_VOTE: u8 = 1;
const PRE_VOTE_REPLY: u8 = 2;
const REQUEST_VOTE: u8 = 3;
const VOTE_REPLY: u8 = 4;
const APPEND_ENTRIES: u8 = 5;
const APPEND_MATCHED: u8 = 6;
const APPEND_CONFLICT: u8 = 7;
const TIMEOUT_NOW: u8 = 8;
const READ_INDEX: u8 = 9;
const READ_INDEX_REPLY: u8 = 10;
const FETCH_ENTRIES: u8 = 11;
const FETCHED_ENTRIES: u8 = 12;
const FETCH_SNAPSHOT: u8 = 13;
const FIRST_SIGNAL: u8 = 14;
/// The kinds of signals in the order of their tags, which is part of the format.
const SIGNALS: [SignalKind; 6] = {
    use SignalKind::{Announce, Commit, Grant, Receipt, Request, Return};
    [Announce, Commit, Receipt, Request, Grant, Return]
};

/// The minimum size of an entry's term, kind and payload length, bytes.
const ENTRY_BYTES_MIN: usize = 3;

/// A result of [`decode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// A message, for [`Input::Message`](crate::Input::Message).
    Message(Message),
    /// A signal, for [`Raft::on_signal`](crate::Raft::on_signal).
    Signal(Signal),
}

impl Signal {
    /// Appends this signal to `out`, in the format of [`codec`](crate::codec).
    pub fn encode(&self, out: &mut Vec<u8>) {
        let position =
            SIGNALS.iter().position(|it| *it == self.kind).expect("all kinds are listed");
        for number in [self.from.0, self.to.0, self.term.0] {
            put_number(out, number);
        }
        out.push(FIRST_SIGNAL + position as u8);
        for number in [self.index.0, self.stamp.start, self.stamp.at.0] {
            put_number(out, number);
        }
    }
}

impl Message {
    /// Appends this message to `out`, in the format of [`codec`](crate::codec).
    ///
    /// Panics if the entries of an append don't follow its `prev_index` without gaps.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut begin = |tag: u8, numbers: &[u64]| {
            for number in [self.from.0, self.to.0, self.term.0] {
                put_number(out, number);
            }
            out.push(tag);
            for &number in numbers {
                put_number(out, number);
            }
        };
        match &self.body {
            Body::RequestPreVote { last_index, last_term } => {
                begin(REQUEST_PRE_VOTE, &[last_index.0, last_term.0]);
            }
            Body::PreVoteReply { granted } => {
                begin(PRE_VOTE_REPLY, &[]);
                out.push(u8::from(*granted));
            }
            Body::RequestVote { last_index, last_term, transfer } => {
                begin(REQUEST_VOTE, &[last_index.0, last_term.0]);
                out.push(u8::from(*transfer));
            }
            Body::VoteReply { granted } => {
                begin(VOTE_REPLY, &[]);
                out.push(u8::from(*granted));
            }
            Body::AppendEntries { prev_index, prev_term, commit, round, entries } => {
                let count = entries.len() as u64;
                begin(APPEND_ENTRIES, &[prev_index.0, prev_term.0, commit.0, *round, count]);
                put_entries(out, *prev_index, entries);
            }
            Body::AppendReply { round, outcome } => match outcome {
                AppendOutcome::Matched { index } => begin(APPEND_MATCHED, &[*round, index.0]),
                AppendOutcome::Conflict { prev_index, hint_index, hint_term } => {
                    begin(APPEND_CONFLICT, &[*round, prev_index.0, hint_index.0, hint_term.0]);
                }
            },
            Body::TimeoutNow => begin(TIMEOUT_NOW, &[]),
            Body::FetchEntries { places } => {
                let places = places.iter().flat_map(|(index, term)| [index.0, term.0]);
                let numbers: Vec<u64> = places.collect();
                begin(FETCH_ENTRIES, &[&[numbers.len() as u64 / 2], numbers.as_slice()].concat());
            }
            Body::FetchedEntries { entries, missing } => {
                let mut numbers = vec![missing.len() as u64];
                numbers.extend(missing.iter().map(|index| index.0));
                numbers.push(entries.len() as u64);
                begin(FETCHED_ENTRIES, &numbers);
                for entry in entries {
                    put_number(out, entry.index.0);
                    put_entry(out, entry);
                }
            }
            Body::FetchSnapshot { at_least } => begin(FETCH_SNAPSHOT, &[at_least.0]),
            Body::ReadIndex { nonce, number } => begin(READ_INDEX, &[*nonce, *number]),
            Body::ReadIndexReply { nonce, number, index } => {
                begin(READ_INDEX_REPLY, &[*nonce, *number, index.0]);
            }
        }
    }
}

fn put_entries(out: &mut Vec<u8>, prev_index: Index, entries: &[Entry]) {
    let mut index = prev_index;
    for entry in entries {
        index = index.next();
        assert!(entry.index == index, "the entries of an append follow each other");
        put_entry(out, entry);
    }
}

fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    put_number(out, entry.term.0);
    out.push(match entry.kind {
        EntryKind::Empty => 0,
        EntryKind::Normal => 1,
        EntryKind::Configuration => 2,
    });
    put_bytes(out, entry.payload.bytes());
}

/// Reads the next message or signal. The payloads of its entries are views into `packet`.
///
/// `reader` must have been created on all of `packet`.
#[inline]
pub fn decode<E: From<DecodeError>>(
    reader: &mut Reader<'_, E>,
    packet: &Arc<Vec<u8>>,
) -> Result<Decoded, E> {
    Decoder { reader, block: packet }.message()
}

/// Reads one message. The strings that its methods pass to the reader name the fields in errors.
struct Decoder<'a, 'b, E> {
    reader: &'a mut Reader<'b, E>,
    /// The whole packet, to which the reader's positions refer.
    block: &'a Arc<Vec<u8>>,
}

impl<E: From<DecodeError>> Decoder<'_, '_, E> {
    #[inline]
    fn message(&mut self) -> Result<Decoded, E> {
        let from = ReplicaId(self.reader.number("sender of a message")?);
        let to = ReplicaId(self.reader.number("receiver of a message")?);
        let term = self.term("term of a message")?;
        let tag = self.reader.byte("kind of message")?;
        if tag >= FIRST_SIGNAL {
            let (kind, index, stamp) = self.signal(tag)?;
            return Ok(Decoded::Signal(Signal { from, to, term, kind, index, stamp }));
        }
        let body = match tag {
            REQUEST_PRE_VOTE => Body::RequestPreVote {
                last_index: self.index("candidate's last index")?,
                last_term: self.term("candidate's last term")?,
            },
            PRE_VOTE_REPLY => Body::PreVoteReply { granted: self.reader.flag("pre-vote")? },
            REQUEST_VOTE => Body::RequestVote {
                last_index: self.index("candidate's last index")?,
                last_term: self.term("candidate's last term")?,
                transfer: self.reader.flag("transfer of leadership")?,
            },
            VOTE_REPLY => Body::VoteReply { granted: self.reader.flag("vote")? },
            APPEND_ENTRIES => self.append_entries()?,
            APPEND_MATCHED => {
                let round = self.reader.number("round of an answer")?;
                let index = self.index("matched index")?;
                Body::AppendReply { round, outcome: AppendOutcome::Matched { index } }
            }
            APPEND_CONFLICT => Body::AppendReply {
                round: self.reader.number("round of an answer")?,
                outcome: AppendOutcome::Conflict {
                    prev_index: self.index("refused index")?,
                    hint_index: self.index("hinted index")?,
                    hint_term: self.term("hinted term")?,
                },
            },
            TIMEOUT_NOW => Body::TimeoutNow,
            FETCH_ENTRIES => self.fetch_entries()?,
            FETCHED_ENTRIES => self.fetched_entries()?,
            FETCH_SNAPSHOT => Body::FetchSnapshot { at_least: self.index("snapshot asked for")? },
            READ_INDEX => Body::ReadIndex {
                nonce: self.reader.number("nonce of a read")?,
                number: self.reader.number("number of a read")?,
            },
            READ_INDEX_REPLY => Body::ReadIndexReply {
                nonce: self.reader.number("nonce of a read")?,
                number: self.reader.number("number of a read")?,
                index: self.index("read index")?,
            },
            _ => return Err(DecodeError::Value { field: "kind of message" }.into()),
        };
        Ok(Decoded::Message(Message { from, to, term, body }))
    }

    fn signal(&mut self, tag: u8) -> Result<(SignalKind, Index, Stamp), E> {
        let kind = SIGNALS.get(usize::from(tag.wrapping_sub(FIRST_SIGNAL)));
        let kind = *kind.ok_or(DecodeError::Value { field: "kind of message" })?;
        let index = self.index("index of a signal")?;
        let start = self.reader.number("start")?;
        Ok((kind, index, Stamp { start, at: Time(self.reader.number("time of a signal")?) }))
    }

    fn append_entries(&mut self) -> Result<Body, E> {
        let prev_index = self.index("previous index")?;
        let prev_term = self.term("previous term")?;
        let commit = self.index("commit index")?;
        let round = self.reader.number("round of a request")?;
        let count = self.reader.count(ENTRY_BYTES_MIN, "entries")?;
        // The indexes of the entries must not overflow.
        let last = prev_index.0.checked_add(count as u64);
        last.ok_or(DecodeError::Value { field: "previous index" })?;
        let mut entries = Vec::with_capacity(count);
        let mut index = prev_index;
        for _ in 0..count {
            index = index.next();
            entries.push(self.entry(index)?);
        }
        Ok(Body::AppendEntries { prev_index, prev_term, commit, round, entries })
    }

    fn fetch_entries(&mut self) -> Result<Body, E> {
        // An index and a term take at least a byte each.
        let count = self.reader.count(2, "entries asked for")?;
        let mut places = Vec::with_capacity(count);
        for _ in 0..count {
            places.push((self.index("entry asked for")?, self.term("term of an entry asked for")?));
        }
        Ok(Body::FetchEntries { places })
    }

    fn fetched_entries(&mut self) -> Result<Body, E> {
        let count = self.reader.count(1, "missing entries")?;
        let mut missing = Vec::with_capacity(count);
        for _ in 0..count {
            missing.push(self.index("missing entry")?);
        }
        let count = self.reader.count(1 + ENTRY_BYTES_MIN, "fetched entries")?;
        let mut entries = Vec::with_capacity(count);
        for _ in 0..count {
            let index = self.index("fetched entry")?;
            entries.push(self.entry(index)?);
        }
        Ok(Body::FetchedEntries { entries, missing })
    }

    fn entry(&mut self, index: Index) -> Result<Entry, E> {
        let term = self.term("term of an entry")?;
        let kind = match self.reader.byte("kind of entry")? {
            0 => EntryKind::Empty,
            1 => EntryKind::Normal,
            2 => EntryKind::Configuration,
            _ => return Err(DecodeError::Value { field: "kind of entry" }.into()),
        };
        let length = self.reader.bytes("payload of an entry")?.len();
        let end = self.reader.position();
        // An empty view would keep the packet in memory needlessly.
        let payload = match length {
            0 => Payload::default(),
            _ => Payload::view(self.block, end - length..end),
        };
        Ok(Entry { index, term, kind, payload })
    }

    fn index(&mut self, field: &'static str) -> Result<Index, E> {
        self.reader.number(field).map(Index)
    }

    fn term(&mut self, field: &'static str) -> Result<Term, E> {
        self.reader.number(field).map(Term)
    }
}
