//! `SCAN`, `KEYS` and `RANDOMKEY`: the keys in the order of slot, hash, key.
//!
//! `commands/generic/whole.rs` calls these functions, for reads and within logged scripts and
//! transactions. The hash is that of the key's name, by the cluster's seed. A sub-table
//! (`sub_table.rs`) covers an interval of hashes but has no order, so a walk sorts the keys of one
//! sub-table at a time.
//!
//! A cursor is (slot, prefix of a hash), and a page ends between two such prefixes. So a cursor
//! stays valid on every replica, however tables are split, merged and restored. A key that exists
//! during the whole scan is visited, since its position in the order never changes.
//!
//! | form | slot | prefix of the hash | always 1 |
//! |---|---|---|---|
//! | short, from feature level 2 on | bits 30–17 | bits 16–1 | bit 0 |
//! | long | bits 52–39 | bits 38–0 | |
//!
//! Some clients keep only a signed 32-bit integer of a cursor, and the short form fits into one.
//! Long cursors stay valid, so that a scan can outlast an upgrade.
//!
//! Cursor 0 starts a scan, and a returned 0 means that the last slot is done. The slot is in the
//! high bits so that a cursor may also name the first slot that this shard does not own.

use flotilla_shard::{SLOTS, Slot};

use super::Keyspace;
use super::expiry::is_absent;
use super::item::ItemView;
use super::slot_table::{PREFIX_BITS, PREFIX_TAIL, SlotTable};
use super::sub_table::SubTable;
use crate::hashing::KeyHasher;
use crate::level::Gate;
use crate::scope::SlotSet;
use crate::values::Value;

/// Upper limit on the `count` of one call of [`Keyspace::scan`].
pub const COUNT_MAX: usize = 10_000;

/// The number of hash bits in a short cursor.
const SHORT_PREFIX_BITS: u32 = 16;

/// The slot at which a long cursor continues; `None` if the cursor is invalid.
pub fn cursor_slot(cursor: u64) -> Option<Slot> {
    ScanPosition::of_cursor(cursor, 0).map(ScanPosition::slot)
}

/// The long cursor that begins at a slot. Feature level 0 selects the long form.
pub fn cursor_at(slot: Slot) -> u64 {
    ScanPosition::start_of(slot).cursor(0)
}

/// The position in the order of keys at which a scan continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanPosition {
    slot: Slot,
    hash: u64,
}

impl ScanPosition {
    /// The position before all keys of a slot.
    pub fn start_of(slot: Slot) -> Self {
        Self { slot, hash: 0 }
    }

    /// Decodes a cursor at a feature level; `None` if the cursor names no slot.
    pub fn of_cursor(cursor: u64, level: u8) -> Option<Self> {
        // A short cursor is odd and below 2^31. A long cursor from before an upgrade has that form
        // only within the first 256th of slot 0, and is then misread as a short one.
        let is_short = Gate::WideScans.is_open(level) && cursor < 1 << 31 && cursor & 1 == 1;
        let (number, bits) =
            if is_short { (cursor >> 1, SHORT_PREFIX_BITS) } else { (cursor, PREFIX_BITS) };
        let slot = u16::try_from(number >> bits).ok().filter(|slot| *slot < SLOTS)?;
        Some(Self { slot: Slot(slot), hash: number << (64 - bits) })
    }

    /// The slot.
    pub fn slot(self) -> Slot {
        self.slot
    }

    /// Encodes the position as the cursor of a feature level. The cursor drops the hash's low bits.
    pub fn cursor(self, level: u8) -> u64 {
        let number = |bits: u32| u64::from(self.slot.0) << bits | self.hash >> (64 - bits);
        if Gate::WideScans.is_open(level) {
            number(SHORT_PREFIX_BITS) << 1 | 1
        } else {
            number(PREFIX_BITS)
        }
    }
}

