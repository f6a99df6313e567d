//! Offers the leaves of a tree, one at a time, to the server, which may move them out of sparse
//! pages of its allocator (see `keyspace/relocation.rs`). Only addresses change.
//!
//! `row` is the position of an entry. Nodes and long texts that a clone shares, as a snapshot's
//! does, stay where they are: a copy would only add memory.

use std::sync::Arc;

use super::{Node, Shared, Tree};
use crate::values::Relocate;

/// A longer element has pages of its own.
const LONG_BYTES_MAX: usize = 64 << 10;

impl<const WIDTH: usize> Tree<WIDTH> {
    /// Offers the leaf with this row to `relocate`. Returns the first row behind that leaf, or
    /// behind the shared node that has the row; `None` at the end of the tree.
    pub(crate) fn relocate(&mut self, row: usize, relocate: Relocate<'_>) -> Option<usize> {
        let mut node = &mut self.root;
        // The rows under `node`.
        let mut rows = 0..self.len;
        loop {
            match Shared::get_mut(node) {
                Some(Node::Inner(inner)) => {
                    let at = inner.lens.iter().position(|len| {
                        rows.end = rows.start + len;
                        let has_row = row < rows.end;
                        if !has_row {
                            rows.start = rows.end;
                        }
                        has_row
                    })?;
                    node = &mut inner.children[at].node;
                }
                Some(Node::Leaf(leaf)) => {
                    // Both vectors are offered, so this is no `||`. The other parts of a leaf are
                    // as old as these, and so on pages as sparse: a copy moves them too.
                    if relocate(&mut leaf.row.payloads) | relocate(&mut leaf.row.codes) {
                        leaf.words = leaf.words.clone();
                        leaf.row
                            .long
                            .iter_mut()
                            .filter(|it| it.len() < LONG_BYTES_MAX && Arc::strong_count(it) == 1)
                            .for_each(|it| *it = it[..].into());
                    }
                    break;
                }
                None => break,
            }
        }
        (row < rows.end && rows.end < self.len).then_some(rows.end)
    }
}
