//! The read with which a node asks a shard for its part of a search, and the shard's replies.
//!
//! | argument after `FLOTILLA search` | content |
//! |---|---|
//! | 1 | the index's number, decimal |
//! | 2 | `search`, `aggregate`, `tagvals` or `info` |
//! | 3 | the round: `statistics`, `part` or `ranked` |
//! | 4 | for `ranked`, the statistics of all shards |
//! | 5 … | the client's arguments, from the index's name on |
//!
//! The reply is a bulk string for the merge, an error for the client, or a [`NotReady`].

use flotilla_search::Verb;

use crate::args::{Args, ArgsBuf};
use crate::index_catalog::IndexId;
use crate::internal::Internal;
use crate::transactions::number;

/// A request for a shard's part of a search.
#[derive(Clone, Debug)]
pub struct Query<'a> {
    /// The index.
    pub index: IndexId,
    /// The client's command.
    pub verb: Verb,
    /// The kind of reply.
    pub round: Round<'a>,
    /// The client's arguments, from the index's name on.
    pub words: Vec<&'a [u8]>,
}

/// A round of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Round<'a> {
    /// Asks for the counts of words on which scores depend.
    Statistics,
    /// Asks for the rows, scored by these statistics or else by the shard's own.
    Part(Option<&'a [u8]>),
}

/// The reason why the client's node must ask a shard again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// The leader lacks the index: one of the two nodes has an old catalog.
    UnknownIndex,
    /// The leader builds the index, or has too many scans of vectors under way.
    Busy,
}

impl<'a> Query<'a> {
    /// Whether a read is a query.
    pub fn is_in(args: Args<'_>) -> bool {
        Internal::Search.matches(args)
    }

    /// Builds the read.
    pub fn encode(&self) -> ArgsBuf {
        let index = self.index.0.to_string();
        let (round, statistics): (&[u8], &[u8]) = match self.round {
            Round::Statistics => (b"statistics", b""),
            Round::Part(None) => (b"part", b""),
            Round::Part(Some(statistics)) => (b"ranked", statistics),
        };
        let head = [index.as_bytes(), name_of(self.verb), round, statistics];
        Internal::Search.encode(head.into_iter().chain(self.words.iter().copied()))
    }

    pub(super) fn decode(args: Args<'a>) -> Option<Self> {
        let verbs = [Verb::Search, Verb::Aggregate, Verb::TagValues, Verb::Info];
        let verb = verbs.into_iter().find(|verb| args.get(3) == Some(name_of(*verb)))?;
        let round = match args.get(4)? {
            b"statistics" => Round::Statistics,
            b"part" => Round::Part(None),
            b"ranked" => Round::Part(args.get(5)),
            _ => return None,
        };
        let words = args.iter().skip(6).collect();
        Some(Self { index: IndexId(number(args, 2)?), verb, round, words })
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

fn name_of(verb: Verb) -> &'static [u8] {
    match verb {
        Verb::Search => b"search",
        Verb::Aggregate => b"aggregate",
        Verb::TagValues => b"tagvals",
        Verb::Info => b"info",
    }
}