/// A request for a page of keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyPage<'a> {
    pub(crate) database: u8,
    /// The page skips all other slots.
    pub(crate) slots: &'a SlotSet,
    pub(crate) cursor: u64,
    /// The number of keys to examine, at least 1. Expired keys count too. A page may have more
    /// keys, since it ends only where a cursor can point.
    pub(crate) count: usize,
    /// The feature level, which selects the form of cursors.
    pub(crate) level: u8,
}

/// The state of a walk over keys.
struct Walk<'a> {
    hasher: &'a KeyHasher,
    /// The number of keys that are still to be examined.
    left: usize,
    /// A mask of the low hash bits, which a cursor does not hold. `hash | tail` is the last hash
    /// with the same prefix, and so the first point at which a page may end.
    tail: u64,
    /// Whether the page ends at the same key on every replica (P12). Below [`Gate::StablePages`], a
    /// full page may instead end with its sub-table.
    is_stable: bool,
    now_ms: u64,
    /// Takes a key, and returns whether the page has room for more.
    visit: &'a mut dyn FnMut(&[u8], Value<'_>) -> bool,
}

impl Keyspace {
    /// The position of a key in the order of a scan.
    pub(crate) fn scan_position(&self, key: &[u8]) -> ScanPosition {
        ScanPosition { slot: flotilla_shard::slot_of(key), hash: self.hasher.hash(key) }
    }

    /// Visits about `count` keys of database 0 that are not expired at `now_ms`, and returns the
    /// next long cursor: 0 after the last slot, or the start of the first slot reached for which
    /// `owned` is false. A cursor with an invalid slot returns 0.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now_ms: u64,
        owned: impl Fn(Slot) -> bool,
        visit: &mut dyn FnMut(&[u8]),
    ) -> u64 {
        let count = count.clamp(1, COUNT_MAX);
        let page = KeyPage { database: 0, slots: SlotSet::all(), cursor, count, level: 0 };
        self.scan_page(page, now_ms, owned, &mut |key, _| {
            visit(key);
            true
        })
    }

    /// Like `scan`, for any database and form of cursor. `visit` also gets each value, and returns
    /// whether the page has room for more keys. After a `false`, `visit` may still get keys, up to
    /// a hash at which a cursor can point.
    pub(crate) fn scan_page(
        &self,
        KeyPage { database, slots, cursor, count, level }: KeyPage<'_>,
        now_ms: u64,
        owned: impl Fn(Slot) -> bool,
        visit: &mut dyn FnMut(&[u8], Value<'_>) -> bool,
    ) -> u64 {
        let Some(first) = ScanPosition::of_cursor(cursor, level) else { return 0 };
        let is_short = Gate::WideScans.is_open(level);
        let tail = if is_short { u64::MAX >> SHORT_PREFIX_BITS } else { PREFIX_TAIL };
        let is_stable = Gate::StablePages.is_open(level);
        let mut walk = Walk { hasher: &self.hasher, left: count, tail, is_stable, now_ms, visit };
        for slot in (first.slot.0..SLOTS).map(Slot).filter(|slot| slots.contains(*slot)) {
            let hash = if slot == first.slot { first.hash } else { 0 };
            let table = self.slots.get(self.table(slot, database));
            let table = table.filter(|table| table.len() > 0);
            // With short cursors, a full page goes on over empty slots, so that the last keys come
            // with cursor 0.
            let is_full = walk.left == 0 && (table.is_some() || !is_short);
            if !owned(slot) || is_full {
                return ScanPosition { slot, hash }.cursor(level);
            }
            if let Some(hash) = table.and_then(|table| walk.slot(table, hash)) {
                return ScanPosition { slot, hash }.cursor(level);
            }
        }
        0
    }

    /// Visits all keys of database 0 that are not expired at `now_ms`.
    pub fn keys(&self, now_ms: u64, visit: &mut dyn FnMut(&[u8])) {
        self.keys_of_database(0, now_ms, visit);
    }

    /// The databases that have keys, whether expired or not.
    pub(crate) fn used_databases(&self) -> impl Iterator<Item = u8> {
        (0..super::DATABASES).filter(|database| self.database_len(*database).0 > 0)
    }

    /// Like `keys`, for any database.
    pub(crate) fn keys_of_database(&self, database: u8, now_ms: u64, visit: &mut dyn FnMut(&[u8])) {
        self.keys_in(database, SlotSet::all(), now_ms, visit);
    }

    /// Like `keys_of_database`, for some slots.
    pub(crate) fn keys_in(
        &self,
        database: u8,
        slots: &SlotSet,
        now_ms: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) {
        let visit = &mut |key: &[u8], _: Value<'_>| {
            visit(key);
            true
        };
        let mut walk = Walk {
            hasher: &self.hasher,
            left: usize::MAX,
            tail: 0,
            is_stable: true,
            now_ms,
            visit,
        };
        let mut from = Slot(0).into();
        while let Some(at) = self.slots.next_used(from) {
            if slots.contains(at.slot())
                && at == self.table(at.slot(), database)
                && let Some(table) = self.slots.get(at)
            {
                walk.slot(table, 0);
            }
            from = at.next();
        }
    }
}

