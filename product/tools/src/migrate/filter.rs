//! A set of keys in constant memory, for imports and restores of any size.
//!
//! The set never misses a key that was inserted, but may claim others. So a user must lose only
//! time by a false positive. The replay notes here which keys its commands touch, and the loader
//! which keys it has written.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

/// A Bloom filter with one hash function: it may also contain keys that were not inserted.
#[derive(Debug)]
pub(crate) struct KeyFilter {
    /// The bits, 64 in each word.
    words: Vec<u64>,
}

impl KeyFilter {
    /// Creates an empty filter, which takes this many bytes; at least 8.
    pub(super) fn new(bytes: usize) -> Self {
        Self { words: vec![0; bytes / 8] }
    }

    /// Adds a key, and returns whether the key is certainly new.
    pub(super) fn insert(&mut self, key: impl Hash) -> bool {
        let (word, bit) = self.bit_of(key);
        let is_new = self.words[word] & bit == 0;
        self.words[word] |= bit;
        is_new
    }

    /// Adds all possible keys. One full word is enough for that.
    pub(super) fn fill(&mut self) {
        self.words = vec![u64::MAX];
    }

    /// Whether the key may have been inserted.
    pub(crate) fn contains(&self, key: impl Hash) -> bool {
        let (word, bit) = self.bit_of(key);
        self.words[word] & bit != 0
    }

    /// The index of a key's word, and the mask of its bit there.
    fn bit_of(&self, key: impl Hash) -> (usize, u64) {
        let hash = hash_of(key);
        ((hash >> 6) as usize % self.words.len(), 1 << (hash & 63))
    }
}

/// A hash that is the same throughout this process.
pub(super) fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
