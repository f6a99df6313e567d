//! The table of one slot in one database, split into sub-tables of at most 1,000 keys.
//!
//! A full sub-table (`sub_table.rs`) splits at the middle of its interval of hashes, so resizing,
//! scanning, snapshotting and freeing a sub-table are all bounded work (P11). Most slots have only
//! one sub-table. Neighbours that have become small are merged again. The boundaries depend on a
//! replica's history, and so differ between replicas.
//!
//! This file adds the bookkeeping to the sub-tables: the totals, and the expiry index. The table
//! ignores the clock, and treats an expired item like any other. The table also knows no observer
//! and no snapshot: `change.rs` serves those first. In all functions, `hash` must be the hash of
//! `key`.
//!
//! # Invariants
//! - Every item is in the sub-table whose interval holds its hash.
//! - Sub-tables begin at multiples of 2^25, so that a long `SCAN` cursor can name each boundary.
//! - `expiries` has (due time, hash) for exactly the items that have a due time.
//! - `totals` are the sums over the items.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::offset_of;

use super::Relocation;
use super::item::{Flat, Item, ItemView};
use super::sub_table::{Bucket, Removed, SubTable};
use super::totals::Totals;
use super::{Entry, digest};
use crate::hashing::{BlockHashes, KeyHasher};
use crate::rare::Limit;
use crate::values::{Large, Relocate};

/// Maximum number of keys in a sub-table.
pub(crate) const KEYS_PER_TABLE: usize = 1_000;

/// Neighbours with at most this many keys in total are merged. That is far below the size of a
/// split, so alternating inserts and removals don't split and merge each time.
const JOINED_BELOW: usize = KEYS_PER_TABLE / 4;

/// The hash bits that a SCAN cursor does not hold; they are all 0 at the start of a sub-table.
pub(crate) const PREFIX_TAIL: u64 = u64::MAX >> PREFIX_BITS;

/// The number of hash bits in a SCAN cursor. With the slot's 14 bits that makes 53: JavaScript
/// clients parse a cursor as a number, which is exact up to 53 bits.
pub(crate) const PREFIX_BITS: u32 = 39;

/// Average memory overhead of a small item: its header, its bucket, and its share of the unused
/// space in arena and table.
pub(super) const ITEM_BYTES: u64 = 20;

/// Extra overhead of an expiring item: the expiry field, and two words in a mostly full B-tree.
pub(super) const EXPIRY_COST_BYTES: u64 = 32;

/// A key's hash, the key, and its bucket if the key exists. The table must not change between the
/// lookup and the use.
pub(super) type Lookup<'a> = (u64, &'a [u8], Option<Bucket>);

/// All keys of one slot. The hot fields come first, so that most accesses load only two cache
/// lines.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub(crate) struct SlotTable {
    totals: Totals,
    /// Index of the last entry that changed this table.
    changed_at: u64,
    /// Further sub-tables by the lowest hash that each covers.
    rest: BTreeMap<u64, SubTable>,
    /// Covers the hashes from 0 to where the first of `rest` begins.
    first: SubTable,
    /// The expiry index: due times in milliseconds, each with the hash of its key.
    expiries: BTreeSet<(u64, u64)>,
}

// The first cache line has the totals and `rest`, and the second one begins with `first`.
const _: () = assert!(size_of::<SlotTable>() == 3 * 64 && offset_of!(SlotTable, first) == 64);

impl SlotTable {
    /// Sets a looked-up key to a value with an expiry. Returns the old item if it had a separate
    /// allocation that was not reused.
    #[inline]
    pub(super) fn set(
        &mut self,
        hasher: &KeyHasher,
        (hash, key, found): Lookup<'_>,
        value: Flat<'_>,
        expires_at_ms: Option<u64>,
    ) -> Option<Item> {
        let Some(bucket) = found else {
            self.insert(hasher, hash, key, value, expires_at_ms);
            return None;
        };
        if value.is_packed || !bucket.has_short_string() {
            return self.replace(hasher, hash, bucket, key, value, expires_at_ms);
        }
        self.replace_string(hasher, (hash, key, bucket), value.bytes, expires_at_ms);
        None
    }

