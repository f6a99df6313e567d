//! Evaluates a query's vector clauses on one shard: `KNN` and `VECTOR_RANGE`.
//!
//! Each vector clause is evaluated within the candidates that the other clauses have left, and is
//! exact. The field's column does the scan (`vectors/mod.rs`). If another thread has scanned the
//! column before (`scan.rs`), the column reuses that result where it still holds.
//!
//! The distances that a clause finds are kept for the rest of the search, which sorts by them and
//! shows them.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::Distances;
use super::select::{QueryEvaluation, set_of};
use super::vectors::{Goal, Measured, Neighbours};
use crate::error::Result;
use crate::query::Nearest;
use crate::work::{LOOKUP, STEP};

/// The distances that a search knows.
#[derive(Default)]
pub(super) struct Probing<'a> {
    /// The results of a scan outside the shard.
    measured: &'a [Measured],
    /// The documents that each evaluated clause has found, by probe.
    neighbours: BTreeMap<usize, Neighbours>,
}

impl<'a> QueryEvaluation<'a> {
    /// Lets the clauses use the results of a scan.
    pub(super) fn reuse(&mut self, distances: &'a Distances) {
        self.probing.measured = &distances.0;
    }

    /// Returns the documents of `KNN`: the nearest among `within`. Ties go by key.
    pub(super) fn nearest(
        &mut self,
        nearest: Nearest,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        if nearest.count == 0 {
            return Ok(RoaringBitmap::new());
        }
        let neighbours = self.neighbours(nearest.probe, nearest.count, within)?;
        let mut found = neighbours.all().to_vec();
        self.probing.neighbours.insert(nearest.probe, neighbours);
        self.work.spend(found.len(), LOOKUP)?;
        // The column returns all documents that tie with the last, since it knows no keys.
        if found.len() > nearest.count {
            let entries = &self.index.entries;
            found.select_nth_unstable_by(nearest.count, |a, b| {
                let by_distance = a.distance.total_cmp(&b.distance);
                by_distance.then_with(|| entries[a.id].key.cmp(&entries[b.id].key))
            });
            found.truncate(nearest.count);
        }
        Ok(set_of(found.iter().map(|neighbour| neighbour.id).collect(), within))
    }

    /// Returns the documents of `VECTOR_RANGE`: those among `within` that lie within the probe's
    /// radius.
    pub(super) fn in_radius(
        &mut self,
        probe: usize,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        // A plan (`scan.rs`) computes no distance. It notes the candidates, and lets all of them
        // pass.
        if let Some(planned) = &mut self.planned {
            planned.push((probe, within.clone()));
            return Ok(within.clone());
        }
        let neighbours = self.neighbours(probe, usize::MAX, within)?;
        self.work.spend(neighbours.all().len(), 2 * STEP)?;
        let ids = neighbours.all().iter().map(|neighbour| neighbour.id).collect();
        self.probing.neighbours.insert(probe, neighbours);
        Ok(ids)
    }

    /// Returns the distance of a document from a probe, or `None` if the document has no vector
    /// within the probe's radius.
    pub(super) fn distance(&mut self, probe: usize, id: u32) -> Result<Option<f64>> {
        self.work.spend(1, LOOKUP)?;
        let neighbours = self.probing.neighbours.get(&probe);
        if let Some(distance) = neighbours.and_then(|it| it.distance(id)) {
            return Ok(Some(distance));
        }
        // Another branch of a union may have matched a document that this clause never saw.
        let probe = &self.query.probes[probe];
        let vectors = self.index.columns[probe.field].vectors();
        let distance = vectors.distance(id, &probe.vector, self.work)?;
        Ok(distance.filter(|&distance| distance <= probe.radius))
    }

    /// The `count` nearest documents within the probe's radius, with their ties.
    fn neighbours(
        &mut self,
        probe: usize,
        count: usize,
        within: &RoaringBitmap,
    ) -> Result<Neighbours> {
        let probe = &self.query.probes[probe];
        // The whole scan must fit the limit, even if another thread has done it. Otherwise the
        // place of the scan would decide whether the search fails.
        self.work.check_room(self.index.scan_work(probe, within))?;
        let goal = Goal { count, radius: probe.radius };
        let vectors = self.index.columns[probe.field].vectors();
        vectors.neighbours(within, &probe.vector, goal, self.probing.measured, self.work)
    }
}
