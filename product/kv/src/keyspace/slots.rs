//! The tables of all slots and databases, in pages that are allocated on first use.
//!
//! A shard has a table (`slot_table.rs`) for each of the 16384 slots in each of 16 databases, but
//! uses few of them. So a page holds the tables of 8 neighbouring slots, and a table without a
//! page counts as empty. A page stays until its database is flushed.
//!
//! In this file, a `database` is always a table number (`databases.rs`).

use std::fmt;

use flotilla_shard::{SLOTS, Slot};

use super::item::ItemView;
use super::slot_table::SlotTable;
use crate::hashing::KeyHasher;
use crate::scope::SlotSet;

/// Number of slots in a page. Keys are scattered, so in a small database each takes a whole page.
pub(super) const PAGE_SLOTS: usize = 8;

/// Number of pages of a database.
pub(super) const PAGES: usize = SLOTS as usize / PAGE_SLOTS;

/// Number of databases.
pub const DATABASES: u8 = 16;

/// Identifies the table of a slot in a database. Tables are ordered by slot, then by database.
///
/// The database part is a table number: `SWAPDB` remaps client-visible databases to these numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableId(u32);

impl TableId {
    /// One past the last table.
    pub(super) const END: Self = Self(SLOTS as u32 * DATABASES as u32);

    /// The table of a slot under a table number, which must be below [`DATABASES`].
    pub(crate) fn new(slot: u16, database: u8) -> Self {
        Self(u32::from(slot) * u32::from(DATABASES) + u32::from(database))
    }

    pub(crate) fn slot(self) -> Slot {
        Slot((self.0 / u32::from(DATABASES)) as u16)
    }

    /// The table number.
    pub(super) fn database(self) -> u8 {
        (self.0 % u32::from(DATABASES)) as u8
    }

    /// The table's index among all tables.
    pub(crate) fn number(self) -> u32 {
        self.0
    }

    /// The table with this index, if there is one.
    pub(crate) fn of_number(number: u32) -> Option<Self> {
        (number < Self::END.0).then_some(Self(number))
    }

    /// The next table in the order; [`Self::END`] after the last one.
    pub(super) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl From<Slot> for TableId {
    fn from(slot: Slot) -> Self {
        Self::new(slot.0, 0)
    }
}

impl fmt::Debug for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.slot().0, self.database())
    }
}

/// The tables of neighbouring slots.
pub(super) type Page = [SlotTable; PAGE_SLOTS];

/// A table for each of the 16384 slots of a database.
type Pages = Box<[Option<Box<Page>>; PAGES]>;

/// The tables of all databases.
#[derive(Debug)]
pub(super) struct Slots {
    /// The pages of database 0, the only database that most applications use.
    first: Pages,
    /// The pages of the other databases, up to the highest one used.
    others: Vec<Pages>,
}

#[cold]
fn unused_page() -> Box<Page> {
    Box::new(std::array::from_fn(|_| SlotTable::default()))
}

fn unused_pages() -> Pages {
    Box::new([const { None }; PAGES])
}

impl Default for Slots {
    fn default() -> Self {
        Self { first: unused_pages(), others: Vec::new() }
    }
}

impl Slots {
    /// A table, if its page exists.
    #[inline]
    pub(super) fn get(&self, at: TableId) -> Option<&SlotTable> {
        let slot = usize::from(at.slot().0);
        let page = self.pages(at.database())?.get(slot / PAGE_SLOTS)?.as_ref()?;
        Some(&page[slot % PAGE_SLOTS])
    }

    /// The items of a table whose keys have this hash.
    pub(super) fn with_hash<'a>(
        &'a self,
        at: TableId,
        hasher: &'a KeyHasher,
        hash: u64,
    ) -> impl Iterator<Item = ItemView<'a>> {
        self.get(at).into_iter().flat_map(move |table| table.with_hash(hasher, hash))
    }

    /// A table; its page is created if needed.
    #[inline]
    pub(super) fn obtain(&mut self, at: TableId) -> &mut SlotTable {
        let slot = usize::from(at.slot().0);
        let pages = self.pages_mut(at.database());
        let page = pages[slot / PAGE_SLOTS].get_or_insert_with(unused_page);
        &mut page[slot % PAGE_SLOTS]
    }

    #[inline]
    fn pages(&self, database: u8) -> Option<&Pages> {
        match database.checked_sub(1) {
            None => Some(&self.first),
            Some(other) => self.others.get(usize::from(other)),
        }
    }

    #[inline]
    fn pages_mut(&mut self, database: u8) -> &mut Pages {
        match database.checked_sub(1) {
            None => &mut self.first,
            Some(other) => self.other_pages(usize::from(other)),
        }
    }

    #[cold]
    fn other_pages(&mut self, other: usize) -> &mut Pages {
        if self.others.len() <= other {
            self.others.resize_with(other + 1, unused_pages);
        }
        &mut self.others[other]
    }

    /// One more than the highest table number that has been used.
    pub(super) fn databases(&self) -> u8 {
        1 + self.others.len() as u8
    }

    /// The tables whose pages exist, with their slots.
    pub(super) fn existing(&self) -> impl Iterator<Item = (Slot, &SlotTable)> {
        let databases = std::iter::once(&self.first).chain(&self.others);
        let pages = databases.flat_map(|pages| (0..).step_by(PAGE_SLOTS).zip(pages.iter()));
        pages.flat_map(|(first, page)| {
            (first..).map(Slot).zip(page.iter().flat_map(|page| page.iter()))
        })
    }

    /// The first table from `from` on that has keys, in any database.
    pub(super) fn next_used(&self, from: TableId) -> Option<TableId> {
        self.next_used_below(from, SLOTS)
    }

    /// Like [`Self::next_used`], among the slots below `end`.
    pub(super) fn next_used_below(&self, from: TableId, end: u16) -> Option<TableId> {
        let mut slot = from.slot().0;
        let mut database = from.database();
        while slot < end {
            let number = usize::from(slot) / PAGE_SLOTS;
            let has_page = |pages: &Pages| pages[number].is_some();
            // No database has this page, so its other slots are empty too.
            if !has_page(&self.first) && !self.others.iter().any(has_page) {
                slot = ((number + 1) * PAGE_SLOTS) as u16;
                database = 0;
                continue;
            }
            for database in database..self.databases() {
                let at = TableId::new(slot, database);
                if self.get(at).is_some_and(|table| table.len() > 0) {
                    return Some(at);
                }
            }
            slot += 1;
            database = 0;
        }
        None
    }

    /// A page of a database, for removing or replacing it.
    pub(super) fn page_mut(&mut self, database: u8, page: usize) -> &mut Option<Box<Page>> {
        &mut self.pages_mut(database)[page]
    }
}

/// A set of tables.
#[derive(Debug, Default)]
pub(super) struct TableSet {
    /// The slots, by database.
    databases: Vec<SlotSet>,
}

impl TableSet {
    pub(super) fn insert(&mut self, at: TableId) {
        let database = usize::from(at.database());
        if self.databases.len() <= database {
            self.databases.resize_with(database + 1, SlotSet::new);
        }
        self.databases[database].insert(at.slot());
    }

    pub(super) fn contains(&self, at: TableId) -> bool {
        let slots = self.databases.get(usize::from(at.database()));
        slots.is_some_and(|slots| slots.contains(at.slot()))
    }
}
