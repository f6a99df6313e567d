//! The snapshot view: a copy-on-write view of the keys at one point in time, which a snapshot
//! writes while the keys keep changing (P11).
//!
//! The snapshot *writer* (`snapshot.rs`) calls `serialize_view` in short slices between entries,
//! and visits the keys in the order of (table, hash, key). That order is the same on all replicas.
//!
//! `change.rs` asks the view before each change. A change below the writer's `position` needs no
//! copy. From `position` on, the first change of a key saves a *copy-on-write entry*, in one of
//! three forms:
//!
//! - The key was absent.
//! - The old value is a prefix of the current one, after an append or a new expiry. So a big value
//!   is not copied for such a change.
//! - The old item. A string in pieces shares them with the live string, and drops each piece once
//!   that is written.
//!
//! For each hash, the writer emits the table's unchanged keys and the entries' old items. A table
//! that is flushed before the writer has passed it is *kept* whole, and the writer reads the kept
//! table in place of the live one. The caller can exclude slots that an earlier snapshot has
//! written: the writer skips these slots, and their changes need no copy.
//!
//! # Invariants
//! - The written keys, and from `position` on the unchanged keys and the old items, are together
//!   the keys at the snapshot's start.
//! - No copy-on-write entry is below `position`.
//! - A kept table gets no new copy-on-write entry, since the kept table no longer changes.

use std::collections::BTreeMap;

use flotilla_shard::{SLOTS, Slot};
use smallvec::SmallVec;

use super::Keyspace;
use super::free_queue::FreeQueue;
use super::item::{Item, ItemView};
use super::replaced_pieces::{Replaced, ReplacedPieces};
use super::slot_table::{KEYS_PER_TABLE, SlotTable};
use super::slots::{PAGE_SLOTS, PAGES, Page, Slots, TableId, TableSet};
use crate::hashing::KeyHasher;
use crate::rare::Limit;
use crate::scope::SlotSet;
use crate::values::Large;

/// Number of keys after which one call stops; the last sub-table is still listed whole.
const STEPS_PER_CALL: usize = KEYS_PER_TABLE;

/// The memory of a copy-on-write entry in its map, without key and value, bytes.
const COW_ENTRY_BYTES: usize = 128;

/// The old states of changed keys, by table and hash.
pub(super) type CowEntries = BTreeMap<(TableId, u64), SmallVec<CowEntry, 1>>;

/// A copy-on-write entry: a changed key's state at the start of the snapshot.
#[derive(Debug)]
pub(super) enum CowEntry {
    /// The key did not exist.
    Absent(Box<[u8]>),
    /// The item is still in the table, but had a shorter value or another expiry.
    Within { key: Box<[u8]>, value_len: usize, expires_at_ms: Option<u64> },
    /// The old item.
    Item(Item),
}

impl CowEntry {
    fn key(&self) -> &[u8] {
        match self {
            Self::Absent(key) | Self::Within { key, .. } => key,
            Self::Item(item) => item.key(),
        }
    }

    /// The memory of the entry, bytes. A tree counts in [`ReplacedPieces`] instead.
    fn bytes(&self) -> usize {
        COW_ENTRY_BYTES
            + match self {
                Self::Absent(key) | Self::Within { key, .. } => key.len(),
                Self::Item(item) => item.bytes().len(),
            }
    }
}

/// A key as it was at the start of the snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OldItem<'a> {
    /// The key's slot.
    pub(crate) slot: Slot,
    /// The table number of the key's database.
    pub(crate) database: u8,
    /// When the key expires, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
    /// Length of the key in `body`; the rest is the value.
    pub(crate) key_len: usize,
    /// Key and value.
    pub(crate) body: &'a [u8],
    /// Whether the value is a packed collection.
    pub(crate) is_packed: bool,
    /// The collection, if it is a tree. Then the value in `body` is empty.
    pub(crate) large: Option<&'a Large>,
}

/// The progress in writing one item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Written {
    /// Complete entries of a tree; the key counts as the first entry.
    pub(crate) entries: usize,
    /// Bytes of key and value; for a tree, bytes of the next entry.
    pub(crate) bytes: usize,
}

impl Written {
    /// The complete entries of the tree itself, without the key.
    pub(super) fn tree_entries(self) -> usize {
        self.entries.saturating_sub(1)
    }
}

impl<'a> OldItem<'a> {
    fn of(at: TableId, item: ItemView<'a>) -> Self {
        let ItemView { expires_at_ms, key_len, body, is_packed, large } = item;
        let slot = at.slot();
        let database = at.database();
        Self { slot, database, expires_at_ms, key_len, body, is_packed, large }
    }

