//! An inner node of a tree: its children, with their separators and their numbers of entries.
//!
//! Hashes are spread evenly, so the node serves as a directory: a hash's place within the node's
//! span tells its child, give or take a few. A lookup reads only the children around that guess.
//! Other sort words may be spread in any way, and a wrong guess ends in a binary search.

use triomphe::Arc as Shared;

use super::unshared::unshare;
use super::{EntryAddress, FULL, Node, OwnedKey};

/// An inner node with more children is split.
pub(super) const CHILDREN_MAX: usize = if cfg!(test) { 6 } else { 64 };

/// The separators around a guess that a lookup compares.
const WINDOW: usize = if cfg!(test) { 2 } else { 6 };

#[derive(Clone, Debug, Default)]
pub(super) struct Inner<const WIDTH: usize> {
    /// The number of entries under each child.
    pub(super) lens: Vec<usize>,
    pub(super) children: Vec<Child<WIDTH>>,
}

#[derive(Clone, Debug)]
pub(super) struct Child<const WIDTH: usize> {
    /// The separator's sort word.
    pub(super) word: u64,
    /// The separator's key; needed only if the previous child has the same sort word.
    pub(super) key: Option<Box<OwnedKey>>,
    pub(super) node: Shared<Node<WIDTH>>,
}

impl<const WIDTH: usize> Child<WIDTH> {
    /// A first child, which needs no separator.
    pub(super) fn first(node: Shared<Node<WIDTH>>) -> Self {
        Self { word: 0, key: None, node }
    }
}

/// The upper part of a node that was split.
pub(super) struct Upper<const WIDTH: usize> {
    pub(super) len: usize,
    pub(super) child: Child<WIDTH>,
}

/// The bounds of the sort words under a node. They only guide a guess.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    low: u64,
    high: u64,
}

impl Span {
    /// The span of a root.
    pub(super) const ALL: Self = Self { low: 0, high: u64::MAX };
}

impl<const WIDTH: usize> Inner<WIDTH> {
    /// The index of the child that covers `place`. Makes `place` relative to that child, and
    /// narrows `span` to it. `len` is the number of entries under this node.
    #[inline]
    pub(super) fn choose(
        &self,
        len: usize,
        place: &mut EntryAddress<'_>,
        span: &mut Span,
    ) -> usize {
        match place {
            EntryAddress::At(position) => {
                let last = self.lens.len() - 1;
                // Lists and streams change at their ends.
                if let Some(within) = position.checked_sub(len - self.lens[last]) {
                    *position = within;
                    return last;
                }
                let mut number = 0;
                while *position >= self.lens[number] {
                    *position -= self.lens[number];
                    number += 1;
                }
                number
            }
            EntryAddress::Key(word, key) => self.find(*word, span, |it| it.element() <= *key),
        }
    }

    /// The index of the last child whose separator is not above a target with this sort word.
    /// Narrows `span` to that child. Among separators with the same word, `is_reached` decides.
    #[inline]
    pub(super) fn find(
        &self,
        word: u64,
        span: &mut Span,
        is_reached: impl Fn(&OwnedKey) -> bool,
    ) -> usize {
        let separators = &self.children[1..];
        let start = self.guess(word, *span);
        let near = separators[start..].first_chunk::<WINDOW>().and_then(|window| {
            let number = start + window.iter().filter(|it| it.word < word).count();
            let is_next_above = separators.get(number).is_none_or(|it| it.word > word);
            (is_next_above && (number > start || number == 0)).then_some(number)
        });
        let number = near.unwrap_or_else(|| {
            separators.partition_point(|it| {
                it.word < word || (it.word == word && it.key.as_deref().is_none_or(&is_reached))
            })
        });
        if number > 0 {
            span.low = self.children[number].word;
        }
        if let Some(next) = separators.get(number) {
            span.high = next.word;
        }
        number
    }

    /// The first of the children that [`Inner::find`] most likely reads.
    fn guess(&self, word: u64, span: Span) -> usize {
        let count = self.children.len();
        let step = span.high.wrapping_sub(span.low) / count as u64;
        let likely = (word.wrapping_sub(span.low) / step.max(1)).min(count as u64) as usize;
        likely.saturating_sub(WINDOW / 2).min(count.saturating_sub(WINDOW + 1))
    }

    /// The children that [`Inner::find`] most likely reads.
    pub(super) fn likely_children(&self, word: u64, span: Span) -> &[Child<WIDTH>] {
        let rest = &self.children[self.guess(word, span)..];
        &rest[..rest.len().min(WINDOW + 2)]
    }

    pub(super) fn fill(&self) -> usize {
        (self.children.len() * FULL).div_ceil(CHILDREN_MAX)
    }

    pub(super) fn insert(&mut self, number: usize, upper: Upper<WIDTH>) {
        self.lens.insert(number, upper.len);
        self.children.insert(number, upper.child);
    }

    /// Splits off the children from this index on.
    pub(super) fn split_off(&mut self, number: usize) -> Self {
        Self { lens: self.lens.split_off(number), children: self.children.split_off(number) }
    }

    fn remove(&mut self, number: usize) -> Upper<WIDTH> {
        Upper { len: self.lens.remove(number), child: self.children.remove(number) }
    }

    /// Removes a child that has become empty, and merges one that has become small with a neighbour
    /// that has free space.
    pub(super) fn merge(&mut self, number: usize) {
        if self.lens[number] == 0 {
            self.remove(number);
            return;
        }
        if self.children.len() == 1 || self.children[number].node.fill() >= FULL / 4 {
            return;
        }
        let left = if number + 1 < self.children.len() { number } else { number - 1 };
        // The merged node keeps room, so that the next insertions don't split it again.
        let together = self.children[left].node.fill() + self.children[left + 1].node.fill();
        if together > FULL * 3 / 4 {
            return;
        }
        let next = self.remove(left + 1);
        self.lens[left] += next.len;
        let node = unshare(&mut self.children[left].node);
        match (node, Shared::unwrap_or_clone(next.child.node)) {
            (Node::Leaf(leaf), Node::Leaf(other)) => leaf.append(other),
            (Node::Inner(inner), Node::Inner(mut other)) => {
                // The separator of its first child was never used, and may be too high.
                other.children[0].word = next.child.word;
                other.children[0].key = next.child.key;
                inner.lens.append(&mut other.lens);
                inner.children.append(&mut other.children);
            }
            _ => unreachable!("all leaves are at one depth"),
        }
    }
}
