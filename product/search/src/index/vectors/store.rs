//! The vectors of a field in numbered slots, and the way from a document to its slots.
//!
//! The slots lie in blocks (`block.rs`). A document may have several vectors, whose slots form a
//! linked list. The caller (`mod.rs`) chooses the free slots.
//!
//! A scan on another thread reads a clone of the store. Blocks and links are copied on write, so
//! later writes don't change that clone.
//!
//! Invariant: a slot is occupied exactly if it is in the list of one document.

use std::iter;
use std::num::NonZero;
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::Layout;
use super::block::Block;
use super::neighbours::Neighbours;
use super::pages::Pages;
use crate::vector::bound::Target;
use crate::vector::{Vector, VectorView};

/// All that a scan reads. A clone shares the blocks, and a write copies only what it touches.
#[derive(Clone, Debug)]
pub(super) struct Store {
    layout: Layout,
    /// A block without vectors has no memory.
    blocks: Vec<Option<Arc<Block>>>,
    /// The first slot of each document, by id.
    first: Links,
    /// The next slot of the same document, by slot.
    next: Links,
}

/// A map from small numbers to slots. A slot is stored plus one, so that a link takes four bytes.
#[derive(Clone, Debug)]
struct Links(Pages<Option<NonZero<u32>>>);

impl Store {
    pub(super) fn new(layout: Layout) -> Self {
        Self { layout, blocks: Vec::new(), first: Links::new(), next: Links::new() }
    }

    /// Puts a further vector of the document `id` into an unused slot.
    pub(super) fn insert(&mut self, slot: u32, id: u32, vector: &Vector) {
        let position = self.layout.block(slot);
        if position >= self.blocks.len() {
            self.blocks.resize(position + 1, None);
        }
        let block = self.blocks[position].get_or_insert_with(|| Block::new(self.layout).into());
        Arc::make_mut(block).insert(self.layout.row(slot), id, vector);
        self.next.set(slot, self.first.get(id));
        self.first.set(id, Some(slot));
    }

    /// Removes one of the vectors of a document, if it has any, and returns the freed slot.
    pub(super) fn pop(&mut self, id: u32) -> Option<u32> {
        let slot = self.first.get(id)?;
        self.first.set(id, self.next.get(slot));
        let block = self.blocks[self.layout.block(slot)].as_mut().expect("the slot is in use");
        Arc::make_mut(block).remove(self.layout.row(slot));
        Some(slot)
    }

    /// The document that has an occupied slot.
    pub(super) fn document_in(&self, slot: u32) -> u32 {
        self.block(slot).document_in(self.layout.row(slot))
    }

    /// A copy of the vector in an occupied slot.
    pub(super) fn vector(&self, slot: u32) -> Vector {
        let VectorView { bytes, squared_norm } = self.block(slot).vector(self.layout.row(slot));
        Vector { space: self.layout.space, bytes: bytes.to_vec(), squared_norm }
    }

    /// Drops the block of `slot`, which has no vectors left.
    pub(super) fn release_block(&mut self, slot: u32) {
        self.blocks[self.layout.block(slot)] = None;
    }

    /// The slots of a document.
    #[inline]
    pub(super) fn slots_of(&self, id: u32) -> impl Iterator<Item = u32> {
        iter::successors(self.first.get(id), |&slot| self.next.get(slot))
    }

    /// The slots of all these documents, in ascending order.
    pub(super) fn slots_of_all(&self, ids: &RoaringBitmap) -> Vec<u32> {
        let mut slots = Vec::with_capacity(ids.len() as usize);
        let mut ids = ids.iter();
        while let Some(adjacent) = ids.next_range() {
            for id in adjacent {
                for slot in self.slots_of(id) {
                    slots.push(slot);
                }
            }
        }
        // Ids and slots are both reused from the least on, so this is mostly sorted already.
        slots.sort_unstable();
        slots
    }

    /// The distance between `query` and the vector in `slot`.
    pub(super) fn distance(&self, slot: u32, query: &Vector) -> f64 {
        self.block(slot).distance(self.layout.row(slot), query)
    }

    /// Offers the vectors in the ascending `slots` to `neighbours`, and prunes those. Returns the
    /// number of distances that were computed. Asks `is_wanted` before each block, and returns
    /// `None` if that gives false.
    pub(super) fn scan(
        &self,
        slots: &[u32],
        query: &Vector,
        neighbours: &mut Neighbours,
        is_wanted: &dyn Fn() -> bool,
    ) -> Option<usize> {
        let target = if self.layout.has_codes { Target::new(query) } else { None };
        let mut measured = 0;
        for slots in slots.chunk_by(|a, b| self.layout.block(*a) == self.layout.block(*b)) {
            if !is_wanted() {
                return None;
            }
            measured += self.block(slots[0]).scan(slots, query, target.as_ref(), neighbours);
        }
        neighbours.prune();
        Some(measured)
    }

    fn block(&self, slot: u32) -> &Block {
        self.blocks[self.layout.block(slot)].as_ref().expect("the slot is in use")
    }
}

impl Links {
    fn new() -> Self {
        Self(Pages::new(1))
    }

    fn set(&mut self, from: u32, slot: Option<u32>) {
        // An empty link needs no page. So where each document has one vector, `next` has no pages
        // at all.
        if self.get(from) == slot {
            return;
        }
        self.0.row_mut(from)[0] = slot.and_then(|slot| NonZero::new(slot + 1));
    }

    #[inline]
    fn get(&self, from: u32) -> Option<u32> {
        let stored = self.0.get(from)?[0]?;
        Some(stored.get() - 1)
    }
}
