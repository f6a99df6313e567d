//! Walks over the allocations of all values in small steps, so that a host can move those on sparse
//! pages. The tables may change between two steps; the walk then misses or repeats some values.

use super::Keyspace;
use super::slots::TableId;
use crate::values::Relocate;

/// The position of a walk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Relocation {
    table: u32,
    /// The first hash of the sub-table.
    pub(super) hash: u64,
    /// 0 for the arena, and else one more than the number of a large item.
    pub(super) item: usize,
    /// The row in that item's trees.
    pub(super) row: usize,
}

impl Keyspace {
    /// Visits one arena, one item or one leaf. Returns false at the end.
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
