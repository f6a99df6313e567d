//! A tree of texts that maintains the totals over its entries.
//!
//! A stream keeps its entries, its consumers, their pending entries and its producers' records in
//! such trees. An entry is a key and a value, under a sort word (`tree.rs`). For an entry with a
//! stream id, the sort word is the id's time, and the key is its encoded sequence number.
//!
//! Invariant: `sums` is the total over the entries: their memory, and the digest that replicas
//! compare. A user of `tree_mut` must therefore not change the entries of a stored value.

use super::id::{StreamId, write};
use crate::values::Sums;
use crate::values::element::Element;
use crate::values::rows::Rows;
use crate::values::tree::{EntryAddress, Leaf, Tree};

/// Key-value entries, ordered by sort word and key.
#[derive(Clone, Debug, Default)]
pub(in crate::values) struct Summed {
    pub(in crate::values) tree: Tree<2>,
    sums: Sums,
}

impl Summed {
    pub(super) fn len(&self) -> usize {
        self.tree.len()
    }

    pub(super) fn sums(&self) -> Sums {
        self.sums
    }

    pub(super) fn rows(&self) -> Rows<'_, 2> {
        Rows::Tree(&self.tree)
    }

    /// The number of entries that sort before this word and key.
    pub(super) fn position(&self, word: u64, key: &[u8]) -> usize {
        self.tree.rank(EntryAddress::Key(word, Element::Text(key))).0
    }

    /// The encoded ids from `first` on, if the entries are keyed by ids.
    pub(super) fn keys_from(&self, first: StreamId) -> impl Iterator<Item = (u64, &[u8])> {
        let position = self.position(first.ms, &write([first.seq]));
        self.rows().entries(position).map(|(word, [key, _])| (word, text(key)))
    }

    /// The value of a key.
    pub(super) fn get(&self, word: u64, key: &[u8]) -> Option<&[u8]> {
        self.tree.get(word, Element::Text(key)).map(|[_, value]| text(value))
    }

    /// Sets the value of a key; returns whether the key is new.
    pub(super) fn put(&mut self, word: u64, key: &[u8], value: &[u8]) -> bool {
        let entry = [Element::Text(key), Element::Text(value)];
        let old = self.tree.edit(EntryAddress::Key(word, entry[0]), |leaf, at, exists| {
            let old = sums_at(leaf, at, exists);
            leaf.put(at, exists, Some(word), entry);
            (isize::from(!exists), old)
        });
        let new = Sums::of(word, &entry);
        self.sums = self.sums.changed(old.unwrap_or_default(), new);
        old.is_none()
    }

    /// Appends an entry, which must sort after all others.
    pub(super) fn push(&mut self, word: u64, key: &[u8], value: &[u8]) {
        let entry = [Element::Text(key), Element::Text(value)];
        let place = EntryAddress::At(self.tree.len());
        self.tree.edit(place, |leaf, at, _| (1, leaf.put(at, false, Some(word), entry)));
        self.sums = self.sums.changed(Sums::default(), Sums::of(word, &entry));
    }

    /// Appends an entry from a snapshot; `None` if the entry is out of order.
    pub(super) fn push_loaded(&mut self, word: u64, key: &[u8], value: &[u8]) -> Option<()> {
        if let Some(last) = self.tree.len().checked_sub(1) {
            let (last_word, [last_key, _]) = self.rows().entries(last).next()?;
            if (last_word, last_key) >= (word, Element::Text(key)) {
                return None;
            }
        }
        self.push(word, key, value);
        Some(())
    }

    /// Removes an entry, and returns the result of `visitor` for its value; `None` if the entry
    /// does not exist.
    pub(super) fn remove<R>(
        &mut self,
        place: EntryAddress<'_>,
        visitor: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        let removed = self.tree.edit(place, |leaf, at, exists| {
            let Some(old) = sums_at(leaf, at, exists) else { return (0, None) };
            let seen = leaf.entries(at).next().map(|(_, [_, value])| visitor(text(value)));
            leaf.remove(at);
            (-1, seen.map(|seen| (old, seen)))
        });
        let (old, seen) = removed?;
        self.sums = self.sums.changed(old, Sums::default());
        Some(seen)
    }

    /// Splits off the first `count` entries. Scans the smaller part.
    pub(super) fn take_front(&mut self, count: usize) -> Self {
        let rest = self.tree.split_off(count);
        let front = std::mem::replace(&mut self.tree, rest);
        let all = self.sums;
        if self.tree.len() < front.len() {
            self.sums = sums_of(&self.tree);
            Self { tree: front, sums: all.changed(self.sums, Sums::default()) }
        } else {
            let sums = sums_of(&front);
            self.sums = all.changed(sums, Sums::default());
            Self { tree: front, sums }
        }
    }

    /// Rebuilds the tree from the entries whose values satisfy `is_kept`; returns the old tree, to
    /// be freed.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&[u8]) -> bool) -> Self {
        let old = std::mem::take(self);
        let entries = old.rows().entries(0).filter(|(_, [_, value])| is_kept(text(*value)));
        self.tree.extend(entries.map(|(word, entry)| (Some(word), entry)));
        self.sums = sums_of(&self.tree);
        old
    }

    pub(super) fn tree(&self) -> &Tree<2> {
        &self.tree
    }

    /// The tree, for its journal.
    pub(super) fn tree_mut(&mut self) -> &mut Tree<2> {
        &mut self.tree
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.tree.free_step()
    }
}

/// The bytes of an element, which is a text here.
pub(super) fn text(element: Element<'_>) -> &[u8] {
    match element {
        Element::Text(text) => text,
        Element::Integer(_) => unreachable!("streams have texts only"),
    }
}

/// The sums of the entry at an index of a leaf, if that entry `exists`.
fn sums_at(leaf: &Leaf<2>, at: usize, exists: bool) -> Option<Sums> {
    let found = if exists { leaf.entries(at).next() } else { None };
    found.map(|(word, entry)| Sums::of(word, &entry))
}

fn sums_of(tree: &Tree<2>) -> Sums {
    let all = Rows::Tree(tree).entries(0);
    all.fold(Sums::default(), |sum, (word, entry)| {
        sum.changed(Sums::default(), Sums::of(word, &entry))
    })
}
