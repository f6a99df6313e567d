//! Hashes and sets: entries that are looked up by their first element, the key.
//!
//! An entry is a member of a set, or a field of a hash with its value. [`Keyed`] reads a packed
//! string or a tree, and [`KeyedEdit`] changes either form. `hash.rs` adds the expiries of fields.
//!
//! A packed string keeps its entries in insertion order; a new value keeps the position of its
//! field, and an integer of a set is inserted before the first greater integer. A tree orders its
//! entries by the hashes of their keys. Clients see these orders. They are equal on all replicas,
//! since all use the cluster's hash seed.
//!
//! # Invariants
//! - No two entries have the same key.
//! - A tree's `sums` are the totals over its entries, so each change of the tree must update them.

use super::element::{Element, Row};
use super::packed;
use super::rows::Rows;
use super::tree::{EntryAddress, Tree};
use super::{Collection, Form, Kind, Large, REBUILT_BYTES_MAX, Sums, Value, removal_work};
use crate::hashing::KeyHasher;

/// A set: its members.
pub(crate) type Set<'a> = Keyed<'a, 1>;

/// A set that is being changed.
pub(crate) type SetEdit = KeyedEdit<1>;

/// A hash or a set in a tree.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyedTree<const WIDTH: usize> {
    pub(super) tree: Tree<WIDTH>,
    sums: Sums,
}

/// A hash or a set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keyed<'a, const WIDTH: usize> {
    hasher: &'a KeyHasher,
    shape: Shape<'a, WIDTH>,
}

