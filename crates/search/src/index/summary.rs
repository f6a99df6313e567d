//! One shard's figures for `FT.INFO`. They take time only for each field, not for each document.

use super::column::Column;
use super::{Entry, Index, TREE_KEY_BYTES};
use crate::definition::Kind;
use crate::info::{Sizes, Summary};
use crate::part::Writer;

/// Running sums over the entries of an index.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EntrySums {
    bytes: usize,
    /// The words in cells, which give their positions.
    position_bytes: usize,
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
    /// The part of `FT.INFO` from a shard that has indexed only the share `done` of its keys.
    pub fn info_while_building(&self, done: f64) -> Vec<u8> {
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
