//! The bound on the work of paths. A short path such as `$..*..*..*` can take exponential time.

use crate::{DEPTH_MAX, Error};

/// `$..a` reads a byte twice for each level around it. This allows twice that at any depth.
const PASSES_MAX: usize = 4 * DEPTH_MAX;

/// The work that any document allows, about a millisecond, and the most, about a second.
const WORK_MIN: usize = 1 << 20;
const WORK_MAX: usize = 1 << 29;

/// Handling a value costs as much as reading this many bytes.
const VALUE_WORK: usize = 8;

/// Counts work in bytes read. Time would differ between replicas.
#[derive(Clone, Debug)]
pub struct Budget {
    spent: usize,
    limit: usize,
}

impl Budget {
    /// The budget for a text of this length.
    pub fn for_bytes(len: usize) -> Self {
        Self { spent: 0, limit: len.saturating_mul(PASSES_MAX).clamp(WORK_MIN, WORK_MAX) }
    }

    /// Accounts for one value, of which `bytes` are read.
    pub fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        self.spent += VALUE_WORK + bytes;
        if self.spent > self.limit {
            return Err(Error::TooMuchWork);
        }
        Ok(())
    }

    /// The work so far.
    pub fn spent(&self) -> usize {
        self.spent
    }
}
