//! The vectors of one field on one replica, and the exact search for the nearest.
//!
//! The vectors lie in numbered slots of the [`Store`], which is copied on write. The *candidates*
//! of a search are the documents that its other clauses have left. A long search takes these steps,
//! so that writes can go on (`index/scan.rs`):
//!
//! 1. A [`Snapshot`] shares the store, and notes the column's version.
//! 2. Another thread scans the snapshot. The result, [`Measured`], has the nearest candidates with
//!    some spare ones, and a radius beyond which all other candidates lie.
//! 3. The search asks the [`Journal`] which documents have changed since that version. The search
//!    keeps the unchanged neighbours, and scans only the new and the changed candidates.
//! 4. If too few documents are left within the radius, the search scans all candidates itself.
//!
//! Invariant: [`Vectors::neighbours`] gives the same documents with or without a snapshot's result,
//! and so reads one state of the column. For that, every write of a vector must reach the journal.

mod block;
mod journal;
mod layout;
mod neighbours;
mod pages;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use journal::Journal;
use layout::Layout;
pub(super) use neighbours::{Goal, Neighbours};
use roaring::RoaringBitmap;
use snapshot::Question;
pub(super) use snapshot::{Measured, Snapshot};
use store::Store;

use crate::error::Result;
use crate::vector::{Space, Vector};
use crate::work::{STEP, Work};

/// The journal keeps one change for each vector, and this many more. After still more changes, a
/// new scan costs less than those writes did.
const JOURNAL_LENGTH_MIN: usize = 64;

/// A column fills its unused slots with its last vectors once it has more than one for this many
/// vectors. Otherwise a few survivors would keep every page.
const VECTORS_PER_FREE_SLOT: u64 = 16;

/// The column of a `VECTOR` field. A document may have any number of vectors.
#[derive(Clone, Debug)]
pub(super) struct Vectors {
    layout: Layout,
    store: Arc<Store>,
    /// The unused slots below `slots_end`.
    free: RoaringBitmap,
    /// The slot after the last used one.
    slots_end: u32,
    /// A bound above the ids of all documents.
    ids_end: u32,
    /// The number of vectors.
    count: usize,
    journal: Journal,
}

impl Vectors {
    pub(super) fn new(space: Space) -> Self {
        Self::with_layout(Layout::new(space))
    }

    fn with_layout(layout: Layout) -> Self {
        Self {
            layout,
            store: Arc::new(Store::new(layout)),
            free: RoaringBitmap::new(),
            slots_end: 0,
            ids_end: 0,
            count: 0,
            journal: Journal::default(),
        }
    }

    /// Gives an empty column the [layout for tests](Layout::tiny).
    pub(super) fn use_tiny_layout(&mut self) {
        assert_eq!(self.count, 0, "a layout is chosen before the first write");
        *self = Self::with_layout(Layout::tiny(self.layout.space));
    }

    /// Adds a vector to the document `id`.
    pub(super) fn insert(&mut self, id: u32, vector: &Vector) {
        self.occupy_slot(id, vector);
        self.ids_end = self.ids_end.max(id + 1);
        self.count += 1;
        self.record_change(id);
    }

    /// Removes all vectors of the document `id`.
    pub(super) fn remove(&mut self, id: u32) {
        let count = self.store.slots_of(id).count();
        if count == 0 {
            return;
        }
        self.count -= count;
        // An empty column gives back all its memory. Its new journal makes every earlier snapshot
        // useless, so this change needs no record.
        if self.count == 0 {
            *self = Self::with_layout(self.layout);
            return;
        }
        self.free_slots(id);
        self.record_change(id);
        // Two moves for each removed vector keep the share of unused slots.
        self.compact(2 * count);
    }

    /// Puts a vector into the least unused slot, which keeps the blocks dense.
    fn occupy_slot(&mut self, id: u32, vector: &Vector) {
        let slot = self.free.min().unwrap_or(self.slots_end);
        if !self.free.remove(slot) {
            self.slots_end += 1;
        }
        Arc::make_mut(&mut self.store).insert(slot, id, vector);
    }

    /// Frees the slots of a document.
    fn free_slots(&mut self, id: u32) {
        let store = Arc::make_mut(&mut self.store);
        while let Some(slot) = store.pop(id) {
            self.free.insert(slot);
            let block_start = slot - self.layout.row(slot);
            let block_end = self.slots_end.min(block_start + self.layout.block_slots());
            // A block without vectors gives back its memory.
            if self.free.contains_range(block_start..block_end) {
                store.release_block(slot);
            }
        }
        while self.slots_end > 0 && self.free.remove(self.slots_end - 1) {
            self.slots_end -= 1;
        }
    }

