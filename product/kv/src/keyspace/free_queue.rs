//! The deferred-free queue: removed data waits here and is freed in bounded steps.
//!
//! Freeing a large collection or a flushed database at once would hold the event loop. So the
//! keyspace queues such data, and each applied entry calls `Keyspace::free`. A *step* is about the
//! work of freeing one small allocation, or one leaf of a tree.
//!
//! The queue is local to the replica. Its data is in no table, and counts in no total, so no logged
//! command depends on the pace of freeing.

use std::vec::IntoIter;

use super::item::Item;
use super::slot_table::{Part, SlotTable};
use super::slots::Page;
use super::snapshot_view::{CowEntries, CowEntry};
use crate::values::tree::LONG_TEXTS_PER_LEAF;
use crate::values::{Kind, Large};

/// An item larger than this is queued and freed later, in a step of its own.
const BIG_BYTES: usize = 64 << 10;

/// Beyond this many queued bytes, items are freed at once: one entry may create and remove many.
/// Each shard has a queue, and the least margin above a node's memory limit is 64 MiB.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// Freeing this many bytes counts like freeing one more item.
const BYTES_PER_STEP: usize = 4 << 10;

/// A leaf of a tree has more bytes than this, on average.
const LEAF_BYTES_MIN: usize = 64;

/// An entry lies in at most this many leaves: a sorted set has two trees.
const LEAVES_PER_ENTRY_MAX: usize = 2;

/// The steps that are spent on the former state of a tree before the rest is queued.
const FORMER_TREE_STEPS: usize = 32;

/// Memory that waits to be freed.
#[derive(Default)]
pub(super) struct FreeQueue {
    /// Big items: keys with their values.
    items: Vec<Item>,
    /// Bytes of `items`.
    waiting: usize,
    /// The tables of whole slots.
    slots: Vec<SlotTable>,
    /// The tables of neighbouring slots, from a flush.
    #[expect(clippy::vec_box, reason = "a flush moves the pages here, and must not copy them")]
    pages: Vec<Box<Page>>,
    /// The old values of a snapshot that no longer needs them.
    cow_entries: Vec<CowEntries>,
    /// The remaining items of the sub-table that is being freed.
    opened: Option<IntoIter<Item>>,
}

impl FreeQueue {
    /// Queues a big item, unless the queue is full; frees a small item at once.
    ///
    /// A big collection is queued even if the queue is full. Freeing it takes long, and such
    /// collections don't pile up, since the commands that build them call [`Self::free_for`]. A
    /// JSON document is no such collection, since its pieces are few, and each edit leaves an old
    /// version.
    pub(super) fn push_item(&mut self, mut item: Item) {
        if let Some(Some(large)) = item.large_mut() {
            // A tree that a script has edited keeps a journal, from which a rollback restores its
            // old state (`values/tree/journal.rs`). That needs a sealed journal, and the rollback
            // may come while the tree waits here.
            large.seal();
        }
        let bytes = item.allocated();
        let frees_slowly = item.large().is_some_and(|large| large.kind() != Kind::Json);
        let may_wait = self.waiting < WAITING_BYTES_MAX || frees_slowly;
        if bytes > BIG_BYTES && may_wait {
            self.waiting += bytes;
            self.items.push(item);
        }
    }

    /// Frees the former state of a changed item, which the undo log has kept. The former state of
    /// an edited tree shares nearly all nodes with the live tree, whatever its size. So a few steps
    /// usually free that state, and only the rest is queued.
    pub(super) fn push_former(&mut self, mut item: Item) {
        if item.large().is_none() || !(0..FORMER_TREE_STEPS).any(|_| item.free_step()) {
            self.push_item(item);
        }
    }

    /// Queues the table of a slot.
    pub(super) fn push_table(&mut self, slot: SlotTable) {
        if !slot.is_unused() {
            self.slots.push(slot);
        }
    }

    /// Queues a page of tables.
    pub(super) fn push_page(&mut self, page: Box<Page>) {
        self.pages.push(page);
    }

