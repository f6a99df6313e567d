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
//! The tree does not check the order: a caller of `edit` or `extend` must keep it.
//!
//! # Invariants
//! - All leaves are at the same depth, and only the root may be empty.
//! - `lens` of an inner node holds the number of entries under each child.
//! - The entries under a child are at or above its separator, and below the next child's separator.
//!   The separator of a first child is never used.

mod descent;
mod differences;
mod journal;
mod owned_row;
mod relocation;
mod unshared;

use std::cmp::Ordering;
use std::sync::Arc;

// Without weak references, the check before a change is a load instead of a locked instruction.
use triomphe::Arc as Shared;

use super::element::{Element, Elements};
pub(crate) use descent::Descent;
use journal::Role;
pub(super) use owned_row::gap;
use owned_row::{OwnedRow, cut};
pub(crate) use unshared::count_unshared;
use unshared::unshare;

/// A leaf is split when its payloads exceed this many bytes. An insertion moves half of them.
/// Tests use small nodes to get deep trees.
const LEAF_BYTES: usize = if cfg!(test) { 200 } else { 1 << 10 };

/// The long texts that fill a leaf with sort words.
pub(crate) const LONG_TEXTS_PER_LEAF: usize = LEAF_BYTES / size_of::<Arc<[u8]>>();

/// A leaf with more entries is split, however short they are.
const LEAF_ENTRIES: usize = 128;

/// The leaves of lists are this many times as long: lists need no search, and change at their ends.
const LIST_FACTOR: usize = 4;

/// An inner node with more children is split.
const CHILDREN_MAX: usize = if cfg!(test) { 6 } else { 64 };

/// The fill level above which a node is split.
const FULL: usize = 256;

/// Bytes of a CPU cache line.
const CACHE_LINE: usize = 64;

/// The number of sorted `words` below `word`. The loads of the first pass are independent, so the
/// processor overlaps their cache misses; a binary search would wait for each in turn.
fn count_below(words: &[u64], word: u64) -> usize {
    const PER_LINE: usize = CACHE_LINE / size_of::<u64>();
    let lines = words.as_chunks::<PER_LINE>().0;
    let passed = PER_LINE * lines.iter().filter(|line| line[PER_LINE - 1] < word).count();
    passed + words[passed..].iter().take(PER_LINE).filter(|other| **other < word).count()
}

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

/// A leaf: consecutive entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leaf<const WIDTH: usize> {
    /// The sort word of each entry; empty in a list.
    words: Vec<u64>,
    row: OwnedRow,
}

/// An inner node. The data that a search reads is stored contiguously.
#[derive(Clone, Debug, Default)]
struct Inner<const WIDTH: usize> {
    /// The sort words of the separators.
    words: Vec<u64>,
    /// The number of entries under each child.
    lens: Vec<usize>,
    children: Vec<Child<WIDTH>>,
}

#[derive(Clone, Debug)]
struct Child<const WIDTH: usize> {
    /// The separator's key; needed only if the previous child has the same sort word.
    key: Option<OwnedKey>,
    node: Shared<Node<WIDTH>>,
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

/// The upper part of a node that was split, with its separator.
struct Upper<const WIDTH: usize> {
    word: u64,
    len: usize,
    child: Child<WIDTH>,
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
        let place = EntryAddress::Key(word, key);
        let (leaf, _) = self.descend(place, |_| {});
        let first = count_below(&leaf.words, word);
        // Sort words are mostly hashes, so the first entry with the word nearly always decides.
        if leaf.words.get(first) != Some(&word) {
            return None;
        }
        let (_, entry) = leaf.entries(first).next()?;
        if entry[0] == key {
            return Some(entry);
        }
        let (index, exists) = leaf.find(place);
        if !exists {
            return None;
        }
        leaf.entries(index).next().map(|(_, entry)| entry)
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
        let changed = edit(&mut self.root, self.len, place, |leaf, at, exists| match &journal {
            None => change(leaf, at, exists),
            Some(journal) => journal::record(journal, place, (leaf, at, exists), change),
        });
        self.len = self.len.wrapping_add_signed(changed.grown);
        if self.len == 0 {
            self.root = Shared::default();
        } else if self.root.fill() > FULL {
            // The tree grows by one level.
            let upper = split(&mut self.root, changed.at);
            let child = Child { key: None, node: std::mem::take(&mut self.root) };
            let mut inner = Inner::default();
            inner.insert(0, Upper { word: 0, len: self.len - upper.len, child });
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
                leaf.shrink();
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
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, place),
                Node::Inner(inner) => {
                    let number = inner.choose(len, &mut place);
                    len = inner.lens[number];
                    pass(&inner.lens[..number]);
                    node = &inner.children[number].node;
                }
            }
        }
    }
}

