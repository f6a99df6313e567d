//! The simulator measures no memory. A node gets its own count, and a limit.

use flotilla_node::{MemoryUse, memory_bytes};

use super::Cluster;
use crate::check::budget;
use crate::features::Feature;
use crate::machine::Incoming;

const MAX_BYTES: u64 = 1 << 30;
/// The memory of a node without data.
const OVERHEAD_BYTES: u64 = 8 << 20;

impl Cluster {
    /// Tells a node that its limit is ample, or below its data while that fault lasts.
    pub(crate) fn report_memory(&mut self, at: usize) {
        let Some(process) = &self.machines[at].process else { return };
        match budget::check_logs(&process.node) {
            Ok(logs) => self.counters.budgets_checked += logs,
            Err(broken) => return self.fail(format!("node {}: {broken}", at + 1)),
        }
        let share = process.node.memory_share();
        // Far above its limit, a node refuses writes also if it can evict.
        let low =
            if self.config.features.has(Feature::Eviction) { OVERHEAD_BYTES / 8 * 7 } else { 1 };
        let given = process.node.options().startup.setting("maxmemory");
        let ample = given.and_then(|bytes| memory_bytes(bytes).ok()).unwrap_or(MAX_BYTES);
        let max_bytes = process.memory_full_since.map_or(ample, |_| low);
        let used_bytes = OVERHEAD_BYTES + share.tables + share.buffers;
        let memory = MemoryUse { used_bytes, max_bytes, ..MemoryUse::default() };
        self.notify_node(at, self.machines[at].boots, Incoming::Memory(memory));
    }
}
