//! Counted *work*: the limit on the time of a search, and on the time that indexing a document may
//! take on the event loop.
//!
//! A unit is about a nanosecond of an optimized build. No clock is read, so a simulated run can be
//! repeated. Indexing also counts its memory here, since a document may need many times its size.
//!
//! Each loop whose length a client or the data decides must call [`Work::spend`], if possible
//! before the loop runs. The constants are rough costs of common operations. A wrong cost changes
//! no reply, except that the limit comes earlier or later.

use crate::compat::Rules;
use crate::error::{Error, Result};

/// One step of a loop over adjacent memory.
pub(crate) const STEP: u64 = 5;
/// A lookup or an allocation, which may miss the processor's cache.
pub(crate) const LOOKUP: u64 = 100;
/// A byte that is parsed or copied into a row. With this cost, the limit on work also bounds the
/// memory of rows.
pub(crate) const BYTE: u64 = 2;
/// A byte that is split into words and indexed.
pub(crate) const INDEXED_BYTE: u64 = 25;
/// An insertion into a large B-tree, or a removal.
pub(crate) const INSERTION: u64 = 5 * LOOKUP;
/// A word that enters or leaves a dictionary, with its stem.
pub(crate) const NEW_WORD: u64 = 25 * LOOKUP;

/// The work done so far, and its limit.
#[derive(Debug)]
pub(crate) struct Work {
    done: u64,
    max: u64,
    /// The rules of the index that the work fills. `None` in a search.
    indexing: Option<Rules>,
    /// The memory that is reserved so far, and its limit.
    bytes: usize,
    bytes_max: usize,
}

impl Work {
    /// No work so far, and a limit of `max` units.
    pub(crate) fn up_to(max: u64) -> Self {
        Self { done: 0, max, indexing: None, bytes: 0, bytes_max: usize::MAX }
    }

    /// The work of indexing one document, within `max` units and `bytes_max` of memory.
    pub(crate) fn of_indexing(rules: Rules, max: u64, bytes_max: usize) -> Self {
        Self { indexing: Some(rules), bytes_max, ..Self::up_to(max) }
    }

    /// Counts the memory of `count` values of `bytes` each, and fails beyond the limit.
    pub(crate) fn reserve(&mut self, count: usize, bytes: usize) -> Result<()> {
        self.bytes = self.bytes.saturating_add(count.saturating_mul(bytes));
        // At level 5, the limit on work must first decide whether the document needs any memory.
        if self.bytes_left().is_none() && !self.is_at_level_5() {
            return Err(Error::OutOfMemory);
        }
        Ok(())
    }

    /// Counts `count` operations of `cost` units each, and fails beyond the limit. The failed
    /// amount stays counted, so every later call fails too.
    pub(crate) fn spend(&mut self, count: usize, cost: u64) -> Result<()> {
        self.done = self.done.saturating_add(cost.saturating_mul(count as u64));
        self.check_room(0)
    }

    /// Fails if `units` more would pass the limit.
    pub(crate) fn check_room(&self, units: u64) -> Result<()> {
        if self.done.saturating_add(units) > self.max {
            Err(Error::OutOfWork(self.max))
        } else {
            Ok(())
        }
    }

    /// The units that were spent.
    pub(crate) fn done(&self) -> u64 {
        self.done
    }

    /// The units that may still be spent.
    pub(crate) fn left(&self) -> u64 {
        self.max.saturating_sub(self.done)
    }

    /// The memory that may still be reserved. `None` beyond the limit.
    pub(crate) fn bytes_left(&self) -> Option<usize> {
        self.bytes_max.checked_sub(self.bytes)
    }

    /// The rules of the index that the work fills. `None` in a search.
    pub(crate) fn indexing(&self) -> Option<Rules> {
        self.indexing
    }

    /// Whether the work fills an index under the rules of `compat.rs`.
    pub(crate) fn is_at_level_5(&self) -> bool {
        self.indexing == Some(Rules::Level5)
    }
}
