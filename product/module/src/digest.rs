//! The hashes behind the digests of headers and pieces.
//!
//! The digest of a piece is a sum with one term for each word of 8 bytes. So a write of a few bytes
//! updates the digest in constant time, which no hash of whole blocks allows. The digest detects
//! replicas that have diverged; it does not resist deliberate collisions.
//!
//! Snapshots are checked against these functions, so their results must never change.

/// The bytes of a word.
pub(crate) const WORD_BYTES: usize = 8;

/// The odd constants of SplitMix64.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
const FACTORS: [u64; 2] = [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb];

/// Adds a word to the hash of a sequence.
#[inline]
pub(crate) fn chain(hash: u64, word: u64) -> u64 {
    scramble((hash ^ word).wrapping_add(STEP).wrapping_mul(FACTORS[0]))
}

/// The sum of the terms of some bytes, which begin at the word `first` of a piece with this tag. A
/// word of zeros adds nothing.
#[inline]
pub(crate) fn of_words(tag: u64, first: usize, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<WORD_BYTES>();
    let mut sum = of_word(tag, first + words.len(), short_word(rest));
    for (number, word) in (first..).zip(words) {
        sum = sum.wrapping_add(of_word(tag, number, u64::from_le_bytes(*word)));
    }
    sum
}

/// The term of the word with this number in a piece with this tag.
#[inline]
pub(crate) fn of_word(tag: u64, number: usize, word: u64) -> u64 {
    let factor = chain(0, tag).wrapping_add((number as u64).wrapping_mul(STEP)) | 1;
    scramble(word.wrapping_mul(factor))
}

/// Up to 8 bytes as a little-endian word.
#[inline]
fn short_word(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |word, &byte| word << 8 | u64::from(byte))
}

/// A permutation of all words that keeps 0.
#[inline]
fn scramble(word: u64) -> u64 {
    let word = (word ^ word >> 32).wrapping_mul(FACTORS[1]);
    word ^ word >> 29
}
