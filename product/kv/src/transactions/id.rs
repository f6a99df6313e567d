//! The ids of transactions and of watches, as nodes write them into requests.
//!
//! An id is three decimal words: the node, its incarnation, and a number that this boot uses once.
//! So no id recurs, and a shard can tell from a node's session whether a transaction is over. A
//! client's `WATCH` has an id of the same form.
//!
//! Logs store the words, so a parser must keep accepting all that it accepts. Each parser returns
//! `None` for a missing or malformed word.

use crate::args::{Args, ArgsBuf, Malformed, Reader};
use crate::keyspace::{CheckedWatch, Watcher};

/// Identifies a cross-shard transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId {
    /// The node whose client began the transaction.
    pub node: u32,
    /// The boot of that node.
    pub incarnation: u64,
    /// A sequence number (position) of that node, reserved for this transaction.
    pub number: u64,
}

impl TransactionId {
    /// Parses the id from the three text arguments starting at `at`.
    pub(crate) fn of(args: Args<'_>, at: usize) -> Option<Self> {
        let node = u32::try_from(number(args, at)?).ok()?;
        Some(Self { node, incarnation: number(args, at + 1)?, number: number(args, at + 2)? })
    }

    /// Encodes the id for a snapshot or a feed: 4, 8 and 8 bytes, little-endian.
    pub(crate) fn write_to(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.node.to_le_bytes());
        out.extend_from_slice(&self.incarnation.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
    }

    /// The words that end a step of this transaction in a [feed](crate::feed): the id, and the
    /// secondaries of a commit.
    pub(crate) fn feed_words(self, shards: &[u32]) -> ArgsBuf {
        let mut id = Vec::new();
        self.write_to(&mut id);
        let shards: Vec<u8> = shards.iter().flat_map(|shard| shard.to_le_bytes()).collect();
        ArgsBuf::from_slices(&[&id, &shards])
    }

    /// Decodes the result of `write_to`.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            node: reader.u32("node of a transaction")?,
            incarnation: reader.u64("incarnation of a transaction")?,
            number: reader.u64("number of a transaction")?,
        })
    }
}

impl Watcher {
    /// Parses the client from the arguments after the subcommand.
    pub(crate) fn of(args: Args<'_>) -> Option<Self> {
        let TransactionId { node, incarnation, number: client } = TransactionId::of(args, 2)?;
        Some(Self { node, incarnation, client })
    }
}

/// The watch that a request asks a shard to check. The default stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCheck {
    /// The number that the client's node has given the watch.
    pub number: u64,
    /// The keys that the shard must have in the watch; 0 below feature level 2. So a watch fails if
    /// a shard has dropped it, or a key has moved without it.
    pub keys: usize,
}

impl WatchCheck {
    /// The word of a request: `number`, or `number/keys`.
    #[must_use]
    pub fn to_word(self) -> String {
        let Self { number, keys } = self;
        if keys == 0 { number.to_string() } else { format!("{number}/{keys}") }
    }

    /// Parses the word at `at`.
    pub(crate) fn of(args: Args<'_>, at: usize) -> Option<Self> {
        let word = std::str::from_utf8(args.get(at)?).ok()?;
        let (number, keys) = word.split_once('/').unwrap_or((word, "0"));
        Some(Self { number: number.parse().ok()?, keys: keys.parse().ok()? })
    }
}

impl CheckedWatch {
    /// Parses the node behind the subcommand, and the check at `at`.
    pub(crate) fn of(args: Args<'_>, at: usize) -> Option<Self> {
        let node = number(args, 2)?.try_into().ok()?;
        let incarnation = number(args, 3)?;
        let WatchCheck { number: client, keys } = WatchCheck::of(args, at)?;
        Some(Self { watcher: Watcher { node, incarnation, client }, keys })
    }
}

/// Parses the argument at `at` as a number.
pub(crate) fn number(args: Args<'_>, at: usize) -> Option<u64> {
    std::str::from_utf8(args.get(at)?).ok()?.parse().ok()
}
