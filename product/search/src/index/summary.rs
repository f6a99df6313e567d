//! One shard's figures for `FT.INFO`: its counts of documents and words, and its estimates of
//! memory.
//!
//! The node of the client adds up the figures of all shards (`info/summary.rs`). A client may poll
//! `FT.INFO`, so the figures take time only for each field, not for each document: every write
//! keeps the running sums current.

use super::column::Column;
use super::{Entry, Index, TREE_KEY_BYTES};
use crate::definition::Kind;
use crate::info::{Sizes, Summary};
use crate::part::Writer;

/// Running sums over the *entries* of an index: its records of the covered keys, with their forward
/// index. An entry must not change between `add` and `subtract`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EntrySums {
    /// The memory of the entries, which includes the two other sums.
    bytes: usize,
    /// The words in the forward index, which stand for Redis's positions of words.
    position_bytes: usize,
    /// The keys, with their places in the tree of keys.
    key_bytes: usize,
}

impl EntrySums {
    /// Counts a new entry.
    pub(super) fn add(&mut self, entry: &Entry) {
        self.bytes += entry.bytes();
        self.position_bytes += position_bytes(entry);
        self.key_bytes += TREE_KEY_BYTES + entry.key.len();
    }

    /// Undoes [`Self::add`].
    pub(super) fn subtract(&mut self, entry: &Entry) {
        self.bytes -= entry.bytes();
        self.position_bytes -= position_bytes(entry);
        self.key_bytes -= TREE_KEY_BYTES + entry.key.len();
    }
}

fn position_bytes(entry: &Entry) -> usize {
    entry.cells.iter().map(|(_, cell)| cell.text_bytes().len()).sum()
}

impl Index {
    /// Returns this shard's part of `FT.INFO` while it has indexed only the share `done` of its
    /// keys, from 0 to 1. That part lacks the detailed sizes.
    pub fn info_while_building(&self, done: f64) -> Vec<u8> {
        /// The reply shows `indexing` 1 only while the unread share is above 0.
        const UNREAD_MIN: f64 = 0.001;
        let mut writer = Writer::default();
        let unread = (1.0 - done).clamp(UNREAD_MIN, 1.0);
        Summary { unread, ..self.summary() }.write(&mut writer);
        writer.0
    }

    /// The figures of the whole index.
    pub(super) fn summary(&self) -> Summary<'_> {
        let vectors = self.columns.iter().filter(|column| matches!(column, Column::Vectors(_)));
        Summary {
            documents: self.live.len(),
            bytes: self.bytes as u64,
            vector_bytes: vectors.map(|column| column.bytes() as u64).sum(),
            sizes: self.sizes(),
            ..self.failures.summary()
        }
    }

    fn sizes(&self) -> Sizes {
        let EntrySums { bytes, position_bytes, key_bytes } = self.entry_sums;
        let mut sizes = Sizes {
            positions: self.words,
            position_bytes: position_bytes as u64,
            entry_bytes: (bytes - position_bytes - key_bytes) as u64,
            sortable_bytes: self.sort_values.iter().map(|values| values.bytes() as u64).sum(),
            key_bytes: key_bytes as u64,
            ..Sizes::default()
        };
        for (field, column) in self.definition.schema.fields.iter().zip(&self.columns) {
            match field.kind {
                // Vectors and shapes have figures of their own.
                Kind::Vector { .. } => continue,
                Kind::Shape { .. } => {
                    sizes.shape_bytes += column.bytes() as u64;
                    continue;
                }
                Kind::Text { .. } => sizes.terms += column.dictionary().len() as u64,
                _ => {}
            }
            sizes.records += column.records();
            sizes.inverted_bytes += column.bytes() as u64;
        }
        sizes
    }
}
