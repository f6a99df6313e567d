//! The numbered databases: their tables, their totals, flushes and `SWAPDB`.
//!
//! Each database has a table for each slot. Clients name a database by its number. The tables are
//! stored under a *table number* instead, and `Keyspace::databases` maps the one to the other. So
//! `SWAPDB` swaps two entries of that map, and moves no key. `TableId::database` returns a table
//! number.
//!
//! A flush removes whole pages of tables, and bypasses `change.rs`. So this file itself must tell
//! each observer (`observers.rs`), hand the tables to a running snapshot or to the free queue, and
//! correct the totals. The caller reports a flush to caching clients (`note_flush`), and
//! `execute/effects.rs` records the flush for feeds. The undo log can't restore such a flush; a
//! script that must be undone removes its keys one by one (`undo.rs`).
//!
//! # Invariants
//! - `databases` is a permutation, and part of the replicated state.
//! - `totals` covers all tables, and `others[n - 1]` those with the table number `n`. Table number
//!   0 has no totals of its own, which saves work on each usual write. `others` ends at the highest
//!   number whose tables have changed; empty tables may exist beyond it.
//! - A flush raises `all_changed_at`, and a swap raises `all_replies_changed_at`, since no table
//!   records either.

use flotilla_shard::Slot;

use super::slot_table::SlotTable;
use super::slots::PAGES;
use super::totals::Totals;
use super::{DATABASES, Keyspace, TableId};

/// A set of databases, one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DatabaseSet(pub(crate) u16);

const _: () = assert!(DATABASES as u32 <= u16::BITS, "a set has a bit for each database");

impl DatabaseSet {
    pub(crate) const ALL: Self = Self(u16::MAX);

    /// Whether the set has a database.
    pub fn contains(self, database: u8) -> bool {
        self.0 & 1 << database != 0
    }

    /// Whether the set has no database.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The databases, ascending.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..DATABASES).filter(move |database| self.contains(*database))
    }
}

impl FromIterator<u8> for DatabaseSet {
    fn from_iter<T: IntoIterator<Item = u8>>(databases: T) -> Self {
        Self(databases.into_iter().fold(0, |set, database| set | 1 << database))
    }
}

impl Keyspace {
    /// Removes all keys of a slot. [`Keyspace::free`] frees their memory later.
    pub fn clear_slot(&mut self, slot: Slot) {
        self.touch_all_in(|at| at.slot() == slot, &[]);
        for database in 0..self.slots.databases() {
            self.replace_table(TableId::new(slot.0, database), SlotTable::default());
        }
    }

    /// Replaces all keys of a table. A running snapshot keeps the old keys. Of the observers, only
    /// the search indexes learn of the change: the caller must deal with watches and feeds.
    pub(super) fn replace_table(&mut self, at: TableId, new: SlotTable) {
        self.change(at, |change| {
            let table = std::mem::replace(change.table, new);
            if let Some(dirty) = change.observers.and_then(|it| it.dirty_keys.as_mut()) {
                dirty.on_table_moved(at, &table);
                dirty.on_table_moved(at, change.table);
            }
            match change.snapshot_view {
                Some(snapshot_view) => {
                    snapshot_view.keep_table(change.at, table, change.free_queue);
                }
                None => change.free_queue.push_table(table),
            }
        });
    }

    /// Removes all keys. [`Keyspace::free`] frees their memory later.
    pub fn clear_all(&mut self) {
        (0..self.slots.databases()).for_each(|database| self.clear_tables_of(database));
    }

    /// Removes all keys of a database. [`Keyspace::free`] frees their memory later.
    pub(crate) fn clear_database(&mut self, database: u8) {
        self.clear_tables_of(self.databases[usize::from(database)]);
    }

    /// Removes all keys of the database with this table number.
    fn clear_tables_of(&mut self, database: u8) {
        // This table number has never had a table.
        if database >= self.slots.databases() {
            return;
        }
        self.changes += self.database_len(self.database_of(database)).0;
        // Watches and the copies of feeds look at the keys, so these steps precede the removal.
        self.touch_all_in(|at| at.database() == database, &[]);
        self.save_for_copies(database);
        if let Some(dirty) = self.dirty_keys_mut() {
            dirty.on_flush(database);
        }
        for number in 0..PAGES {
            let Some(page) = self.slots.page_mut(database, number).take() else { continue };
            match &mut self.snapshot_view {
                Some(snapshot_view) => {
                    snapshot_view.keep_page(database, number, page, &mut self.free_queue);
                }
                None => self.free_queue.push_page(page),
            }
        }
        self.earliest.retain(|(_, at)| at.database() != database);
        let cleared = if database == 0 {
            self.others.iter().fold(self.totals, |first, &other| first.without(other))
        } else {
            let totals = self.others.get_mut(usize::from(database) - 1);
            totals.map_or_default(std::mem::take)
        };
        // Each table records the entry that last changed it, and those records are gone with the
        // tables. `all_changed_at` therefore makes all keys count as changed by this entry.
        self.totals = self.totals.without(cleared);
        self.all_changed_at = self.index;
    }

