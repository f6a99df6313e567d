//! The latest changes of a field's vectors, by which a search brings the result of a scan up to
//! date.
//!
//! A scan runs on a snapshot while writes go on (`mod.rs`), and notes the [`Version`] of that
//! snapshot. The search then asks for the documents that have changed since that version.
//!
//! The journal is bounded, and a search may get the result of any index. So the search must first
//! ask whether the journal [reaches](Journal::reaches) the version, and otherwise ignore the scan.

use std::collections::VecDeque;
use std::sync::Arc;

use roaring::RoaringBitmap;

/// The documents whose vectors were changed last.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// The address of this allocation identifies the journal. A version holds the allocation too,
    /// so no other journal can get the same address while that version exists.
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
    /// Notes a change of the document `id`, and forgets all but the latest `length_max` changes.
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
    ///
    /// For any other version the result would lack changes, and nothing here checks that.
    pub(super) fn changed_since(&self, version: &Version) -> RoaringBitmap {
        let count = (self.changes - version.changes) as usize;
        let mut ids: Vec<_> = self.latest.iter().rev().take(count).copied().collect();
        // A bitmap is built faster from ascending ids.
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