    /// Queues the copy-on-write entries of a snapshot view.
    pub(super) fn push_cow_entries(&mut self, cow_entries: CowEntries) {
        self.cow_entries.push(cow_entries);
    }

    /// Frees at least as many leaves as a command has allocated for a new tree. The command has
    /// built at most `built_entries` of the tree's entries, and shares the others.
    pub(super) fn free_for(&mut self, large: &Large, built_entries: usize) {
        let leaves_by_entries = built_entries.min(large.len()) * LEAVES_PER_ENTRY_MAX;
        let leaves_by_bytes = large.sums().bytes as usize / LEAF_BYTES_MIN;
        self.free(leaves_by_entries.min(leaves_by_bytes));
    }

    /// Frees about `at_most` items (a big one counts as several); returns whether all are freed.
    pub(super) fn free(&mut self, at_most: usize) -> bool {
        let mut steps = 0;
        while steps < at_most {
            steps += 1;
            // A page is taken apart into tables, a table into sub-tables, and a sub-table into
            // items. The branches take the smallest kind first, so one container is open at a time.
            if let Some(opened) = &mut self.opened {
                match opened.next() {
                    Some(item) if item.large().is_some() => self.push_item(item),
                    Some(item) => steps += item.allocated() / BYTES_PER_STEP,
                    None => self.opened = None,
                }
            } else if let Some(item) = self.items.last_mut() {
                if matches!(item.large(), Some(Large::String(_) | Large::Module(_))) {
                    // Each piece in the leaf is an allocation.
                    steps += LONG_TEXTS_PER_LEAF - 1;
                }
                if item.free_step() {
                    let bytes = item.allocated();
                    self.waiting -= bytes;
                    steps += item.bytes().len() / BYTES_PER_STEP;
                    self.items.pop();
                }
            } else if let Some(slot) = self.slots.last_mut() {
                match slot.free_step() {
                    Part::Table(table) => {
                        steps += table.allocated() / BYTES_PER_STEP;
                        self.opened = Some(table.into_large());
                    }
                    Part::Expiry => {}
                    Part::Nothing => drop(self.slots.pop()),
                }
            } else if let Some(page) = self.pages.pop() {
                self.slots.extend((*page).into_iter().filter(|slot| !slot.is_unused()));
            } else if let Some(cow_entries) = self.cow_entries.last_mut() {
                match cow_entries.pop_first() {
                    Some((_, cow_entries)) => {
                        for cow_entry in cow_entries {
                            match cow_entry {
                                CowEntry::Item(item) if item.large().is_some() => {
                                    self.push_item(item);
                                }
                                CowEntry::Item(item) => steps += item.allocated() / BYTES_PER_STEP,
                                CowEntry::Absent(_) | CowEntry::Within { .. } => {}
                            }
                            steps += 1;
                        }
                    }
                    None => drop(self.cow_entries.pop()),
                }
            } else {
                return true;
            }
        }
        self.is_empty()
    }

    /// Whether the queue is empty.
    pub(super) fn is_empty(&self) -> bool {
        self.opened.is_none()
            && self.items.is_empty()
            && self.slots.is_empty()
            && self.pages.is_empty()
            && self.cow_entries.is_empty()
    }
}

impl std::fmt::Debug for FreeQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FreeQueue(empty: {})", self.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::super::item::Flat;
    use super::*;

    /// Without the bound, short alternating `SETRANGE` and `DEL` commands would fill the memory of
    /// every replica within one entry.
    #[test]
    fn what_waits_is_bounded() {
        let mut free_queue = FreeQueue::default();
        let value = vec![b'x'; 8 << 20];
        for _ in 0..20 {
            free_queue.push_item(Item::new(b"k", Flat::string(&value), None));
        }
        let allocated: usize = free_queue.items.iter().map(Item::allocated).sum();
        assert_eq!(allocated, free_queue.waiting);
        assert!((WAITING_BYTES_MAX..WAITING_BYTES_MAX + (9 << 20)).contains(&allocated));
        while !free_queue.free(1) {}
        assert_eq!(free_queue.waiting, 0);
    }
}
