//! One change to the table of a slot: notifies the observers, saves the old state for those who
//! still need that state, and then changes the table.
//!
//! `Keyspace::change` (`keyspace.rs`) creates a [`Change`] while an entry is applied, and updates
//! the keyspace's totals and expiry index afterwards. The observers (`observers.rs`) learn which
//! key has changed. Three parties may need the key's old state:
//!
//! | party | needs the state at the start of | gets that state through |
//! |---|---|---|
//! | the snapshot view (`snapshot_view.rs`) | a running snapshot | `preserve_old`, `note_edit`, `remove_item` |
//! | the undo log (`undo.rs`) | commands that may be rolled back | the same, and `note_overwrite` |
//! | the copies of feeds (`feeds/frozen.rs`) | a Redis replica's full sync | `save_for_copies` |
//!
//! In all functions, `hash` is the hash of `key`.
//!
//! # Invariants
//! - All three parties get the old state before the table changes. Each party keeps only the first
//!   state of a key, so a repeated call does no harm.
//! - Each change of a key calls `touch`. An edit of a tree that changes nothing does not.
//! - A removed item that may be large goes to a party or to the free queue, since freeing that item
//!   at once could hold the event loop.

use std::ops::Range;

use flotilla_module::ModuleValue;

use super::changed_keys::ChangeKind;
use super::expiry::Expired;
use super::free_queue::FreeQueue;
use super::item::{Flat, Item, ItemView};
use super::observers::Observers;
use super::replaced_pieces::Replaced;
use super::slot_table::{Lookup, SlotTable};
use super::slots::TableId;
use super::snapshot_view::SnapshotView;
use super::sub_table::{Bucket, Removed};
use crate::hashing::{BlockHashes, KeyHasher};
use crate::values::tree::count_unshared;
use crate::values::{Collection, Form, Large, StringTree};

/// The parts of a keyspace that a change to one table needs.
pub(super) struct Change<'a> {
    pub(super) hasher: &'a KeyHasher,
    pub(super) table: &'a mut SlotTable,
    pub(super) snapshot_view: Option<&'a mut SnapshotView>,
    pub(super) free_queue: &'a mut FreeQueue,
    pub(super) observers: Option<&'a mut Observers>,
    /// The keyspace's count of changed keys.
    pub(super) changes: &'a mut u64,
    /// The identifier of `table`.
    pub(super) at: TableId,
}

