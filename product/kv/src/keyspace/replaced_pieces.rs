//! Counts the memory that the old versions of long strings take.
//!
//! A snapshot, and the copy for a Redis replica, keep a clone of a string in pieces
//! (`values/string.rs`). The clone shares all pieces at first, and takes memory only for those that
//! writes replace afterwards. Bits all over a bitmap replace nearly all pieces within a second, so
//! the node must know these bytes to apply back pressure (P35).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::values::StringTree;
use crate::values::string::piece_bytes;

/// The numbers of all pieces, for a string that leaves its table.
pub(super) const ALL_PIECES: Range<usize> = 0..usize::MAX;

/// The pieces that only old versions still have. `K` is the owner's name for a key.
#[derive(Debug)]
pub(super) struct ReplacedPieces<K> {
    by_key: BTreeMap<K, Numbers>,
    /// The number of pieces in `by_key`.
    count: usize,
}

/// The replaced pieces of one string.
#[derive(Debug)]
enum Numbers {
    Some(BTreeSet<usize>),
    /// All that the old version has. A range takes constant time, however long the string is.
    All(Range<usize>),
}

impl Numbers {
    fn len(&self) -> usize {
        match self {
            Self::Some(numbers) => numbers.len(),
            Self::All(numbers) => numbers.len(),
        }
    }
}

impl<K: Ord> ReplacedPieces<K> {
    pub(super) fn new() -> Self {
        Self { by_key: BTreeMap::new(), count: 0 }
    }

    /// Records that the live string no longer shares these pieces with its `old` version.
    pub(super) fn add(&mut self, key: K, old: &StringTree, numbers: Range<usize>) {
        let held = old.held_pieces();
        let numbers = numbers.start.max(held.start)..numbers.end.min(held.end);
        let replaced = self.by_key.entry(key).or_insert(Numbers::Some(BTreeSet::new()));
        self.count -= replaced.len();
        match replaced {
            _ if numbers == held => *replaced = Numbers::All(held),
            Numbers::Some(replaced) => replaced.extend(numbers),
            Numbers::All(_) => {}
        }
        self.count += replaced.len();
    }

    /// Records that an old version has dropped its pieces before this number.
    pub(super) fn release_before(&mut self, key: &K, number: usize) {
        let Some(replaced) = self.by_key.get_mut(key) else { return };
        self.count -= replaced.len();
        match replaced {
            Numbers::Some(numbers) => *numbers = numbers.split_off(&number),
            Numbers::All(numbers) => numbers.start = numbers.start.max(number),
        }
        self.count += replaced.len();
    }

    /// Records that an old version is dropped.
    pub(super) fn release(&mut self, key: &K) {
        self.count -= self.by_key.remove(key).map_or(0, |replaced| replaced.len());
    }

    /// The memory of the pieces, bytes.
    pub(super) fn bytes(&self) -> usize {
        self.count * piece_bytes()
    }
}