/// The form of a hash or a set.
#[derive(Clone, Copy, Debug)]
enum Shape<'a, const WIDTH: usize> {
    Packed(Row<'a>),
    Tree(&'a KeyedTree<WIDTH>),
}

/// A hash or a set that is being changed.
#[derive(Debug)]
pub(crate) struct KeyedEdit<const WIDTH: usize> {
    hasher: KeyHasher,
    form: Form<KeyedTree<WIDTH>>,
    is_changed: bool,
    /// A replaced tree, to be freed later.
    garbage: Option<KeyedTree<WIDTH>>,
}

/// The hash by which trees order a key.
pub(super) fn word_of(hasher: &KeyHasher, key: Element<'_>) -> u64 {
    match key {
        Element::Text(text) => hasher.hash(text),
        Element::Integer(value) => hasher.hash(&value.to_le_bytes()),
    }
}

impl<'a, const WIDTH: usize> Keyed<'a, WIDTH> {
    /// Views a packed string.
    pub(crate) fn packed(hasher: &'a KeyHasher, packed: &'a [u8]) -> Self {
        Self { hasher, shape: Shape::Packed(packed::row(packed)) }
    }

    /// Views a tree.
    pub(crate) fn tree(hasher: &'a KeyHasher, keyed: &'a KeyedTree<WIDTH>) -> Self {
        Self { hasher, shape: Shape::Tree(keyed) }
    }

    /// The bytes of a tree's entries; 0 for a packed string, which is short.
    pub(crate) fn tree_bytes(self) -> usize {
        if let Shape::Tree(keyed) = self.shape { keyed.sums.bytes as usize } else { 0 }
    }

    /// Number of entries.
    pub(crate) fn len(self) -> usize {
        self.rows().len()
    }

    /// All entries by position.
    pub(crate) fn rows(self) -> Rows<'a, WIDTH> {
        match self.shape {
            Shape::Packed(row) => Rows::Packed(row),
            Shape::Tree(keyed) => Rows::Tree(&keyed.tree),
        }
    }

    /// The entry of a key.
    pub(crate) fn get(self, key: &[u8]) -> Option<[Element<'a>; WIDTH]> {
        let key = Element::new(key);
        match self.shape {
            Shape::Packed(row) => row.find::<WIDTH>(key).map(|number| self.rows().at(number)),
            Shape::Tree(keyed) => keyed.tree.get(word_of(self.hasher, key), key),
        }
    }

    /// Whether this is a tree, whose entries are ordered by hash.
    pub(crate) fn is_tree(self) -> bool {
        matches!(self.shape, Shape::Tree(_))
    }

    /// The hash by which trees order a key.
    pub(crate) fn hash_of(self, key: Element<'_>) -> u64 {
        word_of(self.hasher, key)
    }

    /// Whether an entry with this key exists.
    pub(crate) fn contains(self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }

    /// The entries whose keys have a hash of at least `from`, with their hashes; `None` for a
    /// packed string, whose entries are not ordered by hash.
    pub(crate) fn starting_at(
        self,
        from: u64,
    ) -> Option<impl Iterator<Item = (u64, [Element<'a>; WIDTH])>> {
        let Shape::Tree(keyed) = self.shape else { return None };
        // The empty text sorts before every other key with this hash.
        let (rank, _) = keyed.tree.rank(EntryAddress::Key(from, Element::Text(b"")));
        Some(self.rows().entries(rank))
    }
}

impl<const WIDTH: usize> KeyedTree<WIDTH> {
    /// Adds an entry, or replaces the entry with the same key; returns whether the key is new.
    pub(super) fn put(&mut self, hasher: &KeyHasher, entry: [Element<'_>; WIDTH]) -> bool {
        let word = word_of(hasher, entry[0]);
        let new = Sums::of(word, &entry);
        // The closure returns the change in the number of entries, and the sums of the old entry.
        let old = self.tree.edit(EntryAddress::Key(word, entry[0]), |leaf, at, exists| {
            // A set member has no value that could change.
            if exists && WIDTH == 1 {
                return (0, Some(new));
            }
            let old = if exists { leaf.entries(at).next() } else { None };
            let old = old.map(|(_, old)| Sums::of(word, &old));
            leaf.put(at, exists, Some(word), entry);
            (isize::from(!exists), old)
        });
        self.sums = self.sums.changed(old.unwrap_or_default(), new);
        old.is_none()
    }

    /// Removes an entry; returns whether it existed.
    pub(super) fn remove(&mut self, place: EntryAddress<'_>) -> bool {
        self.take(place, |_| {}).is_some()
    }

    /// Removes an entry, after passing it to `visitor`; `None` if the entry does not exist.
    fn take<R>(
        &mut self,
        place: EntryAddress<'_>,
        visitor: impl FnOnce([Element<'_>; WIDTH]) -> R,
    ) -> Option<R> {
        let (old, result) = self.tree.edit(place, |leaf, at, exists| {
            let entry = if exists { leaf.entries(at).next() } else { None };
            let Some((word, entry)) = entry else { return (0, None) };
            let seen = (Sums::of(word, &entry), visitor(entry));
            leaf.remove(at);
            (-1, Some(seen))
        })?;
        self.sums = self.sums.changed(old, Sums::default());
        Some(result)
    }

    /// Appends entries, which must be in the tree's order.
    fn extend<'a>(&mut self, entries: impl Iterator<Item = (u64, [Element<'a>; WIDTH])>) {
        self.tree.extend(entries.map(|(word, entry)| {
            self.sums = self.sums.changed(Sums::default(), Sums::of(word, &entry));
            (Some(word), entry)
        }));
    }

    /// Appends an entry from a snapshot; `None` if the entry is out of order.
    pub(super) fn push_loaded(
        &mut self,
        hasher: &KeyHasher,
        entry: [Element<'_>; WIDTH],
    ) -> Option<()> {
        let word = word_of(hasher, entry[0]);
        if let Some(last) = self.tree.len().checked_sub(1) {
            let (last_word, last) = Rows::Tree(&self.tree).entries(last).next()?;
            if (last_word, last[0]) >= (word, entry[0]) {
                return None;
            }
        }
        self.sums = self.sums.changed(Sums::default(), Sums::of(word, &entry));
        let place = EntryAddress::At(self.tree.len());
        self.tree.edit(place, |leaf, at, _| (1, leaf.put(at, false, Some(word), entry)));
        Some(())
    }

    /// The underlying tree.
    pub(super) fn entries_tree(&self) -> &Tree<WIDTH> {
        &self.tree
    }

    /// The underlying tree, for freeing and for its journal.
    pub(super) fn entries_tree_mut(&mut self) -> &mut Tree<WIDTH> {
        &mut self.tree
    }

    pub(super) fn sums(&self) -> Sums {
        self.sums
    }
}

impl<const WIDTH: usize> KeyedEdit<WIDTH> {
    /// Begins an edit.
    pub(super) fn begin(hasher: &KeyHasher, form: Form<KeyedTree<WIDTH>>) -> Self {
        Self { hasher: *hasher, form, is_changed: false, garbage: None }
    }

    /// Ends the edit; returns the new state, and whether anything changed.
    pub(super) fn end(self) -> (Form<KeyedTree<WIDTH>>, bool) {
        (self.form, self.is_changed)
    }

    /// Whether the collection is a tree.
    pub(super) fn is_tree(&self) -> bool {
        matches!(self.form, Form::Tree(_))
    }

    /// A view of the current state.
    pub(crate) fn view(&self) -> Keyed<'_, WIDTH> {
        match &self.form {
            Form::Packed(packed) => Keyed::packed(&self.hasher, packed),
            Form::Tree(tree) => Keyed::tree(&self.hasher, tree),
        }
    }

    /// Adds an entry, or replaces the entry with the same key; returns whether the key is new.
    pub(crate) fn put(&mut self, texts: [&[u8]; WIDTH]) -> bool {
        self.put_elements(texts.map(Element::new))
    }

    /// Like `put`, for elements.
    pub(crate) fn put_elements(&mut self, entry: [Element<'_>; WIDTH]) -> bool {
        if let Form::Packed(packed) = &mut self.form {
            let row = packed::row(packed);
            let found = row.find::<WIDTH>(entry[0]);
            // An equal entry is no change.
            if let Some(number) = found
                && row.from(number * WIDTH).take(WIDTH).eq(entry)
            {
                return false;
            }
            let replaced = if found.is_some() { WIDTH } else { 0 };
            if packed::fits(packed, replaced, &entry) {
                let index = found.map(|number| number * WIDTH);
                let index = index.unwrap_or_else(|| index_of_new::<WIDTH>(packed, entry[0]));
                packed::splice(packed, index, replaced, &entry);
                self.is_changed = true;
                return found.is_none();
            }
            self.grow();
        }
        let Form::Tree(tree) = &mut self.form else { unreachable!("the collection is a tree now") };
        let is_new = tree.put(&self.hasher, entry);
        // A tree does not compare the values, so setting a field always counts as a change.
        self.is_changed |= is_new || WIDTH > 1;
        is_new
    }

    /// Removes the entry of a key; returns whether it existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        self.remove_element(Element::new(key))
    }

    /// Like `remove`, for an element.
    pub(crate) fn remove_element(&mut self, key: Element<'_>) -> bool {
        let is_removed = match &mut self.form {
            Form::Packed(packed) => {
                let found = packed::row(packed).find::<WIDTH>(key);
                if let Some(number) = found {
                    packed::splice(packed, number * WIDTH, WIDTH, &[]);
                }
                found.is_some()
            }
            Form::Tree(tree) => tree.remove(EntryAddress::Key(word_of(&self.hasher, key), key)),
        };
        self.is_changed |= is_removed;
        is_removed
    }

    /// Removes the entry at a position, after passing it to `visitor`. Panics if there is none.
    pub(crate) fn remove_at<R>(
        &mut self,
        position: usize,
        visitor: impl FnOnce([Element<'_>; WIDTH]) -> R,
    ) -> R {
        self.is_changed = true;
        match &mut self.form {
            Form::Packed(packed) => {
                let result = visitor(Rows::Packed(packed::row(packed)).at(position));
                packed::splice(packed, position * WIDTH, WIDTH, &[]);
                result
            }
            Form::Tree(tree) => {
                let result = tree.take(EntryAddress::At(position), visitor);
                result.expect("there is an entry at this position")
            }
        }
    }

    /// Turns a packed string into a tree.
    pub(super) fn grow(&mut self) {
        let Form::Packed(packed) = &self.form else { return };
        let mut tree = KeyedTree::default();
        for (_, entry) in Rows::<WIDTH>::Packed(packed::row(packed)).entries(0) {
            tree.put(&self.hasher, entry);
        }
        self.form = Form::Tree(tree);
    }
}

/// The index of the element before which a new entry goes. An integer of a set goes before the
/// first greater integer, so that sets of integers are listed in ascending order, as in Redis. Any
/// other entry goes at the end.
fn index_of_new<const WIDTH: usize>(packed: &[u8], key: Element<'_>) -> usize {
    let row = packed::row(packed);
    if WIDTH > 1 || matches!(key, Element::Text(_)) {
        return row.len();
    }
    let is_greater = |other: Element<'_>| matches!(other, Element::Integer(_)) && other > key;
    row.from(0).position(is_greater).unwrap_or(row.len())
}

impl Collection for SetEdit {
    const KIND: Kind = Kind::Set;
    type Tree = KeyedTree<1>;

    fn open(hasher: &KeyHasher, form: Form<KeyedTree<1>>) -> Self {
        Self::begin(hasher, form)
    }

    fn close(self) -> (Form<KeyedTree<1>>, bool) {
        self.end()
    }

    fn is_empty(&self) -> bool {
        self.view().len() == 0
    }

    fn take_garbage(&mut self) -> Vec<Large> {
        self.garbage.take().map_or_else(Vec::new, |tree| vec![tree.into()])
    }
}

impl SetEdit {
    /// Builds a set from distinct members with their hashes. The members must be in tree order
    /// unless they fit in a packed string.
    pub(crate) fn of_members<'a>(
        hasher: &KeyHasher,
        members: impl Iterator<Item = (u64, Element<'a>)>,
    ) -> Self {
        let mut set = Self::open(hasher, Form::Packed(packed::empty(Kind::Set)));
        let mut members = members.map(|(word, element)| (word, [element]));
        while matches!(set.form, Form::Packed(_))
            && let Some((_, member)) = members.next()
        {
            set.put_elements(member);
        }
        if let Form::Tree(tree) = &mut set.form {
            tree.extend(members);
        }
        set
    }

    /// Removes the members at these ascending positions. If they are many, builds a new tree from
    /// the remaining members.
    pub(crate) fn remove_each(&mut self, positions: &[usize]) {
        let len = self.view().len();
        match &mut self.form {
            // `removal_work` reaches `len` where a new tree is the cheaper way.
            Form::Tree(tree)
                if removal_work(len, positions.len()) == len
                    && tree.sums.bytes / len as u64 * (len - positions.len()) as u64
                        <= REBUILT_BYTES_MAX =>
            {
                let mut removed = positions.iter().peekable();
                let entries = Rows::Tree(&tree.tree).entries(0).zip(0..);
                let kept = entries.filter(|(_, at)| removed.next_if_eq(&at).is_none());
                let mut new = KeyedTree::default();
                new.extend(kept.map(|(entry, _)| entry));
                self.garbage = Some(std::mem::replace(tree, new));
                self.is_changed = true;
            }
            // From the back, so that no removal shifts a later position.
            _ => positions.iter().rev().for_each(|&position| self.remove_at(position, |_| {})),
        }
    }

    /// The totals of the members, if the set is a tree.
    #[cfg(test)]
    pub(super) fn sums(&self) -> Option<Sums> {
        let Form::Tree(tree) = &self.form else { return None };
        Some(tree.sums)
    }

    /// A copy-on-write clone of `set`, if `set` is a tree.
    pub(crate) fn shared_with(set: Set<'_>) -> Option<Self> {
        let Shape::Tree(tree) = set.shape else { return None };
        Some(Self::open(set.hasher, Form::Tree(tree.clone())))
    }
}

impl<'a> Set<'a> {
    /// Whether the set has a member. `hash` is the member's hash in trees, or 0 if unknown.
    pub(crate) fn has_member(self, (hash, member): (u64, Element<'_>)) -> bool {
        match self.shape {
            Shape::Packed(row) => row.find::<1>(member).is_some(),
            Shape::Tree(keyed) => {
                let hash = if hash == 0 { self.hash_of(member) } else { hash };
                keyed.tree.get(hash, member).is_some()
            }
        }
    }

    /// Views a value as a set; `None` for another type.
    pub(crate) fn of(hasher: &'a KeyHasher, value: Value<'a>) -> Option<Self> {
        match value {
            Value::Packed(Kind::Set, packed) => Some(Self::packed(hasher, packed)),
            Value::Large(Large::Set(tree)) => Some(Self::tree(hasher, tree)),
            _ => None,
        }
    }
}
