//! A counted copy-on-write B+tree: the form of all large collections.
//!
//! A clone takes constant time. Clones share their nodes, and a change copies the shared nodes on
//! its path, so a snapshot can keep reading the state at its start. The undo log, which takes back
//! a failed script, uses a [journal](journal) instead.
//!
//! An entry is `WIDTH` elements, the first of which is its key. Entries are ordered by a 64-bit
//! *sort word*, then by their key. The sort word is the key's hash in hashes and sets, the score in
//! sorted sets, and the time of an id in streams. The entries of a list have no sort words: they
//! are ordered by position. Inner nodes count their entries, so a position is found as fast as a
//! key.
//!
//! A *separator* is the lower bound of a child: a sort word, and a key if needed. A node's *fill*
//! is its size on a scale that ends at `FULL`. A node above that is split, and one below a quarter
//! is merged with a neighbour that has room. The shape of a tree depends on its history, and so
//! differs between replicas. No result may depend on the shape.
//!
//! A lookup by hash guesses its way through the [inner] nodes, and then reads one [leaf].
//!
//! The tree does not check the order: a caller of `edit` or `extend` must keep it.
//!
//! # Invariants
//! - All leaves are at the same depth, and only the root may be empty.
//! - `lens` of an inner node holds the number of entries under each child.
//! - The entries under a child are at or above its separator, and below the next child's separator.
//!   The separator of a first child is never used.

mod descent;
mod differences;
mod inner;
mod journal;
mod leaf;
mod relocation;
mod unshared;

use std::sync::Arc;

// Without weak references, the check before a change is a load instead of a locked instruction.
use triomphe::Arc as Shared;

use super::element::Element;
pub(crate) use descent::Descent;
use inner::{Child, Inner, Span, Upper};
use journal::Role;
pub(super) use leaf::Word;
pub(crate) use leaf::{LONG_TEXTS_PER_LEAF, Leaf};
pub(crate) use unshared::count_unshared;
use unshared::unshare;

/// The fill level above which a node is split.
const FULL: usize = 256;

/// An ordered sequence of entries; see the module's documentation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tree<const WIDTH: usize> {
    root: Shared<Node<WIDTH>>,
    len: usize,
    /// The tree's part in a journal of the undo log, if any.
    role: Role<WIDTH>,
}

#[derive(Clone, Debug)]
enum Node<const WIDTH: usize> {
    Leaf(Leaf<WIDTH>),
    Inner(Inner<WIDTH>),
}

/// A key that separates two children.
#[derive(Clone, Debug)]
enum OwnedKey {
    Text(Arc<[u8]>),
    Integer(i64),
}

impl OwnedKey {
    fn new(key: Element<'_>) -> Self {
        match key {
            Element::Text(text) => Self::Text(text.into()),
            Element::Integer(value) => Self::Integer(value),
        }
    }

    fn element(&self) -> Element<'_> {
        match self {
            Self::Text(text) => Element::Text(text),
            Self::Integer(value) => Element::Integer(*value),
        }
    }
}

/// The address of an entry in a tree, whether or not the entry exists.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EntryAddress<'a> {
    /// By position: the number of entries before it.
    At(usize),
    /// By sort word and key.
    Key(u64, Element<'a>),
}

/// The effect of an edit on a node: the change in its number of entries, and the index of the
/// edited entry or child.
struct Changed<R> {
    grown: isize,
    at: usize,
    result: R,
}

impl<const WIDTH: usize> Default for Node<WIDTH> {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

impl<const WIDTH: usize> Tree<WIDTH> {
    /// Number of entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The entry with this sort word and key.
    pub(crate) fn get(&self, word: u64, key: Element<'_>) -> Option<[Element<'_>; WIDTH]> {
        self.descend(EntryAddress::Key(word, key), |_| {}).0.get(word, key)
    }

    /// The number of entries before `place`, and whether an entry exists there.
    pub(crate) fn rank(&self, place: EntryAddress<'_>) -> (usize, bool) {
        let mut rank = 0;
        let (leaf, place) = self.descend(place, |passed| rank += passed.iter().sum::<usize>());
        let (index, exists) = leaf.find(place);
        (rank + index, exists)
    }

    /// The leaf that holds the entry at a position, and the entry's index in that leaf.
    pub(super) fn leaf_at(&self, position: usize) -> (&Leaf<WIDTH>, usize) {
        let (leaf, place) = self.descend(EntryAddress::At(position), |_| {});
        (leaf, leaf.find(place).0)
    }

