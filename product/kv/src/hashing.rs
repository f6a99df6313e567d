//! 64-bit hash functions, for digests and for the lookup of command names.
//!
//! Logs and snapshots store state hashes that are made of these functions, and random choices
//! follow from them. So their results must be the same on every platform, and in every release.
//! They are not cryptographic.

mod block_hashes;
mod key_hasher;

use std::ops::Range;

pub(crate) use block_hashes::BlockHashes;
pub(crate) use key_hasher::KeyHasher;

/// Hashes a byte string.
pub(crate) const fn hash_bytes(bytes: &[u8]) -> u64 {
    chain(0, bytes)
}

/// Hashes three integers; their order matters.
pub(crate) const fn hash_words(a: u64, b: u64, c: u64) -> u64 {
    fold(fold(a ^ MIX_CONSTANTS[0], b ^ MIX_CONSTANTS[1]) ^ MIX_CONSTANTS[2], c ^ MIX_CONSTANTS[3])
}

/// Hashes a byte string, seeded with `start`: sixteen bytes per step, as in wyhash. The last step
/// mixes in the length, and its bytes may overlap those of the step before.
#[inline(always)]
pub(crate) const fn chain(start: u64, bytes: &[u8]) -> u64 {
    let mut word = start ^ MIX_CONSTANTS[0];
    let mut rest = bytes;
    while rest.len() > 16
        && let Some((&sixteen, behind)) = rest.split_first_chunk()
    {
        let (a, b) = halves(sixteen);
        word = fold(a ^ word, b ^ MIX_CONSTANTS[1]);
        rest = behind;
    }
    let (a, b) = last_factors(bytes);
    fold(a ^ word, b)
}

/// The [`chain`] of `len` bytes that are not in one place. `read` returns a short range of them.
pub(crate) fn chain_in_parts<Part: AsRef<[u8]>>(
    start: u64,
    len: usize,
    read: impl Fn(Range<usize>) -> Part,
) -> u64 {
    const PART_BYTES: usize = 16 << 10;
    // As in `chain`, the last 1 to 16 bytes are left for the last step.
    let end = len.saturating_sub(1) / 16 * 16;
    let mut word = start ^ MIX_CONSTANTS[0];
    for from in (0..end).step_by(PART_BYTES) {
        let part = read(from..end.min(from + PART_BYTES));
        word = part.as_ref().as_chunks().0.iter().fold(word, step);
    }
    let (a, b) = factors_of_end(read(len.saturating_sub(16)..len).as_ref(), len);
    fold(a ^ word, b)
}

/// One step of a [`chain`], other than the last.
#[inline]
fn step(word: u64, sixteen: &[u8; 16]) -> u64 {
    let (a, b) = halves(*sixteen);
    fold(a ^ word, b ^ MIX_CONSTANTS[1])
}

/// Writes `part` into `bytes` at `offset`, and returns their [`chain`] before and after. The two
/// chains share their steps up to the part. Behind it they advance side by side, which takes about
/// the time of one chain, since each step waits for the multiplication of the step before.
fn chain_around_write(start: u64, bytes: &mut [u8], offset: usize, part: &[u8]) -> (u64, u64) {
    // As in `chain`, the last 1 to 16 bytes are left for the last step.
    let steps = bytes.len().saturating_sub(1) / 16;
    let end = offset + part.len();
    let changed = (offset / 16).min(steps)..end.div_ceil(16).min(steps);
    let shared = bytes.as_chunks().0[..changed.start].iter().fold(start ^ MIX_CONSTANTS[0], step);
    let mut before = bytes.as_chunks().0[changed.clone()].iter().fold(shared, step);
    let old_last = last_factors(bytes);
    bytes[offset..end].copy_from_slice(part);
    let mut after = bytes.as_chunks().0[changed.clone()].iter().fold(shared, step);
    for sixteen in &bytes.as_chunks().0[changed.end..steps] {
        before = step(before, sixteen);
        after = step(after, sixteen);
    }
    let last = last_factors(bytes);
    (fold(old_last.0 ^ before, old_last.1), fold(last.0 ^ after, last.1))
}

