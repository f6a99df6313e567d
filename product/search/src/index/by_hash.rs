//! A hash table from texts to their numbers, which does not store the texts.
//!
//! A dictionary numbers its words, and sort values number their distinct texts. Both already keep
//! each text under its number, so this table holds only numbers and hashes of 32 bits. The caller
//! compares the texts, since hashes may collide. Nothing iterates over the table, so no result
//! depends on its seed.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

/// The table gives back memory when it has room for this many times its numbers.
const SHRINK_FACTOR: usize = 4;
/// The memory of a number in a table that is half full.
pub(super) const HASHED_BYTES: usize = 2 * size_of::<Hashed>();

/// The numbers of distinct texts.
#[derive(Clone, Debug)]
pub(super) struct ByHash {
    table: HashTable<Hashed>,
    hasher: FixedState,
}

/// A number with its hash, so that the table grows without reading any text.
#[derive(Clone, Copy, Debug)]
struct Hashed {
    number: u32,
    hash: u32,
}

impl ByHash {
    /// An empty table, whose hashes depend on `seed`.
    pub(super) fn new(seed: u64) -> Self {
        Self { table: HashTable::new(), hasher: FixedState::with_seed(seed) }
    }

    /// Adds the number of a text that the table lacks. `hash` comes from [`Self::hash`].
    pub(super) fn insert(&mut self, hash: u32, number: u32) {
        self.table.insert_unique(widened(hash), Hashed { number, hash }, |it| widened(it.hash));
    }

    /// Undoes [`Self::insert`]. Panics if the table lacks the number.
    pub(super) fn remove(&mut self, hash: u32, number: u32) {
        let hashed = self.table.find_entry(widened(hash), |it| it.number == number);
        hashed.expect("every text is in the table").remove();
        if self.table.len() * SHRINK_FACTOR < self.table.capacity() {
            self.table.shrink_to_fit(|it| widened(it.hash));
        }
    }

    /// Finds the number that has this hash, and whose text `is_it` accepts.
    #[inline]
    pub(super) fn find(&self, hash: u32, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let found = self.table.find(widened(hash), |it| it.hash == hash && is_it(it.number));
        found.map(|it| it.number)
    }

    /// The hash of a text.
    #[inline]
    pub(super) fn hash(&self, text: &[u8]) -> u32 {
        self.hasher.hash_one(text) as u32
    }
}

/// Repeats a hash in both halves of 64 bits, since `hashbrown` uses the highest and the lowest
/// bits.
fn widened(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}
