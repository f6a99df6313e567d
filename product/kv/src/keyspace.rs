//! The keys of a shard: a table per slot and database, the expiry index, SCAN, and the
//! copy-on-write view that a snapshot writes.
//!
//! Commands change a [`Keyspace`] while an entry is applied, and reads share it between entries.
//! This file has the basic operations; the submodules add expiry, rollback, scans and the observers
//! of changes (`keyspace/observers.rs`).
//!
//! Every change goes through [`Keyspace::set`], `Keyspace::edit` for collections, the writes of
//! `keyspace/strings.rs`, [`Keyspace::set_expiry`], [`Keyspace::remove`],
//! [`Keyspace::purge`] or the two `clear`s. These methods maintain the totals (number of keys,
//! bytes, digest), the expiry index and any snapshot view.
//!
//! A key counts as absent once its expiry is not after the `now_ms` that the caller passes
//! (`keyspace/expiry.rs`). All times are on the shard's replicated clock.
//!
//! A slot table holds the keys of one slot in one database, and a parameter `at` names a table. The
//! caller must pass the table of the key's own slot: no method checks that. An *item* is a key with
//! its value and expiry.
//!
//! # Invariants
//! - `totals` is the sum over the tables.
//! - `earliest` holds the earliest expiry of each table that has an expiring key.
//! - No entry after `max(table.changed_at(), all_changed_at)` has changed a table's keys.
//!   Incremental snapshots and cross-shard reads rely on that.
//! - No result depends on the layout of a table, which differs between replicas (P12).

mod arena;
mod change;
mod changed_keys;
mod compat;
mod databases;
mod digest;
mod dirty_keys;
mod dry_run;
mod expiry;
mod feeds;
mod free_queue;
mod item;
mod key_facts;
mod label_index;
mod moving;
mod observers;
mod overwrites;
mod prefetch;
mod publication;
mod relocation;
mod replaced_pieces;
mod rollback_check;
mod scan;
mod slot_table;
mod slots;
mod snapshot_view;
mod strings;
mod sub_table;
mod sweep;
mod totals;
mod undo;
mod usage;
mod victims;
mod watches;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use flotilla_module::ModuleValue;
use flotilla_shard::{SLOTS, Slot};

pub use self::changed_keys::{ChangeKind, ChangedKey, ChangedKeys, Writer};
pub use self::databases::DatabaseSet;
pub use self::digest::ItemDigest;
pub use self::key_facts::{KeyCursor, KeyFacts};
pub use self::prefetch::LOOKED_AT;
pub(crate) use self::prefetch::Upcoming;
pub use self::publication::{Message, Publication, Recorded};
pub(crate) use self::scan::KeyPage;
pub use self::scan::{COUNT_MAX, ScanPosition, cursor_at, cursor_slot};
pub use relocation::Relocation;

pub(crate) use self::dirty_keys::{BuildCursor, DirtyKeys};
pub(crate) use self::dry_run::{KeyBackup, LockedKey};
pub(crate) use self::feeds::{Backlog, CopyError, FeedTerms, Feeds};
pub(crate) use self::item::Flat;
pub(crate) use self::moving::{MovingKeys, MovingWatch};
use self::observers::Observers;
pub use self::observers::{AwaitedChanges, AwaitedKey, KeyEvent};
pub(crate) use self::snapshot_view::{OldItem, Written};
pub(crate) use self::strings::Found;
pub(crate) use self::sweep::Sweep;
pub(crate) use self::usage::Aging;
pub(crate) use self::victims::{Candidate, Position, Victim};
pub(crate) use self::watches::{CheckedWatch, WatchEntry, Watched, Watcher, Watches};