impl Keyspace {
    /// The number of keys that a database has in these slots, and the number of expiring ones.
    pub(crate) fn len_in(&self, database: u8, slots: &SlotSet) -> (u64, u64) {
        if slots.is_full() {
            return self.database_len(database);
        }
        let totals = self.tables_of(database, slots).map(SlotTable::totals);
        totals.fold((0, 0), |(keys, expiring), it| (keys + it.keys, expiring + it.expiring))
    }

    /// The key at a position in the order of slot, hash, key; `None` if that key is expired at
    /// `now_ms`, or if there are fewer keys. Expired keys count for the position.
    pub(crate) fn key_at(
        &self,
        database: u8,
        slots: &SlotSet,
        mut position: usize,
        now_ms: u64,
    ) -> Option<&[u8]> {
        let table = self.tables_of(database, slots).find(|table| {
            let is_before = table.len() <= position;
            position -= if is_before { table.len() } else { 0 };
            !is_before
        })?;
        let (part, position) = table.part_at(position)?;
        let hashed = part.iter().map(|item| (self.hasher.hash(item.key()), item));
        let mut items: Vec<(u64, ItemView<'_>)> = hashed.collect();
        let by_hash = |one: &(u64, ItemView<'_>), other: &(u64, ItemView<'_>)| {
            (one.0, one.1.key()).cmp(&(other.0, other.1.key()))
        };
        let (_, &mut (_, item), _) = items.select_nth_unstable_by(position, by_hash);
        (!is_absent(&self.hasher, &item, now_ms)).then(|| item.key())
    }

    /// The least key that is not expired at `now_ms`, in the first slot with such a key. Every
    /// replica finds the same one.
    pub(crate) fn first_key(&self, database: u8, slots: &SlotSet, now_ms: u64) -> Option<&[u8]> {
        self.tables_of(database, slots).find_map(|table| {
            let parts = table.parts().flat_map(SubTable::iter);
            let live = parts.filter(|item| !is_absent(&self.hasher, item, now_ms));
            live.map(|item| item.key()).min()
        })
    }

    /// The tables of a database that have keys, by slot.
    fn tables_of<'a>(
        &'a self,
        database: u8,
        slots: &SlotSet,
    ) -> impl Iterator<Item = &'a SlotTable> {
        let slots = slots.iter().map(move |slot| self.table(slot, database));
        slots.filter_map(|at| self.slots.get(at)).filter(|table| table.len() > 0)
    }
}

