//! [Bloom filters](Bloom) and [cuckoo filters](Cuckoo): sets that may claim an item that was never
//! added, and take a few bits for each item.
//!
//! Both set the same bits as the filters of Redis. So a filter that moves in either direction gives
//! the same answer for every item. A filter is a chain of tables, each an
//! [`Array`], and grows by a further table. This crate knows neither keys
//! nor replies, and tells its caller the memory and the work of an operation beforehand.
//!
//! # Invariants
//! - No table is empty or above [`TABLE_BYTES_MAX`], and no filter has more than [`TABLES_MAX`].
//! - The tables are all of a filter's pieces, in order.

mod bloom;
mod chunks;
mod cuckoo;

use flotilla_module::{Array, ModuleValue};

pub use bloom::{BLOOM_TYPE, Bloom, BloomOptions, Stage};
pub use chunks::{CHUNK_BYTES, Chunk, ChunkError, chunk_at, load_chunk};
pub use cuckoo::{Batch, CUCKOO_TYPE, Cost, Cuckoo, CuckooOptions};

/// The largest table. Redis's formats store a table as one string, which may be as long.
pub const TABLE_BYTES_MAX: usize = 512 << 20;

/// The most tables of a filter. A Bloom filter halves its error rate with each table, and no double
/// can be halved more often.
pub const TABLES_MAX: usize = 1_075;

/// A filter can't have its next table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the filter would exceed its limits")]
pub struct TooLarge;

/// The operations that both filters have.
pub trait Filter: ModuleValue {
    /// Whether the item may have been added.
    fn contains(&self, item: &[u8]) -> bool;

    /// The most places that one item makes the filter read.
    fn probes_per_item(&self) -> usize;

    /// The tables, oldest first.
    fn tables(&self) -> Vec<Array>;

    /// The first chunk of `SCANDUMP`, which has all but the tables' bytes.
    fn header_chunk(&self) -> Vec<u8>;
}

/// A filter whose tables are not allocated yet.
#[derive(Debug)]
pub struct Planned<F>(F);

impl<F: Filter> Planned<F> {
    /// The memory that the tables will take, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.0.tables().iter().map(|table| Array::memory_bytes(table.len())).sum()
    }

    /// Allocates the tables, which are empty.
    pub fn allocate(self) -> F {
        let mut filter = self.0;
        for table in filter.tables() {
            Array::push_zeros(filter.pieces_mut(), table.len());
        }
        filter
    }
}

/// The address of a table of this length behind `count` tables, of which `last` is the last.
fn next_table(last: Array, count: usize, len: u64) -> Result<Array, TooLarge> {
    let is_allowed = (1..=TABLE_BYTES_MAX as u64).contains(&len) && count < TABLES_MAX;
    if is_allowed { Ok(last.next(len as usize)) } else { Err(TooLarge) }
}
