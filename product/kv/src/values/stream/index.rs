//! A secondary index of a stream: a sorted set of keys, which snapshots omit and loading rebuilds.
//!
//! Consumer groups (`group.rs`) and idempotent producers (`idempotence.rs`) use such indexes. A key
//! is a sort word and a text. An index keeps no totals: its owner estimates the memory, and the
//! digest covers the data from which the index follows.

use super::summed::text;
use crate::values::element::Element;
use crate::values::rows::Rows;
use crate::values::tree::{EntryAddress, Tree};

/// Keys, ordered by sort word and text.
#[derive(Clone, Debug, Default)]
pub(super) struct Index(Tree<1>);

impl Index {
    /// Adds a key, unless the index has it.
    pub(super) fn insert(&mut self, word: u64, key: &[u8]) {
        let entry = [Element::Text(key)];
        self.0.edit(EntryAddress::Key(word, entry[0]), |leaf, at, exists| {
            leaf.put(at, exists, Some(word), entry);
            (isize::from(!exists), ())
        });
    }

    /// Removes a key, if the index has it.
    pub(super) fn remove(&mut self, word: u64, key: &[u8]) {
        self.0.edit(EntryAddress::Key(word, Element::Text(key)), |leaf, at, exists| {
            if exists {
                leaf.remove(at);
            }
            (-isize::from(exists), ())
        });
    }

    /// Removes the keys at these positions, and returns them.
    pub(super) fn take(&mut self, positions: std::ops::Range<usize>) -> Self {
        let after = self.0.split_off(positions.end);
        let taken = self.0.split_off(positions.start);
        // Trees can be split but not joined, so the later keys are appended again.
        self.0.extend(Rows::Tree(&after).entries(0).map(|(word, entry)| (Some(word), entry)));
        Self(taken)
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.0.free_step()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The number of keys that sort before this word and key.
    pub(super) fn position(&self, word: u64, key: &[u8]) -> usize {
        self.0.rank(EntryAddress::Key(word, Element::Text(key))).0
    }

    /// The keys from a position on, with their words.
    pub(super) fn from(&self, position: usize) -> impl Iterator<Item = (u64, &[u8])> {
        Rows::Tree(&self.0).entries(position).map(|(word, [key])| (word, text(key)))
    }
}