use self::change::Change;
use self::free_queue::FreeQueue;
use self::item::Item;
use self::slot_table::{EXPIRY_COST_BYTES, ITEM_BYTES, SlotTable};
use self::slots::Slots;
pub use self::slots::{DATABASES, TableId};
use self::snapshot_view::SnapshotView;
use self::totals::Totals;
use crate::hashing::{KeyHasher, hash_words};
use crate::scope::SlotSet;
use crate::values::hash::first_expiry_ms;
use crate::values::string::FLAT_BYTES_MAX;
use crate::values::{Collection, Form, Large, Owned, Value, module_of, packed};

/// No key has expired at this time, so a lookup also finds the keys that wait for a purge.
pub(crate) const BEFORE_ANY_EXPIRY_MS: u64 = 0;

/// The keys of a shard, by slot.
#[derive(Debug)]
pub struct Keyspace {
    hash_seed: u64,
    hasher: KeyHasher,
    slots: Slots,
    /// The expiry index: the earliest expiry of each table, with that table.
    earliest: BTreeSet<(u64, TableId)>,
    /// Maps each database to its table number; `SWAPDB` swaps two entries.
    databases: [u8; DATABASES as usize],
    /// Totals of the databases above 0, by table number.
    others: Vec<Totals>,
    totals: Totals,
    /// Finds time series by their labels.
    label_index: label_index::LabelIndex,
    /// Removed values, which later calls of `free` deallocate in bounded steps.
    free_queue: FreeQueue,
    /// The old values that a running snapshot has yet to write.
    snapshot_view: Option<Box<SnapshotView>>,
    /// The observers of changes, if there are any.
    observers: Option<Box<Observers>>,
    /// Whether any client may get a published message.
    records_messages: bool,
    /// The emptied undo log of the last script, whose buffers the next script uses.
    spare_undo: Option<Box<undo::Undo>>,
    /// The last observers that have become idle, for the next script.
    spare_observers: Option<Box<Observers>>,
    overwrites: overwrites::Overwrites,
    /// Index of the entry being applied; changed tables record this index.
    index: u64,
    /// Number of reads outside the log.
    reads: Counter,
    /// Number of key lookups by read-only commands, and number of hits.
    lookups: (Counter, Counter),
    /// Number of purged keys. Not replicated state.
    pub(crate) expired: u64,
    /// The same for the fields of hashes.
    pub(crate) expired_fields: u64,
    /// Number of evicted keys. Not replicated state.
    pub(crate) evicted: u64,
    /// Number of changes to keys, for the save points. Not replicated state.
    pub(crate) changes: u64,
    /// Index of the last entry that changed all slots at once.
    all_changed_at: u64,
    /// Index of the last entry that changed replies, but no table: a swap of databases, or a new
    /// `ahead_ms`, which changes the Unix times of `PEXPIRETIME` and `DUMP`.
    all_replies_changed_at: u64,
    /// Milliseconds by which the shard's clock is ahead of the wall clock (P9). Expiries are stored
    /// in the shard's time.
    pub(crate) ahead_ms: u64,
}

/// A statistic that reads update through a shared reference. Threads that share a keyspace may lose
/// each other's updates, which saves a locked instruction per read.
#[derive(Debug, Default)]
struct Counter(AtomicU64);

impl Counter {
    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    fn add(&self, count: u64) {
        self.0.store(self.get().wrapping_add(count), Relaxed);
    }
}

/// A key's value, of any type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    /// The value.
    pub(crate) value: Value<'a>,
    /// When the key expires, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
}

impl Entry<'_> {
    /// When the key expires, or the first field of its hash if that is earlier.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.expires_at_ms.into_iter().chain(first_expiry_ms(self.value)).min()
    }

    /// The memory of this item under `key`: the bytes that [`Keyspace::bytes`] counts, plus the
    /// item's entry in the expiry index.
    pub(crate) fn memory_bytes(&self, key: &[u8]) -> u64 {
        let expiry = if self.expires_at_ms.is_some() { EXPIRY_COST_BYTES } else { 0 };
        key.len() as u64 + self.value.bytes() + ITEM_BYTES + expiry
    }
}