impl<const WIDTH: usize> Leaf<WIDTH> {
    pub(super) fn len(&self) -> usize {
        self.row.codes.len() / WIDTH
    }

    /// The sort words and the elements of the entries from `index` on.
    pub(super) fn parts(&self, index: usize) -> (&[u64], Elements<'_>) {
        (self.words.get(index..).unwrap_or(&[]), self.row.row().from(index * WIDTH))
    }

    /// The entries from `index` on, with their sort words.
    pub(crate) fn entries(
        &self,
        index: usize,
    ) -> impl Iterator<Item = (u64, [Element<'_>; WIDTH])> {
        let (words, mut elements) = self.parts(index);
        (0..self.len() - index).map(move |number| {
            let word = words.get(number).copied().unwrap_or(0);
            (word, std::array::from_fn(|_| elements.next().expect("entries are whole")))
        })
    }

    /// Replaces the entry at `at` if `replaces`, and otherwise inserts before it. Entries of a list
    /// have no sort word.
    pub(crate) fn put(
        &mut self,
        at: usize,
        replaces: bool,
        word: Option<u64>,
        new: [Element<'_>; WIDTH],
    ) {
        let replaced = usize::from(replaces);
        if let Some(word) = word {
            gap(&mut self.words, at..at + replaced, 1)[0] = word;
        }
        self.row.splice(at * WIDTH, replaced * WIDTH, &new);
    }

    /// Appends an entry. Over-allocates for further entries, until [`Leaf::shrink`].
    fn push(&mut self, word: Option<u64>, new: &[Element<'_>; WIDTH]) {
        self.words.extend(word);
        for &element in new {
            self.row.push(element);
        }
    }

    fn shrink(&mut self) {
        self.words.shrink_to_fit();
        self.row.codes.shrink_to_fit();
        self.row.payloads.shrink_to_fit();
        self.row.long.shrink_to_fit();
    }

    /// Removes the entry at `index`.
    pub(crate) fn remove(&mut self, index: usize) {
        if !self.words.is_empty() {
            self.words.remove(index);
        }
        self.row.splice(index * WIDTH, WIDTH, &[]);
    }

    /// Splits off the entries from `index` on.
    fn split_off(&mut self, index: usize) -> Self {
        let row = self.row.split_off(index * WIDTH);
        let index = index.min(self.words.len());
        Self { words: cut(&mut self.words, index), row }
    }

    /// The index of `place` in this leaf, and whether an entry exists there.
    fn find(&self, place: EntryAddress<'_>) -> (usize, bool) {
        let (word, key) = match place {
            EntryAddress::At(index) => return (index, index < self.len()),
            EntryAddress::Key(word, key) => (word, key),
        };
        let mut low = count_below(&self.words, word);
        // Scores are often equal, hashes seldom.
        let mut high = low + self.words[low..].iter().take_while(|&&other| other == word).count();
        while low < high {
            let middle = low.midpoint(high);
            match self.row.row().get(middle * WIDTH).cmp(&key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return (middle, true),
                Ordering::Greater => high = middle,
            }
        }
        (low, false)
    }

    /// The leaf's fill, by its bytes or its entries, whichever is higher.
    fn fill(&self) -> usize {
        let shift = if self.words.is_empty() { LIST_FACTOR.ilog2() } else { 0 };
        let bytes = self.row.payloads.len() + self.row.long.len() * size_of::<Arc<[u8]>>();
        let fill = (bytes * FULL)
            .div_ceil(LEAF_BYTES)
            .max((self.len() * FULL).div_ceil(LEAF_ENTRIES))
            .div_ceil(1 << shift);
        // A single entry can't be split, however long it is.
        if self.len() == 1 { fill.min(FULL) } else { fill }
    }
}

impl Leaf<1> {
    /// The bytes of an entry that is a text, for a change in place.
    pub(super) fn text_mut(&mut self, at: usize) -> &mut [u8] {
        self.row.payload_mut(at)
    }
}

impl<const WIDTH: usize> Inner<WIDTH> {
    /// The index of the child that covers `place`; makes `place` relative to that child. `len` is
    /// the number of entries under this node.
    fn choose(&self, len: usize, place: &mut EntryAddress<'_>) -> usize {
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
            EntryAddress::Key(word, key) => {
                // The child is the last one whose separator is not above the target. Among
                // separators with the target's word, the keys decide.
                let separators = &self.words[1..];
                let low = count_below(separators, *word);
                let equal = separators[low..].iter().take_while(|other| **other == *word).count();
                let is_reached = |child: &Child<WIDTH>| {
                    child.key.as_ref().is_none_or(|separator| separator.element() <= *key)
                };
                low + self.children[1 + low..][..equal].partition_point(is_reached)
            }
        }
    }

    fn insert(&mut self, number: usize, upper: Upper<WIDTH>) {
        self.words.insert(number, upper.word);
        self.lens.insert(number, upper.len);
        self.children.insert(number, upper.child);
    }

    /// Splits off the children from this index on.
    fn split_off(&mut self, number: usize) -> Self {
        Self {
            words: self.words.split_off(number),
            lens: self.lens.split_off(number),
            children: self.children.split_off(number),
        }
    }

    fn remove(&mut self, number: usize) -> Upper<WIDTH> {
        let word = self.words.remove(number);
        let len = self.lens.remove(number);
        Upper { word, len, child: self.children.remove(number) }
    }

    /// Removes a child that has become empty, and merges one that has become small with a neighbour
    /// that has free space.
    fn merge(&mut self, number: usize) {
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
            (Node::Leaf(leaf), Node::Leaf(mut other)) => {
                leaf.words.append(&mut other.words);
                leaf.row.append(other.row);
            }
            (Node::Inner(inner), Node::Inner(mut other)) => {
                // The separator of its first child was never used, and may be too high.
                other.words[0] = next.word;
                other.children[0].key = next.child.key;
                inner.words.append(&mut other.words);
                inner.lens.append(&mut other.lens);
                inner.children.append(&mut other.children);
            }
            _ => unreachable!("all leaves are at one depth"),
        }
    }
}

impl<const WIDTH: usize> Node<WIDTH> {
    /// Returns the node's fill level; a node above [`FULL`] must be split.
    fn fill(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.fill(),
            Self::Inner(inner) => (inner.children.len() * FULL).div_ceil(CHILDREN_MAX),
        }
    }
}