    fn key(&self) -> &'a [u8] {
        &self.body[..self.key_len]
    }

    /// Whether `written` covers the whole item.
    pub(super) fn is_whole(&self, written: Option<Written>) -> bool {
        written.is_some_and(|written| match self.large {
            None => written.bytes == self.body.len(),
            Some(large) => written.entries == 1 + large.len(),
        })
    }
}

/// The snapshot writer's position, and the old data that the writer still needs.
#[derive(Debug)]
pub(super) struct SnapshotView {
    hasher: KeyHasher,
    /// The first table and hash that are not completely written; [`TableId::END`] when all are.
    position: (TableId, u64),
    /// The unwritten hashes of the current part, the lowest last. The writer lists such a range of
    /// hashes at once. The range covers at most one sub-table, and is unrelated to the parts of a
    /// snapshot's file.
    pending: Vec<u64>,
    /// The last hash that the current part covers, whether or not a key has that hash.
    pending_end: Option<u64>,
    /// The next key to write for the current hash, and the progress within that key.
    resume: Option<(Box<[u8]>, Option<Written>)>,
    cow_entries: CowEntries,
    /// The memory of the copy-on-write entries, bytes.
    cow_bytes: usize,
    /// The parts that only the large values in these entries still have.
    replaced: ReplacedPieces<(TableId, u64)>,
    /// The flushed tables that the writer has yet to pass.
    kept: Slots,
    /// The ids of the kept tables. An empty table is kept too: otherwise the writer would read the
    /// live table, and write keys that were added after the flush.
    kept_tables: TableSet,
    /// The excluded slots.
    left_out: SlotSet,
}

impl Keyspace {
    /// Starts a view of the current keys for [`Keyspace::serialize_view`]. Panics if a view exists.
    pub(crate) fn begin_view(&mut self) {
        assert!(self.snapshot_view.is_none(), "only one snapshot view may exist at a time");
        self.snapshot_view = Some(Box::new(SnapshotView::new(self.hasher)));
    }

    /// Passes a bounded number of the view's keys to `put`, in the order of (slot, hash, key);
    /// returns whether all keys are written. `put` receives a key and its progress so far (`None`
    /// for a new key), and returns the new progress. A partly written key ends the call.
    pub(crate) fn serialize_view(
        &mut self,
        put: &mut dyn FnMut(&OldItem<'_>, Option<Written>) -> Option<Written>,
    ) -> bool {
        let snapshot_view = self.snapshot_view.as_mut().expect("a snapshot view exists");
        snapshot_view.serialize(&self.slots, &mut self.free_queue, put)
    }

    /// Excludes these slots from the view. No key must have been written yet.
    pub(crate) fn exclude_from_view(&mut self, slots: &SlotSet) {
        let snapshot_view = self.snapshot_view.as_mut().expect("a snapshot view exists");
        snapshot_view.leave_out(slots, &self.slots, &mut self.free_queue);
    }

    /// The memory of the old items that the view still needs, bytes.
    pub(crate) fn copied_bytes(&self) -> u64 {
        self.snapshot_view
            .as_ref()
            .map_or(0, |view| (view.cow_bytes + view.replaced.bytes()) as u64)
    }

    /// Discards the view, whether or not all keys are written. Its old data goes to the free queue.
    pub(crate) fn end_view(&mut self) {
        let Some(mut snapshot_view) = self.snapshot_view.take() else { return };
        for database in 0..snapshot_view.kept.databases() {
            for page in 0..PAGES {
                if let Some(page) = snapshot_view.kept.page_mut(database, page).take() {
                    self.free_queue.push_page(page);
                }
            }
        }
        self.free_queue.push_cow_entries(snapshot_view.cow_entries);
    }
}

impl SnapshotView {
    fn new(hasher: KeyHasher) -> Self {
        Self {
            hasher,
            position: (Slot(0).into(), 0),
            pending: Vec::new(),
            pending_end: None,
            resume: None,
            cow_entries: CowEntries::new(),
            cow_bytes: 0,
            replaced: ReplacedPieces::new(),
            kept: Slots::default(),
            kept_tables: TableSet::default(),
            left_out: SlotSet::new(),
        }
    }

