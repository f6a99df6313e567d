//! The bound on the work of paths. A short path such as `$..*..*..*` can take exponential time.

use crate::limits::{PASSES_MAX, WORK_BYTES_MAX};
use crate::{Error, PATH_BYTES_MAX};

/// The work that even the shortest document allows.
const WORK_BYTES_MIN: usize = PASSES_MAX * (2 << 10);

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
        Self {
            spent: 0,
            limit: len.saturating_mul(PASSES_MAX).clamp(WORK_BYTES_MIN, WORK_BYTES_MAX),
        }
    }

    /// Estimates the work of a path on a text of this length, without parsing the path.
    pub fn estimate(path: &[u8], len: usize) -> usize {
        let path = &path[..path.len().min(PATH_BYTES_MAX)];
        let limit = Self::for_bytes(len).limit;
        // Only these steps select a byte more than once.
        if path.contains(&b',') || path.windows(2).any(|pair| pair == b"..") {
            return limit;
        }
        let passes = match path.iter().position(|&byte| byte == b'?') {
            // A filter reads its operands for each value, and an operand from `$` has any length.
            Some(filter) if path[filter..].contains(&b'$') => return limit,
            Some(_) => path.len(),
            None => path.iter().filter(|byte| b".[".contains(byte)).count(),
        };
        len.saturating_mul(passes).min(limit)
    }

    /// Lowers the limit.
    pub fn at_most(self, bytes: usize) -> Self {
        Self { limit: self.limit.min(bytes), ..self }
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
