//! The *hard stop*: the size of the process's data at which no search index grows any more.
//!
//! At the memory limit, clients' writes are refused. But the writes under way must still be applied
//! and indexed. So the hard stop lies a little above the limit, within the margin by which the
//! resident size may exceed that limit. `indexing.rs` stops the indexes there, and `growth.rs`
//! divides the room below the stop among the batches of writes. That room also limits each request
//! (`grants.rs`).

use flotilla_node_base::budget::{Budget, Fraction};
use flotilla_node_base::event::MemoryUse;
use flotilla_node_io::transport::codec::Capacity;

use crate::growth::{COPIES_MAX, Growth};

/// The hard stop lies above the limit by one in so many parts, and by at least so many bytes.
const HARD_STOP_PARTS: u64 = 24;
const HARD_STOP_BYTES_MIN: u64 = 16 << 20;
/// The resident size may exceed the limit by this margin, and by at least these bytes.
const MARGIN: Fraction = Fraction(15, 100);
const MARGIN_BYTES_MIN: u64 = 64 << 20;
/// The program and its stacks take this much of the margin.
const PROGRAM_BYTES: u64 = 16 << 20;
/// This part of the rest may be allocated. The allocator needs the remainder for its sparse pages.
const ALLOCATED_OF_MARGIN: Fraction = Fraction(3, 5);
/// Other memory lowers the stop. But the indexes keep one in this many parts of the span from
/// `data_max`, where writes are refused, to the highest stop.
const KEPT_ROOM_PARTS: u64 = 4;

impl Growth {
    /// Whether the data is below its limit. Otherwise one `FT.CREATE` could exhaust the memory of
    /// all replicas, and again at each start.
    pub(crate) fn has_room_for_builds(&self, data_bytes: u64, evicts: bool) -> bool {
        let Some(memory) = self.memory else { return true };
        // A node that is full only by its reservation must still build the indexes for which that
        // memory is reserved.
        if self.own.memory == Capacity::Full && self.reserved_bytes == 0 {
            return false;
        }
        // A cache stays at its limit, and evicts keys to make room.
        data_bytes < if evicts { memory.max_bytes } else { memory.data_max() }
    }

    /// The bytes by which this much data may grow; `u64::MAX` before the first measurement.
    pub fn room_below_hard_stop(&self, data_bytes: u64) -> u64 {
        let Some(memory) = self.memory else { return u64::MAX };
        let measured_data = self.data_bytes - self.reserved_bytes;
        let other_bytes = memory.used_bytes.saturating_sub(measured_data);
        hard_stop(memory, other_bytes).saturating_sub(data_bytes)
    }

    /// The memory that this node's requests may take, beside this much data and the buffers beyond
    /// their budget; `None` before the first measurement.
    pub(crate) fn spare_bytes(&self, budget: &Budget, data_bytes: u64) -> Option<u64> {
        // The other nodes of the process apply the same requests.
        let copies = u64::from(self.memory?.other_nodes + 1).min(COPIES_MAX as u64);
        let room_bytes = self.room_below_hard_stop(data_bytes + self.reserved_bytes) / copies;
        Some(room_bytes.saturating_sub(budget.excess_bytes()))
    }
}

/// The data of the process beyond which no index grows, bytes. The stop is lower while the process
/// has many `other_bytes`, such as the copies of a long transaction.
fn hard_stop(memory: MemoryUse, other_bytes: u64) -> u64 {
    let limit = memory.max_bytes;
    let highest = limit.saturating_add((limit / HARD_STOP_PARTS).max(HARD_STOP_BYTES_MIN));
    let lowest = memory.data_max() + (highest - memory.data_max()) / KEPT_ROOM_PARTS;
    let margin = MARGIN.of(limit).max(MARGIN_BYTES_MIN);
    let allocated_max = limit.saturating_add(ALLOCATED_OF_MARGIN.of(margin - PROGRAM_BYTES));
    allocated_max.saturating_sub(other_bytes).clamp(lowest, highest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_buffers_lower_the_hard_stop() {
        let memory = MemoryUse { max_bytes: 128 << 20, ..MemoryUse::default() };
        let stops = [0, 12, 26, 500].map(|other: u64| hard_stop(memory, other << 20) >> 20);
        assert_eq!(stops, [144, 144, 130, 126]);
    }
}