    /// Replaces a string in the arena with another string, as most writes do. Returns the changes
    /// to the byte total and to the digest, both to be added with wrapping. The table's own totals
    /// are complete, but the returned changes omit a new expiry. So a caller that adds them to
    /// other totals must not change the expiry. The bucket must have a short string.
    #[inline(always)]
    pub(super) fn replace_string(
        &mut self,
        hasher: &KeyHasher,
        (hash, key, bucket): (u64, &[u8], Bucket),
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> (u64, u64) {
        let (old_len, old_digest, old_expiry) = self.table_mut(hash).replace_string(
            bucket,
            key,
            value,
            expires_at_ms,
            #[inline(always)]
            |old: ItemView<'_>| {
                let value = old.value();
                (value.len() as u64, digest::of_value(hash, value, 0), old.expires_at_ms())
            },
        );
        let bytes = (value.len() as u64).wrapping_sub(old_len);
        let digest = digest::of_value(hash, value, 0).wrapping_sub(old_digest);
        self.totals.add(bytes, digest);
        if old_expiry != expires_at_ms {
            let old = Times::of_string(old_expiry);
            let new = Times::of_string(expires_at_ms);
            self.account_times(hasher, hash, old, new);
        }
        (bytes, digest)
    }

    /// Replaces the value of an existing key with a string or a packed collection. Returns the old
    /// item if it had a separate allocation that was not reused.
    #[inline(never)]
    fn replace(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        bucket: Bucket,
        key: &[u8],
        value: Flat<'_>,
        expires_at_ms: Option<u64>,
    ) -> Option<Item> {
        let table = self.table_mut(hash);
        let sums = |old: ItemView<'_>| {
            let (bytes, digest) = sums_of(hash, old);
            (bytes, digest, Times::of(&old))
        };
        let (old, left) = table.replace(hasher, bucket, key, value, expires_at_ms, sums);
        let (old_len, old_digest, old_times) = old;
        let digest = digest::of_flat(hash, value);
        self.totals.bytes = self.totals.bytes - old_len + value.bytes.len() as u64;
        self.totals.digest = self.totals.digest.wrapping_sub(old_digest).wrapping_add(digest);
        let times = Times { expires_at_ms, due_ms: value.due_ms(expires_at_ms) };
        self.account_times(hasher, hash, old_times, times);
        left
    }

    /// Inserts a new key.
    #[inline(never)]
    fn insert(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        value: Flat<'_>,
        expires_at_ms: Option<u64>,
    ) {
        let table = self.table_mut(hash);
        table.insert(hasher, hash, key, value, expires_at_ms);
        // The simulator shrinks the limit, to split tables in short runs.
        if table.len() > Limit::TableKeys.of(KEYS_PER_TABLE, 2) {
            self.split(hasher, hash);
        }
        let sums = (value.bytes.len() as u64, digest::of_flat(hash, value));
        let times = Times { expires_at_ms, due_ms: value.due_ms(expires_at_ms) };
        self.account_in(hash, ItemTotals::new(hash, key, sums, times));
    }

    /// Inserts an item. The caller has checked that the table lacks the key.
    pub(super) fn insert_item(&mut self, hasher: &KeyHasher, hash: u64, item: Item) {
        let item_totals = ItemTotals::of(hash, item.view());
        let table = self.table_mut(hash);
        table.put(hasher, hash, Removed::Large(item));
        if table.len() > Limit::TableKeys.of(KEYS_PER_TABLE, 2) {
            self.split(hasher, hash);
        }
        self.account_in(hash, item_totals);
    }

    /// The bucket of a key; valid until the table changes.
    #[inline(always)]
    pub(super) fn bucket(&self, hash: u64, key: &[u8]) -> Option<Bucket> {
        self.table(hash).find(hash, key)
    }

    /// The bucket and item of a key; the bucket is valid until the table changes.
    #[inline]
    pub(super) fn locate(&self, hash: u64, key: &[u8]) -> Option<(Bucket, ItemView<'_>)> {
        let table = self.table(hash);
        table.find(hash, key).map(|bucket| (bucket, table.view(bucket)))
    }

    /// The item in a bucket, if its value is a tree.
    pub(super) fn tree_item(&self, hash: u64, bucket: Bucket) -> Option<&Item> {
        self.table(hash).tree_item(bucket)
    }

    /// Like [`SlotTable::tree_item`], for a use that leaves the entries as they are: no total is
    /// updated. Also returns a long string's item.
    pub(super) fn tree_item_mut(&mut self, hash: u64, bucket: Bucket) -> Option<&mut Item> {
        self.table_mut(hash).large_item_mut(bucket)
    }

    /// Edits the tree in a bucket and updates the totals. Panics if the value is not a tree.
    pub(super) fn change_tree<R>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        bucket: Bucket,
        change: impl FnOnce(Large) -> (Large, R),
    ) -> R {
        let table = self.table_mut(hash);
        // Of all collections, only hashes have entries with their own expiry.
        let times = |table: &SubTable| {
            let item = table.tree_item(bucket);
            let hash = item.filter(|item| matches!(item.large(), Some(Large::Hash(_))));
            hash.map(|item| Times::of(&item.view()))
        };
        let before = times(table);
        let stored = table.large_item_mut(bucket).and_then(Item::large_mut);
        let stored = stored.expect("the value is a tree");
        let old = stored.take().expect("the tree is absent only during an edit");
        let (old_bytes, old_digest) = old.bytes_and_digest(hash);
        let (new, result) = change(old);
        let (bytes, digest) = new.bytes_and_digest(hash);
        *stored = Some(new);
        let after = before.and_then(|_| times(table));
        self.totals.bytes = self.totals.bytes - old_bytes + bytes;
        self.totals.digest = self.totals.digest.wrapping_sub(old_digest).wrapping_add(digest);
        if let (Some(before), Some(after)) = (before, after) {
            self.account_times(hasher, hash, before, after);
        }
        result
    }

    /// Appends `tail` to a key's value and returns the new length, if the key exists. The caller
    /// has checked that the value is a string.
    pub(crate) fn append(&mut self, hash: u64, key: &[u8], tail: &[u8]) -> Option<usize> {
        let table = self.table_mut(hash);
        let bucket = table.find(hash, key)?;
        let value = table.view(bucket).value();
        // Only the last block and the new ones change the digest.
        let block = value.len() / digest::BLOCK;
        let before = digest::of_value(hash, value, block);
        let value = table.append(bucket, tail);
        let after = digest::of_value(hash, value, block);
        let len = value.len();
        self.totals.digest = self.totals.digest.wrapping_sub(before).wrapping_add(after);
        self.totals.bytes += tail.len() as u64;
        Some(len)
    }

    /// Overwrites a part of a string in place; the part must end within the string. Returns
    /// `false`, and changes nothing, if the key is absent or its item is in the arena.
    pub(crate) fn overwrite(
        &mut self,
        (hash, key): (u64, &[u8]),
        offset: usize,
        part: &[u8],
        blocks: &mut BlockHashes,
    ) -> bool {
        let table = self.table_mut(hash);
        let Some(value) = table.find(hash, key).and_then(|bucket| table.long_value_mut(bucket))
        else {
            return false;
        };
        let change = digest::overwrite(hash, value, offset, part, blocks);
        self.totals.digest = self.totals.digest.wrapping_add(change);
        true
    }

    /// Adds the writes to the digest that it lacks in these blocks of a key's string.
    pub(super) fn catch_up(&mut self, hasher: &KeyHasher, key: &[u8], blocks: &BlockHashes) {
        let hash = hasher.hash(key);
        let (bucket, item) = self.locate(hash, key).expect("the string has not changed otherwise");
        if item.large.is_none() {
            let change = digest::catch_up(item.value(), blocks);
            return self.totals.add(0, change);
        }
        self.change_tree(hasher, hash, bucket, |mut large| {
            let Large::String(string) = &mut large else { unreachable!("the value is a string") };
            string.catch_up(blocks);
            (large, ())
        });
    }

    /// Changes a key's expiry, if the key exists.
    pub(crate) fn set_expiry(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        expires_at_ms: Option<u64>,
    ) {
        let table = self.table_mut(hash);
        let Some(bucket) = table.find(hash, key) else { return };
        let item = table.view(bucket);
        let before = Times::of(&item);
        let after = Times::of(&ItemView { expires_at_ms, ..item });
        table.set_expiry(bucket, expires_at_ms);
        self.account_times(hasher, hash, before, after);
    }

    /// Removes a key, if it exists, and passes its item to `out`.
    pub(crate) fn remove<R>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        out: impl FnOnce(Removed<'_>) -> R,
    ) -> Option<R> {
        let table = self.table_mut(hash);
        let (item_totals, result) = table
            .remove(hasher, hash, key, |item| (ItemTotals::of(hash, item.view()), out(item)))?;
        let len = table.len();
        self.account_out(hasher, hash, item_totals);
        if len <= JOINED_BELOW && !self.rest.is_empty() {
            self.join(hasher, hash);
        }
        Some(result)
    }

    /// Takes a step of a [`Relocation`], and moves its cursor on to the next sub-table if needed.
    /// Returns whether the slot has more.
    pub(super) fn relocate(&mut self, cursor: &mut Relocation, relocate: Relocate<'_>) -> bool {
        if self.table_mut(cursor.hash).relocate(cursor, relocate) {
            return true;
        }
        let Some((next, _)) = self.rest.range(cursor.hash..).find(|(at, _)| **at > cursor.hash)
        else {
            return false;
        };
        cursor.hash = *next;
        cursor.item = 0;
        true
    }

    /// Frees the holes in the sub-table that covers `hash`.
    pub(super) fn compact(&mut self, hash: u64) {
        self.table_mut(hash).compact();
    }

    /// The due times and hashes of the expiring items, from this pair on.
    pub(super) fn due_from(&self, from: (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
        self.expiries.range(from..).copied()
    }

    /// The item of a key.
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<ItemView<'_>> {
        self.table(hash).get(hash, key)
    }

    /// Prefetches the table's hot fields. The result only keeps the loads from being optimized out.
    #[inline(always)]
    pub(super) fn read(&self) -> u64 {
        self.changed_at ^ self.first.len() as u64
    }

    /// Like [`Self::read`], for the list of further sub-tables.
    pub(super) fn read_rest(&self) -> u64 {
        self.rest.first_key_value().map_or(0, |(low, table)| low ^ table.len() as u64)
    }

    /// The chunk to which an item with this hash would be added, for prefetching.
    pub(super) fn last_chunk(&self, hash: u64) -> Option<&Vec<u8>> {
        self.table(hash).last_chunk()
    }

    /// Like [`SubTable::likely_item`].
    #[inline(always)]
    pub(super) fn likely_item(&self, hash: u64) -> Option<(&[u8], Option<&Large>)> {
        self.table(hash).likely_item(hash)
    }

    /// All items whose key has this hash, in no order.
    pub(crate) fn with_hash<'a>(
        &'a self,
        hasher: &'a KeyHasher,
        hash: u64,
    ) -> impl Iterator<Item = ItemView<'a>> {
        self.table(hash).with_hash(hasher, hash)
    }

    /// The items of the sub-table that covers `hash`, in no order, and the last hash it covers.
    pub(crate) fn sub_table(&self, hash: u64) -> (impl Iterator<Item = ItemView<'_>>, u64) {
        (self.table(hash).prefetch().iter(), self.interval(hash).1)
    }

    /// The sub-tables, by hash.
    pub(super) fn parts(&self) -> impl Iterator<Item = &SubTable> {
        std::iter::once(&self.first).chain(self.rest.values())
    }

    /// The sub-table that holds the item at `position`, and the item's position in that sub-table.
    pub(super) fn part_at(&self, mut position: usize) -> Option<(&SubTable, usize)> {
        for part in self.parts() {
            match position.checked_sub(part.len()) {
                None => return Some((part, position)),
                Some(rest) => position = rest,
            }
        }
        None
    }

    /// Number of keys, expired ones that were not purged included.
    pub(crate) fn len(&self) -> usize {
        self.totals.keys as usize
    }

    /// Whether the item in a bucket has an expiry.
    #[inline(always)]
    pub(super) fn expires(&self, hash: u64, bucket: Bucket) -> bool {
        self.totals.expiring > 0 && self.table(hash).view(bucket).expires_at_ms().is_some()
    }

    /// Returns the totals over the table's items.
    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    /// Index of the last entry that changed this table; 0 if none has.
    pub(crate) fn changed_at(&self) -> u64 {
        self.changed_at
    }

    /// Records that the entry at `index` has changed this table.
    pub(crate) fn note_change(&mut self, index: u64) {
        self.changed_at = index;
    }

    /// Whether the table is empty and has no memory allocated.
    pub(crate) fn is_unused(&self) -> bool {
        self.totals.keys == 0 && self.rest.is_empty() && self.first.is_unused()
    }

    /// The earliest due time, in Unix milliseconds, with the lowest hash that has it.
    pub(crate) fn earliest_expiry(&self) -> Option<(u64, u64)> {
        // The count is in a cache line that is loaded anyway, and the index is not.
        if self.totals.expiring == 0 { None } else { self.expiries.first().copied() }
    }

    /// Whether some item is due after `from_ms` and not after `to_ms`.
    pub(crate) fn expires_between(&self, from_ms: u64, to_ms: u64) -> bool {
        self.due_between(from_ms, to_ms).next().is_some()
    }

    /// The due time and the hash of each item that is due after `from_ms` and not after `to_ms`.
    pub(super) fn due_between(&self, from_ms: u64, to_ms: u64) -> impl Iterator<Item = (u64, u64)> {
        let later = self.expiries.range((from_ms.saturating_add(1), 0)..);
        later.copied().take_while(move |(due_ms, _)| *due_ms <= to_ms)
    }

    /// Removes one part of the table for freeing. The totals are not updated, so the table is of no
    /// other use afterwards.
    pub(super) fn free_step(&mut self) -> Part {
        if !self.first.is_unused() {
            return Part::Table(std::mem::take(&mut self.first));
        }
        if let Some((_, table)) = self.rest.pop_first() {
            return Part::Table(table);
        }
        self.expiries.pop_first().map_or(Part::Nothing, |_| Part::Expiry)
    }

    /// The sub-table that covers `hash`.
    #[inline(always)]
    fn table(&self, hash: u64) -> &SubTable {
        if self.rest.is_empty() {
            return &self.first;
        }
        self.table_of_several(hash)
    }

    /// Like `table`, for a split slot. The outer sub-tables need no search: most split slots have
    /// two, and loading a snapshot fills the last.
    #[inline(never)]
    fn table_of_several(&self, hash: u64) -> &SubTable {
        match self.rest.last_key_value() {
            Some((low, last)) if *low <= hash => last,
            _ if self.rest.len() == 1 => &self.first,
            _ => self.rest.range(..=hash).next_back().map_or(&self.first, |(_, table)| table),
        }
    }

    #[inline(always)]
    fn table_mut(&mut self, hash: u64) -> &mut SubTable {
        if self.rest.is_empty() {
            return &mut self.first;
        }
        self.table_of_several_mut(hash)
    }

    #[inline(never)]
    fn table_of_several_mut(&mut self, hash: u64) -> &mut SubTable {
        let table = match self.rest.last_key_value() {
            Some((low, _)) if *low <= hash => self.rest.last_entry().map(OccupiedEntry::into_mut),
            _ if self.rest.len() == 1 => None,
            _ => self.rest.range_mut(..=hash).next_back().map(|(_, table)| table),
        };
        table.unwrap_or(&mut self.first)
    }

    /// The first and the last hash of the sub-table that covers `hash`.
    fn interval(&self, hash: u64) -> (u64, u64) {
        let low = self.rest.range(..=hash).next_back().map_or(0, |(&low, _)| low);
        let above = hash.checked_add(1).and_then(|next| self.rest.range(next..).next());
        (low, above.map_or(u64::MAX, |(&high, _)| high - 1))
    }

    /// Splits the sub-table that covers `hash` at the middle of its interval.
    fn split(&mut self, hasher: &KeyHasher, hash: u64) {
        let (low, high) = self.interval(hash);
        let middle = (low + (high - low) / 2 + 1) & !PREFIX_TAIL;
        // An interval of one cursor prefix can't be split, so its sub-table grows beyond the limit.
        if middle > low {
            let upper = self.table_mut(hash).split_off(hasher, middle);
            self.rest.insert(middle, upper);
        }
    }

    /// Merges the sub-table that covers `hash` with its upper neighbour, or else its lower one, if
    /// both are small.
    fn join(&mut self, hasher: &KeyHasher, hash: u64) {
        let (low, high) = self.interval(hash);
        let boundaries = [high.checked_add(1), Some(low).filter(|&low| low > 0)];
        for boundary in boundaries.into_iter().flatten() {
            let together = self.table(boundary).len() + self.table(boundary - 1).len();
            if together <= JOINED_BELOW {
                let upper =
                    self.rest.remove(&boundary).expect("a sub-table begins at each boundary");
                self.table_mut(boundary - 1).absorb(hasher, upper);
                return;
            }
        }
    }

    /// Adds an inserted item to the totals and the expiry index.
    fn account_in(&mut self, hash: u64, item: ItemTotals) {
        self.totals.keys += 1;
        self.totals.bytes += item.bytes;
        self.totals.digest = self.totals.digest.wrapping_add(item.digest);
        self.note_expiry(item.due_ms, hash);
    }

    /// Removes a deleted item from the totals and the expiry index.
    fn account_out(&mut self, hasher: &KeyHasher, hash: u64, item: ItemTotals) {
        self.totals.keys -= 1;
        self.totals.bytes -= item.bytes;
        self.totals.digest = self.totals.digest.wrapping_sub(item.digest);
        self.forget_expiry(hasher, item.due_ms, hash);
    }

    /// Updates the digest and the expiry index after an item's expiry or due time has changed.
    #[inline(never)]
    fn account_times(&mut self, hasher: &KeyHasher, hash: u64, before: Times, after: Times) {
        if before == after {
            return;
        }
        let old = digest::of_head(hash, before.expires_at_ms);
        let new = digest::of_head(hash, after.expires_at_ms);
        self.totals.digest = self.totals.digest.wrapping_sub(old).wrapping_add(new);
        if before.due_ms != after.due_ms {
            self.forget_expiry(hasher, before.due_ms, hash);
            self.note_expiry(after.due_ms, hash);
        }
    }

    /// Adds an item to the expiry index, if the item has a due time.
    fn note_expiry(&mut self, due_ms: Option<u64>, hash: u64) {
        let Some(at) = due_ms else { return };
        self.expiries.insert((at, hash));
        self.totals.expiring = self.expiries.len() as u64;
    }

    /// Removes an item from the expiry index, unless another key with the same hash shares the
    /// entry. The table must no longer have the item with this due time.
    fn forget_expiry(&mut self, hasher: &KeyHasher, due_ms: Option<u64>, hash: u64) {
        let Some(at) = due_ms else { return };
        let mut others = self.with_hash(hasher, hash);
        if !others.any(|item| item.due_ms() == Some(at)) {
            drop(others);
            self.expiries.remove(&(at, hash));
            self.totals.expiring = self.expiries.len() as u64;
        }
    }
}

