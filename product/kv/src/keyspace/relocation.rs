//! Walks over the allocations of all values in small steps, so that the server can move those on
//! sparse pages of its allocator (`server/defragmentation.rs`).
//!
//! The walk is local to the replica, and changes only addresses. The tables may change between two
//! steps. The walk then misses or repeats some values, which does no harm.
//!
//! Each level advances its own part of the cursor: this file the table, `slot_table.rs` the
//! sub-table, and `sub_table.rs` the item and the row.

use super::Keyspace;
use super::slots::TableId;
use crate::values::Relocate;

/// The position of a walk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Relocation {
    /// The table's index among all tables.
    table: u32,
    /// The first hash of the sub-table.
    pub(super) hash: u64,
    /// 0 for the arena, which holds the small items, and else one more than the number of an item
    /// with its own allocation.
    pub(super) item: usize,
    /// The position of an entry in that item's trees.
    pub(super) row: usize,
}

impl Keyspace {
    /// Offers one arena, one item or one leaf of a tree to `relocate`, and advances the cursor.
    /// Returns `false` if no table is left.
    pub(crate) fn relocate(&mut self, cursor: &mut Relocation, relocate: Relocate<'_>) -> bool {
        let Some(at) = TableId::of_number(cursor.table).and_then(|at| self.slots.next_used(at))
        else {
            return false;
        };
        cursor.table = at.number();
        if !self.slots.obtain(at).relocate(cursor, relocate) {
            *cursor = Relocation { table: at.next().number(), ..Relocation::default() };
        }
        true
    }
}
