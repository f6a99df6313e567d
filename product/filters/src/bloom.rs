//! A scalable Bloom filter [Almeida et al., 2007].
//!
//! The filter is a chain of *stages*, each a plain Bloom filter, and only the last one takes new
//! items. A full stage gets a successor with a multiple of its capacity and half its error rate, so
//! the rates add up to less than the requested one. An item's bits in a stage follow from two
//! hashes [Kirsch and Mitzenmacher, 2006].
//!
//! Filters from RedisBloom before 2.2 have hashes of 32 bits and tables of 2^n bits. Such a filter
//! keeps that form as it grows.

mod formats;

use flotilla_module::{Array, Pieces};
use murmur2::{murmur2, murmur64a};
use smallvec::SmallVec;

use crate::{Filter, Planned, TooLarge, next_table};

pub use formats::BLOOM_TYPE;

/// The flags of a filter, as Redis stores them.
const HAS_EXACT_SIZES: u32 = 1;
const HAS_WIDE_HASHES: u32 = 4;
const IS_FIXED: u32 = 8;

/// The seeds of an item's first hash.
const WIDE_SEED: u64 = 0xc6a4_a793_5bd1_e995;
const NARROW_SEED: u32 = 0x9747_b28c;

/// ln 2 and its square, with the digits that Redis has. The last digit can decide a table's size.
#[expect(clippy::approx_constant, reason = "the exact constant would give other sizes")]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// The ratio of the error rates of two consecutive stages.
const TIGHTENING: f64 = 0.5;

/// An addition allocates nothing for so many bits, which suffice for an error rate of 10^-9.
const HASHES_INLINE: usize = 32;

/// The parameters of a new filter.
#[derive(Clone, Copy, Debug)]
pub struct BloomOptions {
    /// The highest share of false positives, between 0 and 1.
    pub error_rate: f64,
    /// The number of items that the first stage takes.
    pub capacity: u64,
    /// The ratio of the capacities of two consecutive stages. 0 makes the filter fixed.
    pub expansion: u32,
    /// Whether the filter refuses further items instead of growing.
    pub is_fixed: bool,
}

impl Default for BloomOptions {
    fn default() -> Self {
        Self { error_rate: 0.01, capacity: 100, expansion: 2, is_fixed: false }
    }
}

/// A Bloom filter.
#[derive(Clone, Debug)]
pub struct Bloom {
    items: u64,
    flags: u32,
    expansion: u32,
    /// Never empty.
    stages: SmallVec<Stage, 1>,
    pieces: Pieces,
}

/// One plain Bloom filter of the chain.
#[derive(Clone, Copy, Debug)]
pub struct Stage {
    /// The number of items at which the stage is full.
    pub capacity: u64,
    /// The number of items that were added.
    pub items: u64,
    /// The share of false positives of the full stage.
    pub error_rate: f64,
    /// The number of bits that an item sets.
    pub hashes: u32,
    /// The number of bits.
    pub bits: u64,
    /// The bits, from the lowest one of the first byte on.
    pub table: Array,
    bits_per_item: f64,
    /// If not 0, only 2 to this power of the bits are in use.
    exponent: u8,
}

/// The two hashes of an item.
type Hashes = [u64; 2];

/// A bit of a table: the offset of its word of 8 bytes, and its mask in that word.
#[derive(Clone, Copy)]
struct Bit {
    offset: usize,
    mask: u64,
}

impl Bloom {
    /// Plans an empty filter.
    pub fn plan(options: BloomOptions) -> Result<Planned<Self>, TooLarge> {
        let BloomOptions { error_rate, capacity, expansion, is_fixed } = options;
        let is_fixed = is_fixed || expansion == 0;
        let flags = HAS_EXACT_SIZES | HAS_WIDE_HASHES | if is_fixed { IS_FIXED } else { 0 };
        let mut filter = Self::without_stages(0, flags, expansion);
        let error_rate = if is_fixed { error_rate } else { error_rate * TIGHTENING };
        filter.stages.push(filter.plan_stage(capacity, error_rate)?);
        Ok(Planned(filter))
    }

    fn without_stages(items: u64, flags: u32, expansion: u32) -> Self {
        Self { items, flags, expansion, stages: SmallVec::new(), pieces: Pieces::default() }
    }

    /// Adds an item, and returns whether it is new. Fails if the filter is full and can't grow.
    pub fn add(&mut self, item: &[u8]) -> Result<bool, TooLarge> {
        let hashes = self.hashes_of(item);
        let (last, older) = self.stages.split_last().expect("a filter has a stage");
        // Each bit costs a division, so the list serves both the test and the write.
        let mut bits: SmallVec<Bit, HASHES_INLINE> = last.bits_of(hashes).collect();
        for bit in &bits {
            last.table.prefetch(&self.pieces, bit.offset);
        }
        if bits.iter().all(|bit| self.is_set(last, *bit)) || self.has(older, hashes) {
            return Ok(false);
        }
        if self.room() == 0 {
            let stage = self.plan_next_stage()?;
            Array::push_zeros(&mut self.pieces, stage.table.len());
            bits = stage.bits_of(hashes).collect();
            self.stages.push(stage);
        }
        let stage = self.stages.last_mut().expect("a filter has a stage");
        for Bit { offset, mask } in bits {
            stage.table.update(&mut self.pieces, offset, |word| word | mask);
        }
        stage.items += 1;
        self.items = self.items.wrapping_add(1);
        Ok(true)
    }