impl Change<'_> {
    /// Notifies the observers that a key changes, and saves the key for the copies of feeds. A
    /// caller that has changed the key already must have called `save_for_copies` before.
    #[inline]
    fn touch(&mut self, hash: u64, key: &[u8]) {
        *self.changes += 1;
        if let Some(observers) = &mut self.observers {
            observers.touch((self.at, hash));
            if let Some(changed) = &mut observers.changed_keys {
                changed.push(key, ChangeKind::Applied);
            }
            if let Some(dirty) = &mut observers.dirty_keys {
                dirty.on_change(self.at, key);
            }
            if let Some(feeds) = &mut observers.feeds {
                feeds.touched.push((self.at, hash));
                self.save_for_copies(hash, key);
            }
        }
    }

    /// Saves a key for the copies of feeds, before a change that calls `touch` only afterwards.
    #[inline]
    fn save_for_copies(&mut self, hash: u64, key: &[u8]) {
        let feeds = self.observers.as_mut().and_then(|it| it.feeds.as_mut());
        if let Some(feeds) = feeds.filter(|feeds| feeds.saves_keys()) {
            feeds.before_change((self.at, hash), key, self.table.find(hash, key));
        }
    }

    /// Like `touch`, for a key that stays: the change also counts as a use, which delays eviction.
    #[inline]
    fn write(&mut self, hash: u64, key: &[u8]) {
        self.touch(hash, key);
        if let Some(usage) = self.observers.as_ref().and_then(|it| it.usage.as_ref()) {
            usage.note(self.at, hash);
        }
    }

    /// Sets a key to a string or a packed collection.
    #[inline]
    pub(super) fn set(mut self, mut key: Lookup<'_>, value: Flat<'_>, expires_at_ms: Option<u64>) {
        self.write(key.0, key.1);
        if self.snapshot_view.is_some() || self.undo().is_some() {
            let (hash, key, found) = &mut key;
            self.preserve_old(*hash, key, Replaced::All);
            // `preserve_old` may have removed the item, and a removal invalidates the item's
            // bucket.
            *found = self.table.bucket(*hash, key);
        }
        if let Some(item) = self.table.set(self.hasher, key, value, expires_at_ms) {
            if item.large().is_some() {
                self.note_replaced(key.0, key.1, Replaced::All);
            }
            self.free_queue.push_item(item);
        }
    }

    /// Replaces a key with a finished item.
    pub(super) fn set_item(mut self, hash: u64, key: &[u8], item: Item) {
        self.write(hash, key);
        let replaced = Replaced::by(item.large(), || self.table.find(hash, key)?.large);
        if self.snapshot_view.is_some() || self.undo().is_some() {
            // The removal alone would not record that the key was absent.
            self.preserve_old(hash, key, replaced.clone());
        }
        self.remove_for_successor(hash, key, replaced);
        self.table.insert_item(self.hasher, hash, item);
    }

    /// Edits the tree in `bucket` in place, and removes the key if the collection ends empty. The
    /// caller has checked that `T` takes the tree's kind.
    pub(super) fn edit_tree<T: Collection, R>(
        mut self,
        hash: u64,
        key: &[u8],
        bucket: Bucket,
        edit: impl FnOnce(&mut T) -> R,
    ) -> R {
        self.preserve_tree(hash, key, bucket);
        let hasher = self.hasher;
        let change = || {
            self.table.change_tree(hasher, hash, bucket, |large| {
                let Ok(tree) = large.try_into() else { unreachable!("the kind was checked") };
                let mut open = T::open(hasher, Form::Tree(tree));
                let result = edit(&mut open);
                let garbage = open.take_garbage();
                let is_empty = open.is_empty();
                let (Form::Tree(tree), is_changed) = open.close() else {
                    unreachable!("a tree never becomes a packed string")
                };
                (tree.into(), (garbage, is_empty, is_changed, result))
            })
        };
        let ((garbage, is_empty, is_changed, result), unshared_bytes) = count_unshared(change);
        if unshared_bytes > 0 {
            self.note_replaced(hash, key, Replaced::Bytes(unshared_bytes));
        }
        if is_changed {
            self.write(hash, key);
        }
        // The edit has cut these parts off the tree. The queue takes items, so each part gets an
        // empty key.
        for large in garbage {
            self.note_replaced(hash, key, Replaced::Bytes(large.sums().bytes as usize));
            self.free_queue.push_item(Item::tree(b"", large, None));
        }
        if is_empty {
            self.remove_item(hash, key);
        }
        result
    }

    /// Edits an existing string in pieces; `numbers` are those that the edit writes.
    pub(super) fn edit_pieces(
        mut self,
        hash: u64,
        key: &[u8],
        numbers: Range<usize>,
        edit: impl FnOnce(&mut StringTree),
    ) {
        let bucket = self.table.bucket(hash, key).expect("the key was just found");
        self.preserve_tree(hash, key, bucket);
        self.note_replaced(hash, key, Replaced::Pieces(numbers));
        self.write(hash, key);
        self.table.change_tree(self.hasher, hash, bucket, |mut large| {
            let Large::String(string) = &mut large else { unreachable!("the kind was checked") };
            edit(string);
            (large, ())
        });
    }

    /// Edits the value in `bucket` in place. The caller has checked that it has a module's type.
    pub(super) fn edit_module(
        mut self,
        hash: u64,
        key: &[u8],
        bucket: Bucket,
        edit: &mut dyn FnMut(&mut dyn ModuleValue),
    ) {
        self.preserve_tree(hash, key, bucket);
        let edited = self.table.change_tree(self.hasher, hash, bucket, |mut large| {
            let Large::Module(module) = &mut large else { unreachable!("the kind was checked") };
            let edited = module.edit(edit);
            (large, edited)
        });
        if edited.unshared_bytes > 0 {
            self.note_replaced(hash, key, Replaced::Bytes(edited.unshared_bytes));
        }
        if edited.is_changed {
            self.write(hash, key);
        }
    }

    /// Saves the old state of the tree in `bucket` before an edit. A snapshot that has yet to write
    /// the tree keeps a copy-on-write clone.
    #[inline]
    fn preserve_tree(&mut self, hash: u64, key: &[u8], bucket: Bucket) {
        self.save_for_copies(hash, key);
        if let Some(snapshot_view) = &mut self.snapshot_view
            && snapshot_view.needs_item(self.at, hash, key)
            && let Some(item) = self.table.tree_item(hash, bucket).and_then(Item::share)
        {
            snapshot_view.preserve_item(self.at, hash, item);
        }
        // The undo log prefers a placeholder, which makes the live tree record its edits
        // (`values/tree/journal.rs`). That needs an attempt in which even a flush removes each key
        // singly. Any other attempt keeps a clone.
        let at = (self.at, hash);
        if let Some(undo) = self.observers.as_mut().and_then(|it| it.undo.as_mut())
            && undo.needs_item(at, key)
            && let Some(item) = self.table.tree_item_mut(hash, bucket)
            && let Some(item) = if undo.covers_flushes { item.placeholder() } else { item.share() }
        {
            undo.preserve_item(at, item);
        }
    }

    /// Tells the parties that outlast this entry that a large value no longer shares a part with
    /// its saved state.
    #[inline(never)]
    fn note_replaced(&mut self, hash: u64, key: &[u8], replaced: Replaced) {
        if let Some(snapshot_view) = &mut self.snapshot_view {
            snapshot_view.note_replaced(self.at, hash, key, replaced.clone());
        }
        if let Some(feeds) = self.observers.as_mut().and_then(|it| it.feeds.as_mut()) {
            feeds.note_replaced((self.at, hash), key, &replaced);
        }
    }

    /// Saves the old state of a key for the snapshot view and the undo log, before the key is set.
    /// May remove the key's item from the table.
    #[inline(never)]
    fn preserve_old(&mut self, hash: u64, key: &[u8], replaced: Replaced) {
        let at = (self.at, hash);
        let Some(item) = self.table.find(hash, key) else {
            if let Some(snapshot_view) = &mut self.snapshot_view {
                snapshot_view.note_absent(self.at, hash, key);
            }
            if let Some(undo) = self.undo() {
                undo.note_absent(at, key);
            }
            return;
        };
        // The item would be replaced anyway, so removing it hands it over without a copy. The undo
        // log copies a short item instead, so that the table can overwrite that item in place.
        let undo = self.observers.as_mut().and_then(|it| it.undo.as_mut());
        if self
            .snapshot_view
            .as_ref()
            .is_some_and(|snapshot_view| snapshot_view.needs_item(self.at, hash, key))
            || undo.is_some_and(|undo| !undo.try_copy(at, item))
        {
            self.remove_for_successor(hash, key, replaced);
        }
    }

    /// Saves the old length and expiry before an item gets a longer value or another expiry.
    pub(super) fn note_edit(&mut self, hash: u64, key: &[u8]) {
        let Some(item) = self.table.find(hash, key) else { return };
        if let Some(snapshot_view) = &mut self.snapshot_view {
            snapshot_view.note_edit(self.at, hash, item);
        }
        if let Some(undo) = self.observers.as_mut().and_then(|it| it.undo.as_mut()) {
            undo.note_edit((self.at, hash), item);
        }
    }

    /// Appends `tail` to an existing flat string, and returns the new length.
    pub(super) fn append(mut self, hash: u64, key: &[u8], tail: &[u8]) -> usize {
        self.write(hash, key);
        self.note_edit(hash, key);
        self.table.append(hash, key, tail).expect("the key was just found")
    }

    /// Overwrites a part of a flat string in place; the part must end within the string.
    /// Returns `false`, with the value unchanged, unless the string has its own allocation and no
    /// snapshot needs the old bytes.
    pub(super) fn overwrite(
        mut self,
        (hash, key): (u64, &[u8]),
        offset: usize,
        part: &[u8],
        blocks: &mut BlockHashes,
    ) -> bool {
        self.save_for_copies(hash, key);
        // The snapshot view can keep a whole item or an old length, but no overwritten part.
        let is_needed = self
            .snapshot_view
            .as_ref()
            .is_some_and(|snapshot_view| snapshot_view.needs_item(self.at, hash, key));
        if !is_needed {
            self.note_overwrite(hash, key, offset..offset + part.len());
        }
        let is_done = !is_needed && self.table.overwrite((hash, key), offset, part, blocks);
        if is_done {
            self.write(hash, key);
        }
        is_done
    }

    /// Sets or clears the expiry of an existing key.
    pub(super) fn set_expiry(mut self, hash: u64, key: &[u8], expires_at_ms: Option<u64>) {
        self.write(hash, key);
        self.note_edit(hash, key);
        self.table.set_expiry(self.hasher, hash, key, expires_at_ms);
    }

    /// Removes the table's key that is due first, which the caller has found to be due at `now_ms`.
    /// A hash with fields that have not expired stays, unless the key itself has expired. Returns
    /// the key, and the part that has expired.
    pub(super) fn remove_earliest(&mut self, now_ms: u64) -> (Vec<u8>, Expired) {
        let (due_ms, hash) = self.table.earliest_expiry().expect("the slot has an expiring key");
        let of_hash = self.table.with_hash(self.hasher, hash);
        let due = of_hash.filter(|item| item.due_ms() == Some(due_ms));
        // Keys with the same hash come in the order of the table's layout, which differs between
        // replicas. All replicas must choose the same key.
        let item = due.min_by_key(ItemView::key);
        let item = item.expect("the order of expiry names only present keys");
        let key = item.key().to_vec();
        let expired = Expired::of(self.hasher, &item, now_ms);
        if expired != Expired::SomeFields {
            self.remove_item(hash, &key);
        }
        (key, expired)
    }

    /// Removes an item from the table; the snapshot view and the undo log keep it if they need it.
    /// If both do, the undo log gets a copy. An absent key changes no table, but the observers
    /// still see a change.
    pub(super) fn remove_item(&mut self, hash: u64, key: &[u8]) {
        self.remove_for_successor(hash, key, Replaced::All);
    }

    /// The same for an item whose successor shares all but the `replaced` part.
    pub(super) fn remove_for_successor(&mut self, hash: u64, key: &[u8], replaced: Replaced) {
        self.touch(hash, key);
        let at = (self.at, hash);
        let snapshot_view = self
            .snapshot_view
            .as_deref_mut()
            .filter(|snapshot_view| snapshot_view.needs_item(self.at, hash, key));
        let undo = self.observers.as_mut().and_then(|observers| observers.undo.as_mut());
        let undo = undo.and_then(|undo| undo.needs_item(at, key).then_some(undo));
        let free_queue = &mut *self.free_queue;
        let was_tree = self.table.remove(self.hasher, hash, key, |item| {
            let is_tree = matches!(&item, Removed::Large(item) if item.large().is_some());
            match (snapshot_view, undo, item) {
                (Some(snapshot_view), Some(undo), item) => {
                    let item = item.into_item();
                    undo.preserve_item(at, item.copy());
                    snapshot_view.preserve_item(self.at, hash, item);
                }
                (Some(snapshot_view), None, item) => {
                    snapshot_view.preserve_item(self.at, hash, item.into_item());
                }
                (None, Some(undo), item) => undo.preserve_item(at, item.into_item()),
                (None, None, Removed::Large(item)) => free_queue.push_item(item),
                (None, None, Removed::Small(_)) => {}
            }
            is_tree
        });
        if was_tree == Some(true) {
            self.note_replaced(hash, key, replaced);
        }
    }
}
