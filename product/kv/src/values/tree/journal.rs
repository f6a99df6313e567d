//! The journal of a tree: restores an earlier state without copy on write.
//!
//! A clone makes the next edit copy a path of inner nodes, and touch each of their children. In a
//! large tree that costs several times the edit. Nearly every script edits a few entries and then
//! succeeds. So its undo log (`keyspace/undo.rs`) keeps a placeholder tree without nodes, and the
//! live tree records how to reverse each edit. If the script succeeds, the placeholder and the
//! journal are dropped.
//!
//! The live tree *seals* the journal by leaving a clone of itself there: after many edits, before
//! any other change, and when it is dropped. A rollback *rewinds* the placeholder: it takes that
//! clone, and reverses the edits from last to first.
//!
//! # Invariants
//! - Reversing `edits` turns the live tree, or else `sealed`, into the entries at the placeholder's
//!   creation. The shape of the nodes may differ.
//! - Only a sealed journal can be rewound, and a placeholder is not read or cloned before that.
//!
//! One thread at a time uses a journal. The mutex only lets the two trees share it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::{EntryAddress, Leaf, OwnedKey, Tree};

/// A journal is sealed after this many edits; further edits share the cost of copy on write.
const EDITS_MAX: usize = 64;

/// A tree's part in a journal. A clone of the tree has none.
#[derive(Debug, Default)]
pub(super) enum Role<const WIDTH: usize> {
    #[default]
    None,
    /// The tree records its edits, as long as the placeholder exists.
    Live(Weak<Mutex<Journal<WIDTH>>>),
    /// The tree is a placeholder.
    Placeholder(Arc<Mutex<Journal<WIDTH>>>),
}

impl<const WIDTH: usize> Clone for Role<WIDTH> {
    fn clone(&self) -> Self {
        assert!(!matches!(self, Self::Placeholder(_)), "a placeholder is rewound before any use");
        Self::None
    }
}

/// The edits since a placeholder was made.
#[derive(Debug, Default)]
pub(super) struct Journal<const WIDTH: usize> {
    edits: Vec<Edit<WIDTH>>,
    /// The tree after these edits, once the journal is sealed.
    sealed: Option<Tree<WIDTH>>,
}

/// An edit of one entry.
#[derive(Debug)]
struct Edit<const WIDTH: usize> {
    place: OwnedAddress,
    /// The leaf before the edit, and the index of the entry, if the entry existed.
    before: Option<(Leaf<WIDTH>, usize)>,
    /// The change in the number of entries: -1, 0 or 1.
    grown: isize,
}

#[derive(Debug)]
enum OwnedAddress {
    At(usize),
    Key(u64, OwnedKey),
}

fn lock<T>(journal: &Mutex<T>) -> MutexGuard<'_, T> {
    journal.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<const WIDTH: usize> Tree<WIDTH> {
    /// Turns a clone of `live` into a placeholder for that state.
    pub(crate) fn become_placeholder(&mut self, live: &mut Self) {
        let journal = Arc::default();
        live.role = Role::Live(Arc::downgrade(&journal));
        *self = Self::default();
        self.role = Role::Placeholder(journal);
    }

    /// Ends the recording of edits, if this is the live tree of a journal.
    #[inline]
    pub(crate) fn seal(&mut self) {
        if let Role::Live(journal) = &self.role {
            if let Some(journal) = journal.upgrade() {
                lock(&journal).sealed = Some(self.clone());
            }
            self.role = Role::None;
        }
    }

    /// Turns a placeholder into the state that it stands for; any other tree stays as it is. Panics
    /// unless the journal is sealed.
    pub(crate) fn rewind(&mut self) {
        let Some(Journal { edits, sealed }) = self.take_journal() else { return };
        *self = sealed.expect("the live tree has sealed the journal");
        edits.iter().rev().for_each(|edit| self.reverse(edit));
    }

    /// Ends this tree's part in a journal. A placeholder takes over the journal's nodes, so that
    /// they are freed in steps.
    pub(super) fn leave_journal(&mut self) {
        self.seal();
        if let Some(sealed) = self.take_journal().and_then(|journal| journal.sealed) {
            *self = sealed;
        }
    }

    fn take_journal(&mut self) -> Option<Journal<WIDTH>> {
        let Role::Placeholder(journal) = std::mem::take(&mut self.role) else { return None };
        Some(std::mem::take(&mut *lock(&journal)))
    }

    /// The journal for the next edit, if the tree still records.
    #[inline]
    pub(super) fn journal(&mut self) -> Option<Arc<Mutex<Journal<WIDTH>>>> {
        let Role::Live(journal) = &self.role else { return None };
        let journal = journal.upgrade().filter(|journal| lock(journal).edits.len() < EDITS_MAX);
        if journal.is_none() {
            self.seal();
        }
        journal
    }

    /// Undoes one edit. All later edits must be undone already, so that a position means the same
    /// entry.
    fn reverse(&mut self, Edit { place, before, grown }: &Edit<WIDTH>) {
        let place = match place {
            OwnedAddress::At(position) => EntryAddress::At(*position),
            OwnedAddress::Key(word, key) => EntryAddress::Key(*word, key.element()),
        };
        // An insertion is removed, and a removed or replaced entry is put back. Any other edit has
        // found no entry, and changed nothing.
        if *grown == 1 {
            self.edit(place, |leaf, at, _| (-1, leaf.remove(at)));
        } else if let Some((old, at)) = before {
            let (word, entry) = old.entries(*at).next().expect("the entry existed");
            let word = (!old.words().is_empty()).then_some(word);
            // At a border of leaves, only the sort word finds the leaf that the separators expect.
            let place = word.map_or(place, |word| EntryAddress::Key(word, entry[0]));
            self.edit(place, |leaf, at, _| (-grown, leaf.put(at, *grown == 0, word, entry)));
        }
    }
}

/// Calls the `change` of [`Tree::edit`], and records the edit.
pub(super) fn record<const WIDTH: usize, R>(
    journal: &Mutex<Journal<WIDTH>>,
    place: EntryAddress<'_>,
    (leaf, at, exists): (&mut Leaf<WIDTH>, usize, bool),
    change: impl FnOnce(&mut Leaf<WIDTH>, usize, bool) -> (isize, R),
) -> (isize, R) {
    // Only `change` knows whether it changes the entry, so the leaf is saved in any case.
    let before = exists.then(|| (leaf.clone(), at));
    let (grown, result) = change(leaf, at, exists);
    assert!(grown.abs() <= 1, "a journal is sealed before edits of several entries");
    let place = match place {
        EntryAddress::At(position) => OwnedAddress::At(position),
        EntryAddress::Key(word, key) => OwnedAddress::Key(word, OwnedKey::new(key)),
    };
    lock(journal).edits.push(Edit { place, before, grown });
    (grown, result)
}

impl<const WIDTH: usize> Drop for Tree<WIDTH> {
    fn drop(&mut self) {
        self.seal();
    }
}
