//! The digest of a shard's data: a wrapping sum of a hash of each key with its value and expiry.
//! Each change updates the sum incrementally (`slot_table.rs`), and the order of changes does not
//! matter.
//!
//! Replicas compare the digest as part of their state hash. A snapshot and a move of keys are
//! checked against the digest too. So these functions, and [`BLOCK`], must give the same results in
//! every version.
//!
//! An item adds one hash for (key, expiry) and one for each block of its value. So the cost of an
//! append or an expiry change does not depend on the length of the value. The digest detects
//! replicas that diverged through a fault; it does not resist deliberate collisions.
//!
//! A large collection computes its own part (`Large::digest`). `totals.rs` multiplies the digests
//! of each database by a factor of its own.

use super::item::Flat;
use super::totals::factor;
use crate::hashing::{BlockHashes, KeyHasher, MIX_CONSTANTS, chain, hash_words};
use crate::values::Value;

/// Bytes of a value that add one hash to the digest.
pub(super) const BLOCK: usize = 16 << 10;

/// Computes the digests of single keys from the cluster's hash seed.
#[derive(Clone, Copy, Debug)]
pub struct ItemDigest {
    hasher: KeyHasher,
}

impl ItemDigest {
    /// Creates the digest function for a cluster's hash seed.
    pub fn new(hash_seed: u64) -> Self {
        Self { hasher: KeyHasher::new(hash_seed) }
    }

    /// The digest of a key with a string value and its expiry (Unix milliseconds).
    pub fn of(&self, key: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> u64 {
        of_item(self.hasher.hash(key), value, expires_at_ms)
    }

    /// The digest of a key with a value of any type; `database` is the table number.
    #[inline(always)]
    pub(crate) fn of_value(
        &self,
        database: u8,
        key: &[u8],
        value: Value<'_>,
        expires_at_ms: Option<u64>,
    ) -> u64 {
        let hash = self.hasher.hash(key);
        let value = match value {
            Value::String(value) => of_flat(hash, Flat::string(value)),
            Value::Packed(_, value) => of_flat(hash, Flat::packed(value)),
            Value::Large(large) => large.digest(hash),
        };
        of_head(hash, expires_at_ms).wrapping_add(value).wrapping_mul(factor(database))
    }
}

/// The digest of a string or a packed collection. The two differ even if their bytes are equal.
#[inline]
pub(super) fn of_flat(key_hash: u64, value: Flat<'_>) -> u64 {
    let start = if value.is_packed { key_hash ^ MIX_CONSTANTS[2] } else { key_hash };
    of_value(start, value.bytes, 0)
}

/// The digest of a string item, from the hash of its key.
pub(super) fn of_item(key_hash: u64, value: &[u8], expires_at_ms: Option<u64>) -> u64 {
    of_head(key_hash, expires_at_ms).wrapping_add(of_value(key_hash, value, 0))
}

/// The digest of key and expiry.
pub(crate) fn of_head(key_hash: u64, expires_at_ms: Option<u64>) -> u64 {
    hash_words(key_hash, expires_at_ms.unwrap_or(0), 0)
}

/// The digest of the blocks of `value` from block `first` on.
#[inline]
pub(crate) fn of_value(key_hash: u64, value: &[u8], first: usize) -> u64 {
    if first == 0 && value.len() <= BLOCK {
        // Nearly every value: one block, or none.
        return if value.is_empty() { 0 } else { chain(key_hash, value) };
    }
    of_blocks(key_hash, value, first)
}

#[inline(never)]
fn of_blocks(key_hash: u64, value: &[u8], first: usize) -> u64 {
    let blocks = value.chunks(BLOCK).enumerate().skip(first);
    blocks.fold(0, |sum, (number, block)| {
        sum.wrapping_add(chain(start_of_block(key_hash, number), block))
    })
}

/// Writes `part` into `value` at `offset`, and returns the amount to add to the digest. Hashes only
/// the affected blocks. The part must end within the value.
pub(super) fn overwrite(
    key_hash: u64,
    value: &mut [u8],
    offset: usize,
    mut part: &[u8],
    blocks: &mut BlockHashes,
) -> u64 {
    let mut change = 0_u64;
    let mut within = offset % BLOCK;
    for (number, block) in value.chunks_mut(BLOCK).enumerate().skip(offset / BLOCK) {
        if part.is_empty() {
            break;
        }
        let (here, rest) = part.split_at(part.len().min(BLOCK - within));
        let start = start_of_block(key_hash, number);
        change = change.wrapping_add(blocks.write((number, start), block, within, here));
        part = rest;
        within = 0;
    }
    change
}

/// The amount to add to the digest for the writes to `value` that [`overwrite`] has not hashed.
pub(super) fn catch_up(value: &[u8], blocks: &BlockHashes) -> u64 {
    blocks.catch_up(|number| value.chunks(BLOCK).nth(number).expect("the block was written"))
}

/// The seed of a block's hash. The seed includes the block's number, so that swapping two blocks
/// changes the sum. Block 0 has the key's hash, on which the shortcut in `of_value` relies.
fn start_of_block(key_hash: u64, number: usize) -> u64 {
    key_hash.wrapping_add((number as u64).wrapping_mul(MIX_CONSTANTS[1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwrite_returns_the_change_of_the_digest() {
        let mut value = vec![0; 2 * BLOCK + 5];
        let parts = [(0, 1), (BLOCK - 1, 2), (9, 2 * BLOCK - 4), (BLOCK, BLOCK)];
        for (byte, (offset, len)) in (1..).zip(parts) {
            let before = of_value(3, &value, 0);
            let change =
                overwrite(3, &mut value, offset, &vec![byte; len], &mut BlockHashes::default());
            assert_eq!(value[offset..offset + len], vec![byte; len]);
            assert_eq!(before.wrapping_add(change), of_value(3, &value, 0));
        }
    }

    /// Swapping values between two keys, or blocks within a value, changes the digest.
    #[test]
    fn a_digest_depends_on_key_and_block_position() {
        let keys = [1, 2].map(|key| hash_words(key, 0, 0));
        let of_key = |key: usize, value: &[u8]| of_item(keys[key], value, None);
        let sum = |a: &[u8], b: &[u8]| of_key(0, a).wrapping_add(of_key(1, b));
        for (a, b) in [(&b"0"[..], &b"@"[..]), (b"", b"x"), (b"12345678", b"1234567 ")] {
            assert_ne!(sum(a, b), sum(b, a));
        }
        let (a, b) = (vec![b'a'; BLOCK], vec![b'b'; BLOCK]);
        let of_both = |first: &[u8], last: &[u8]| of_value(1, &[first, last].concat(), 0);
        assert_ne!(of_both(&a, &b), of_both(&b, &a));
    }
}
