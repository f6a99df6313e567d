//! A slab: values under small ids that the slab hands out, for an index's documents, words and sort
//! texts.
//!
//! The least free id is reused first, so sets of ids stay dense. A value keeps its id until its
//! removal. Ids depend on the order of earlier writes, so no reply may depend on them.

use std::ops::{Index, IndexMut};

use roaring::RoaringBitmap;

/// The slots of a page. Growth copies at most one page, so a large index never pauses.
const PAGE_SLOTS: u32 = 1024;

/// A map from ids to values. Indexing it with an unused id panics.
#[derive(Clone, Debug)]
pub(super) struct Slab<T> {
    /// The slots of each [`PAGE_SLOTS`] adjacent ids. A page without values has no memory, and
    /// grows again from its first slot.
    pages: Vec<Vec<Option<T>>>,
    /// The unused ids below `end`.
    free: RoaringBitmap,
    /// The least id that was never used.
    end: u32,
}

impl<T> Slab<T> {
    /// Stores a value, and returns its id.
    pub(super) fn insert(&mut self, value: T) -> u32 {
        let id = self.free.min().unwrap_or(self.end);
        if !self.free.remove(id) {
            self.end += 1;
        }
        let (page, slot) = locate(id);
        if page == self.pages.len() {
            self.pages.push(Vec::new());
        }
        let page = &mut self.pages[page];
        // The id is the least free one, so all earlier slots of its page are in use, and exist.
        if slot == page.len() {
            page.push(None);
        }
        assert!(page[slot].is_none(), "a free id has no value");
        page[slot] = Some(value);
        id
    }

    /// Takes the value of an id that is in use.
    pub(super) fn remove(&mut self, id: u32) -> T {
        let (page, slot) = locate(id);
        let value = self.pages[page][slot].take().expect("the id is in use");
        self.free.insert(id);
        if self.is_block_free(id, PAGE_SLOTS) {
            self.pages[page] = Vec::new();
        }
        value
    }

    /// The value of an id, if the id is in use.
    pub(super) fn get(&self, id: u32) -> Option<&T> {
        let (page, slot) = locate(id);
        self.pages.get(page)?.get(slot)?.as_ref()
    }

    /// Whether the aligned block of `size` ids around `id` is unused.
    pub(super) fn is_block_free(&self, id: u32, size: u32) -> bool {
        let start = id - id % size;
        self.free.contains_range(start..self.end.min(start + size))
    }

    /// A bound above all ids.
    pub(super) fn end(&self) -> u32 {
        self.end
    }
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { pages: Vec::new(), free: RoaringBitmap::new(), end: 0 }
    }
}

impl<T> Index<u32> for Slab<T> {
    type Output = T;

    fn index(&self, id: u32) -> &T {
        self.get(id).expect("the id is in use")
    }
}

impl<T> IndexMut<u32> for Slab<T> {
    fn index_mut(&mut self, id: u32) -> &mut T {
        let (page, slot) = locate(id);
        self.pages[page][slot].as_mut().expect("the id is in use")
    }
}

/// The page and the slot of an id.
fn locate(id: u32) -> (usize, usize) {
    ((id / PAGE_SLOTS) as usize, (id % PAGE_SLOTS) as usize)
}
