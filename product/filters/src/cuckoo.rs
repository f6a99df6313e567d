//! A cuckoo filter [Fan et al., 2014], which can also delete and count items.
//!
//! A table consists of *buckets*, and a bucket of *slots*. A slot has a *fingerprint* of one byte,
//! or 0. An item has two buckets in each table, and either follows from the other and the
//! fingerprint. If all of them are full, the item evicts a fingerprint of the last table to that
//! fingerprint's other bucket, and so on. If that finds no free slot either, the filter grows.
//! After many deletions, a *compaction* moves fingerprints to older tables, and drops the last one.
//!
//! Differs: as in Redis, the evicted slots rotate, and are not random. So replicas need no seed.
//!
//! Invariant: a table's number of buckets is a power of two, and a multiple of each older table's.

mod batch;
mod formats;

use flotilla_module::{Array, Pieces};
use murmur2::murmur64a;
use smallvec::SmallVec;

use crate::{Filter, Planned, TooLarge, next_table};

pub use batch::{Batch, Cost};
pub use formats::CUCKOO_TYPE;

/// The contents of a free slot.
const FREE: u8 = 0;

/// Spreads a fingerprint over the bits of a bucket's number.
const FINGERPRINT_FACTOR: u64 = 0x5bd1_e995;

/// A deletion compacts the filter once the deletions exceed this share of the items.
const DELETED_SHARE_MAX: f64 = 0.1;

/// A deletion omits a compaction that may read more places, since it would take many seconds.
const COMPACTION_PROBES_MAX: usize = 400_000_000;

/// The parameters of a filter.
#[derive(Clone, Copy, Debug)]
pub struct CuckooOptions {
    /// The slots of a bucket; at least 1.
    pub bucket_size: u8,
    /// The most evictions for one item.
    pub max_iterations: u16,
    /// The ratio of the sizes of two consecutive tables; 0 if the filter does not grow. A filter
    /// rounds the ratio up to a power of two.
    pub expansion: u16,
}

impl Default for CuckooOptions {
    fn default() -> Self {
        Self { bucket_size: 2, max_iterations: 20, expansion: 1 }
    }
}

/// A cuckoo filter.
#[derive(Clone, Debug)]
pub struct Cuckoo {
    options: CuckooOptions,
    /// The buckets of the first table.
    buckets: u64,
    items: u64,
    /// The deletions since the last compaction.
    deletions: u64,
    /// Never empty.
    tables: SmallVec<Table, 1>,
    pieces: Pieces,
}

#[derive(Clone, Copy, Debug)]
struct Table {
    buckets: u64,
    slots: Array,
}

/// An item as the tables know it.
#[derive(Clone, Copy)]
struct Item {
    fingerprint: u8,
    /// The low bits select the item's first bucket in a table.
    hash: u64,
}

/// The address of a slot.
#[derive(Clone, Copy, Debug)]
struct Slot {
    slots: Array,
    offset: usize,
}

impl Cuckoo {
    /// Plans an empty filter with at least about so many slots.
    pub fn plan(capacity: u64, mut options: CuckooOptions) -> Result<Planned<Self>, TooLarge> {
        if options.expansion > 0 {
            options.expansion = options.expansion.checked_next_power_of_two().ok_or(TooLarge)?;
        }
        let buckets = capacity / u64::from(options.bucket_size);
        let buckets = buckets.checked_next_power_of_two().ok_or(TooLarge)?;
        let mut filter = Self::without_tables(options, buckets);
        filter.tables.push(filter.plan_next_table()?);
        Ok(Planned(filter))
    }

    fn without_tables(options: CuckooOptions, buckets: u64) -> Self {
        let pieces = Pieces::default();
        Self { options, buckets, items: 0, deletions: 0, tables: SmallVec::new(), pieces }
    }

    /// Removes one copy of an item, and returns whether there was one. May compact the filter.
    pub fn delete(&mut self, item: &[u8]) -> bool {
        let item = Item::of(item);
        let mut tables = self.tables.iter().rev();
        let Some(slot) = tables.find_map(|table| self.find(table, item, item.fingerprint)) else {
            return false;
        };
        let compacts = self.next_deletion_compacts();
        self.put(slot, FREE);
        // `CF.LOADCHUNK` can add fingerprints that were never counted.
        self.items = self.items.wrapping_sub(1);
        self.deletions = self.deletions.wrapping_add(1);
        if compacts {
            while self.tables.len() > 1 && self.compact_table(self.tables.len() - 1) {}
            self.deletions = 0;
        }
        true
    }

    /// Moves as many fingerprints as possible to older tables.
    pub fn compact(&mut self) {
        for number in (1..self.tables.len()).rev() {
            self.compact_table(number);
        }
        self.deletions = 0;
    }

    /// Moves a table's fingerprints to older tables, and returns whether all have found a slot. The
    /// last table is then dropped.
    fn compact_table(&mut self, number: usize) -> bool {
        let slots = self.tables[number].slots;
        let mut is_emptied = true;
        for offset in 0..slots.len() {
            let source = Slot { slots, offset };
            let fingerprint = self.get(source);
            if fingerprint == FREE {
                continue;
            }
            let item = Item { fingerprint, hash: (offset / self.bucket_size()) as u64 };
            match self.tables[..number].iter().find_map(|older| self.find(older, item, FREE)) {
                Some(free) => {
                    self.put(free, fingerprint);
                    self.put(source, FREE);
                }
                None => is_emptied = false,
            }
        }
        if is_emptied && number + 1 == self.tables.len() {
            self.truncate(number);
        }
        is_emptied
    }

