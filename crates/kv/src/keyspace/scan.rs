//! SCAN and KEYS: the keys in the order of slot, hash, key.
//!
//! A cursor is (slot, first 39 bits of a hash), and a page ends between two such prefixes. So a
//! cursor stays valid on every replica, however tables are split, merged and restored. A key that
//! exists during the whole scan is visited, since its position in the order never changes.
//!
//! | bits | field |
//! |---|---|
//! | 52–39 | slot |
//! | 38–0 | prefix of the hash at which to continue |
//!
//! Cursor 0 starts a scan, and a returned 0 means that the last slot is done. The slot is in the
//! high bits so that a cursor may also name the first slot that this shard does not own.

use flotilla_shard::{SLOTS, Slot};

use super::Keyspace;
use super::hasher::KeyHasher;
use super::item::ItemView;
use super::slot_table::{PREFIX_BITS, PREFIX_TAIL, SlotTable};
use super::sub_table::SubTable;
use crate::values::Value;

/// Upper limit on the `count` of one call of [`Keyspace::scan`].
pub const COUNT_MAX: usize = 10_000;

/// The slot at which a cursor continues; `None` if the cursor is invalid.
pub fn cursor_slot(cursor: u64) -> Option<Slot> {
    let slot = cursor >> PREFIX_BITS;
    (slot < u64::from(SLOTS)).then_some(Slot(slot as u16))
}

/// The cursor that begins at a slot.
pub fn cursor_at(slot: Slot) -> u64 {
    u64::from(slot.0) << PREFIX_BITS
}

impl Keyspace {
    /// Visits about `count` keys of database 0 that are not expired at `now_ms`, and returns the
    /// next cursor: 0 after the last slot, or the start of the first slot reached for which `owned`
    /// is false. A cursor with an invalid slot returns 0.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now_ms: u64,
        owned: impl Fn(Slot) -> bool,
        visit: &mut dyn FnMut(&[u8]),
    ) -> u64 {
        self.scan_database(0, (cursor, count), now_ms, owned, &mut |key, _| visit(key))
    }

    /// Like `scan`, for any database; also passes each value to `visit`.
    pub(crate) fn scan_database(
        &self,
        database: u8,
        (cursor, count): (u64, usize),
        now_ms: u64,
        owned: impl Fn(Slot) -> bool,
        visit: &mut dyn FnMut(&[u8], Value<'_>),
    ) -> u64 {
        let Some(first) = cursor_slot(cursor) else { return 0 };
        let mut from = cursor << (64 - PREFIX_BITS);
        let mut left = count.clamp(1, COUNT_MAX);
        for slot in (first.0..SLOTS).map(Slot) {
            if !owned(slot) || left == 0 {
                return cursor_at(slot) | (from >> (64 - PREFIX_BITS));
            }
            let table = self.slots.get(self.table(slot, database));
            let table = table.filter(|table| table.len() > 0);
            let next = table
                .and_then(|table| scan_slot(table, &self.hasher, from, &mut left, now_ms, visit));
            if let Some(next) = next {
                return cursor_at(slot) | (next >> (64 - PREFIX_BITS));
            }
            from = 0;
        }
        0
    }

    /// Visits all keys of database 0 that are not expired at `now_ms`.
    pub fn keys(&self, now_ms: u64, visit: &mut dyn FnMut(&[u8])) {
        self.keys_of_database(0, now_ms, visit);
    }

    /// Like `keys`, for any database.
    pub(crate) fn keys_of_database(&self, database: u8, now_ms: u64, visit: &mut dyn FnMut(&[u8])) {
        let (mut from, mut unlimited) = (Slot(0).into(), usize::MAX);
        while let Some(at) = self.slots.next_used(from) {
            if let Some(table) =
                self.slots.get(at).filter(|_| at == self.table(at.slot(), database))
            {
                let visit = &mut |key: &[u8], _: Value<'_>| visit(key);
                scan_slot(table, &self.hasher, 0, &mut unlimited, now_ms, visit);
            }
            from = at.next();
        }
    }
}

impl Keyspace {
    /// The key at a position in the order of slot, hash, key, if it is not expired at `now_ms`.
    pub(crate) fn key_at(&self, database: u8, mut position: usize, now_ms: u64) -> Option<&[u8]> {
        let table = self.tables_of(database).find(|table| {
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
        (!item.is_expired(now_ms)).then(|| item.key())
    }

    /// Some key that is not expired at `now_ms`.
    pub(crate) fn first_key(&self, database: u8, now_ms: u64) -> Option<&[u8]> {
        self.tables_of(database).find_map(|table| {
            let parts = table.parts().flat_map(SubTable::iter);
            parts.filter(|item| !item.is_expired(now_ms)).map(|item| item.key()).min()
        })
    }

    /// The tables of a database that have keys, by slot.
    fn tables_of(&self, database: u8) -> impl Iterator<Item = &SlotTable> {
        let slots = (0..SLOTS).map(move |slot| self.table(Slot(slot), database));
        slots.filter_map(|at| self.slots.get(at)).filter(|table| table.len() > 0)
    }
}

/// Visits about `left` keys of a slot from the hash `from` on. Returns the hash at which to
/// continue, or `None` if the slot is done.
fn scan_slot(
    table: &SlotTable,
    hasher: &KeyHasher,
    mut from: u64,
    left: &mut usize,
    now_ms: u64,
    visit: &mut dyn FnMut(&[u8], Value<'_>),
) -> Option<u64> {
    loop {
        let (items, end) = table.sub_table(from);
        let hashed = items.map(|item| (hasher.hash(item.key()), item));
        let mut page: Vec<(u64, ItemView<'_>)> = hashed.filter(|item| item.0 >= from).collect();
        let mut last = end;
        if page.len() > *left {
            let (_, nth, _) = page.select_nth_unstable_by_key(*left - 1, |item| item.0);
            last = nth.0 | PREFIX_TAIL;
            page.retain(|item| item.0 <= last);
        }
        page.sort_unstable_by_key(|&(hash, item)| (hash, item.key()));
        *left = left.saturating_sub(page.len());
        for (_, item) in page {
            if !item.is_expired(now_ms) {
                visit(item.key(), item.content());
            }
        }
        from = last.checked_add(1)?;
        if *left == 0 {
            return Some(from);
        }
    }
}
