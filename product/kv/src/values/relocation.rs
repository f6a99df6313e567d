//! Offers the leaves of a large value to the server, which may move them out of sparse pages of its
//! allocator. Only addresses change. `keyspace/relocation.rs` drives the walk.
//!
//! `row` is an entry's position in the value's tree. The walk omits the smaller trees: the expiries
//! of a hash, and the consumer groups and producers of a stream.

use super::Large;
use super::sorted_set::ScoredTree;

/// May move an allocation to other memory, with the same capacity. Returns whether it has.
pub(crate) type Relocate<'a> = &'a mut dyn FnMut(&mut Vec<u8>) -> bool;

impl Large {
    /// Visits the leaves with this row. Returns the first row of the next leaf, if there is one.
    pub(crate) fn relocate(&mut self, row: usize, relocate: Relocate<'_>) -> Option<usize> {
        match self {
            Self::Hash(hash) => hash.fields.tree.relocate(row, relocate),
            Self::List(list) => list.tree.relocate(row, relocate),
            Self::Set(set) => set.tree.relocate(row, relocate),
            Self::Stream(stream) => stream.entries.records.tree.relocate(row, relocate),
            // Several versions may share a piece.
            Self::Json(_) | Self::String(_) | Self::Module(_) => None,
            // The rows of the tree by member are numbered after those of the tree by score.
            Self::SortedSet(ScoredTree { by_score, by_member, .. }) => {
                match row.checked_sub(by_score.len()) {
                    None => by_score.relocate(row, relocate).or(Some(by_score.len())),
                    Some(row) => Some(by_score.len() + by_member.relocate(row, relocate)?),
                }
            }
        }
    }
}
