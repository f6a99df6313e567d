//! The simulator measures no memory; it tells a node what the server would have measured.

use flotilla_node::MemoryUse;

use super::Cluster;
use crate::features::Feature;
use crate::machine::Incoming;

const MAX_BYTES: u64 = 1 << 30;
/// The limit with eviction: so low that entries leave the log's window in memory (P27).
const CACHE_MAX_BYTES: u64 = 256 << 10;

impl Cluster {
    /// Tells a node that its memory is empty, or full while that fault lasts.
    pub(crate) fn report_memory(&mut self, at: usize) {
        let Some(process) = &self.machines[at].process else { return };
        let evicts = self.config.features.has(Feature::Eviction);
        // The planner moves no replica to a node with so little room.
        let is_small = evicts && !self.config.changes_membership();
        let max_bytes = if is_small { CACHE_MAX_BYTES } else { MAX_BYTES };
        // A node that evicts smooths its measurements, and would reach a mere 100 % too late.
        let full_bytes = if evicts { max_bytes / 5 * 7 } else { max_bytes };
        let used_bytes = process.memory_full_since.map_or(0, |_| full_bytes);
        let memory = MemoryUse { used_bytes, max_bytes, other_nodes: 0 };
        self.notify_node(at, self.machines[at].boots, Incoming::Memory(memory));
    }
}
