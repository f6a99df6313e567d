//! Prefetching: loads the memory that upcoming key lookups will need.
//!
//! A lookup reads the slot's table, then the key's bucket, then the item. Each address depends on
//! the previous load, so every cache miss stalls the lookup and the lookups after it. This module
//! reads all tables first, then all buckets, then all items. The loads of one pass are independent,
//! so the processor overlaps their misses. Further passes follow the members of large collections
//! down their trees, and load the expiry indexes that writes consult.
//!
//! The machine prefetches for the next few commands of a batch, before it executes them. A prefetch
//! changes no state, so a wrong guess of the key or of the database only wastes time.

use std::hint::black_box;
use std::ops::BitXor;

use flotilla_shard::Slot;
use prefetch_index::prefetch_index;

use super::Keyspace;
use super::slot_table::SlotTable;
use crate::args::Args;
use crate::values::prefetch::{CACHE_LINE, Members};

/// Number of commands prefetched together: more than the cache misses that a processor overlaps,
/// and few enough that the data is still in the L1 cache when it is needed.
pub const LOOKED_AT: usize = 32;

/// With this many keys, the lists of sub-tables and of chunks are no longer in a cache.
const MANY_KEYS: u64 = 4_000_000;

impl Keyspace {
    /// Prefetches the first [`LOOKED_AT`] lookups, and returns the hash of each key, or 0. Changes
    /// no state. Covers only database 0.
    #[inline]
    pub(crate) fn prefetch<'a>(
        &self,
        lookups: impl Iterator<Item = Upcoming<'a>>,
    ) -> [u64; LOOKED_AT] {
        let mut tables = [None; LOOKED_AT];
        let mut hashes = [0; LOOKED_AT];
        let mut commands = [None; LOOKED_AT];
        let mut writes = [false; LOOKED_AT];
        let mut count = 0;
        for Upcoming { slot, key, command, may_write } in lookups.take(LOOKED_AT) {
            if let Some(key) = key {
                tables[count] = self.slots.get(Slot(slot).into());
                hashes[count] = self.hasher.hash(key);
                commands[count] = command;
                writes[count] = may_write;
            }
            count += 1;
        }
        let tables = &tables[..count];
        // The first pass loads the tables.
        read(tables.iter().map(|table| table.map_or(0, SlotTable::read)));
        if self.totals.keys >= MANY_KEYS {
            prefetch_large_tables(tables, &hashes);
        }
        // The second pass loads the buckets, and asks for the items.
        let mut members = Members::default();
        for (at, table) in tables.iter().enumerate() {
            let Some((item, tree)) = table.and_then(|it| it.likely_item(hashes[at])) else {
                continue;
            };
            // Most items end in the next cache line; that line need not wait for the length.
            prefetch_index(item, 0);
            prefetch_index(item, CACHE_LINE);
            if let Some((tree, command)) = tree.zip(commands[at]) {
                members.add(&self.hasher, tree, command);
            }
        }
        if self.totals.expiring > 0 {
            // A plain `SET` of a key without an expiry leaves the expiry index alone.
            let consults =
                |at: &usize| writes[*at] && commands[*at].and_then(Args::plain_set).is_none();
            let earliest =
                (0..count).filter(consults).filter_map(|at| tables[at]?.earliest_expiry());
            read(earliest.map(|(due_ms, _)| due_ms));
        }
        members.prefetch();
        hashes
    }
}

/// A lookup that will soon be made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Upcoming<'a> {
    slot: u16,
    key: Option<&'a [u8]>,
    /// The command, which may name a member.
    command: Option<Args<'a>>,
    may_write: bool,
}

impl<'a> Upcoming<'a> {
    /// The read of a key.
    pub(crate) fn key(key: &'a [u8], slot: Slot) -> Self {
        Self { slot: slot.0, key: Some(key), command: None, may_write: false }
    }

    /// The lookup of a read. Most commands have one key, in the first argument.
    #[inline]
    pub(crate) fn read(slot: u16, command: Args<'a>) -> Self {
        Self { slot, key: command.first(), command: Some(command), may_write: false }
    }

    /// The same lookup for a write, which may consult the expiry index.
    #[inline]
    pub(crate) fn writing(self) -> Self {
        Self { may_write: true, ..self }
    }
}

/// Loads the sub-tables of split slots, and the ends of the arenas, to which new keys would go.
#[inline(never)]
fn prefetch_large_tables(tables: &[Option<&SlotTable>], hashes: &[u64]) {
    read(tables.iter().flatten().map(|table| table.read_rest()));
    let mut chunks = [None; LOOKED_AT];
    for (chunk, (table, &hash)) in chunks.iter_mut().zip(tables.iter().zip(hashes)) {
        *chunk = table.and_then(|table| table.last_chunk(hash));
    }
    read(chunks.iter().flatten().map(|chunk| chunk.last().copied().unwrap_or(0)));
}

/// Forces these values to be loaded, and discards them.
fn read<T: Default + BitXor<Output = T>>(values: impl Iterator<Item = T>) {
    black_box(values.fold(T::default(), BitXor::bitxor));
}