impl Walk<'_> {
    /// Visits keys of a slot from the hash `from` on, until the page is full. Returns the hash at
    /// which to continue, or `None` if the slot is done. `left` must be at least 1.
    fn slot(&mut self, table: &SlotTable, mut from: u64) -> Option<u64> {
        // The last hash of the page, once the page is full.
        let mut last = None;
        loop {
            let (items, end) = table.sub_table(from);
            let hashed = items.map(|item| (self.hasher.hash(item.key()), item));
            let mut page: Vec<(u64, ItemView<'_>)> = hashed.filter(|item| item.0 >= from).collect();
            // The page fills up in this sub-table. The page ends with the last hash that has the
            // prefix of its last key, so that the next cursor skips no key and repeats none.
            if last.is_none() && self.has_surplus(table, page.len(), end) {
                let (_, nth, _) = page.select_nth_unstable_by_key(self.left - 1, |item| item.0);
                last = Some(nth.0 | self.tail);
            }
            page.retain(|item| last.is_none_or(|last| item.0 <= last));
            page.sort_unstable_by_key(|&(hash, item)| (hash, item.key()));
            self.left = self.left.saturating_sub(page.len());
            for (hash, item) in page {
                if last.is_some_and(|last| hash > last) {
                    break;
                }
                let is_live = !is_absent(self.hasher, &item, self.now_ms);
                if is_live && !(self.visit)(item.key(), item.content()) {
                    self.left = 0;
                    if self.is_stable {
                        last = Some(hash | self.tail);
                    }
                }
            }
            if self.left == 0 && last.is_none() && !self.is_stable {
                last = Some(end | self.tail);
            }
            // The hashes of one short prefix may reach into the next sub-table.
            if let Some(last) = last
                && last <= end
            {
                return last.checked_add(1);
            }
            from = end.checked_add(1)?;
        }
    }

    /// Whether `found` keys of the sub-table that ends at the hash `end` fill the page, and the
    /// slot has further keys.
    fn has_surplus(&self, table: &SlotTable, found: usize, end: u64) -> bool {
        found > self.left || (self.is_stable && found == self.left && has_keys_after(table, end))
    }
}

/// Whether a slot has a key after the sub-table that ends at the hash `end`.
fn has_keys_after(table: &SlotTable, mut end: u64) -> bool {
    while let Some(from) = end.checked_add(1) {
        let (mut items, next_end) = table.sub_table(from);
        if items.next().is_some() {
            return true;
        }
        end = next_end;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: u64 = 600;

    /// A slot with [`KEYS`] keys, which has had `peak` keys.
    fn shrunk_from(peak: u64) -> Keyspace {
        let mut keys = Keyspace::new(1);
        for number in 0..peak {
            keys.set(Slot(5), &number.to_le_bytes(), b"v", None);
        }
        for number in KEYS..peak {
            keys.remove(Slot(5), &number.to_le_bytes(), 0);
        }
        keys
    }

    /// The cursor and the number of keys of the first page, whose reply has room for `room` keys.
    fn first_page(keys: &Keyspace, count: usize, room: usize) -> (u64, usize) {
        let level = Gate::StablePages.level();
        let page = KeyPage { database: 0, slots: SlotSet::all(), cursor: 0, count, level };
        let mut found = 0;
        let cursor = keys.scan_page(page, 0, |_| true, &mut |_, _| {
            found += 1;
            found < room
        });
        (cursor, found)
    }

    #[test]
    fn page_does_not_depend_on_sub_tables() {
        let whole = shrunk_from(KEYS);
        let split = shrunk_from(2 * KEYS);
        // One of these counts ends with the first of two sub-tables.
        for count in 250..350 {
            let expected = first_page(&whole, count, usize::MAX);
            assert_eq!(first_page(&split, count, usize::MAX), expected, "COUNT {count}");
        }
        assert_eq!(first_page(&split, 1_000, 10), first_page(&whole, 1_000, 10));
        assert_eq!(first_page(&split, 600, usize::MAX), (0, 600));
    }
}
