//! Evaluates the clauses that compare vectors: `KNN` and `VECTOR_RANGE`.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::Distances;
use super::select::{Selection, set_of};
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

impl<'a> Selection<'a> {
    /// Lets the clauses use the results of a scan.
    pub(super) fn reuse(&mut self, distances: &'a Distances) {
        self.probing.measured = &distances.0;
    }

    /// The nearest documents among `within`. Ties go by key.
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

    /// The documents among `within` that lie within the probe's radius.
    pub(super) fn in_radius(
        &mut self,
        probe: usize,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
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

    /// The distance of a document that is within the probe's radius.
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
        // The limit holds for a scan on any thread.
        self.work.check_room(self.index.scan_work(probe, within))?;
        let goal = Goal { count, radius: probe.radius };
        let vectors = self.index.columns[probe.field].vectors();
        vectors.neighbours(within, &probe.vector, goal, self.probing.measured, self.work)
    }
}