/// The inputs of the last step of a [`chain`]: the last bytes, and the length.
#[inline(always)]
const fn last_factors(bytes: &[u8]) -> (u64, u64) {
    factors_of_end(bytes, bytes.len())
}

/// Like [`last_factors`], for a string of length `len` that ends with `bytes`.
#[inline(always)]
const fn factors_of_end(bytes: &[u8], len: usize) -> (u64, u64) {
    let (a, b) = match bytes.last_chunk() {
        Some(&last) => halves(last),
        None => ends(bytes),
    };
    let length = (len as u64).wrapping_mul(MIX_CONSTANTS[3]);
    (a, b ^ MIX_CONSTANTS[2] ^ length)
}

/// The first and last eight bytes, or four, or all bytes of a shorter input. The two integers cover
/// every byte of an input of up to sixteen bytes, and may overlap.
#[inline]
pub(crate) const fn ends(bytes: &[u8]) -> (u64, u64) {
    if let (Some(first), Some(last)) = (bytes.first_chunk::<8>(), bytes.last_chunk::<8>()) {
        return (u64::from_le_bytes(*first), u64::from_le_bytes(*last));
    }
    if let (Some(first), Some(last)) = (bytes.first_chunk::<4>(), bytes.last_chunk::<4>()) {
        return (u32::from_le_bytes(*first) as u64, u32::from_le_bytes(*last) as u64);
    }
    let length = bytes.len();
    if length == 0 {
        return (0, 0);
    }
    let few = [bytes[0], bytes[length / 2], bytes[length - 1], 0];
    (u32::from_le_bytes(few) as u64, 0)
}

/// Compares two byte strings; without a call of `memcmp` if they are as short as most keys.
#[inline]
pub(crate) fn are_equal(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && if a.len() <= 16 { ends(a) == ends(b) } else { a == b }
}

#[inline]
const fn halves(sixteen: [u8; 16]) -> (u64, u64) {
    let both = u128::from_le_bytes(sixteen);
    (both as u64, (both >> 64) as u64)
}

/// Mixing constants: the fractional bits of the square roots of 2, 3, 5 and 7.
pub(crate) const MIX_CONSTANTS: [u64; 4] =
    [0x6a09_e667_f3bc_c908, 0xbb67_ae85_84ca_a73b, 0x3c6e_f372_fe94_f82b, 0xa54f_f53a_5f1d_36f1];

/// XORs the halves of the 128-bit product, so every bit of both factors affects the result.
#[inline]
const fn fold(a: u64, b: u64) -> u64 {
    let product = (a as u128) * (b as u128);
    product as u64 ^ (product >> 64) as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn strings_that_differ_in_one_byte_or_in_length_are_not_equal() {
        for len in 0..40 {
            let bytes = vec![0; len];
            assert!(are_equal(&bytes, &bytes.clone()) && !are_equal(&bytes, &vec![0; len + 1]));
            for at in 0..len {
                let mut other = bytes.clone();
                other[at] = 1;
                assert!(!are_equal(&bytes, &other), "{len} {at}");
            }
        }
    }

    #[test]
    fn chains_around_a_write_equal_two_plain_chains() {
        for len in 0..70 {
            let old: Vec<u8> = (0..len).collect();
            for (offset, end) in (0..=old.len()).flat_map(|end| (0..=end).map(move |at| (at, end)))
            {
                let mut new = old.clone();
                let both = chain_around_write(7, &mut new, offset, &[0xFF; 70][offset..end]);
                assert_eq!(both, (chain(7, &old), chain(7, &new)), "{len} {offset} {end}");
            }
        }
    }

    /// The hash depends on every byte, on its position, and on the length.
    #[test]
    fn what_differs_in_anything_has_another_word() {
        let mut words = BTreeSet::new();
        let mut is_new = |word| assert!(words.insert(word), "{word:x} twice");
        for len in 0..100 {
            let mut bytes = vec![0; len];
            is_new(hash_bytes(&bytes));
            for at in 0..len {
                for bit in 0..8 {
                    bytes[at] = 1 << bit;
                    is_new(hash_bytes(&bytes));
                }
                bytes[at] = 0;
            }
            (1..10).for_each(|start| is_new(chain(hash_words(start, 0, 0), &bytes)));
        }
    }
}
