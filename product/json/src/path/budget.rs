//! The bound on the work of JSON paths. A short path such as `$..*..*..*` can take exponential
//! time.
//!
//! Every replica evaluates the path of a write, and all must fail at the same point. So work is
//! counted in bytes read, not in time, and each cost here is a part of the replicated behaviour.
//!
//! | work | limit |
//! |---|---|
//! | reading the document | `PASSES_MAX` times its length, within a least and a greatest amount |
//! | regular expressions | `PATTERN_WORK_BYTES_MAX`, whatever the document |
//! | both together | the caller's own, from [`Budget::at_most`] |

use crate::limits::{PASSES_MAX, PATTERN_WORK_BYTES_MAX, WORK_BYTES_MAX};
use crate::{Error, MATCHES_MAX};

/// The work that even the shortest document allows: that of a document of 2 KiB.
const WORK_BYTES_MIN: usize = PASSES_MAX * (2 << 10);

/// Handling a value costs as much as reading this many bytes.
const VALUE_WORK: usize = 8;

/// Counts the work of paths in bytes read, and fails beyond a limit.
#[derive(Clone, Debug)]
pub struct Budget {
    /// The work of reading the document.
    spent: usize,
    /// The limit on `spent`.
    limit: usize,
    /// The work of regular expressions, whose limit does not depend on the document.
    spent_on_patterns: usize,
    /// The caller's limit on both kinds of work together.
    total_limit: usize,
    /// The limit on the values that one step selects.
    matches_max: usize,
}

impl Budget {
    /// The budget for a text of this length.
    pub fn for_bytes(len: usize) -> Self {
        Self {
            spent: 0,
            limit: len.saturating_mul(PASSES_MAX).clamp(WORK_BYTES_MIN, WORK_BYTES_MAX),
            spent_on_patterns: 0,
            total_limit: usize::MAX,
            matches_max: MATCHES_MAX,
        }
    }

    /// The budget of a search index, which grows with the text without a bound. One step may select
    /// as many values as the text can have, but at most `matches_max`.
    pub fn for_indexing(len: usize, matches_max: usize) -> Self {
        Self {
            limit: len.saturating_mul(PASSES_MAX).max(WORK_BYTES_MIN),
            matches_max: len.max(MATCHES_MAX).min(matches_max),
            ..Self::for_bytes(len)
        }
    }

    /// Lowers the limit on all work together, that of regular expressions included.
    pub fn at_most(self, bytes: usize) -> Self {
        Self { total_limit: self.total_limit.min(bytes), ..self }
    }

    /// Counts one value, of which `bytes` are read. Fails beyond the limit.
    pub fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        self.spent += VALUE_WORK + bytes;
        if self.spent > self.limit || self.spent() > self.total_limit {
            return Err(Error::TooMuchWork);
        }
        Ok(())
    }

    /// The limit on the values that one step selects.
    pub fn matches_max(&self) -> usize {
        self.matches_max
    }

    /// The work so far.
    pub fn spent(&self) -> usize {
        self.spent + self.spent_on_patterns
    }

    /// Counts work that a regular expression is about to do. The error tells which limit refuses
    /// it.
    pub(super) fn spend_on_patterns(&mut self, work: usize) -> Result<(), Error> {
        let left = self.left_for_patterns();
        // Refused work is not done, so only its part up to the limit counts.
        self.spent_on_patterns += work.min(left + 1);
        if work <= left {
            Ok(())
        } else if self.spent() > self.total_limit {
            Err(Error::TooMuchWork)
        } else {
            Err(Error::PatternTooSlow)
        }
    }

    /// The work that regular expressions may still do.
    pub(super) fn left_for_patterns(&self) -> usize {
        let left = PATTERN_WORK_BYTES_MAX.saturating_sub(self.spent_on_patterns);
        left.min(self.total_limit.saturating_sub(self.spent()))
    }
}
