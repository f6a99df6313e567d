//! Compares a tree with an earlier clone of itself, in time that grows only with the changes.
//!
//! A clone shares every node that neither tree has changed since. So the comparison walks over both
//! trees in the order of their keys, and skips each node that both have next. Only the entries of
//! the other leaves are compared. `stream/changes.rs` derives the effects of stream commands in
//! this way.
//!
//! The result depends only on the entries. Sharing saves time, and a replica with other nodes finds
//! the same differences.

use std::cmp::Ordering;
use std::collections::VecDeque;

use super::{Element, Node, Tree};

/// A sort word and its entry.
type Keyed<'a, const WIDTH: usize> = (u64, [Element<'a>; WIDTH]);

/// The unread rest of a tree.
struct Rest<'a, const WIDTH: usize> {
    /// The unread entries of the last opened leaf.
    entries: VecDeque<Keyed<'a, WIDTH>>,
    /// The nodes behind these entries, with their heights; the next node is the last.
    nodes: Vec<(usize, &'a Node<WIDTH>)>,
}

impl<'a, const WIDTH: usize> Rest<'a, WIDTH> {
    fn of(tree: &'a Tree<WIDTH>) -> Self {
        let path = std::iter::successors(Some(&*tree.root), |node| match node {
            Node::Inner(inner) => Some(&*inner.children[0].node),
            Node::Leaf(_) => None,
        });
        Self { entries: VecDeque::new(), nodes: vec![(path.count(), &tree.root)] }
    }

    /// Replaces the next node with its children or its entries.
    fn open(&mut self) {
        match self.nodes.pop() {
            Some((_, Node::Leaf(leaf))) => self.entries.extend(leaf.entries(0)),
            Some((height, Node::Inner(inner))) => {
                self.nodes.extend(inner.children.iter().rev().map(|it| (height - 1, &*it.node)));
            }
            None => {}
        }
    }

    /// The node with which the rest begins, unless entries come first.
    fn node(&self) -> Option<(usize, &'a Node<WIDTH>)> {
        if self.entries.is_empty() { self.nodes.last().copied() } else { None }
    }
}

impl<const WIDTH: usize> Tree<WIDTH> {
    /// Visits each key whose entry differs, in order: its sort word, the key, and whether the key
    /// is in `old` and in this tree. Not for lists, whose entries have no keys.
    pub(crate) fn differences(
        &self,
        old: &Self,
        visit: &mut dyn FnMut(u64, Element<'_>, [bool; 2]),
    ) {
        let mut old = Rest::of(old);
        let mut new = Rest::of(self);
        loop {
            match (old.node(), new.node()) {
                (Some((_, one)), Some((_, other))) if std::ptr::eq(one, other) => {
                    old.nodes.pop();
                    new.nodes.pop();
                }
                // The higher node is opened first, since one of its descendants may be the other
                // node.
                (Some((one, _)), other) if other.is_none_or(|(other, _)| one >= other) => {
                    old.open();
                }
                (_, Some(_)) => new.open(),
                // Each tree has entries in front, or is at its end: a step of a merge.
                _ => {
                    let order = match (old.entries.front(), new.entries.front()) {
                        (None, None) => return,
                        (Some(one), Some(other)) => (one.0, one.1[0]).cmp(&(other.0, other.1[0])),
                        (Some(_), None) => Ordering::Less,
                        (None, Some(_)) => Ordering::Greater,
                    };
                    let before = if order.is_le() { old.entries.pop_front() } else { None };
                    let after = if order.is_ge() { new.entries.pop_front() } else { None };
                    if before != after
                        && let Some((word, entry)) = before.or(after)
                    {
                        visit(word, entry[0], [before.is_some(), after.is_some()]);
                    }
                }
            }
        }
    }
}