/// A value with its expiry, on its way to another key or database.
#[derive(Debug)]
pub(crate) struct KeyCopy<'a> {
    key: &'a [u8],
    value: Copied,
    expires_at_ms: Option<u64>,
}

#[derive(Debug)]
enum Copied {
    Value(Owned),
    /// The item that the table will store, so that a long flat string is copied only once.
    LongString(Item),
}

impl<'a> KeyCopy<'a> {
    /// Copies an entry for this key. A tree is shared, copy on write.
    pub(crate) fn new(key: &'a [u8], Entry { value, expires_at_ms }: Entry<'_>) -> Self {
        let value = match value {
            Value::String(text) if text.len() > FLAT_BYTES_MAX => {
                Copied::LongString(Item::new(key, Flat::string(text), expires_at_ms))
            }
            value => Copied::Value(Owned::of(value)),
        };
        Self { key, value, expires_at_ms }
    }

    /// The key that gets the value.
    pub(crate) fn key(&self) -> &'a [u8] {
        self.key
    }
}

/// The key holds a value of another type than the command expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongKind;

impl Keyspace {
    /// Creates an empty keyspace. All replicas of all shards use the seed from the cluster's
    /// founding record.
    pub fn new(hash_seed: u64) -> Self {
        Self {
            hash_seed,
            hasher: KeyHasher::new(hash_seed),
            slots: Slots::default(),
            earliest: BTreeSet::new(),
            databases: std::array::from_fn(|database| database as u8),
            others: Vec::new(),
            totals: Totals::default(),
            label_index: label_index::LabelIndex::default(),
            free_queue: FreeQueue::default(),
            snapshot_view: None,
            observers: None,
            records_messages: false,
            spare_undo: None,
            spare_observers: None,
            overwrites: overwrites::Overwrites::default(),
            index: 0,
            reads: Counter::default(),
            lookups: Default::default(),
            expired: 0,
            expired_fields: 0,
            evicted: 0,
            changes: 0,
            all_changed_at: 0,
            all_replies_changed_at: 0,
            ahead_ms: 0,
        }
    }

    /// Attributes all following changes to the entry at `index`.
    pub(crate) fn begin_entry(&mut self, index: u64) {
        self.index = index;
    }

    /// Takes the clock offset of the entry being applied.
    pub(crate) fn shift_clock(&mut self, ahead_ms: u64) {
        // A leader repeats a new offset in its entries until it has applied the first of them.
        if ahead_ms != self.ahead_ms {
            self.ahead_ms = ahead_ms;
            self.all_replies_changed_at = self.index;
        }
    }

    /// The index of the entry being applied.
    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// Counts a key lookup by a read-only command.
    #[inline]
    pub(crate) fn note_lookup(&self, existed: bool) {
        self.lookups.0.add(1);
        self.lookups.1.add(u64::from(existed));
    }

    /// Number of key lookups by read-only commands since this keyspace was created, and number of
    /// hits. Not replicated state.
    pub fn lookups(&self) -> (u64, u64) {
        (self.lookups.0.get(), self.lookups.1.get())
    }

    /// The random seed for a read outside the log. Replicas may differ in this seed.
    pub(crate) fn seed_of_read(&self) -> u64 {
        let number = self.reads.get();
        self.reads.add(1);
        // A logged command has its number of draws in the last place, which never gets this high.
        hash_words(self.hash_seed, number, u64::MAX)
    }

    /// Declares the current contents to be the state at `index`, as after a restore. Every key then
    /// counts as changed by that entry.
    pub(crate) fn begin_at(&mut self, index: u64) {
        self.index = index;
        self.all_changed_at = index;
    }