    /// Edits the leaf that covers `place`. `change` receives the leaf, the entry's index in the
    /// leaf, and whether the entry exists. `change` may put or remove only that entry, and returns
    /// the change in the number of entries, -1, 0 or 1, with its own result.
    ///
    /// Only `extend` adds more, and then only its last entry may overfill the leaf. The shared
    /// nodes on the path are copied even if `change` changes nothing.
    pub(crate) fn edit<R>(
        &mut self,
        place: EntryAddress<'_>,
        change: impl FnOnce(&mut Leaf<WIDTH>, usize, bool) -> (isize, R),
    ) -> R {
        let journal = self.journal();
        let changed =
            edit(&mut self.root, (self.len, Span::ALL), place, |leaf, at, exists| match &journal {
                None => change(leaf, at, exists),
                Some(journal) => journal::record(journal, place, (leaf, at, exists), change),
            });
        self.len = self.len.wrapping_add_signed(changed.grown);
        if self.len == 0 {
            self.root = Shared::default();
        } else if self.root.fill() > FULL {
            // The tree grows by one level.
            let upper = split(&mut self.root, changed.at);
            let child = Child::first(std::mem::take(&mut self.root));
            let mut inner = Inner::default();
            inner.insert(0, Upper { len: self.len - upper.len, child });
            inner.insert(1, upper);
            self.root = Shared::new(Node::Inner(inner));
        }
        self.lower_root();
        changed.result
    }

    /// Appends entries, a leaf at a time. They must sort after all others. The entries of a list
    /// have no sort words.
    pub(crate) fn extend<'a>(
        &mut self,
        entries: impl Iterator<Item = (Option<u64>, [Element<'a>; WIDTH])>,
    ) {
        // A journal can reverse only edits of single entries.
        self.seal();
        let mut entries = entries.peekable();
        while entries.peek().is_some() {
            self.edit(EntryAddress::At(self.len), |leaf, _, _| {
                let before = leaf.len();
                while leaf.fill() <= FULL
                    && let Some((word, entry)) = entries.next()
                {
                    leaf.push(word, &entry);
                }
                leaf.shrink(leaf.len());
                ((leaf.len() - before) as isize, ())
            });
        }
    }

    /// Splits off the entries from a position on. Reads the entries of one leaf only. The nodes
    /// along the cut may stay small.
    pub(crate) fn split_off(&mut self, position: usize) -> Self {
        // A journal can reverse only edits of single entries.
        self.seal();
        if position == 0 {
            return std::mem::take(self);
        }
        if position >= self.len {
            return Self::default();
        }
        let root = split_before(&mut self.root, position);
        let mut upper = Self { root, len: self.len - position, role: Role::None };
        self.len = position;
        self.lower_root();
        upper.lower_root();
        upper
    }

    /// Removes inner nodes above the first one that has several children.
    fn lower_root(&mut self) {
        while let Node::Inner(inner) = &*self.root
            && let [only] = &inner.children[..]
        {
            self.root = only.node.clone();
        }
    }

    /// Frees one leaf, and releases its neighbours that other trees share; returns whether the tree
    /// may be dropped now. Dropping a large tree at once would take long. The counts are not
    /// updated, so the tree is of no other use afterwards.
    pub(crate) fn free_step(&mut self) -> bool {
        self.leave_journal();
        free_leaf(&mut self.root)
    }

    /// The leaf that covers `place`, and `place` relative to that leaf. `pass` gets the entry
    /// counts of the children to the left of the path.
    fn descend<'a>(
        &self,
        mut place: EntryAddress<'a>,
        mut pass: impl FnMut(&[usize]),
    ) -> (&Leaf<WIDTH>, EntryAddress<'a>) {
        let mut node = &*self.root;
        // The number of entries under `node`.
        let mut len = self.len;
        let mut span = Span::ALL;
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, place),
                Node::Inner(inner) => {
                    let number = inner.choose(len, &mut place, &mut span);
                    len = inner.lens[number];
                    pass(&inner.lens[..number]);
                    node = &inner.children[number].node;
                }
            }
        }
    }
}

impl<const WIDTH: usize> Node<WIDTH> {
    /// Returns the node's fill level; a node above [`FULL`] must be split.
    fn fill(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.fill(),
            Self::Inner(inner) => inner.fill(),
        }
    }
}