    /// Excludes slots, and frees the copy-on-write entries that they have got since the start.
    fn leave_out(&mut self, slots: &SlotSet, live: &Slots, free_queue: &mut FreeQueue) {
        assert_eq!(
            self.position,
            (Slot(0).into(), 0),
            "slots must be excluded before the first key is written"
        );
        self.left_out = slots.clone();
        let unneeded = self.cow_entries.extract_if(.., |at, _| slots.contains(at.0.slot()));
        let unneeded: CowEntries = unneeded.collect();
        self.cow_bytes -= unneeded.values().flatten().map(CowEntry::bytes).sum::<usize>();
        for place in unneeded.keys() {
            self.replaced.release(place);
        }
        free_queue.push_cow_entries(unneeded);
        // The writer begins at slot 0, and only `next_table` skips excluded slots.
        if slots.contains(Slot(0)) {
            self.next_table(live, free_queue);
        }
    }

    /// Whether a change of this key would destroy data that the writer still needs. That includes a
    /// key for which only the old length and expiry are saved, since its bytes are still in the
    /// table.
    pub(super) fn needs_item(&self, at: TableId, hash: u64, key: &[u8]) -> bool {
        self.covers(at, hash)
            && matches!(self.cow_entry(at, hash, key), None | Some(CowEntry::Within { .. }))
    }

    /// Records that a key was absent, before the key is inserted.
    pub(super) fn note_absent(&mut self, at: TableId, hash: u64, key: &[u8]) {
        if self.covers(at, hash) && self.cow_entry(at, hash, key).is_none() {
            self.add(at, hash, CowEntry::Absent(key.into()));
        }
    }

    /// Records an item's length and expiry, before the item gets a longer value or another expiry.
    /// The old bytes stay in the table, so any other change must ask `needs_item` first.
    pub(super) fn note_edit(&mut self, at: TableId, hash: u64, item: ItemView<'_>) {
        let key = item.key();
        if self.covers(at, hash) && self.cow_entry(at, hash, key).is_none() {
            let value_len = item.value().len();
            let expires_at_ms = item.expires_at_ms();
            self.add(at, hash, CowEntry::Within { key: key.into(), value_len, expires_at_ms });
        }
    }

    fn add(&mut self, at: TableId, hash: u64, cow_entry: CowEntry) {
        self.cow_bytes += cow_entry.bytes();
        self.cow_entries.entry((at, hash)).or_default().push(cow_entry);
    }

    /// Keeps a removed item for which [`SnapshotView::needs_item`] holds.
    pub(super) fn preserve_item(&mut self, at: TableId, hash: u64, mut item: Item) {
        self.cow_bytes += COW_ENTRY_BYTES + item.bytes().len();
        let cow_entries = self.cow_entries.entry((at, hash)).or_default();
        match cow_entries.iter_mut().find(|cow_entry| cow_entry.key() == item.key()) {
            None => cow_entries.push(CowEntry::Item(item)),
            Some(cow_entry) => {
                let CowEntry::Within { value_len, expires_at_ms, .. } = *cow_entry else {
                    panic!("an item that the snapshot needs must not be preserved already");
                };
                self.cow_bytes -= cow_entry.bytes();
                // The item has grown, or got another expiry, since the start.
                item.truncate(value_len);
                item.set_expiry(expires_at_ms);
                *cow_entry = CowEntry::Item(item);
            }
        }
    }

    /// Records that a preserved large value no longer shares a part with the live one.
    pub(super) fn note_replaced(&mut self, at: TableId, hash: u64, key: &[u8], replaced: Replaced) {
        let mut cow_entries = self.cow_entries.get(&(at, hash)).into_iter().flatten();
        if let Some(CowEntry::Item(item)) = cow_entries.find(|cow_entry| cow_entry.key() == key)
            && let Some(old) = item.large()
        {
            self.replaced.add((at, hash), old, replaced);
        }
    }

    /// Accepts a cleared table, and keeps the table if the writer has not passed it yet.
    pub(super) fn keep_table(&mut self, at: TableId, table: SlotTable, free_queue: &mut FreeQueue) {
        let written = at < self.position.0 || self.left_out.contains(at.slot());
        // After a second flush, the first kept table is the one from the start.
        if written || self.kept_tables.contains(at) {
            free_queue.push_table(table);
        } else {
            *self.kept.obtain(at) = table;
            self.kept_tables.insert(at);
        }
    }

