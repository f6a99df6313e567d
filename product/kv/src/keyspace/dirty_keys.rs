//! The dirty keys: changed keys whose present values the search indexes have yet to read (P39).
//!
//! Applying an entry only marks the changed keys as dirty. Between entries, the replica reads these
//! keys into its indexes (`indexes/mod.rs`). An index covers hashes or JSON documents of database 0
//! under some prefixes. This file also has the walk over all keys for a build. All of this is local
//! to the replica.
//!
//! The set holds only names. So a dirty key too many does no harm, and a rollback (an undone
//! script, a dry run or a trial) needs no code here: each leaves the values as they were.
//!
//! Invariant: each change of a hash or a JSON document of database 0 under one of the prefixes
//! leaves its key in `keys`, or sets `are_all_dirty`. A string that replaces a string may bypass
//! this file, since no index holds a string.

use std::collections::BTreeSet;

use flotilla_shard::{SLOTS, Slot, slot_of};

use super::expiry::DueKey;
use super::slot_table::SlotTable;
use super::sub_table::SubTable;
use super::{Keyspace, TableId};
use crate::prefix_set::PrefixSet;
use crate::rare::Limit;

/// Bounds the memory of the set. With more bytes of dirty keys, all keys count as dirty, and the
/// replica builds its indexes anew.
const BYTES_MAX: usize = 32 << 20;
/// The replica applies no entry while the dirty keys exceed an eighth of their limit. That back
/// pressure lets the indexes catch up before the set overflows. One step of a move of keys marks
/// fewer keys than that.
const BACKLOG_PART: usize = 8;
/// The memory of a dirty key beyond its name, bytes.
const KEY_OVERHEAD_BYTES: usize = 40;
/// A larger table is not marked key by key, which would hold the event loop.
const MARKED_TABLE_KEYS_MAX: usize = 100_000;

/// The dirty keys of database 0.
#[derive(Debug, Default)]
pub(crate) struct DirtyKeys {
    /// The prefixes of all indexes.
    prefixes: PrefixSet,
    /// The number under which the tables of database 0 are stored. `SWAPDB` changes this number.
    tables: u8,
    keys: BTreeSet<Box<[u8]>>,
    /// The memory of `keys`.
    bytes: usize,
    /// Whether any key may have changed, so that the indexes must be built anew.
    are_all_dirty: bool,
}

impl DirtyKeys {
    /// Marks a key that changes, if an index may cover the key.
    #[inline(never)]
    pub(super) fn on_change(&mut self, at: TableId, key: &[u8]) {
        if at.database() == self.tables {
            self.mark(key);
        }
    }

    /// Marks the keys of a table that comes or goes as a whole.
    pub(super) fn on_table_moved(&mut self, at: TableId, table: &SlotTable) {
        if at.database() != self.tables {
            return;
        }
        if table.len() > MARKED_TABLE_KEYS_MAX {
            return self.mark_all();
        }
        for item in table.parts().flat_map(SubTable::iter) {
            self.mark(item.key());
        }
    }

    /// Handles a flush of the database with this table number.
    pub(super) fn on_flush(&mut self, tables: u8) {
        if tables == self.tables {
            self.mark_all();
        }
    }

    /// Handles a swap of databases, after which database 0 has this table number.
    pub(super) fn on_swap(&mut self, tables: u8) {
        if std::mem::replace(&mut self.tables, tables) != tables {
            self.mark_all();
        }
    }

    /// Marks a key of database 0, if an index may cover the key.
    pub(crate) fn mark(&mut self, key: &[u8]) {
        if self.are_all_dirty || !self.prefixes.covers(key) || !self.keys.insert(key.into()) {
            return;
        }
        self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        if self.bytes > bytes_max() {
            self.mark_all();
        }
    }

    /// Makes all keys count as dirty. The names are then useless, and are freed.
    fn mark_all(&mut self) {
        self.are_all_dirty = true;
        self.keys.clear();
        self.bytes = 0;
    }

    /// Returns whether all keys count as dirty, and goes back to marking single keys. After `true`,
    /// the caller must build all indexes anew, since the changed keys are unknown.
    pub(crate) fn take_all_dirty(&mut self) -> bool {
        std::mem::take(&mut self.are_all_dirty)
    }

