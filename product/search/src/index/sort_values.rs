//! The *sort values* of one field, stored column-wise: Lucene's *doc values*.
//!
//! The sort value of a document is its first value in the field (`content.rs`). A numeric field
//! always has sort values, and any other field with `SORTABLE`. Sorting, grouping and tests of a
//! range read these values by the document's id, and so touch neither the document nor its entry in
//! the index.

use std::borrow::Cow;

use roaring::RoaringBitmap;

use super::by_hash::{ByHash, HASHED_BYTES};
use super::by_id::ById;
use super::slab::Slab;
use super::{BITMAP_ID_BYTES, Index};
use crate::content::Values;
use crate::definition::Kind;
use crate::value::Value;
use crate::work::{LOOKUP, STEP};

/// With one id in so many, or more, a pass finds several values in each line of the processor's
/// cache.
const SPARSENESS_MAX: u64 = 8;

/// The first value of each document that has one.
#[derive(Clone, Debug)]
pub(super) enum SortValues {
    Numbers(Numbers),
    Texts(Texts),
}

/// The sort values of a numeric field.
#[derive(Clone, Debug, Default)]
pub(super) struct Numbers {
    /// The first number of each document.
    pub(super) firsts: ById<f64>,
    /// The documents that have further numbers. A test of a range must read those from the forward
    /// index (`cell.rs`).
    pub(super) with_more: RoaringBitmap,
}

/// Each distinct text is stored once, under an *ordinal*. Ordinals say nothing about the order.
#[derive(Clone, Debug)]
pub(super) struct Texts {
    /// The ordinal of each document's text.
    ordinals: ById<u32>,
    /// The texts, by their ordinals.
    distinct: Slab<Text>,
    by_hash: ByHash,
    /// The memory of `distinct` and `by_hash`.
    distinct_bytes: usize,
}

/// Invariant: at least one document has the text.
#[derive(Clone, Debug)]
struct Text {
    value: Value,
    hash: u32,
    /// The number of documents with this text.
    documents: u32,
}

impl SortValues {
    /// No values for a field of this type. `seed` seeds the hash table.
    pub(super) fn new(kind: Kind, seed: u64) -> Self {
        if kind == Kind::Numeric {
            return Self::Numbers(Numbers::default());
        }
        Self::Texts(Texts {
            ordinals: ById::default(),
            distinct: Slab::default(),
            by_hash: ByHash::new(seed),
            distinct_bytes: 0,
        })
    }

    /// Adds the sort value of a new document, if its `values` have one.
    pub(super) fn insert(&mut self, id: u32, values: Values<'_>) {
        match (self, values.rank) {
            (_, None) => {}
            (Self::Numbers(numbers), Some(Value::Number(first))) => {
                numbers.firsts.insert(id, first);
                if values.numbers.len() > 1 {
                    numbers.with_more.insert(id);
                }
            }
            (Self::Texts(texts), Some(Value::Text(text))) => texts.insert(id, text),
            _ => unreachable!("only a numeric field sorts by a number"),
        }
    }

    /// Undoes [`Self::insert`].
    pub(super) fn remove(&mut self, id: u32) {
        match self {
            Self::Numbers(numbers) => {
                numbers.firsts.remove(id);
                numbers.with_more.remove(id);
            }
            Self::Texts(texts) => texts.remove(id),
        }
    }

    /// The value of a document, if there is one.
    #[inline]
    pub(super) fn get(&self, id: u32) -> Option<Cow<'_, Value>> {
        Some(match self {
            Self::Numbers(numbers) => Cow::Owned(Value::Number(numbers.firsts.get(id)?)),
            Self::Texts(texts) => Cow::Borrowed(&texts.distinct[texts.ordinals.get(id)?].value),
        })
    }

    /// Returns an integer for the value of a document, if there is one. Documents with equal codes
    /// have equal values. A code holds only until the next write.
    #[inline]
    pub(super) fn code(&self, id: u32) -> Option<u64> {
        match self {
            Self::Numbers(numbers) => numbers.firsts.get(id).map(f64::to_bits),
            Self::Texts(texts) => texts.ordinals.get(id).map(u64::from),
        }
    }

    /// The values, if the field is numeric.
    pub(super) fn numbers(&self) -> Option<&Numbers> {
        if let Self::Numbers(numbers) = self { Some(numbers) } else { None }
    }

    /// An estimate of the memory in use.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Numbers(Numbers { firsts, with_more }) => {
                firsts.bytes() + with_more.len() as usize * BITMAP_ID_BYTES
            }
            Self::Texts(texts) => texts.ordinals.bytes() + texts.distinct_bytes,
        }
    }
}

impl Texts {
    fn insert(&mut self, id: u32, text: Vec<u8>) {
        let hash = self.by_hash.hash(&text);
        let new = Text { value: Value::Text(text), hash, documents: 0 };
        let known = self.by_hash.find(hash, |ordinal| self.distinct[ordinal].value == new.value);
        let ordinal = known.unwrap_or_else(|| {
            self.distinct_bytes += new.bytes();
            let ordinal = self.distinct.insert(new);
            self.by_hash.insert(hash, ordinal);
            ordinal
        });
        self.distinct[ordinal].documents += 1;
        self.ordinals.insert(id, ordinal);
    }

    fn remove(&mut self, id: u32) {
        let Some(ordinal) = self.ordinals.remove(id) else { return };
        self.distinct[ordinal].documents -= 1;
        if self.distinct[ordinal].documents == 0 {
            let text = self.distinct.remove(ordinal);
            self.by_hash.remove(text.hash, ordinal);
            self.distinct_bytes -= text.bytes();
        }
    }
}

impl Text {
    fn bytes(&self) -> usize {
        size_of::<Self>() + HASHED_BYTES + self.value.heap_bytes()
    }
}

impl Index {
    /// The work of reading one sort value in a pass over these ids, in the units of `work.rs`.
    pub(super) fn sort_value_work(&self, ids: &RoaringBitmap) -> u64 {
        let is_dense = ids.len() * SPARSENESS_MAX >= u64::from(self.entries.end());
        if is_dense { 3 * STEP } else { LOOKUP / 2 }
    }
}

#[cfg(test)]
mod tests {
    use super::{Index, LOOKUP, STEP};
    use crate::{Definition, Document};

    #[test]
    fn sort_values_are_cheaper_in_a_pass_over_an_eighth_of_the_ids() {
        let definition = Definition::parse(&[b"SCHEMA", b"n", b"NUMERIC"]).expect("valid");
        let mut index = Index::new(definition, 0);
        for key in 0..80_u8 {
            index.put(&[key], Document::Hash(&[(b"n", b"1")]));
        }
        let work = |ids: u32| index.sort_value_work(&(0..ids).collect());
        assert_eq!([work(1), work(9)], [LOOKUP / 2; 2]);
        assert_eq!([work(10), work(80)], [3 * STEP; 2]);
    }
}
