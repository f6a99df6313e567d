//! The read with which a node asks a shard for its parts of some searches, and the shard's replies.
//!
//! The client's node asks every shard, and merges their parts. The read is in no log. The shard
//! answers all queries of one read from one state (`searching.rs`). Nodes of different releases
//! exchange these bytes.
//!
//! | argument after `FLOTILLA search` | content |
//! |---|---|
//! | 1 | `batch` |
//! | 2 | the most work that a `TIMEOUT` may allow, decimal |
//! | for each query, 1 | the index's number, decimal |
//! | 2 | `search`, `aggregate`, `hybrid`, `tagvals` or `info` |
//! | 3 | the encoded [`Fetch`] |
//! | 4 | the statistics of all shards, or nothing |
//! | 5 | the number of words, decimal |
//! | 6 … | the client's words, from the index's name on |
//!
//! The reply is a [`NotReady`], an error for the client, or a bulk string with a [`QueryResult`]
//! for each query:
//!
//! | bytes | content |
//! |---|---|
//! | 1 | `+` for a part, or `-` for an error reply |
//! | 8 | the length, little endian |
//! | that length | the part or the error reply |

use flotilla_search::{Fetch, Verb};

use crate::args::{Args, ArgsBuf};
use crate::index_catalog::IndexId;
use crate::internal::Internal;

const BATCH: &[u8] = b"batch";
const PART: u8 = b'+';
const ERROR: u8 = b'-';
/// The bytes before the content of an answer.
const ANSWER_HEADER_BYTES: usize = 1 + size_of::<u64>();

/// The queries of one read.
#[derive(Clone, Debug)]
pub struct Batch<'a> {
    /// One query for each search of a transaction, or else a single query.
    pub queries: Vec<Query<'a>>,
    /// The most work that a `TIMEOUT` may allow.
    pub work_max: u64,
}

/// A request for a shard's part of a search.
#[derive(Clone, Debug)]
pub struct Query<'a> {
    /// The index.
    pub index: IndexId,
    /// The client's command.
    pub verb: Verb,
    /// The content of the part.
    pub fetch: Fetch,
    /// The statistics of all shards. Without those, the shard scores by its own.
    pub statistics: Option<&'a [u8]>,
    /// The client's arguments, from the index's name on.
    pub words: Vec<&'a [u8]>,
}

/// A shard's answer to one query: its part, or the client's error reply.
pub type QueryResult<T> = Result<T, T>;

/// The reason why the client's node must ask a shard again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// The leader lacks the index: one of the two nodes has an old catalog.
    UnknownIndex,
    /// The leader builds the index, or has too many scans of vectors under way.
    Busy,
}

impl<'a> Batch<'a> {
    /// Builds the read.
    pub fn encode(&self) -> ArgsBuf {
        let work_max = self.work_max.to_string();
        let mut read = Internal::Search.encode([BATCH, work_max.as_bytes()]);
        for query in &self.queries {
            read.push(query.index.0.to_string().as_bytes());
            read.push(name_of(query.verb));
            read.push(&query.fetch.encode());
            read.push(query.statistics.unwrap_or_default());
            read.push(query.words.len().to_string().as_bytes());
            for word in &query.words {
                read.push(word);
            }
        }
        read
    }

    /// Parses a read; `None` if it is malformed.
    pub(super) fn decode(args: Args<'a>) -> Option<Self> {
        if args.get(2) != Some(BATCH) {
            return None;
        }
        let mut rest = args.iter().skip(3);
        let work_max = decimal(rest.next()?)?;
        let mut queries = Vec::new();
        while let Some(index) = rest.next() {
            let index = IndexId(decimal(index)?);
            let verb = verb_named(rest.next()?)?;
            let fetch = Fetch::decode(rest.next()?).ok()?;
            let statistics = Some(rest.next()?).filter(|bytes| !bytes.is_empty());
            let word_count = decimal(rest.next()?)?;
            let words = (0..word_count).map(|_| rest.next()).collect::<Option<_>>()?;
            queries.push(Query { index, verb, fetch, statistics, words });
        }
        Some(Self { queries, work_max })
    }

    /// Splits the bulk string of a shard's reply. Returns `None` if that string is malformed.
    pub fn answers_in(mut bulk: &[u8]) -> Option<Vec<QueryResult<&[u8]>>> {
        let mut answers = Vec::new();
        while let Some((&kind, rest)) = bulk.split_first() {
            let (length, rest) = rest.split_first_chunk()?;
            let (content, rest) = rest.split_at_checked(u64::from_le_bytes(*length) as usize)?;
            answers.push(if kind == PART { Ok(content) } else { Err(content) });
            bulk = rest;
        }
        Some(answers)
    }
}

impl Query<'_> {
    /// Whether a read holds queries.
    pub fn is_in(args: Args<'_>) -> bool {
        Internal::Search.matches(args)
    }
}

impl NotReady {
    /// The reason that a reply gives, if any.
    pub fn of(reply: &[u8]) -> Option<Self> {
        [Self::UnknownIndex, Self::Busy].into_iter().find(|reason| reason.reply() == reply)
    }

    /// The reply.
    pub fn reply(self) -> &'static [u8] {
        match self {
            Self::UnknownIndex => b"+unknown\r\n",
            Self::Busy => b"+busy\r\n",
        }
    }
}

/// A shard's reply with these answers.
pub(super) fn reply_with(answers: Vec<QueryResult<Vec<u8>>>) -> Vec<u8> {
    let lengths = answers.iter().map(|(Ok(content) | Err(content))| content.len());
    let length = lengths.sum::<usize>() + answers.len() * ANSWER_HEADER_BYTES;
    let mut reply = format!("${length}\r\n").into_bytes();
    reply.reserve_exact(length + 2);
    for answer in answers {
        reply.push(if answer.is_ok() { PART } else { ERROR });
        let (Ok(content) | Err(content)) = answer;
        reply.extend((content.len() as u64).to_le_bytes());
        reply.extend(content);
    }
    reply.extend(b"\r\n");
    reply
}

fn name_of(verb: Verb) -> &'static [u8] {
    match verb {
        Verb::Search => b"search",
        Verb::Aggregate => b"aggregate",
        Verb::Hybrid => b"hybrid",
        Verb::TagValues => b"tagvals",
        Verb::Info => b"info",
    }
}

fn verb_named(name: &[u8]) -> Option<Verb> {
    let verbs = [Verb::Search, Verb::Aggregate, Verb::Hybrid, Verb::TagValues, Verb::Info];
    verbs.into_iter().find(|verb| name_of(*verb) == name)
}

fn decimal(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}
