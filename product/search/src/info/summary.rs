//! The figures of an index for `FT.INFO`: their encoding by each shard, and their sum at the node
//! of the client.
//!
//! A shard that still builds the index sends the short part of the reply. The detailed part puts
//! further figures in front of that.
//!
//! | part | items, as `part.rs` encodes them |
//! |---|---|
//! | short | the counts of documents, failures, bytes and vector bytes; the unread share; the key and the error of a failure, if there is one |
//! | detailed | the count [`DETAILED`]; the counts of [`Sizes`]; a count, and for so many fields the position, the failures, and a key with its error; a short part |

use std::collections::BTreeMap;

use crate::error::Result;
use crate::part::{Reader, Writer};

/// Begins a detailed part. No shard has this many documents.
const DETAILED: u64 = u64::MAX;

/// The state of an index, on one shard or on all.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Summary<'a> {
    /// The indexed documents, without the failures.
    pub(crate) documents: u64,
    /// The documents that the index leaves out, because of a wrong value or their size.
    pub(crate) failures: u64,
    /// The estimated memory of the whole index.
    pub(crate) bytes: u64,
    /// The part of `bytes` for vectors.
    pub(crate) vector_bytes: u64,
    /// The share of the keys that a new index has yet to read, from 0 to 1. The sum of shards has
    /// their mean.
    pub(crate) unread: f64,
    /// The failure with the least key. Unlike the latest, that failure needs no history.
    pub(crate) failure: Option<Failure<'a>>,
    pub(crate) sizes: Sizes,
    /// The fields that caused failures, by their position in the schema.
    pub(crate) failed_fields: BTreeMap<u64, FailedField<'a>>,
}

/// A document that an index leaves out, and the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Failure<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) error: &'a [u8],
}

/// The failures that one field caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedField<'a> {
    pub(crate) count: u64,
    /// The failure with the least key.
    pub(crate) least: Failure<'a>,
}

/// The sizes of an index's structures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// The distinct words of each text field. A word counts once for each shard that has it.
    pub(crate) terms: u64,
    /// The pairs of a document and one of its distinct words, tags, numbers or geo points.
    pub(crate) records: u64,
    /// The words of all texts, with repetitions.
    pub(crate) positions: u64,
    /// The structures that lead from words, tags, numbers and geo points to documents.
    pub(crate) inverted_bytes: u64,
    /// The words in the forward index, which give their positions.
    pub(crate) position_bytes: u64,
    /// The documents' entries, without their positions, sort values and keys.
    pub(crate) entry_bytes: u64,
    pub(crate) sortable_bytes: u64,
    pub(crate) key_bytes: u64,
    pub(crate) shape_bytes: u64,
}

impl<'a> Summary<'a> {
    /// Adds up the parts of all shards. The counts come from other nodes, so their sums saturate.
    pub(crate) fn merge(parts: &[&'a [u8]]) -> Result<Self> {
        let mut sum = Self::default();
        for part in parts {
            let mut reader = Reader(part);
            if part.starts_with(&DETAILED.to_le_bytes()) {
                reader.count()?;
                sum.add_details(&mut reader)?;
            }
            let Self { documents, failures, bytes, vector_bytes, .. } = &mut sum;
            for count in [documents, failures, bytes, vector_bytes] {
                *count = count.saturating_add(reader.count()?);
            }
            sum.unread += reader.number()? / parts.len() as f64;
            if !reader.is_empty() {
                let failure = Failure::read(&mut reader)?;
                sum.failure = Some(sum.failure.map_or(failure, |least| least.min(failure)));
            }
        }
        Ok(sum)
    }

    /// Adds the figures that only a detailed part has.
    fn add_details(&mut self, reader: &mut Reader<'a>) -> Result<()> {
        for count in self.sizes.counts_mut() {
            *count = count.saturating_add(reader.count()?);
        }
        for _ in 0..reader.count()? {
            let position = reader.count()?;
            let count = reader.count()?;
            let least = Failure::read(reader)?;
            let sum = self.failed_fields.entry(position).or_insert(FailedField { count: 0, least });
            sum.count = sum.count.saturating_add(count);
            sum.least = sum.least.min(least);
        }
        Ok(())
    }

    /// Writes a detailed part.
    pub(crate) fn write_detailed(&self, writer: &mut Writer) {
        writer.count(DETAILED);
        let mut sizes = self.sizes;
        for count in sizes.counts_mut() {
            writer.count(*count);
        }
        writer.count(self.failed_fields.len() as u64);
        for (position, failed) in &self.failed_fields {
            writer.count(*position);
            writer.count(failed.count);
            failed.least.write(writer);
        }
        self.write(writer);
    }

    /// Writes a short part.
    pub(crate) fn write(&self, writer: &mut Writer) {
        for count in [self.documents, self.failures, self.bytes, self.vector_bytes] {
            writer.count(count);
        }
        writer.number(self.unread);
        if let Some(failure) = self.failure {
            failure.write(writer);
        }
    }
}

impl<'a> Failure<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self> {
        Ok(Self { key: reader.text()?, error: reader.text()? })
    }

    fn write(self, writer: &mut Writer) {
        writer.text(self.key);
        writer.text(self.error);
    }
}

impl Sizes {
    /// The counts in the order of a part.
    fn counts_mut(&mut self) -> [&mut u64; 9] {
        [
            &mut self.terms,
            &mut self.records,
            &mut self.positions,
            &mut self.inverted_bytes,
            &mut self.position_bytes,
            &mut self.entry_bytes,
            &mut self.sortable_bytes,
            &mut self.key_bytes,
            &mut self.shape_bytes,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_failure(key: &[u8]) -> Summary<'_> {
        let least = Failure { key, error: b"not a number" };
        Summary {
            documents: 2,
            failures: 1,
            failure: Some(least),
            sizes: Sizes { records: 5, shape_bytes: 7, ..Sizes::default() },
            failed_fields: [(3, FailedField { count: 1, least })].into(),
            ..Summary::default()
        }
    }

    #[test]
    fn short_and_detailed_parts_add_up() {
        let mut writers = [(); 3].map(|()| Writer::default());
        with_failure(b"c").write_detailed(&mut writers[0]);
        with_failure(b"b").write_detailed(&mut writers[1]);
        with_failure(b"a").write(&mut writers[2]);
        let parts = writers.each_ref().map(|writer| writer.0.as_slice());
        let sum = Summary::merge(&parts).expect("the parts are whole");
        assert_eq!((sum.documents, sum.sizes.records, sum.sizes.shape_bytes), (6, 10, 14));
        assert_eq!(sum.failure, with_failure(b"a").failure);
        assert_eq!(sum.failed_fields[&3].count, 2);
        assert_eq!(sum.failed_fields[&3].least.key, b"b");
    }

    #[test]
    fn short_part_keeps_its_bytes() {
        let mut writer = Writer::default();
        Summary { failure: None, ..with_failure(b"a") }.write(&mut writer);
        assert_eq!(writer.0, [2_u64, 1, 0, 0, 0].map(u64::to_le_bytes).as_flattened());
    }
}
