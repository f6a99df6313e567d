//! The vectors of one field, in shared chunks that are copied on write.
//!
//! A [`Snapshot`] shares the chunks, and another thread measures its distances while writes go on.
//! Every write gets a new version. A measured distance is valid if the slot's version is not newer
//! than the snapshot; the search computes all other distances itself.

use std::sync::Arc;
use std::{array, iter};

use roaring::RoaringBitmap;

use super::slab::Slab;
use crate::error::Result;
use crate::vector::{STREAMS, Space, Vector};
use crate::work::{STEP, Work};

/// A write during a scan copies one chunk, and a snapshot counts a reference to each.
const CHUNK_BYTES: usize = 128 << 10;
/// Each vector follows its squared norm.
const NORM_BYTES: usize = size_of::<f64>();

#[derive(Clone, Debug)]
pub(super) struct Vectors {
    chunks: Store,
    slots: Slab<Slot>,
    /// The first slot of each document, by id.
    first: Vec<Option<u32>>,
    count: usize,
    version: u64,
    identity: Identity,
}

#[derive(Clone, Debug)]
struct Slot {
    version: u64,
    /// The document's next vector.
    next: Option<u32>,
}

#[derive(Clone, Debug)]
struct Store {
    chunks: Vec<Arc<Vec<u8>>>,
    slot_bytes: usize,
    slots_per_chunk: u32,
}

/// Tells apart the columns whose versions are not comparable, such as a column and its clone.
#[derive(Debug, Default)]
struct Identity(Arc<()>);

impl Clone for Identity {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Vectors {
    pub(super) fn new(space: Space) -> Self {
        let slot_bytes = NORM_BYTES + space.vector_bytes();
        let slots_per_chunk = (CHUNK_BYTES / slot_bytes).max(1) as u32;
        Self {
            chunks: Store { chunks: Vec::new(), slot_bytes, slots_per_chunk },
            slots: Slab::default(),
            first: Vec::new(),
            count: 0,
            version: 0,
            identity: Identity::default(),
        }
    }

    pub(super) fn insert(&mut self, id: u32, vector: &Vector) {
        let id = id as usize;
        if id >= self.first.len() {
            self.first.resize(id + 1, None);
        }
        self.version += 1;
        self.count += 1;
        let slot = self.slots.insert(Slot { version: self.version, next: self.first[id] });
        self.first[id] = Some(slot);
        self.chunks.write(slot, vector);
    }

    pub(super) fn remove(&mut self, id: u32) {
        let mut next = self.first.get_mut(id as usize).and_then(Option::take);
        while let Some(slot) = next {
            next = self.slots.remove(slot).next;
            self.count -= 1;
            if self.slots.is_block_free(slot, self.chunks.slots_per_chunk) {
                self.chunks.release(slot);
            }
        }
        if self.count == 0 {
            self.first = Vec::new();
        }
    }

    /// The distance of the document's nearest vector. `measured` must pass [`Self::can_use`].
    pub(super) fn distance(
        &self,
        id: u32,
        from: &Vector,
        measured: Option<&Measured>,
        work: &mut Work,
    ) -> Result<Option<f64>> {
        let mut least: Option<f64> = None;
        for slot in self.slots_of(id) {
            let known = measured.and_then(|it| it.distance(slot, self.slots[slot].version));
            work.spend(1, if known.is_some() { 2 * STEP } else { from.space.distance_work() })?;
            let distance = known.unwrap_or_else(|| self.chunks.distance(slot, from));
            least = Some(least.map_or(distance, |least| least.min(distance)));
        }
        Ok(least)
    }

    /// Whether `measured` has distances between `from` and this column.
    pub(super) fn can_use(&self, measured: &Measured, from: &Vector) -> bool {
        Arc::ptr_eq(&measured.column, &self.identity.0) && measured.from == *from
    }