    /// Accepts a cleared page, and keeps the tables that the writer has not passed yet.
    pub(super) fn keep_page(
        &mut self,
        database: u8,
        number: usize,
        page: Box<Page>,
        free_queue: &mut FreeQueue,
    ) {
        let first = (number * PAGE_SLOTS) as u16;
        let slots = first..first + PAGE_SLOTS as u16;
        let tables = slots.map(|slot| TableId::new(slot, database));
        let kept = self.kept.page_mut(database, number);
        // The page is kept as a whole if the writer has passed none of its tables, and none is kept
        // yet.
        if TableId::new(first, database) >= self.position.0 && kept.is_none() {
            *kept = Some(page);
            tables.for_each(|at| self.kept_tables.insert(at));
        } else {
            for (at, table) in tables.zip(*page) {
                self.keep_table(at, table, free_queue);
            }
        }
    }

    /// Whether the writer will read the live table's keys with this hash.
    fn covers(&self, at: TableId, hash: u64) -> bool {
        (at, hash) >= self.position
            && !self.kept_tables.contains(at)
            && !self.left_out.contains(at.slot())
    }

    fn cow_entry(&self, at: TableId, hash: u64, key: &[u8]) -> Option<&CowEntry> {
        self.cow_entries.get(&(at, hash))?.iter().find(|cow_entry| cow_entry.key() == key)
    }

