//! Evaluates the clauses that compare vectors: `KNN` and `VECTOR_RANGE`.

use roaring::RoaringBitmap;

use super::Distances;
use super::select::{Selection, set_of};
use super::vectors::Measured;
use crate::error::Result;
use crate::query::Nearest;
use crate::work::{LOOKUP, STEP};

/// The work for a candidate of a vector clause, beyond the distance.
pub(super) const CANDIDATE_WORK: u64 = 6 * STEP;

/// The distances that a search knows.
#[derive(Default)]
pub(super) struct Probing<'a> {
    /// The distances that a scan has measured for each probe.
    measured: Vec<Option<&'a Measured>>,
}

impl<'a> Selection<'a> {
    pub(super) fn reuse(&mut self, distances: &'a Distances) {
        self.probing.measured = vec![None; self.query.probes.len()];
        for (position, measured) in &distances.0 {
            let Some(probe) = self.query.probes.get(*position) else { continue };
            if self.index.columns[probe.field].vectors().can_use(measured, &probe.vector) {
                self.probing.measured[*position] = Some(measured);
            }
        }
    }

    pub(super) fn nearest(
        &mut self,
        nearest: Nearest,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        self.check_scan(nearest.probe, within)?;
        let entries = &self.index.entries;
        // Keeps the nearest, and returns a distance beyond which no candidate can join them.
        let prune = |found: &mut Vec<(f64, u32)>| {
            let (_, &mut (bound, _), _) = found.select_nth_unstable_by(nearest.count, |a, b| {
                a.0.total_cmp(&b.0).then_with(|| entries[a.1].key.cmp(&entries[b.1].key))
            });
            found.truncate(nearest.count);
            bound
        };
        let mut found = Vec::new();
        let mut bound = f64::INFINITY;
        for id in within {
            match self.distance(nearest.probe, id)? {
                Some(distance) if distance <= bound => found.push((distance, id)),
                _ => continue,
            }
            self.work.spend(1, LOOKUP)?;
            if found.len() > 2 * nearest.count {
                bound = prune(&mut found);
            }
        }
        if found.len() > nearest.count {
            prune(&mut found);
        }
        Ok(set_of(found.into_iter().map(|(_, id)| id).collect(), within))
    }

    pub(super) fn in_radius(
        &mut self,
        probe: usize,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        if let Some(planned) = &mut self.planned {
            planned.push((probe, within.clone()));
            return Ok(within.clone());
        }
        self.check_scan(probe, within)?;
        let mut ids = RoaringBitmap::new();
        for id in within {
            if self.distance(probe, id)?.is_some() {
                ids.insert(id);
            }
        }
        Ok(ids)
    }

    /// Fails before a scan that would pass the limit on work.
    pub(super) fn check_scan(&self, probe: usize, candidates: &RoaringBitmap) -> Result<()> {
        self.work.check_room(self.index.scan_work(&self.query.probes[probe], candidates))
    }

    /// The distance of a document that is within the probe's radius.
    pub(super) fn distance(&mut self, probe: usize, id: u32) -> Result<Option<f64>> {
        self.work.spend(1, CANDIDATE_WORK)?;
        let measured = self.probing.measured.get(probe).copied().flatten();
        let probe = &self.query.probes[probe];
        let vectors = self.index.columns[probe.field].vectors();
        let distance = vectors.distance(id, &probe.vector, measured, self.work)?;
        Ok(distance.filter(|&distance| distance <= probe.radius))
    }
}