    /// Removes the key of [`Self::first`], which the indexes have read. No key may be marked
    /// between the two calls: the new key could sort first, and would be removed unread.
    pub(crate) fn remove_first(&mut self) {
        if let Some(key) = self.keys.pop_first() {
            self.bytes -= key.len() + KEY_OVERHEAD_BYTES;
        }
    }

    /// The next key that the indexes should read.
    pub(crate) fn first(&self) -> Option<&[u8]> {
        self.keys.first().map(|key| &key[..])
    }

    /// Whether the indexes have read every change.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.are_all_dirty
    }

    /// Whether so many keys are dirty that the replica should apply no more entries for now.
    pub(crate) fn has_backlog(&self) -> bool {
        self.bytes > bytes_max() / BACKLOG_PART
    }
}

/// The position of a build, in the order of slot and hash. Like a cursor of `SCAN`, the position
/// stays valid while hash tables split and merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BuildCursor {
    pub(crate) slot: u16,
    hash: u64,
}

impl BuildCursor {
    /// The position after all keys.
    pub(crate) const END: Self = Self { slot: SLOTS, hash: 0 };
}

impl Keyspace {
    /// The position of a key in a build. A build whose cursor is not past that position will visit
    /// the key.
    pub(crate) fn place_of(&self, key: &[u8]) -> BuildCursor {
        BuildCursor { slot: slot_of(key).0, hash: self.hasher.hash(key) }
    }

    /// Marks the changed keys under these prefixes from now on. Without prefixes, marks no keys.
    pub(crate) fn mark_keys_under(&mut self, prefixes: Vec<Vec<u8>>) {
        let observers = self.observers.get_or_insert_default();
        if prefixes.is_empty() {
            observers.dirty_keys = None;
            return self.drop_idle_observers();
        }
        let dirty = observers.dirty_keys.get_or_insert_default();
        dirty.prefixes = PrefixSet::new(prefixes);
        dirty.tables = self.databases[0];
    }

    pub(crate) fn dirty_keys_mut(&mut self) -> Option<&mut DirtyKeys> {
        self.observers.as_mut()?.dirty_keys.as_deref_mut()
    }

    pub(crate) fn dirty_keys(&self) -> Option<&DirtyKeys> {
        self.observers.as_ref()?.dirty_keys.as_deref()
    }

    /// Marks the keys that expire after `from_ms` and not after `to_ms`, or whose first field does.
    /// An expiry is no change of a table until the purge, which may come much later.
    pub(crate) fn mark_expiring(&mut self, from_ms: u64, to_ms: u64) {
        let due: Vec<_> = self.due_between(from_ms, to_ms).collect();
        let Some(dirty) = self.observers.as_mut().and_then(|it| it.dirty_keys.as_mut()) else {
            return;
        };
        for DueKey { at, hash, .. } in due {
            for item in self.slots.with_hash(at, &self.hasher, hash) {
                dirty.on_change(at, item.key());
            }
        }
    }

    /// Visits the keys of database 0 in the next sub-table, a hash table of up to 1,000 keys. After
    /// a merge of sub-tables, some keys come again. Returns the position after that sub-table, or
    /// `None` if no slot with keys is left.
    pub(crate) fn visit_next_table(
        &self,
        cursor: BuildCursor,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Option<BuildCursor> {
        // `next_used` finds a slot with keys in any database, so database 0 may have none there.
        let Slot(slot) = self.slots.next_used(TableId::new(cursor.slot, 0))?.slot();
        let next_slot = BuildCursor { slot: slot + 1, hash: 0 };
        let Some(table) = self.slots.get(self.table(Slot(slot), 0)) else { return Some(next_slot) };
        let (items, last) = table.sub_table(if slot == cursor.slot { cursor.hash } else { 0 });
        items.for_each(|item| visit(item.key()));
        Some(last.checked_add(1).map_or(next_slot, |hash| BuildCursor { slot, hash }))
    }
}

/// [`BYTES_MAX`], or a tiny limit with which the simulator causes an overflow.
fn bytes_max() -> usize {
    Limit::DirtyBytes.of(BYTES_MAX, 4 * KEY_OVERHEAD_BYTES)
}