    /// The slots, empty ones included, whose keys have not changed since `index`.
    pub(crate) fn unchanged_since(&self, index: u64) -> SlotSet {
        if self.all_changed_at > index {
            return SlotSet::new();
        }
        let mut unchanged = SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]);
        let changed = self.slots.existing().filter(|(_, table)| table.changed_at() > index);
        changed.for_each(|(slot, _)| unchanged.remove(slot));
        unchanged
    }

    /// Sets a key to a flat string, with an expiry in Unix milliseconds or none.
    #[inline]
    pub fn set(
        &mut self,
        at: impl Into<TableId>,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) {
        self.set_hashed(at.into(), self.hasher.hash(key), key, value, expires_at_ms);
    }

    /// Like `set`, for a short string, and a caller that has computed `hash` with
    /// [`Keyspace::hasher`].
    #[inline(always)]
    pub(crate) fn set_hashed(
        &mut self,
        at: TableId,
        hash: u64,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) {
        let is_unobserved = |it: Option<&Observers>| it.is_none_or(Observers::ignores_strings);
        self.set_string(at, (hash, key), (value, expires_at_ms), is_unobserved);
    }

    /// Like `set_hashed` without an expiry, for a caller that itself records the `SET` for the
    /// readers of changes.
    #[inline]
    pub(crate) fn set_recorded(&mut self, at: TableId, hash: u64, key: &[u8], value: &[u8]) {
        let is_unobserved = |it: Option<&Observers>| it.is_none_or(|it| !it.tracks_keys());
        self.set_string(at, (hash, key), (value, None), is_unobserved);
    }

    /// Sets a string. `is_unobserved` says whether the observers may miss this change.
    #[inline(always)]
    fn set_string(
        &mut self,
        at: TableId,
        (hash, key): (u64, &[u8]),
        (value, expires_at_ms): (&[u8], Option<u64>),
        is_unobserved: impl Fn(Option<&Observers>) -> bool,
    ) {
        let table = self.slots.obtain(at);
        let found = table.bucket(hash, key);
        // The fast path bypasses `change`, so all work of that function must be needless: no long
        // value to free, no expiry to index, no old value to save for a snapshot, no observer to
        // tell, and no totals of another database.
        if let Some(bucket) = found
            && bucket.has_short_string()
            && expires_at_ms.is_none()
            && !table.expires(hash, bucket)
            && self.snapshot_view.is_none()
            && is_unobserved(self.observers.as_deref())
            && at.database() == 0
        {
            // Fast path for most writes: only the byte total and the digest change.
            let key = (hash, key, bucket);
            let (bytes, digest) = table.replace_string(&self.hasher, key, value, None);
            table.note_change(self.index);
            self.changes += 1;
            return self.totals.add(bytes, digest);
        }
        let key = (hash, key, found);
        let value = Flat::string(value);
        self.change(at, |change| change.set(key, value, nonzero_expiry(expires_at_ms)));
    }

    /// Sets a key to a string or a packed collection.
    #[inline]
    pub(crate) fn set_flat(
        &mut self,
        at: TableId,
        key: &[u8],
        value: Flat<'_>,
        expires_at_ms: Option<u64>,
    ) {
        let hash = self.hasher.hash(key);
        let key = (hash, key, self.slots.obtain(at).bucket(hash, key));
        self.change(at, |change| change.set(key, value, nonzero_expiry(expires_at_ms)));
    }

    /// Sets a key to a collection that is a tree.
    fn set_large(&mut self, at: TableId, key: &[u8], large: Large, expires_at_ms: Option<u64>) {
        if let Some(series) = module_of(Value::Large(&large)).and_then(|it| it.downcast()) {
            self.index_labels(key, series);
        }
        let hash = self.hasher.hash(key);
        let expires_at_ms = nonzero_expiry(expires_at_ms);
        let item = Item::tree(key, large, expires_at_ms);
        self.change(at, |change| change.set_item(hash, key, item));
    }

    /// Like `set_large`, for a tree of which the running command has built at most `built_entries`.
    /// Frees as much removed data in exchange, since one entry may build and replace many trees.
    pub(crate) fn set_built(
        &mut self,
        at: TableId,
        key: &[u8],
        large: Large,
        expires_at_ms: Option<u64>,
        built_entries: usize,
    ) {
        self.free_queue.free_for(&large, built_entries);
        self.set_large(at, key, large, expires_at_ms);
    }

    /// Sets a key to a value of any type. A tree is shared, copy on write.
    pub(crate) fn set_value(
        &mut self,
        at: TableId,
        key: &[u8],
        value: Value<'_>,
        expires_at_ms: Option<u64>,
    ) {
        match value {
            Value::String(value) => self.set(at, key, value, expires_at_ms),
            Value::Packed(_, value) => self.set_flat(at, key, Flat::packed(value), expires_at_ms),
            Value::Large(large) => self.set_large(at, key, large.clone(), expires_at_ms),
        }
    }

    /// Sets a key to a value that was copied for it.
    pub(crate) fn set_copy(&mut self, at: TableId, copy: KeyCopy<'_>) {
        let KeyCopy { key, value, expires_at_ms } = copy;
        match value {
            Copied::Value(value) => self.set_value(at, key, value.as_value(), expires_at_ms),
            Copied::LongString(item) => {
                let hash = self.hasher.hash(key);
                self.change(at, |change| change.set_item(hash, key, item));
            }
        }
    }

    /// The only way to change a collection: opens the collection at a key and passes it to `edit`.
    /// Starts with an empty collection if the key is absent or expired at `now_ms`. If the
    /// collection ends empty, the key is removed; otherwise the key keeps its expiry.
    pub(crate) fn edit<T: Collection, R>(
        &mut self,
        at: TableId,
        key: &[u8],
        now_ms: u64,
        edit: impl FnOnce(&mut T) -> R,
    ) -> Result<R, WrongKind> {
        // A `FnOnce` can't be called through a reference, so the closure takes it out of an option.
        let mut edit = Some(edit);
        let mut result = None;
        self.edit_once(at, key, now_ms, &mut |open| result = edit.take().map(|edit| edit(open)))?;
        Ok(result.expect("the edit has run once"))
    }

    /// The body of [`Self::edit`], which is compiled for each collection instead of each command.
    fn edit_once<T: Collection>(
        &mut self,
        at: TableId,
        key: &[u8],
        now_ms: u64,
        edit: &mut dyn FnMut(&mut T),
    ) -> Result<(), WrongKind> {
        let hash = self.hasher.hash(key);
        let found = self.slots.get(at).and_then(|table| table.locate(hash, key));
        let found = found.filter(|(_, item)| !expiry::is_absent(&self.hasher, item, now_ms));
        let (packed, expires_at_ms) = match found.map(|(at, item)| (at, item, item.content())) {
            None => (packed::empty(T::KIND), None),
            Some((_, item, Value::Packed(kind, packed))) if T::takes(kind) => {
                (packed::for_edit(packed), item.expires_at_ms())
            }
            Some((bucket, _, Value::Large(large))) if T::takes(large.kind()) => {
                self.change(at, |change| change.edit_tree(hash, key, bucket, edit));
                return Ok(());
            }
            Some(_) => return Err(WrongKind),
        };
        let mut open = T::open(&self.hasher, Form::Packed(packed));
        edit(&mut open);
        let is_empty = open.is_empty();
        match open.close() {
            // The edit has changed nothing, so no observer may see a write.
            (_, false) => {}
            _ if is_empty => _ = self.remove(at, key, now_ms),
            (Form::Packed(packed), _) => {
                self.set_flat(at, key, Flat::packed(&packed), expires_at_ms);
            }
            (Form::Tree(tree), _) => {
                self.set_built(at, key, tree.into(), expires_at_ms, usize::MAX);
            }
        }
        Ok(())
    }

    /// Edits a module's value in place, unless the key is absent or expired at `now_ms`.
    pub(crate) fn edit_module(
        &mut self,
        at: TableId,
        key: &[u8],
        now_ms: u64,
        edit: &mut dyn FnMut(&mut dyn ModuleValue),
    ) -> Result<(), WrongKind> {
        let hash = self.hasher.hash(key);
        let found = self.slots.get(at).and_then(|table| table.locate(hash, key));
        let found = found.filter(|(_, item)| !expiry::is_absent(&self.hasher, item, now_ms));
        let Some((bucket, item)) = found else { return Ok(()) };
        module_of(item.content()).ok_or(WrongKind)?;
        self.change(at, |change| change.edit_module(hash, key, bucket, edit));
        Ok(())
    }

    /// Changes a key's expiry; returns whether the key exists at `now_ms`.
    pub fn set_expiry(
        &mut self,
        at: impl Into<TableId>,
        key: &[u8],
        expires_at_ms: Option<u64>,
        now_ms: u64,
    ) -> bool {
        let hash = self.hasher.hash(key);
        let expires_at_ms = nonzero_expiry(expires_at_ms);
        let at = at.into();
        if self.find(at, key, now_ms).is_none() {
            return false;
        }
        self.change(at, |change| change.set_expiry(hash, key, expires_at_ms));
        true
    }

    /// Removes a key; returns whether it existed and was not expired at `now_ms`.
    pub fn remove(&mut self, at: impl Into<TableId>, key: &[u8], now_ms: u64) -> bool {
        let at = at.into();
        let hash = self.hasher.hash(key);
        let Some(item) = self.slots.get(at).and_then(|table| table.find(hash, key)) else {
            return false;
        };
        let existed = !expiry::is_absent(&self.hasher, &item, now_ms);
        self.change(at, |mut change| change.remove_item(hash, key));
        existed
    }

    /// The index of the last entry that may have changed a table.
    pub(crate) fn changed_at(&self, at: TableId) -> u64 {
        self.slots.get(at).map_or(0, SlotTable::changed_at).max(self.all_changed_at)
    }

    /// The index of the last entry that may have changed a table, its database or the clock offset.
    fn replies_changed_at(&self, at: TableId) -> u64 {
        self.changed_at(at).max(self.all_replies_changed_at)
    }

    /// A key's version: no later entry has changed what a read of the key returns. `now_ms` is the
    /// applied clock. The keys of a slot share their version, and replicas may differ in it.
    pub(crate) fn version_of(&self, at: TableId, key: &[u8], now_ms: u64) -> u64 {
        let is_due = |due_ms: Option<u64>| due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        // An expiry changes no table until its purge, so the entry whose clock has ended the key or
        // a field is unknown. The latest entry is an upper bound. The first test saves the lookup
        // while nothing is due.
        if is_due(self.next_expiry_ms())
            && is_due(self.find(at, key, BEFORE_ANY_EXPIRY_MS).and_then(|it| it.due_ms()))
        {
            return self.index;
        }
        self.replies_changed_at(at)
    }

    /// A hash that changes whenever a key does. A cross-shard read compares two such hashes to
    /// learn whether the key has changed in between.
    pub(crate) fn read_version_of(&self, at: TableId, key: &[u8], now_ms: u64) -> u64 {
        // The table number alone would miss two swaps, of which the second undoes the first.
        let index = self.replies_changed_at(at);
        self.hash_version(at, key, now_ms, index)
    }

    /// Hashes the index of a key's last change with the key's table number and expiry.
    fn hash_version(&self, at: TableId, key: &[u8], now_ms: u64, index: u64) -> u64 {
        let entry = self.find(at, key, now_ms);
        // An expired field changes no table until its purge, and further fields may expire
        // meanwhile. So the hash of such a key follows the clock.
        let expires = entry.and_then(|entry| entry.due_ms()).is_some_and(|due| due <= now_ms);
        let expiry_clock_ms = if expires { now_ms } else { 0 };
        let table = hash_words(at.number().into(), index, expiry_clock_ms);
        hash_words(table, entry.is_some().into(), 0)
    }

    /// Whether removed keys are waiting to be freed.
    pub(crate) fn has_garbage(&self) -> bool {
        !self.free_queue.is_empty()
    }

    /// Frees about `at_most` removed keys; returns whether all are freed.
    #[inline]
    pub fn free(&mut self, at_most: usize) -> bool {
        self.shrink_label_index(at_most);
        !self.has_garbage() || self.free_queue.free(at_most)
    }

    /// The value of a key, if the key exists and is not expired at `now_ms`.
    #[inline]
    pub(crate) fn find(&self, at: TableId, key: &[u8], now_ms: u64) -> Option<Entry<'_>> {
        let item = self.slots.get(at)?.find(self.hasher.hash(key), key)?;
        if item.is_expired(now_ms) {
            return None;
        }
        let value = item.content();
        // A hash whose fields have all expired is absent, like any empty collection.
        if expiry::has_only_expired_fields(&self.hasher, value, now_ms) {
            return None;
        }
        Some(Entry { value, expires_at_ms: item.expires_at_ms() })
    }

    /// The hasher for keys, fields and members.
    pub(crate) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Number of keys, expired ones that were not purged yet included.
    pub fn len(&self) -> u64 {
        self.totals.keys
    }

    /// Number of keys that expire.
    pub fn expiring(&self) -> u64 {
        self.totals.expiring
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.totals.keys == 0
    }

    /// Number of keys of a slot in all databases, expired ones that were not purged yet included.
    pub fn slot_len(&self, slot: Slot) -> u64 {
        let tables = (0..self.slots.databases()).map(|database| TableId::new(slot.0, database));
        tables.filter_map(|at| self.slots.get(at)).map(|table| table.len() as u64).sum()
    }

    /// Bytes of keys and values, including the per-key table overhead. Excludes memory that waits
    /// to be freed.
    pub fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// The sum of the items' digests: equal for equal keys, values and expiries.
    pub(crate) fn digest(&self) -> u64 {
        assert!(!self.overwrites.blocks.is_stale(), "a run of overwrites reads no digest");
        self.totals.digest
    }

    /// The seed that all replicas share.
    pub(crate) fn hash_seed(&self) -> u64 {
        self.hash_seed
    }

    /// Changes one table, and keeps the first three invariants of this module: updates the totals,
    /// the expiry index, and the index of the table's last change.
    fn change<R>(&mut self, at: TableId, change: impl FnOnce(Change<'_>) -> R) -> R {
        if !self.overwrites.blocks.is_empty() {
            self.hash_overwritten();
        }
        let table = self.slots.obtain(at);
        let before = table.totals();
        let earliest = table.earliest_expiry();
        let result = change(Change {
            hasher: &self.hasher,
            table: &mut *table,
            snapshot_view: self.snapshot_view.as_deref_mut(),
            free_queue: &mut self.free_queue,
            observers: self.observers.as_deref_mut(),
            changes: &mut self.changes,
            at,
        });
        table.note_change(self.index);
        let after = table.totals();
        let old = earliest.map(|(due_ms, _)| due_ms);
        let new = table.earliest_expiry().map(|(due_ms, _)| due_ms);
        if at.database() > 0 {
            self.update_other_totals(at.database(), before, after);
        } else {
            self.totals = self.totals.changed(before, after);
        }
        if old != new {
            if let Some(due_ms) = old {
                self.earliest.remove(&(due_ms, at));
            }
            if let Some(due_ms) = new {
                self.earliest.insert((due_ms, at));
            }
        }
        result
    }
}

/// An expiry in its stored form. A stored 0 means never, so time 0 becomes 1, which is also long
/// past.
fn nonzero_expiry(expires_at_ms: Option<u64>) -> Option<u64> {
    expires_at_ms.map(|at| at.max(1))
}

#[cfg(test)]
mod tests;