    /// The number of new items that fit without growth.
    pub fn room(&self) -> u64 {
        let last = self.last_stage();
        last.capacity.saturating_sub(last.items)
    }

    /// The stages that so many new items would add.
    pub fn growth(&self, mut new_items: u64) -> Vec<Stage> {
        let mut grown = Self::without_stages(0, self.flags, self.expansion);
        grown.stages.clone_from(&self.stages);
        while new_items > grown.room()
            && let Ok(stage) = grown.plan_next_stage()
        {
            new_items -= grown.room();
            grown.stages.push(stage);
        }
        grown.stages[self.stages.len()..].to_vec()
    }

    /// The number of items that were new when they were added.
    pub fn items(&self) -> u64 {
        self.items
    }

    /// The ratio of the capacities of two consecutive stages; `None` if the filter does not grow.
    pub fn expansion(&self) -> Option<u32> {
        (self.flags & IS_FIXED == 0).then_some(self.expansion)
    }

    /// The bits of each hash.
    pub fn hash_width(&self) -> u32 {
        if self.flags & HAS_WIDE_HASHES == 0 { u32::BITS } else { u64::BITS }
    }

    /// The stages, oldest first.
    pub fn stages(&self) -> &[Stage] {
        &self.stages
    }

    fn last_stage(&self) -> &Stage {
        self.stages.last().expect("a filter has a stage")
    }

    fn hashes_of(&self, item: &[u8]) -> Hashes {
        if self.flags & HAS_WIDE_HASHES == 0 {
            let first = murmur2(item, NARROW_SEED);
            return [first.into(), murmur2(item, first).into()];
        }
        let first = murmur64a(item, WIDE_SEED);
        [first, murmur64a(item, first)]
    }

    /// Whether one of these stages has all bits of an item.
    fn has(&self, stages: &[Stage], hashes: Hashes) -> bool {
        // The last stage is the largest, and so has most items.
        stages.iter().rev().any(|stage| stage.bits_of(hashes).all(|bit| self.is_set(stage, bit)))
    }

    fn is_set(&self, stage: &Stage, bit: Bit) -> bool {
        u64::from_le_bytes(stage.table.read(&self.pieces, bit.offset)) & bit.mask != 0
    }

    fn plan_next_stage(&self) -> Result<Stage, TooLarge> {
        let expansion = self.expansion().ok_or(TooLarge)?;
        let last = self.last_stage();
        let capacity = last.capacity.checked_mul(expansion.into()).ok_or(TooLarge)?;
        self.plan_stage(capacity, last.error_rate * TIGHTENING)
    }

    fn plan_stage(&self, mut capacity: u64, error_rate: f64) -> Result<Stage, TooLarge> {
        if capacity == 0 || error_rate <= 0.0 {
            return Err(TooLarge);
        }
        let bits_per_item = -(libm::log(error_rate) / LN_2_SQUARED);
        let needed_bits = capacity as f64 * bits_per_item;
        let mut bits = (needed_bits as u64).max(1);
        let mut exponent = 0;
        if self.flags & HAS_EXACT_SIZES == 0 {
            exponent = bits.ilog2() + 1;
            bits = 1_u64.checked_shl(exponent).ok_or(TooLarge)?;
            let spare_bits = (bits as f64 - needed_bits) as u64;
            capacity = capacity.saturating_add((spare_bits as f64 / bits_per_item) as u64);
        }
        // A table consists of words of 64 bits.
        let table = self.next_table(bits.div_ceil(64) * 8)?;
        Ok(Stage {
            capacity,
            items: 0,
            error_rate,
            hashes: (LN_2 * bits_per_item).ceil() as u32,
            bits: table.len() as u64 * 8,
            table,
            bits_per_item,
            exponent: exponent as u8,
        })
    }

    fn next_table(&self, len: u64) -> Result<Array, TooLarge> {
        next_table(self.stages.last().map_or_default(|it| it.table), self.stages.len(), len)
    }
}

impl Filter for Bloom {
    fn contains(&self, item: &[u8]) -> bool {
        self.has(&self.stages, self.hashes_of(item))
    }

    fn probes_per_item(&self) -> usize {
        self.stages.iter().map(|stage| stage.hashes as usize).sum()
    }

    fn tables(&self) -> Vec<Array> {
        self.stages.iter().map(|stage| stage.table).collect()
    }

    fn header_chunk(&self) -> Vec<u8> {
        formats::header_chunk(self)
    }
}

impl Stage {
    /// An item's bits.
    fn bits_of(&self, [first, step]: Hashes) -> impl Iterator<Item = Bit> + use<> {
        let used_bits = self.used_bits();
        (0..u64::from(self.hashes)).map(move |number| {
            let bit = first.wrapping_add(number.wrapping_mul(step)) % used_bits;
            Bit { offset: (bit / 64 * 8) as usize, mask: 1 << (bit % 64) }
        })
    }

    /// The number of bits in use; 0 for an impossible exponent.
    fn used_bits(&self) -> u64 {
        if self.exponent == 0 { self.bits } else { 1_u64.unbounded_shl(self.exponent.into()) }
    }
}