    /// The body of `Keyspace::serialize_view`; returns whether all keys are written.
    fn serialize(
        &mut self,
        live: &Slots,
        free_queue: &mut FreeQueue,
        put: &mut dyn FnMut(&OldItem<'_>, Option<Written>) -> Option<Written>,
    ) -> bool {
        let mut steps = 0;
        while self.position.0 < TableId::END {
            if steps >= Limit::SnapshotSteps.of(STEPS_PER_CALL, 2) {
                return false;
            }
            if let Some(&hash) = self.pending.last() {
                if !self.write_hash(live, hash, put) {
                    self.drop_written_pieces(hash, free_queue);
                    return false;
                }
                self.pending.pop();
                self.pass(hash, live, free_queue);
                steps += 1;
            } else {
                steps += self.collect(live, free_queue) + 1;
            }
        }
        true
    }

    /// Passes the keys of one hash to `put`; returns whether `put` accepted them all. Otherwise
    /// `resume` names the key at which the next call continues.
    fn write_hash(
        &mut self,
        live: &Slots,
        hash: u64,
        put: &mut dyn FnMut(&OldItem<'_>, Option<Written>) -> Option<Written>,
    ) -> bool {
        let resume = self.resume.take();
        let mut stopped = None;
        for old in self.old_items(live, hash) {
            let mut written = None;
            if let Some((key, so_far)) = &resume {
                // An earlier call has written this key.
                if old.key() < &key[..] {
                    continue;
                }
                written = so_far.filter(|_| old.key() == &key[..]);
            }
            written = put(&old, written);
            if !old.is_whole(written) {
                stopped = Some((old.key().into(), written));
                break;
            }
        }
        self.resume = stopped;
        self.resume.is_none()
    }

    /// Frees the written pieces of a preserved long string at which the writer has stopped. Writes
    /// may be waiting for that memory.
    fn drop_written_pieces(&mut self, hash: u64, free_queue: &mut FreeQueue) {
        let Some((key, Some(written))) = &self.resume else { return };
        let place = (self.position.0, hash);
        let mut cow_entries = self.cow_entries.get_mut(&place).into_iter().flatten();
        if let Some(CowEntry::Item(item)) = cow_entries.find(|it| it.key() == &key[..])
            && let Some(Some(Large::String(old))) = item.large_mut()
        {
            let pieces = Large::String(Box::new(old.take_before(written.tree_entries())));
            free_queue.push_former(Item::tree(b"", pieces, None));
            self.replaced.release_before(&place, written.tree_entries());
        }
    }

    /// Returns the view's keys with this hash in the current table, ascending.
    fn old_items<'a>(&'a self, live: &'a Slots, hash: u64) -> SmallVec<OldItem<'a>, 2> {
        let at = self.position.0;
        let mut old_items = SmallVec::new();
        for item in
            self.source(live).into_iter().flat_map(|table| table.with_hash(&self.hasher, hash))
        {
            match self.cow_entry(at, hash, item.key()) {
                None => old_items.push(OldItem::of(at, item)),
                Some(&CowEntry::Within { value_len, expires_at_ms, .. }) => {
                    let whole = OldItem::of(at, item);
                    let body = &whole.body[..whole.key_len + value_len];
                    old_items.push(OldItem { expires_at_ms, body, ..whole });
                }
                Some(CowEntry::Absent(_) | CowEntry::Item(_)) => {}
            }
        }
        for cow_entry in self.cow_entries.get(&(at, hash)).into_iter().flatten() {
            if let CowEntry::Item(item) = cow_entry {
                old_items.push(OldItem::of(at, item.view()));
            }
        }
        old_items.sort_unstable_by_key(OldItem::key);
        old_items
    }

    /// Returns the table that holds the unchanged keys at the writer's position.
    fn source<'a>(&'a self, live: &'a Slots) -> Option<&'a SlotTable> {
        let at = self.position.0;
        if self.kept_tables.contains(at) { self.kept.get(at) } else { live.get(at) }
    }

    /// Lists the hashes of the next part of the current table, or passes that part if it has none.
    /// Returns the number of keys examined.
    ///
    /// The list stays complete while the table changes: a key that is added later was absent at the
    /// start, and a removed key leaves its old item under a listed hash.
    fn collect(&mut self, live: &Slots, free_queue: &mut FreeQueue) -> usize {
        let (at, from) = self.position;
        let mut end = u64::MAX;
        let mut pending = std::mem::take(&mut self.pending);
        let mut looked_at = 0;
        if let Some(table) = self.source(live) {
            let (items, last) = table.sub_table(from);
            let hashes = items.map(|item| self.hasher.hash(item.key())).inspect(|_| looked_at += 1);
            // After a merge, the sub-table may begin below the position.
            pending.extend(hashes.filter(|&hash| hash >= from));
            end = last;
        }
        // A slot with few keys left may have many copy-on-write entries, so these bound the part
        // too.
        let mut cow_entries = self.cow_entries.range((at, from)..=(at, end)).map(|(at, _)| at.1);
        pending.extend(cow_entries.by_ref().take(KEYS_PER_TABLE).inspect(|_| looked_at += 1));
        if let Some(beyond) = cow_entries.next() {
            end = beyond - 1;
            pending.retain(|&hash| hash <= end);
        }
        pending.sort_unstable_by(|a, b| b.cmp(a));
        pending.dedup();
        self.pending = pending;
        self.pending_end = Some(end);
        if self.pending.is_empty() {
            self.pass(end, live, free_queue);
        }
        looked_at
    }

    /// Advances the position past the written `hash`, and past the part and the table if they end
    /// there.
    fn pass(&mut self, hash: u64, live: &Slots, free_queue: &mut FreeQueue) {
        let end = self.pending_end.expect("a part is being written");
        let passed = if self.pending.is_empty() { end } else { hash };
        self.drop_cow_entries_to(passed, free_queue);
        match passed.checked_add(1) {
            Some(next) => self.position.1 = next,
            None => self.next_table(live, free_queue),
        }
    }

    /// Frees the current table if it was kept, and moves to the next table that has live keys, kept
    /// keys or copy-on-write entries, and whose slot is not excluded.
    fn next_table(&mut self, live: &Slots, free_queue: &mut FreeQueue) {
        let at = self.position.0;
        if self.kept_tables.contains(at) {
            free_queue.push_table(std::mem::take(self.kept.obtain(at)));
        }
        let mut next = at.next();
        while next < TableId::END {
            let next_changed = self.cow_entries.range((next, 0)..).next().map(|(&(at, _), _)| at);
            // One of the two is mostly empty, and must not be searched to its end for each table.
            let end = (next.slot().0 + PAGE_SLOTS as u16).min(SLOTS);
            let used = [live, &self.kept].map(|slots| slots.next_used_below(next, end));
            let changed = next_changed.filter(|at| at.slot().0 < end);
            let Some(first) = used.into_iter().chain([changed]).flatten().min() else {
                next = TableId::new(end, 0);
                continue;
            };
            next = first;
            if !self.left_out.contains(next.slot()) {
                break;
            }
            let wanted = self.left_out.next_absent(next.slot().0);
            next = if wanted == SLOTS { TableId::END } else { Slot(wanted).into() };
        }
        self.position = (next, 0);
    }

    /// Releases the current table's copy-on-write entries up to this hash.
    fn drop_cow_entries_to(&mut self, hash: u64, free_queue: &mut FreeQueue) {
        let bound = (self.position.0, hash);
        while let Some(first) = self.cow_entries.first_entry().filter(|first| *first.key() <= bound)
        {
            self.replaced.release(first.key());
            for cow_entry in first.remove() {
                self.cow_bytes -= cow_entry.bytes();
                if let CowEntry::Item(item) = cow_entry {
                    free_queue.push_item(item);
                }
            }
        }
    }
}
