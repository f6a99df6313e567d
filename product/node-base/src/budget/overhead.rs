//! Estimates the *overhead* of the tables: hash tables, the allocator's rounding, connections.
//!
//! Overhead counts as data, so too high an estimate evicts keys or refuses writes, and too low an
//! estimate lets the process outgrow its limit. A node can measure overhead only as a remainder:
//!
//! ```text
//! measured overhead = allocated bytes - tables - buffers
//! ```
//!
//! The measured overhead also includes the short-lived copies of the driver and of jobs. So the
//! estimate follows the measurements at a limited rate: quickly as far as a change of the tables
//! explains the difference, and otherwise slowly.

use super::Fraction;
use crate::event::MemoryUse;

/// The unexplained rise per measurement. A short-lived copy is gone before it has added much.
const RISE_OF_LIMIT: Fraction = Fraction(1, 4_096);
/// The part of that rise which a noisy measurement may cause. Lasting noise must not hide growth.
const NOISY_RISE: Fraction = Fraction(1, 16);
/// The unexplained fall per measurement. Buffers that share their bytes are counted twice, and then
/// hide overhead for a moment.
const FALL_OF_ESTIMATE: Fraction = Fraction(1, 32);
/// Each byte by which the tables change explains up to this many bytes of overhead.
const OVERHEAD_PER_TABLE_BYTE: u64 = 2;
/// Overhead up to this size is plausible for the tables, and always counts as data.
const PLAUSIBLE_OF_TABLES: Fraction = Fraction(1, 2);
/// At most this much overhead is exempt, so that a tiny limit still bounds the process.
const EXEMPT_OF_LIMIT_MAX: Fraction = Fraction(1, 2);

/// A measurement or an estimate of the overhead.
#[derive(Clone, Copy, Debug)]
pub struct Overhead {
    /// The current estimate.
    pub bytes: u64,
    /// The size of the tables at that time.
    pub table_bytes: u64,
}

impl Overhead {
    /// The part of the overhead that counts as data.
    pub fn data_bytes(self, memory: MemoryUse) -> u64 {
        // Beside small tables, most overhead is memory that the process keeps for reuse. Eviction
        // would not free that memory, and the headroom above the limit covers it.
        let exempt = memory.kept_bytes_max.min(EXEMPT_OF_LIMIT_MAX.of(memory.max_bytes));
        let plausible = self.bytes.min(PLAUSIBLE_OF_TABLES.of(self.table_bytes));
        self.bytes.saturating_sub(exempt).max(plausible)
    }

    /// Returns the next estimate. A measurement `is_noisy` while large copies are known to exist.
    pub fn follow(self, measured: Self, limit_bytes: u64, is_noisy: bool) -> Self {
        let unexplained_rise = RISE_OF_LIMIT.of(limit_bytes);
        if is_noisy {
            // A long value grows the tables too, which must not turn its copies into overhead.
            let highest = self.bytes.saturating_add(NOISY_RISE.of(unexplained_rise));
            return Self { bytes: measured.bytes.clamp(self.bytes, highest), ..measured };
        }
        let grown = measured.table_bytes.saturating_sub(self.table_bytes);
        let highest = self.bytes.saturating_add(unexplained_rise + OVERHEAD_PER_TABLE_BYTE * grown);
        let shrunk = self.table_bytes.saturating_sub(measured.table_bytes);
        let decayed = self.bytes - FALL_OF_ESTIMATE.of(self.bytes);
        let lowest = decayed.saturating_sub(OVERHEAD_PER_TABLE_BYTE * shrunk);
        Self { bytes: measured.bytes.clamp(lowest, highest), ..measured }
    }
}

#[cfg(test)]
mod tests;