    /// Drops the tables from this number on.
    fn truncate(&mut self, count: usize) {
        if let Some(first) = self.tables.get(count) {
            self.pieces.splice(first.slots.pieces().start..self.pieces.len(), Vec::new());
            self.tables.truncate(count);
        }
    }

    fn put(&mut self, slot: Slot, fingerprint: u8) {
        slot.slots.write(&mut self.pieces, slot.offset, &[fingerprint]);
    }

    /// The number of copies of an item, or more. As in Redis, a bucket that is both of the item's
    /// buckets counts twice.
    pub fn count(&self, item: &[u8]) -> usize {
        let item = Item::of(item);
        let slots = self.tables.iter().flat_map(|table| self.slots_of(table, item));
        slots.filter(|slot| self.get(*slot) == item.fingerprint).count()
    }

    /// Whether a successful [`Cuckoo::delete`] would compact the filter.
    pub fn next_deletion_compacts(&self) -> bool {
        let deletions = self.deletions.wrapping_add(1) as f64;
        let is_due = deletions > self.items.wrapping_sub(1) as f64 * DELETED_SHARE_MAX;
        is_due && (1..=COMPACTION_PROBES_MAX).contains(&self.compaction_probes())
    }

    /// The most places that a compaction reads; 0 for a filter with one table.
    pub fn compaction_probes(&self) -> usize {
        let movable: usize = self.tables[1..].iter().map(|table| table.slots.len()).sum();
        movable.saturating_mul(self.probes_per_item())
    }

    /// The parameters.
    pub fn options(&self) -> CuckooOptions {
        self.options
    }

    /// The number of buckets of the first table.
    pub fn buckets(&self) -> u64 {
        self.buckets
    }

    /// The number of tables.
    pub fn table_count(&self) -> usize {
        self.tables.len()
    }

    /// The number of items, with each copy.
    pub fn items(&self) -> u64 {
        self.items
    }

    /// The number of deletions since the last compaction.
    pub fn deletions(&self) -> u64 {
        self.deletions
    }

    fn bucket_size(&self) -> usize {
        self.options.bucket_size.into()
    }

    fn get(&self, slot: Slot) -> u8 {
        slot.slots.read::<1>(&self.pieces, slot.offset)[0]
    }

    /// The first slot of an item's two buckets that has the `wanted` byte.
    fn find(&self, table: &Table, item: Item, wanted: u8) -> Option<Slot> {
        let mut hashes = [item.hash, item.moved().hash].into_iter();
        hashes.find_map(|hash| self.find_in_bucket(table, hash, wanted))
    }

    fn find_in_bucket(&self, table: &Table, hash: u64, wanted: u8) -> Option<Slot> {
        let first = self.slot(table, hash, 0);
        let bucket =
            table.slots.parts(&self.pieces, first.offset..first.offset + self.bucket_size());
        let position = bucket.flatten().position(|byte| *byte == wanted)?;
        Some(Slot { offset: first.offset + position, ..first })
    }

    /// The slots of an item's two buckets.
    fn slots_of(&self, table: &Table, item: Item) -> impl Iterator<Item = Slot> {
        [item.hash, item.moved().hash].into_iter().flat_map(move |hash| {
            (0..self.bucket_size()).map(move |position| self.slot(table, hash, position))
        })
    }

    /// The slot at a position in the bucket that a hash selects.
    fn slot(&self, table: &Table, hash: u64, position: usize) -> Slot {
        let bucket = (hash & (table.buckets - 1)) as usize;
        Slot { slots: table.slots, offset: bucket * self.bucket_size() + position }
    }

    fn plan_next_table(&self) -> Result<Table, TooLarge> {
        let last = self.tables.last();
        let expansion = u64::from(self.options.expansion);
        let buckets = last.map_or(self.buckets, |last| last.buckets * expansion);
        let len = buckets.saturating_mul(self.options.bucket_size.into());
        let slots = next_table(last.map_or_default(|it| it.slots), self.tables.len(), len)?;
        Ok(Table { buckets, slots })
    }
}

impl Filter for Cuckoo {
    fn contains(&self, item: &[u8]) -> bool {
        let item = Item::of(item);
        self.tables.iter().any(|table| self.find(table, item, item.fingerprint).is_some())
    }

    fn probes_per_item(&self) -> usize {
        /// Reading so many adjacent slots takes about as long as reaching a bucket.
        const SLOTS_PER_PROBE: usize = 8;
        2 * self.tables.len() * self.bucket_size().div_ceil(SLOTS_PER_PROBE)
    }

    fn tables(&self) -> Vec<Array> {
        self.tables.iter().map(|table| table.slots).collect()
    }

    fn header_chunk(&self) -> Vec<u8> {
        formats::header_chunk(self)
    }
}

impl Item {
    fn of(bytes: &[u8]) -> Self {
        let hash = murmur64a(bytes, 0);
        Self { fingerprint: (hash % 255) as u8 + 1, hash }
    }

    /// The same item in its other bucket.
    fn moved(self) -> Self {
        Self { hash: self.hash ^ (u64::from(self.fingerprint) * FINGERPRINT_FACTOR), ..self }
    }
}
