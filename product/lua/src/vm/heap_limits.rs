//! The limits on a state's heap: a fixed one, and one that the caller sets for each run.
//!
//! Both read only the heap's own counts, which are equal on all replicas.

use crate::engine::Limit;
use crate::heap::Heap;

/// The limits of the present run.
pub(super) struct HeapLimits {
    /// The engine's limit on the live bytes.
    fixed_bytes: usize,
    /// The limit on the live bytes in this run.
    pub(super) live_bytes: usize,
    /// The limit on the resident bytes in this run.
    resident_bytes: usize,
    /// The live and the resident bytes when the run began.
    live_before: usize,
    resident_before: usize,
}

impl HeapLimits {
    pub(super) fn new(fixed_bytes: usize) -> Self {
        Self {
            fixed_bytes,
            live_bytes: fixed_bytes,
            resident_bytes: usize::MAX,
            live_before: 0,
            resident_before: 0,
        }
    }

    /// Leaves only the fixed limit.
    pub(super) fn lift(&mut self) {
        *self = Self::new(self.fixed_bytes);
    }

    /// Counts the run's memory from the heap's present state.
    pub(super) fn begin_run(&mut self, heap: &Heap) {
        self.live_before = heap.used_bytes();
        self.resident_before = heap.resident_bytes();
    }

    /// Lets the run add this much memory in all, and half of it as live values. `None` changes
    /// nothing.
    pub(super) fn allow(&mut self, bytes: Option<usize>) {
        let Some(bytes) = bytes else { return };
        self.live_bytes = self.fixed_bytes.min(self.live_before + bytes / 2);
        self.resident_bytes = self.resident_before.saturating_add(bytes);
    }

    /// The memory that the run has added.
    pub(super) fn added_bytes(&self, heap: &Heap) -> usize {
        heap.resident_bytes().saturating_sub(self.resident_before)
    }

    /// Whether the heap may grow by this many bytes.
    #[inline]
    pub(super) fn has_room(&self, heap: &Heap, bytes: usize) -> bool {
        heap.used_bytes().saturating_add(bytes) <= self.live_bytes
            && heap.resident_bytes().saturating_add(bytes) <= self.resident_bytes
    }

    /// The limit at which the run lacks room.
    pub(super) fn lowest(&self) -> Limit {
        if self.live_bytes < self.fixed_bytes { Limit::FreeMemory } else { Limit::Memory }
    }
}
