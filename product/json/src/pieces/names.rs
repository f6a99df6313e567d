//! A blocked Bloom filter of the members' names in one piece of a long JSON document [Putze et al.,
//! 2007].
//!
//! A search for a member (`walk.rs`) opens only the pieces whose filter may have the name. A filter
//! never denies a name that it has, so no member is missed.
//!
//! All bits of a name are in one word, so a search in a large object loads one word for each piece.
//! With two names for each word, the search opens about one piece in 2,500 in vain.
//!
//! Each opened piece counts as work, and a filter as memory, on which all replicas must agree. So
//! the hash has no seed, and neither the hash nor the sizes may change without a new feature level.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

const NAMES_PER_WORD: usize = 2;
const BITS_PER_NAME: u32 = 6;

/// A set of names that may claim to have a name which it lacks. An empty set has no allocation.
#[derive(Clone, Debug)]
pub(super) struct NameFilter(Option<Arc<[u64]>>);

/// The place of a name in any filter.
#[derive(Clone, Copy, Debug)]
pub(super) struct NameHash {
    /// The position of the name's word, as a fraction of 2^28.
    fraction: u64,
    /// The name's bits within that word.
    bits: u64,
}

impl NameFilter {
    /// Makes the filter of these names, each spelled as in the document, with its quotes.
    pub(super) fn of<'a>(names: impl ExactSizeIterator<Item = &'a [u8]>) -> Self {
        if names.len() == 0 {
            return Self(None);
        }
        let mut words = vec![0; names.len().div_ceil(NAMES_PER_WORD)];
        for hash in names.map(NameHash::of) {
            let index = hash.index_in(&words);
            words[index] |= hash.bits;
        }
        Self(Some(words.into()))
    }

    /// Whether the set may have the name with this hash.
    #[inline]
    pub(super) fn may_have(&self, hash: NameHash) -> bool {
        self.0.as_ref().is_some_and(|words| words[hash.index_in(words)] & hash.bits == hash.bits)
    }

    /// The memory of the words.
    pub(super) fn bytes(&self) -> usize {
        self.0.as_deref().map_or(0, size_of_val)
    }
}

impl NameHash {
    /// The hash's low bits choose the bits in a word, and these remaining ones choose the word.
    const FRACTION_BITS: u32 = u64::BITS - BITS_PER_NAME * u64::BITS.ilog2();

    /// Hashes the compact text of a name.
    pub(super) fn of(name: &[u8]) -> Self {
        let mut rest = xxh3_64(name);
        let mut bits = 0;
        for _ in 0..BITS_PER_NAME {
            bits |= 1 << (rest % u64::from(u64::BITS));
            rest /= u64::from(u64::BITS);
        }
        Self { fraction: rest, bits }
    }

    /// The index of the name's word: the fraction times the number of words, which needs no
    /// division.
    fn index_in(self, words: &[u64]) -> usize {
        ((self.fraction * words.len() as u64) >> Self::FRACTION_BITS) as usize
    }
}
