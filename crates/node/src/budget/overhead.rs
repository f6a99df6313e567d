//! Estimates the overhead of the tables.
//!
//! *Data* is the size of the tables and their *overhead*: hash tables, the allocator's rounding,
//! connections. The overhead is the rest of the allocated bytes, so a measurement also holds the
//! passing copies of the driver and of jobs. The estimate therefore rises quickly only with the
//! tables.

use crate::event::MemoryUse;

/// Beside tables that keep their size, one measurement adds at most this part of the limit.
const DRIFT_PART: u64 = 4_096;

/// The estimate of the overhead.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overhead {
    pub(crate) bytes: u64,
    /// The size of the tables at the last measurement.
    pub(crate) tables: u64,
}

impl Overhead {
    /// The part that counts as data. Beside small tables most overhead is memory that the process
    /// keeps for reuse, which the headroom above the limit covers.
    pub(crate) fn of_data(self, memory: MemoryUse) -> u64 {
        let kept = memory.kept_bytes_max.min(memory.max_bytes / 2);
        self.bytes.saturating_sub(kept).max(self.bytes.min(self.tables / 2))
    }

    /// The next estimate. Long values and jobs make a measurement `is_noisy`.
    pub(crate) fn follow(self, measured: Self, limit: u64, is_noisy: bool) -> Self {
        let drift = limit / DRIFT_PART;
        let grown = measured.tables.saturating_sub(self.tables);
        let most = self.bytes.saturating_add(if is_noisy { drift / 16 } else { drift + 2 * grown });
        // Buffers may share their bytes, and then hide overhead.
        let shrunk = self.tables.saturating_sub(measured.tables);
        let least = (self.bytes - self.bytes / 32).saturating_sub(2 * shrunk);
        Self {
            bytes: measured.bytes.clamp(if is_noisy { self.bytes } else { least }, most),
            ..measured
        }
    }
}

#[cfg(test)]
mod tests;
