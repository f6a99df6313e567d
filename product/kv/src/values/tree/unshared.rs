//! Counts the memory that a tree stops sharing with its clones.
//!
//! A clone takes no memory at first. Each change of the tree then leaves some nodes and long texts
//! to the clone alone. The count is thread-local, so that no edit has to pass it on.

use std::cell::Cell;
use std::sync::Arc;

use super::{Child, Node, Shared};

thread_local! {
    static UNSHARED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Runs an edit. Also returns the bytes that only clones of the edited trees still have.
#[inline]
pub(crate) fn count_unshared<T>(edit: impl FnOnce() -> T) -> (T, usize) {
    let before = UNSHARED_BYTES.get();
    let result = edit();
    (result, UNSHARED_BYTES.get().wrapping_sub(before))
}

/// Gives access to a node for a change, and first copies a node that a clone shares.
#[inline]
pub(super) fn unshare<const WIDTH: usize>(node: &mut Shared<Node<WIDTH>>) -> &mut Node<WIDTH> {
    if !node.is_unique() {
        add(own_bytes(node));
    }
    Shared::make_mut(node)
}

/// Counts a long text that leaves its leaf, if a clone keeps the text.
pub(super) fn leave(text: &Arc<[u8]>) {
    if Arc::strong_count(text) > 1 {
        add(text.len());
    }
}

fn add(bytes: usize) {
    UNSHARED_BYTES.set(UNSHARED_BYTES.get().wrapping_add(bytes));
}

/// The memory of a node without its children and its long texts, which a copy shares.
fn own_bytes<const WIDTH: usize>(node: &Node<WIDTH>) -> usize {
    let contents = match node {
        Node::Leaf(leaf) => leaf.heap_bytes(),
        Node::Inner(inner) => inner.children.len() * size_of::<(usize, Child<WIDTH>)>(),
    };
    size_of::<Node<WIDTH>>() + contents
}
