//! The two encodings of a score: a sort word in the tree by score, and an element elsewhere.
//!
//! Snapshots store a score both as a sort word (`tree.rs`) and as an element (`element.rs`), and
//! digests cover both. Each encoding gives equal scores equal bytes, so -0 becomes 0. No score is
//! NaN.

use crate::values::element::Element;

/// 2^53. Above this value, doubles can't represent every integer.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Encodes a score as an integer (a sort word) that preserves the order of scores.
pub(super) fn word_of_score(score: f64) -> u64 {
    // Adding 0 turns -0 into 0.
    let bits = (score + 0.0).to_bits();
    // Positive scores get the top bit, and so follow all negative ones. The bits of a negative
    // score grow with its magnitude, so they are inverted.
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// Decodes a sort word to its score.
pub(crate) fn score_of_word(word: u64) -> f64 {
    f64::from_bits(if word >> 63 == 1 { word & !(1 << 63) } else { !word })
}

/// A score as an element: an integer if the score is integral, which is shorter, else its eight
/// bytes, which `bits` holds.
pub(super) fn element_of(score: f64, bits: &mut [u8; 8]) -> Element<'_> {
    *bits = score.to_bits().to_le_bytes();
    element_of_bits(bits)
}

/// Like `element_of`, for a score that is given as its eight bytes.
pub(super) fn element_of_bits(bits: &[u8; 8]) -> Element<'_> {
    let score = f64::from_bits(u64::from_le_bytes(*bits));
    if score.fract() == 0.0 && score.abs() < EXACT_MAX {
        return Element::Integer(score as i64);
    }
    Element::Text(bits)
}

/// Decodes a score from its element.
pub(crate) fn score_of(element: Element<'_>) -> f64 {
    match element {
        Element::Integer(value) => value as f64,
        Element::Text(bits) => {
            f64::from_bits(u64::from_le_bytes(bits.try_into().expect("a score has eight bytes")))
        }
    }
}
