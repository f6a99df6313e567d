//! Prefetching: loads the memory that upcoming key lookups will need.
//!
//! A lookup reads the slot's table, then the key's bucket, then the item. Each address depends on
//! the previous load, so every cache miss stalls the lookup and the lookups after it. This module
//! reads all tables first, then all buckets, then all items. The loads of one pass are independent,
//! so the processor overlaps their misses.
//!
//! The machine prefetches for the next few commands of a batch, before it executes them. A prefetch
//! is a plain load whose result `black_box` keeps alive. A prefetch changes no state, so a wrong
//! guess of the key or of the database only wastes time.

use std::hint::black_box;
use std::ops::BitXor;

use flotilla_shard::Slot;

use super::Keyspace;
use super::slot_table::SlotTable;
use crate::args::Args;

/// Number of commands prefetched together: more than the cache misses that a processor overlaps,
/// and few enough that the data is still in the L1 cache when it is needed.
pub const LOOKED_AT: usize = 32;

/// With this many keys, the lists of sub-tables and of chunks are no longer in a cache.
const MANY_KEYS: u64 = 4_000_000;

/// Bytes of a CPU cache line.
pub(super) const CACHE_LINE: usize = 64;

impl Keyspace {
    /// Prefetches the keys of the first [`LOOKED_AT`] commands, given with their slots, and returns
    /// the hash of each command's first argument. Changes no state. Covers only database 0.
    pub(crate) fn prefetch_keys<'a>(
        &self,
        commands: impl Iterator<Item = (u16, Args<'a>)>,
    ) -> [u64; LOOKED_AT] {
        // Most commands have one key, in the first argument.
        self.prefetch(commands.map(|(slot, args)| (slot, args.first())))
    }

    /// Like [`Keyspace::prefetch_keys`], for the keys themselves. The hash is 0 where there is no
    /// key.
    #[inline]
    pub(crate) fn prefetch<'a>(
        &self,
        keys: impl Iterator<Item = (u16, Option<&'a [u8]>)>,
    ) -> [u64; LOOKED_AT] {
        let mut tables = [None; LOOKED_AT];
        let mut hashes = [0; LOOKED_AT];
        let mut count = 0;
        for ((table, hash), (slot, key)) in tables.iter_mut().zip(&mut hashes).zip(keys) {
            if let Some(key) = key {
                *table = self.slots.get(Slot(slot).into());
                *hash = self.hasher.hash(key);
            }
            count += 1;
        }
        let tables = &tables[..count];
        // The first pass loads the tables.
        read(tables.iter().map(|table| table.map_or(0, SlotTable::read)));
        if self.totals.keys >= MANY_KEYS {
            prefetch_large_tables(tables, &hashes);
        }
        // The second pass loads the buckets, and the third one the items.
        let mut items = [None; LOOKED_AT];
        for (item, (table, &hash)) in items.iter_mut().zip(tables.iter().zip(&hashes)) {
            *item = table.and_then(|table| table.likely_item(hash));
        }
        // Most items end in the next cache line; loading that line need not wait for the length.
        let items = items[..count].iter().flatten();
        read(items.map(|item| item[0] ^ item.get(CACHE_LINE).unwrap_or(&0)));
        hashes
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
