//! Collects the nearest documents of a vector scan, within a radius that shrinks as better ones
//! arrive.
//!
//! A scan offers the distance of each vector, in any order, and skips the vectors that the radius
//! [excludes](Neighbours::excludes). A document may have several vectors, and counts once, with the
//! nearest. Distances are never NaN.
//!
//! The radius shrinks only at a [pruning](Neighbours::prune). The scan must prune once at its end:
//! only then is each document listed once, and in the order of ids.

/// The documents that a vector clause wants.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::index) struct Goal {
    /// The nearest this many, and all that tie with the last of them. At least 1.
    pub(in crate::index) count: usize,
    /// None that is further away.
    pub(in crate::index) radius: f64,
}

/// A document with the distance of its nearest vector.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::index) struct Neighbour {
    pub(in crate::index) id: u32,
    pub(in crate::index) distance: f64,
}

/// The documents that reach a [`Goal`] so far.
///
/// Invariant: every offered document within the radius is kept. Ties are kept too, since only
/// their keys decide among them.
#[derive(Clone, Debug)]
pub(in crate::index) struct Neighbours {
    count: usize,
    /// The goal's radius, or the distance of the `count`-th nearest document at the last pruning.
    radius: f64,
    /// After [`Self::prune`], each document once, in the order of ids.
    found: Vec<Neighbour>,
    /// The length of `found` at which the next pruning is due.
    prune_at: usize,
}

impl Neighbours {
    pub(super) fn new(goal: Goal) -> Self {
        assert!(goal.count > 0, "a search for no documents needs no scan");
        Self { count: goal.count, radius: goal.radius, found: Vec::new(), prune_at: goal.count }
    }

    /// Takes the distance of one of a document's vectors.
    #[inline]
    pub(super) fn offer(&mut self, neighbour: Neighbour) {
        if self.excludes(neighbour.distance) {
            return;
        }
        self.found.push(neighbour);
        if self.found.len() >= self.prune_at {
            self.prune();
        }
    }

    /// Adds the pruned neighbours among other documents, for the same goal.
    pub(super) fn merge(&mut self, other: Self) {
        self.found.extend(other.found);
        self.prune();
        // `other` has dropped the documents beyond its own radius, so a wider radius would break
        // the invariant.
        assert!(self.radius <= other.radius, "a radius shrinks only around enough documents");
    }

    /// Shrinks the radius as far as the goal allows, and drops all that lies beyond.
    pub(super) fn prune(&mut self) {
        let found = &mut self.found;
        // The nearest vector of each document comes first, and stays.
        found.sort_unstable_by(|a, b| a.id.cmp(&b.id).then(a.distance.total_cmp(&b.distance)));
        found.dedup_by_key(|neighbour| neighbour.id);
        if found.len() >= self.count {
            let mut distances: Vec<_> = found.iter().map(|it| it.distance).collect();
            let (_, last, _) = distances.select_nth_unstable_by(self.count - 1, f64::total_cmp);
            self.radius = self.radius.min(*last);
        }
        found.retain(|neighbour| neighbour.distance <= self.radius);
        // Growth by a fixed share keeps the radius tight, and bounds the cost of each offer.
        self.prune_at = self.count.max(found.len() + found.len() / 4 + 1);
    }

    /// Whether a vector with at least this distance is of no use. A vector exactly at the radius
    /// may tie, and stays.
    #[inline]
    pub(super) fn excludes(&self, distance: f64) -> bool {
        distance > self.radius
    }

    pub(super) fn radius(&self) -> f64 {
        self.radius
    }

    /// The documents, in the order of their ids.
    pub(in crate::index) fn all(&self) -> &[Neighbour] {
        &self.found
    }

    /// The distance of a document, if that document is one of the neighbours.
    pub(in crate::index) fn distance(&self, id: u32) -> Option<f64> {
        let position = self.found.binary_search_by_key(&id, |neighbour| neighbour.id).ok()?;
        Some(self.found[position].distance)
    }
}
