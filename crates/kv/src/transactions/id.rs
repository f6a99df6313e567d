//! Transaction ids.

use crate::args::{Args, ArgsBuf, Malformed, Reader};
use crate::keyspace::Watcher;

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

    /// Encodes the id for a snapshot.
    pub(crate) fn write_to(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.node.to_le_bytes());
        out.extend_from_slice(&self.incarnation.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
    }

    /// The words that end a unit of this transaction in a [feed](crate::feed).
    pub(crate) fn feed_words(self, shards: &[u32]) -> ArgsBuf {
        let mut id = Vec::new();
        self.write_to(&mut id);
        let shards: Vec<u8> = shards.iter().flat_map(|shard| shard.to_le_bytes()).collect();
        ArgsBuf::from_slices(&[&id, &shards])
    }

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

/// Parses the argument at `at` as a number.
pub(crate) fn number(args: Args<'_>, at: usize) -> Option<u64> {
    std::str::from_utf8(args.get(at)?).ok()?.parse().ok()
}