    /// Moves the documents with the last slots into unused ones, while there are too many of
    /// those, and until `vectors_max` have moved. The journal knows only documents, not slots.
    fn compact(&mut self, vectors_max: usize) {
        let mut moved = 0;
        // An update frees slots only for a moment, and must move nothing.
        while moved < vectors_max && self.free.len() > 1 + self.count as u64 / VECTORS_PER_FREE_SLOT
        {
            let id = self.store.document_in(self.slots_end - 1);
            // With too few unused slots, the document would return to its own.
            if self.store.slots_of(id).nth(self.free.len() as usize).is_some() {
                return;
            }
            let vectors: Vec<_> = self.store.slots_of(id).map(|it| self.store.vector(it)).collect();
            self.free_slots(id);
            for vector in &vectors {
                self.occupy_slot(id, vector);
            }
            moved += vectors.len();
        }
    }

    fn record_change(&mut self, id: u32) {
        self.journal.record(id, JOURNAL_LENGTH_MIN + self.count);
    }

    /// The distance of the document's nearest vector, if the document has one.
    pub(super) fn distance(&self, id: u32, query: &Vector, work: &mut Work) -> Result<Option<f64>> {
        work.spend(self.store.slots_of(id).count(), query.space.distance_work())?;
        let distances = self.store.slots_of(id).map(|slot| self.store.distance(slot, query));
        Ok(distances.min_by(f64::total_cmp))
    }

    /// Returns the documents among `candidates` that reach the goal.
    ///
    /// `measured` only saves work, and may have the results of any snapshots of any columns.
    pub(super) fn neighbours(
        &self,
        candidates: &RoaringBitmap,
        query: &Vector,
        goal: Goal,
        measured: &[Measured],
        work: &mut Work,
    ) -> Result<Neighbours> {
        let usable = measured.iter().filter(|it| self.is_usable(&it.question, query, goal));
        // Several clauses or searches may have scanned with the same vector. The result with the
        // most similar candidates leaves the least to do.
        let closest =
            usable.min_by_key(|it| it.question.candidates.symmetric_difference_len(candidates));
        if let Some(measured) = closest {
            let neighbours = self.updated(measured, candidates, goal, work)?;
            // The result is complete if it has enough documents, or if the snapshot has covered the
            // whole radius. Otherwise too many have gone, and the next nearest lie beyond the
            // snapshot's radius.
            if neighbours.all().len() >= goal.count || neighbours.radius() >= goal.radius {
                return Ok(neighbours);
            }
        }
        let mut neighbours = Neighbours::new(goal);
        self.scan(candidates, query, &mut neighbours, work)?;
        Ok(neighbours)
    }

    /// Whether the answer to a snapshot's question helps a search with this query and goal. The
    /// journal must know all changes since the snapshot, and the snapshot must have looked for at
    /// least as many documents, around the same vector and within the same radius.
    fn is_usable(&self, question: &Question, query: &Vector, goal: Goal) -> bool {
        self.journal.reaches(&question.version)
            && question.goal.count >= goal.count
            && question.goal.radius.to_bits() == goal.radius.to_bits()
            && question.query == *query
    }

    /// Returns the present neighbours among `candidates`, as far as they lie within a snapshot's
    /// radius.
    fn updated(
        &self,
        measured: &Measured,
        candidates: &RoaringBitmap,
        goal: Goal,
        work: &mut Work,
    ) -> Result<Neighbours> {
        let Measured { question, neighbours: earlier } = measured;
        let changed = self.journal.changed_since(&question.version);
        let unchanged = (candidates & &question.candidates) - changed;
        // The snapshot has dropped all that lay beyond its radius. A new document out there may not
        // be the next nearest, so the radius must stay.
        let mut neighbours = Neighbours::new(Goal { radius: earlier.radius(), ..goal });
        work.spend(earlier.all().len(), 2 * STEP)?;
        for neighbour in earlier.all().iter().filter(|it| unchanged.contains(it.id)) {
            neighbours.offer(*neighbour);
        }
        self.scan(&(candidates - unchanged), &question.query, &mut neighbours, work)?;
        Ok(neighbours)
    }

    /// Offers the vectors of all `candidates` to `neighbours`, on this thread.
    fn scan(
        &self,
        candidates: &RoaringBitmap,
        query: &Vector,
        neighbours: &mut Neighbours,
        work: &mut Work,
    ) -> Result<()> {
        let slots = self.store.slots_of_all(candidates);
        work.spend(candidates.len() as usize, STEP)?;
        work.spend(1, query.space.scan_work(slots.len() as u64))?;
        self.store.scan(&slots, query, neighbours, &|| true).expect("nothing stops the scan");
        Ok(())
    }

    /// Shares the present vectors with a scan on another thread, whose estimated cost is `work`.
    pub(super) fn snapshot(
        &self,
        candidates: RoaringBitmap,
        query: &Vector,
        goal: Goal,
        work: u64,
    ) -> Snapshot {
        let question = Question {
            version: self.journal.version(),
            query: query.clone(),
            goal: Goal { count: goal.count.saturating_add(self.layout.spare_neighbours), ..goal },
            candidates,
        };
        Snapshot { store: self.store.clone(), question, work }
    }

    /// The number of vectors.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// An estimate of the memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.count * self.layout.space.indexed_bytes() + self.ids_end as usize * size_of::<u32>()
    }
}
