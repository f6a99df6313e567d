//! Descends many trees at once, to load the paths of upcoming lookups (`values/prefetch.rs`).

use std::slice;

use prefetch_index::prefetch_index;

use super::{Node, Span, Tree};
use crate::values::prefetch::prefetch;

/// The way to a sort word, as far as it is known.
pub(crate) struct Descent<'a, const WIDTH: usize> {
    node: &'a Node<WIDTH>,
    span: Span,
    word: u64,
}

impl<'a, const WIDTH: usize> Descent<'a, WIDTH> {
    pub(crate) fn new(tree: &'a Tree<WIDTH>, word: u64) -> Self {
        Self { node: &tree.root, span: Span::ALL, word }
    }

    /// Takes all descents to their entries. Each pass asks for the memory that the next one reads.
    pub(crate) fn finish_all(mut all: Vec<Self>) {
        while !all.is_empty() {
            all.iter().for_each(Self::prefetch_words);
            all.retain_mut(Self::step);
        }
    }

    fn prefetch_words(&self) {
        match self.node {
            Node::Leaf(leaf) => prefetch(leaf.words()),
            Node::Inner(inner) => prefetch(inner.likely_children(self.word, self.span)),
        }
    }

    /// Goes to the child, or loads the entry. Returns whether the descent goes on.
    fn step(&mut self) -> bool {
        match self.node {
            Node::Inner(inner) => {
                let number = inner.find(self.word, &mut self.span, |_| true);
                prefetch_index(&inner.lens, number);
                self.node = &inner.children[number].node;
                prefetch(slice::from_ref(self.node));
                true
            }
            Node::Leaf(leaf) => {
                leaf.prefetch_entry(self.word);
                false
            }
        }
    }
}
