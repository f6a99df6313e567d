//! The sizes and thresholds by which a field stores and scans its vectors. No reply depends on
//! them.
//!
//! `block.rs` explains blocks, their centres, and how a scan skips most vectors by their codes.

use crate::vector::Space;

/// A larger block would save little: its centre costs a scan about as much as 20 vectors do.
const BLOCK_SLOTS_MAX: usize = 1024;
/// One write may encode a whole block, which takes a few milliseconds for this many elements. Even
/// the longest vectors then have 64 in a block.
const BLOCK_ELEMENTS_MAX: usize = 2 << 20;

/// The parameters by which a column stores and scans its vectors.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) space: Space,
    /// The slots of a block are a power of two, so a slot's block and row need no division.
    block_slots_log2: u32,
    /// Whether the blocks keep codes.
    pub(super) has_codes: bool,
    /// With fewer candidates in a block, their distances cost less than preparing a bound.
    pub(super) bounded_slots_min: usize,
    /// A snapshot looks for this many more neighbours than its search wants, since some may be
    /// deleted meanwhile.
    pub(super) spare_neighbours: usize,
    /// Whether a scan asserts each bound against the distance.
    pub(super) checks_bounds: bool,
}

impl Layout {
    pub(super) fn new(space: Space) -> Self {
        let block_slots = BLOCK_SLOTS_MAX.min(BLOCK_ELEMENTS_MAX / space.dimensions);
        Self {
            space,
            block_slots_log2: block_slots.ilog2(),
            has_codes: space.has_codes(),
            bounded_slots_min: 4,
            spare_neighbours: 32,
            checks_bounds: false,
        }
    }

    /// A layout for tests, in which a few short vectors take all the paths of a large column.
    pub(super) fn tiny(space: Space) -> Self {
        Self {
            space,
            block_slots_log2: 2,
            has_codes: true,
            bounded_slots_min: 1,
            spare_neighbours: 1,
            checks_bounds: true,
        }
    }

    pub(super) fn block_slots(&self) -> u32 {
        1 << self.block_slots_log2
    }

    /// The position of a slot's block.
    #[inline]
    pub(super) fn block(&self, slot: u32) -> usize {
        (slot >> self.block_slots_log2) as usize
    }

    /// The position of a slot in its block.
    #[inline]
    pub(super) fn row(&self, slot: u32) -> u32 {
        slot & (self.block_slots() - 1)
    }
}