    pub(super) fn snapshot(&self, ids: &RoaringBitmap, from: &Vector) -> Snapshot {
        let mut slots = Vec::with_capacity(ids.len() as usize);
        for id in ids {
            slots.extend(self.slots_of(id));
        }
        let result = Measured {
            column: self.identity.0.clone(),
            version: self.version,
            from: from.clone(),
            distances: Vec::new(),
        };
        Snapshot { chunks: self.chunks.clone(), slots, result }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn bytes(&self) -> usize {
        let slot_bytes = self.chunks.slot_bytes + size_of::<Slot>();
        self.count * slot_bytes + size_of_val(self.first.as_slice())
    }

    fn slots_of(&self, id: u32) -> impl Iterator<Item = u32> {
        let first = self.first.get(id as usize).copied().flatten();
        iter::successors(first, |&slot| self.slots[slot].next)
    }
}

impl Store {
    fn write(&mut self, slot: u32, vector: &Vector) {
        let (chunk, start) = self.place(slot);
        if chunk == self.chunks.len() {
            self.chunks.push(Arc::default());
        }
        let bytes = Arc::make_mut(&mut self.chunks[chunk]);
        let end = start + self.slot_bytes;
        if end > bytes.capacity() {
            // Only the first chunk grows by doubling, which keeps a small index small.
            let full = self.slots_per_chunk as usize * self.slot_bytes;
            let capacity = if chunk == 0 { full.min(2 * end) } else { full };
            bytes.reserve_exact(capacity - bytes.len());
        }
        bytes.resize(end.max(bytes.len()), 0);
        let (norm, elements) = bytes[start..end].split_at_mut(NORM_BYTES);
        norm.copy_from_slice(&vector.squared_norm.to_le_bytes());
        elements.copy_from_slice(&vector.bytes);
    }

    /// Drops this reference to the chunk of `slot`.
    fn release(&mut self, slot: u32) {
        let (chunk, _) = self.place(slot);
        self.chunks[chunk] = Arc::default();
    }

    fn distance(&self, slot: u32, from: &Vector) -> f64 {
        let (elements, squared_norm) = self.read(slot);
        from.distance(elements, squared_norm)
    }

    /// The elements and the squared norm in `slot`.
    fn read(&self, slot: u32) -> (&[u8], f64) {
        let (chunk, start) = self.place(slot);
        let bytes = &self.chunks[chunk][start..start + self.slot_bytes];
        let (norm, elements) = bytes.split_first_chunk().expect("a slot begins with a norm");
        (elements, f64::from_le_bytes(*norm))
    }

    /// The chunk of `slot`, and the slot's offset in that chunk.
    fn place(&self, slot: u32) -> (usize, usize) {
        let position = (slot % self.slots_per_chunk) as usize;
        ((slot / self.slots_per_chunk) as usize, position * self.slot_bytes)
    }
}

/// Some vectors of a column, as they were at one version.
#[derive(Debug)]
pub(super) struct Snapshot {
    chunks: Store,
    slots: Vec<u32>,
    result: Measured,
}

impl Snapshot {
    pub(super) fn work(&self) -> u64 {
        self.slots.len() as u64 * self.result.from.space.distance_work()
    }

    pub(super) fn measure(self, is_wanted: &dyn Fn() -> bool) -> Option<Measured> {
        let Self { mut chunks, mut slots, mut result } = self;
        slots.sort_unstable();
        result.distances = vec![f64::NAN; slots.last().map_or(0, |&last| last as usize + 1)];
        let per_chunk = chunks.slots_per_chunk;
        for neighbours in slots.chunk_by(|a, b| a / per_chunk == b / per_chunk) {
            if !is_wanted() {
                return None;
            }
            let per_stream = neighbours.len() / STREAMS;
            for step in 0..per_stream {
                let batch = array::from_fn(|stream| neighbours[stream * per_stream + step]);
                let distances = result.from.distances(batch.map(|slot| chunks.read(slot)));
                for (slot, distance) in batch.into_iter().zip(distances) {
                    result.distances[slot as usize] = distance;
                }
            }
            for &slot in &neighbours[per_stream * STREAMS..] {
                result.distances[slot as usize] = chunks.distance(slot, &result.from);
            }
            // Later writes to this chunk need no copy.
            chunks.release(neighbours[0]);
        }
        Some(result)
    }
}

/// The distances of a snapshot's vectors.
#[derive(Debug)]
pub(super) struct Measured {
    column: Arc<()>,
    version: u64,
    from: Vector,
    /// By slot; NaN for a slot outside the snapshot.
    distances: Vec<f64>,
}

impl Measured {
    fn distance(&self, slot: u32, version: u64) -> Option<f64> {
        // The slot holds another vector than the snapshot did.
        if version > self.version {
            return None;
        }
        self.distances.get(slot as usize).copied().filter(|distance| !distance.is_nan())
    }
}
