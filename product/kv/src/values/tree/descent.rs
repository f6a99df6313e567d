//! Descends many trees at once, to load the paths of upcoming lookups (`values/prefetch.rs`).

use super::{CACHE_LINE, Node, Tree, count_below};
use crate::values::prefetch::read;

/// The way to a sort word, as far as it is known.
pub(crate) struct Descent<'a, const WIDTH: usize> {
    node: &'a Node<WIDTH>,
    word: u64,
}

impl<'a, const WIDTH: usize> Descent<'a, WIDTH> {
    pub(crate) fn new(tree: &'a Tree<WIDTH>, word: u64) -> Self {
        Self { node: &tree.root, word }
    }

    /// Takes all descents to their entries. No load of a pass depends on another load of that pass.
    pub(crate) fn finish_all(mut all: Vec<Self>) {
        while !all.is_empty() {
            read(all.iter().map(Self::read_node));
            read(all.iter().map(Self::read_words));
            all.retain_mut(Self::step);
        }
    }

    fn read_node(&self) -> usize {
        match self.node {
            Node::Leaf(leaf) => leaf.words.len() ^ leaf.row.long.len(),
            Node::Inner(inner) => inner.words.len() ^ inner.children.len(),
        }
    }

    fn read_words(&self) -> u64 {
        let words = match self.node {
            Node::Leaf(leaf) => &leaf.words,
            Node::Inner(inner) => &inner.words,
        };
        let lines = words.iter().step_by(CACHE_LINE / size_of::<u64>());
        lines.chain(words.last()).fold(0, |all, word| all ^ word)
    }

    /// Goes to the child, or loads the entry. Returns whether the descent goes on.
    fn step(&mut self) -> bool {
        match self.node {
            Node::Inner(inner) => {
                let number = count_below(&inner.words[1..], self.word);
                read([inner.lens[number]].into_iter());
                self.node = &inner.children[number].node;
                true
            }
            Node::Leaf(leaf) => {
                let at = count_below(&leaf.words, self.word);
                let row = &leaf.row;
                // The exact offset would have to wait for the codes.
                let offset = row.payloads.len() * at / leaf.words.len().max(1);
                let payload = [offset, offset + CACHE_LINE].map(|it| row.payloads.get(it));
                let codes = [0, at * WIDTH].map(|it| row.codes.get(it));
                read(payload.into_iter().chain(codes).flatten().copied());
                false
            }
        }
    }
}
