//! A scan of one field's vectors that runs on another thread while writes go on, and its result.
//!
//! A [`Snapshot`] shares the copy-on-write store of the field, and needs no lock. A long scan is
//! split by its candidates, one part for each thread, and the results are merged. The result keeps
//! its [`Question`], by which the search later decides whether that result still helps, and which
//! documents have changed since (`mod.rs`).

use std::sync::Arc;

use roaring::RoaringBitmap;

use super::journal::Version;
use super::neighbours::{Goal, Neighbours};
use super::store::Store;
use crate::vector::Vector;

/// The question that a snapshot answers.
#[derive(Clone, Debug)]
pub(super) struct Question {
    /// The state of the column that the snapshot holds.
    pub(super) version: Version,
    pub(super) query: Vector,
    pub(super) goal: Goal,
    /// The ids of the documents to scan.
    pub(super) candidates: RoaringBitmap,
}

/// A column as it was at one version, with a question about some of its documents.
#[derive(Clone, Debug)]
pub(in crate::index) struct Snapshot {
    pub(super) store: Arc<Store>,
    pub(super) question: Question,
    /// The estimated time of the scan, in the units of `work.rs`.
    pub(super) work: u64,
}

/// The answer of a [`Snapshot`].
///
/// Invariant: at the question's version, each candidate was either one of the neighbours, or
/// further away than their radius.
#[derive(Debug)]
pub(in crate::index) struct Measured {
    pub(super) question: Question,
    pub(super) neighbours: Neighbours,
}

impl Snapshot {
    /// Moves one of `shares` equal shares of the candidates, those with the lowest ids, into a new
    /// snapshot.
    pub(in crate::index) fn split_off(&mut self, shares: u64) -> Self {
        let mut part = self.clone();
        part.work = self.work / shares;
        self.work -= part.work;
        let candidates = &mut self.question.candidates;
        // Without candidates there is no such id, and both parts stay empty.
        let first_kept = candidates.select((candidates.len() / shares) as u32).unwrap_or(u32::MAX);
        candidates.remove_range(..first_kept);
        part.question.candidates.remove_range(first_kept..);
        part
    }

    /// Scans the candidates. Returns `None` as soon as `is_wanted` gives false.
    pub(in crate::index) fn measure(self, is_wanted: &dyn Fn() -> bool) -> Option<Measured> {
        let Self { store, question, .. } = self;
        let slots = store.slots_of_all(&question.candidates);
        let mut neighbours = Neighbours::new(question.goal);
        store.scan(&slots, &question.query, &mut neighbours, is_wanted)?;
        Some(Measured { question, neighbours })
    }

    /// The work of [`Self::measure`].
    pub(in crate::index) fn work(&self) -> u64 {
        self.work
    }
}

impl Measured {
    /// Adds the answer of another part of the same snapshot.
    pub(in crate::index) fn merge(&mut self, other: Self) {
        assert!(self.question.version == other.question.version, "both are parts of one snapshot");
        self.question.candidates |= other.question.candidates;
        self.neighbours.merge(other.neighbours);
    }
}
