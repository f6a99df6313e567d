//! The hashes of the blocks of one string that a run of writes has changed.

use super::{chain, chain_around_write};

/// So many blocks are remembered. Each write to a further block hashes that block at once.
const BLOCKS_MAX: usize = 64;

/// Spares the hashing of a block that is written again. The first write to a block updates the
/// string's digest. Further writes leave the digest stale, until [`BlockHashes::catch_up`].
#[derive(Debug, Default)]
pub(crate) struct BlockHashes(Vec<Block>);

#[derive(Debug)]
struct Block {
    number: usize,
    /// The seed of the block's [`chain`].
    start: u64,
    /// The block's share of the digest.
    counted: u64,
    /// Whether the block has been written since it was hashed.
    is_stale: bool,
}

impl BlockHashes {
    /// Writes `part` at `offset` into the `bytes` of the block with this number and seed. Returns
    /// the amount to add to the digest.
    pub(crate) fn write(
        &mut self,
        (number, start): (usize, u64),
        bytes: &mut [u8],
        offset: usize,
        part: &[u8],
    ) -> u64 {
        if let Some(block) = self.0.iter_mut().find(|block| block.number == number) {
            bytes[offset..][..part.len()].copy_from_slice(part);
            block.is_stale = true;
            return 0;
        }
        let (before, counted) = chain_around_write(start, bytes, offset, part);
        if self.0.len() < BLOCKS_MAX {
            self.0.push(Block { number, start, counted, is_stale: false });
        }
        counted.wrapping_sub(before)
    }

    /// Whether the digest lacks a write.
    pub(crate) fn is_stale(&self) -> bool {
        self.0.iter().any(|block| block.is_stale)
    }

    /// The amount to add to the digest for the writes that it lacks. `bytes_of` returns the block
    /// with a number.
    pub(crate) fn catch_up<'a>(&self, bytes_of: impl Fn(usize) -> &'a [u8]) -> u64 {
        self.0.iter().filter(|block| block.is_stale).fold(0, |sum: u64, block| {
            sum.wrapping_add(chain(block.start, bytes_of(block.number))).wrapping_sub(block.counted)
        })
    }

    /// Whether no block is remembered.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets all blocks.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
