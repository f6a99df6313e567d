//! Additions to a cuckoo filter, which can be undone together.
//!
//! Only an addition itself shows whether it needs evictions or a new table. So a batch reserves
//! each cost as it arises, and records the slots that it overwrites. The same record takes back
//! evictions that have found no free slot.

use flotilla_module::Array;
use smallvec::SmallVec;

use super::{Cuckoo, FREE, Item, Slot};
use crate::Filter;

/// The cost of the next step of an addition.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The places that the step reads.
    pub probes: usize,
    /// The memory that the step allocates.
    pub bytes: usize,
}

/// Grants a cost, or fails.
type Reserve<'a, E> = &'a mut dyn FnMut(Cost) -> Result<(), E>;

/// A slot with its former contents.
type Overwritten = (Slot, u8);

/// The memory of an [`Overwritten`] in a vector that may just have doubled.
const RECORD_BYTES: usize = 64;

/// The additions of one command.
#[derive(Debug)]
pub struct Batch<'a> {
    filter: &'a mut Cuckoo,
    overwritten: SmallVec<Overwritten, 4>,
    old_items: u64,
    old_table_count: usize,
}

impl<'a> Batch<'a> {
    /// Begins a batch. Its additions stay unless the caller undoes them.
    pub fn new(filter: &'a mut Cuckoo) -> Self {
        let old_items = filter.items;
        let old_table_count = filter.tables.len();
        Self { filter, overwritten: SmallVec::new(), old_items, old_table_count }
    }

    /// Adds one more copy of an item. Returns `false` if the filter is full and can't grow. After
    /// an error of `reserve`, the caller must undo the batch.
    pub fn add<E>(&mut self, item: &[u8], reserve: Reserve<'_, E>) -> Result<bool, E> {
        reserve(Cost { probes: self.filter.probes_per_item(), bytes: RECORD_BYTES })?;
        let item = Item::of(item);
        if !self.place(item) && !self.place_by_evictions(item, reserve)? {
            let Ok(table) = self.filter.plan_next_table() else { return Ok(false) };
            reserve(Cost { probes: 0, bytes: Array::memory_bytes(table.slots.len()) })?;
            Array::push_zeros(&mut self.filter.pieces, table.slots.len());
            self.filter.tables.push(table);
            assert!(self.place(item), "a new table has free slots");
        }
        self.filter.items = self.filter.items.wrapping_add(1);
        Ok(true)
    }

    /// Takes back all additions.
    pub fn undo(mut self) {
        self.undo_from(0);
        self.filter.truncate(self.old_table_count);
        self.filter.items = self.old_items;
    }

    /// The filter with the additions so far.
    pub fn filter(&self) -> &Cuckoo {
        self.filter
    }

    /// Puts an item into a free slot of the newest table that has one.
    fn place(&mut self, item: Item) -> bool {
        let mut tables = self.filter.tables.iter().rev();
        let Some(slot) = tables.find_map(|table| self.filter.find(table, item, FREE)) else {
            return false;
        };
        self.swap(slot, item.fingerprint);
        true
    }

    /// Puts an item into the last table by moving others. Changes nothing if that fails.
    fn place_by_evictions<E>(&mut self, item: Item, reserve: Reserve<'_, E>) -> Result<bool, E> {
        let table = *self.filter.tables.last().expect("a filter has a table");
        let probes = self.filter.probes_per_item() / self.filter.tables.len();
        let start = self.overwritten.len();
        let mut homeless = item;
        for step in 0..usize::from(self.filter.options.max_iterations) {
            reserve(Cost { probes, bytes: RECORD_BYTES })?;
            let victim = self.filter.slot(&table, homeless.hash, step % self.filter.bucket_size());
            let fingerprint = self.swap(victim, homeless.fingerprint);
            homeless = Item { fingerprint, ..homeless }.moved();
            if let Some(free) = self.filter.find_in_bucket(&table, homeless.hash, FREE) {
                self.swap(free, homeless.fingerprint);
                return Ok(true);
            }
        }
        self.undo_from(start);
        Ok(false)
    }

    /// Overwrites a slot, and returns its former contents.
    fn swap(&mut self, slot: Slot, fingerprint: u8) -> u8 {
        let old = self.filter.get(slot);
        self.filter.put(slot, fingerprint);
        self.overwritten.push((slot, old));
        old
    }

    /// Restores the slots that were overwritten after the first `count`.
    fn undo_from(&mut self, count: usize) {
        for (slot, old) in self.overwritten.drain(count..).rev() {
            self.filter.put(slot, old);
        }
    }
}