    /// Exchanges two databases, which are given by their clients' numbers.
    pub(crate) fn swap_databases(&mut self, one: u8, other: u8) {
        if one == other {
            return;
        }
        self.note_flush();
        // `swap_undoably` notes the swap, and calls this function again without the undo log.
        if self.undoes_flushes() {
            return self.swap_undoably(one, other);
        }
        self.changes += 1;
        let tables = [one, other].map(|database| self.databases[usize::from(database)]);
        // A watched key changes if either database has that key.
        self.touch_all_in(|at| tables.contains(&at.database()), &tables);
        if let Some(observers) = &mut self.observers {
            observers.note_swap();
            // The remaining watches are on keys that both databases lack. A watch names a table
            // number, and must go on watching the same database.
            observers.watches.rewrite(|mut entry| {
                if let Some((at, _)) = &mut entry.key
                    && let Some(side) = tables.iter().position(|it| *it == at.database())
                {
                    *at = TableId::new(at.slot().0, tables[1 - side]);
                }
                Some(entry)
            });
        }
        self.all_replies_changed_at = self.index;
        self.databases.swap(one.into(), other.into());
        let of_first = self.databases[0];
        if let Some(dirty) = self.dirty_keys_mut() {
            dirty.on_swap(of_first);
        }
    }

    /// Restores the databases' table numbers from a snapshot; `None` if they are no permutation.
    pub(crate) fn restore_databases(&mut self, databases: [u8; DATABASES as usize]) -> Option<()> {
        let is_order = (0..DATABASES).all(|database| databases.contains(&database));
        is_order.then(|| self.databases = databases)
    }

    /// Updates the totals after a change in a table whose table number, `database`, is above 0.
    #[cold]
    pub(super) fn update_other_totals(&mut self, database: u8, before: Totals, after: Totals) {
        let before = before.in_database(database);
        let after = after.in_database(database);
        self.totals = self.totals.changed(before, after);
        let number = usize::from(database) - 1;
        if self.others.len() <= number {
            self.others.resize(number + 1, Totals::default());
        }
        self.others[number] = self.others[number].changed(before, after);
    }

    /// Notifies watches and blocked clients before the tables that `is_in` selects lose or swap
    /// their keys. Touches each observed key that exists in its table, or in the same slot under
    /// one of the table numbers in `databases`. An absent key stays absent, and so keeps its
    /// watches.
    fn touch_all_in(&mut self, is_in: impl Fn(TableId) -> bool, databases: &[u8]) {
        let Some(observers) = &mut self.observers else { return };
        for (at, hash) in observers.keys_in(is_in) {
            let others = databases.iter().map(|database| TableId::new(at.slot().0, *database));
            let mut tables = others.chain([at]).filter_map(|at| self.slots.get(at));
            if tables.any(|table| table.with_hash(&self.hasher, hash).next().is_some()) {
                observers.touch((at, hash));
            }
        }
    }

    /// The table of a slot in a database.
    #[inline]
    pub(crate) fn table(&self, slot: Slot, database: u8) -> TableId {
        TableId::new(slot.0, self.databases[usize::from(database)])
    }

    /// The client's number of the database with this table number. The map is a permutation, so the
    /// search fails only for an invalid number.
    pub(crate) fn database_of(&self, tables: u8) -> u8 {
        let found = self.databases.iter().position(|&other| other == tables);
        found.map_or(tables, |database| database as u8)
    }

    /// The table number of each database, if `SWAPDB` has changed the mapping.
    pub(crate) fn swapped_databases(&self) -> Option<[u8; DATABASES as usize]> {
        (!self.databases.is_sorted()).then_some(self.databases)
    }

    /// Number of keys in a database, and number of expiring keys.
    pub(crate) fn database_len(&self, database: u8) -> (u64, u64) {
        let totals = self.totals_of(database);
        (totals.keys, totals.expiring)
    }

    /// The memory of a database's keys, values and expiries, bytes.
    pub(crate) fn database_memory(&self, database: u8) -> u64 {
        self.totals_of(database).memory()
    }

    /// The memory of all keys, values and expiries, bytes.
    pub(crate) fn memory(&self) -> u64 {
        self.totals.memory()
    }

    /// Allocates a table, if it does not exist.
    pub(crate) fn allocate(&mut self, at: TableId) {
        self.slots.obtain(at);
    }

    /// The memory of the allocated tables themselves, which [`Self::memory`] leaves out.
    pub(crate) fn table_bytes(&self) -> u64 {
        (self.slots.existing().count() * size_of::<SlotTable>()) as u64
    }

    /// The totals of a database, by its clients' number.
    fn totals_of(&self, database: u8) -> Totals {
        match self.databases[usize::from(database)] {
            0 => self.others.iter().fold(self.totals, |first, &other| first.without(other)),
            tables => self.others.get(usize::from(tables) - 1).copied().unwrap_or_default(),
        }
    }
}
