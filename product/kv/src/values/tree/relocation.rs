//! Offers the leaves of a tree, one at a time, to the server, which may move them out of sparse
//! pages of its allocator (see `keyspace/relocation.rs`). Only addresses change.
//!
//! `row` is the position of an entry. Nodes and long texts that a clone shares, as a snapshot's
//! does, stay where they are: a copy would only add memory.

use super::{Node, Shared, Tree};
use crate::values::Relocate;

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
                    leaf.relocate(relocate);
                    break;
                }
                None => break,
            }
        }
        (row < rows.end && rows.end < self.len).then_some(rows.end)
    }
}