/// Edits the subtree under `node`, which has `len` entries within `span`, and splits or merges its
/// children. The caller must split `node` itself if it has become overfull.
fn edit<const WIDTH: usize, R>(
    node: &mut Shared<Node<WIDTH>>,
    (len, mut span): (usize, Span),
    mut place: EntryAddress<'_>,
    change: impl FnOnce(&mut Leaf<WIDTH>, usize, bool) -> (isize, R),
) -> Changed<R> {
    match unshare(node) {
        Node::Leaf(leaf) => {
            if matches!(place, EntryAddress::Key(..)) {
                leaf.prefetch();
            }
            let (at, exists) = leaf.find(place);
            let (grown, result) = change(leaf, at, exists);
            // After several additions, the last one counts as the edited entry.
            Changed { grown, at: at + grown.max(1) as usize - 1, result }
        }
        Node::Inner(inner) => {
            let mut at = inner.choose(len, &mut place, &mut span);
            let child = &mut inner.children[at].node;
            let changed = edit(child, (inner.lens[at], span), place, change);
            inner.lens[at] = inner.lens[at].wrapping_add_signed(changed.grown);
            if child.fill() > FULL {
                let upper = split(child, changed.at);
                inner.lens[at] -= upper.len;
                at += 1;
                inner.insert(at, upper);
            } else if changed.grown < 0 {
                inner.merge(at);
            }
            Changed { at, ..changed }
        }
    }
}

/// Splits a node that was edited at index `at`: in the middle, or at the edited end, so that
/// appending leaves full nodes behind.
fn split<const WIDTH: usize>(node: &mut Shared<Node<WIDTH>>, at: usize) -> Upper<WIDTH> {
    // The index at which the upper part begins. Neither part may be empty.
    let border = |len: usize| match at {
        0 => 1,
        _ if at + 1 >= len => len - 1,
        _ => len / 2,
    };
    match unshare(node) {
        Node::Leaf(leaf) => {
            let upper = leaf.split_off(border(leaf.len()));
            // The separator needs a key only if its word alone can't tell the two leaves apart.
            let word = upper.words().first();
            let is_on_both_sides = word.is_some() && word == leaf.words().last();
            let key = is_on_both_sides.then(|| Box::new(OwnedKey::new(upper.row().get(0))));
            let word = word.copied().map_or(0, u64::from_ne_bytes);
            let len = upper.len();
            Upper { len, child: Child { word, key, node: Shared::new(Node::Leaf(upper)) } }
        }
        Node::Inner(inner) => {
            let upper = inner.split_off(border(inner.children.len()));
            let word = upper.children[0].word;
            let len = upper.lens.iter().sum();
            let key = upper.children[0].key.clone();
            Upper { len, child: Child { word, key, node: Shared::new(Node::Inner(upper)) } }
        }
    }
}

/// Splits off the entries from a position on; the node must have entries on both sides.
fn split_before<const WIDTH: usize>(
    node: &mut Shared<Node<WIDTH>>,
    position: usize,
) -> Shared<Node<WIDTH>> {
    let upper = match unshare(node) {
        Node::Leaf(leaf) => Node::Leaf(leaf.split_off(position)),
        Node::Inner(inner) => {
            let mut number = 0;
            let mut within = position;
            while within >= inner.lens[number] {
                within -= inner.lens[number];
                number += 1;
            }
            if within == 0 {
                Node::Inner(inner.split_off(number))
            } else {
                let part = split_before(&mut inner.children[number].node, within);
                let mut upper = inner.split_off(number + 1);
                let len = std::mem::replace(&mut inner.lens[number], within) - within;
                upper.insert(0, Upper { len, child: Child::first(part) });
                Node::Inner(upper)
            }
        }
    };
    Shared::new(upper)
}

/// Frees the last leaf under `node`; returns whether `node` may be dropped at once. That holds for
/// a leaf, and for a node that another tree shares.
fn free_leaf<const WIDTH: usize>(node: &mut Shared<Node<WIDTH>>) -> bool {
    let Some(Node::Inner(inner)) = Shared::get_mut(node) else { return true };
    if inner.children.last_mut().is_none_or(|child| free_leaf(&mut child.node)) {
        inner.children.pop();
        // Dropping a shared child frees nothing, and so needs no step of its own.
        while inner.children.pop_if(|child| !child.node.is_unique()).is_some() {}
    }
    inner.children.is_empty()
}

#[cfg(test)]
mod tests;