/// Edits the subtree under `node`, which has `len` entries, and splits or merges its children. The
/// caller must split `node` itself if it has become overfull.
fn edit<const WIDTH: usize, R>(
    node: &mut Shared<Node<WIDTH>>,
    len: usize,
    mut place: EntryAddress<'_>,
    change: impl FnOnce(&mut Leaf<WIDTH>, usize, bool) -> (isize, R),
) -> Changed<R> {
    match unshare(node) {
        Node::Leaf(leaf) => {
            if matches!(place, EntryAddress::Key(..)) {
                leaf.row.prefetch();
            }
            let (at, exists) = leaf.find(place);
            let (grown, result) = change(leaf, at, exists);
            // After several additions, the last one counts as the edited entry.
            Changed { grown, at: at + grown.max(1) as usize - 1, result }
        }
        Node::Inner(inner) => {
            let mut at = inner.choose(len, &mut place);
            let child = &mut inner.children[at].node;
            let changed = edit(child, inner.lens[at], place, change);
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
            let is_on_both_sides =
                !upper.words.is_empty() && leaf.words.last() == upper.words.first();
            let key = is_on_both_sides.then(|| OwnedKey::new(upper.row.row().get(0)));
            let word = upper.words.first().copied().unwrap_or(0);
            let len = upper.len();
            Upper { word, len, child: Child { key, node: Shared::new(Node::Leaf(upper)) } }
        }
        Node::Inner(inner) => {
            let upper = inner.split_off(border(inner.children.len()));
            let word = upper.words[0];
            let len = upper.lens.iter().sum();
            let key = upper.children[0].key.clone();
            Upper { word, len, child: Child { key, node: Shared::new(Node::Inner(upper)) } }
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
                upper.insert(0, Upper { word: 0, len, child: Child { key: None, node: part } });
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
