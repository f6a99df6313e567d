//! The limits on the work and the memory of an aggregation, on one shard or at the client's node.
//!
//! The limit on work (`work.rs`) usually bounds the memory too. But a `TIMEOUT` can allow far more
//! work, so each step also counts the bytes that it keeps. Beyond either limit, the whole
//! aggregation fails.
//!
//! A step may release only bytes that it has allocated. To drop temporary values, a step notes
//! [`Budget::bytes`] first, and releases the difference afterwards.

use crate::error::{Error, Result};
use crate::limits::AGGREGATION_BYTES_MAX;
use crate::work::{BYTE, Work};

/// The bytes that rows, groups and computed values hold.
#[derive(Debug)]
pub(crate) struct Memory {
    bytes: usize,
    bytes_max: usize,
}

impl Memory {
    /// Allows the caller's limit, or the crate's if that is lower.
    pub(crate) fn up_to(bytes_max: Option<usize>) -> Self {
        let bytes_max = bytes_max.unwrap_or(usize::MAX).min(AGGREGATION_BYTES_MAX);
        Self { bytes: 0, bytes_max }
    }
}

/// The work and the memory that a step may use.
#[derive(Debug)]
pub(crate) struct Budget<'a> {
    pub(crate) work: &'a mut Work,
    pub(crate) memory: &'a mut Memory,
}

impl Budget<'_> {
    /// Counts new bytes, with the work of writing them. Fails beyond either limit.
    pub(super) fn allocate(&mut self, bytes: usize) -> Result<()> {
        self.memory.bytes = self.memory.bytes.saturating_add(bytes);
        if self.memory.bytes > self.memory.bytes_max {
            return Err(Error::ResultTooLarge(self.memory.bytes_max));
        }
        self.work.spend(bytes, BYTE)
    }

    /// Gives back bytes that [`Self::allocate`] has counted. Their work stays counted.
    pub(super) fn release(&mut self, bytes: usize) {
        self.memory.bytes = self.memory.bytes.checked_sub(bytes).expect("the bytes were counted");
    }

    /// The bytes in use.
    pub(super) fn bytes(&self) -> usize {
        self.memory.bytes
    }
}
