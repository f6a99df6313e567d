//! The latest changes of a column, by which a search brings the result of a scan up to date.

use std::collections::VecDeque;
use std::sync::Arc;

use roaring::RoaringBitmap;

/// The documents whose vectors were changed last.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// Tells apart the columns whose versions are not comparable.
    identity: Arc<()>,
    /// The number of all changes so far.
    changes: u64,
    /// The document of each of the latest changes, the oldest first.
    latest: VecDeque<u32>,
}

/// One state of one column.
#[derive(Clone, Debug)]
pub(super) struct Version {
    identity: Arc<()>,
    changes: u64,
}

impl Journal {
    /// Notes a change, and forgets all but the latest `length_max`.
    pub(super) fn record(&mut self, id: u32, length_max: usize) {
        self.changes += 1;
        self.latest.push_back(id);
        let excess = self.latest.len().saturating_sub(length_max);
        self.latest.drain(..excess);
    }

    /// The present state.
    pub(super) fn version(&self) -> Version {
        Version { identity: self.identity.clone(), changes: self.changes }
    }

    /// Whether `version` is a state of this column, and all changes since then are known.
    pub(super) fn reaches(&self, version: &Version) -> bool {
        Arc::ptr_eq(&version.identity, &self.identity)
            && self.changes - version.changes <= self.latest.len() as u64
    }

    /// The documents that have changed since a version that this journal [reaches](Self::reaches).
    pub(super) fn changed_since(&self, version: &Version) -> RoaringBitmap {
        let count = (self.changes - version.changes) as usize;
        let mut ids: Vec<_> = self.latest.iter().rev().take(count).copied().collect();
        ids.sort_unstable();
        ids.into_iter().collect()
    }
}

/// A column and its clone take different writes, so the clone begins a history of its own.
impl Clone for Journal {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.identity, &other.identity) && self.changes == other.changes
    }
}