/// When an item's key expires, and when the item is due: a hash is also due when one of its fields
/// expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Times {
    expires_at_ms: Option<u64>,
    due_ms: Option<u64>,
}

impl Times {
    fn of_string(expires_at_ms: Option<u64>) -> Self {
        Self { expires_at_ms, due_ms: expires_at_ms }
    }

    #[inline]
    fn of(item: &ItemView<'_>) -> Self {
        Self { expires_at_ms: item.expires_at_ms(), due_ms: item.due_ms() }
    }
}

/// An item's contribution to the totals of its slot.
#[derive(Debug)]
struct ItemTotals {
    bytes: u64,
    digest: u64,
    due_ms: Option<u64>,
}

impl ItemTotals {
    /// Computes the totals of an item whose value has these bytes and this digest.
    fn new(hash: u64, key: &[u8], (bytes, digest): (u64, u64), times: Times) -> Self {
        let digest = digest::of_head(hash, times.expires_at_ms).wrapping_add(digest);
        Self { bytes: key.len() as u64 + bytes + ITEM_BYTES, digest, due_ms: times.due_ms }
    }

    fn of(hash: u64, item: ItemView<'_>) -> Self {
        Self::new(hash, item.key(), sums_of(hash, item), Times::of(&item))
    }
}

/// An item's contribution to the digest of its slot.
pub(super) fn digest_of(hash: u64, item: ItemView<'_>) -> u64 {
    ItemTotals::of(hash, item).digest
}

/// An item's contribution to [`Totals::memory`].
pub(super) fn memory_of(item: ItemView<'_>) -> u64 {
    Entry { value: item.content(), expires_at_ms: item.due_ms() }.memory_bytes(item.key())
}

/// Bytes and digest of an item's value.
#[inline]
fn sums_of(hash: u64, item: ItemView<'_>) -> (u64, u64) {
    match item.large {
        None => (item.value().len() as u64, digest::of_flat(hash, item.flat())),
        Some(large) => large.bytes_and_digest(hash),
    }
}

/// A part of a slot's table that is being freed.
#[derive(Debug)]
pub(super) enum Part {
    /// A sub-table.
    Table(SubTable),
    /// One entry of the expiry index.
    Expiry,
    /// All parts are gone.
    Nothing,
}

#[cfg(test)]
mod tests;
