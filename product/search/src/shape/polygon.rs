//! A valid polygon with an R-tree of its edges, and its relations to points and other polygons.
//!
//! A relation reads only the edges that lie near the other shape. So one large polygon can be
//! compared with many small ones. Each step counts as work.
//!
//! Invariant: the polygon's interior lies to the left of each edge.

use std::cmp::Ordering;

use geo::{BoundingRect as _, Coord, Intersects as _, Line, LineString, MapCoords as _, Rect};
use rstar::primitives::{GeomWithData, Rectangle};
use rstar::{AABB, RTree, RTreeNode};

use super::{by_position, cross, side};
use crate::error::Result;
use crate::work::{INSERTION, LOOKUP, STEP, Work};

/// The edges of a [`Run`]. Adjacent edges lie close together, so runs need fewer boxes than single
/// edges, and select almost as well.
const RUN_EDGES: usize = 8;

/// The box of some adjacent edges, with their ring and the position of their first vertex.
type Run = GeomWithData<Rectangle<[f64; 2]>, (usize, usize)>;

/// An outer ring with its holes.
#[derive(Debug)]
pub(crate) struct Polygon {
    /// The closed rings, the outer one first.
    rings: Vec<LineString>,
    runs: RTree<Run>,
    bounds: Rect,
}

/// The place of a point in relation to a polygon.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Place {
    Inside,
    Boundary,
    Outside,
}

impl Polygon {
    /// Takes the rings that `validity.rs` has oriented and checked.
    pub(super) fn new(rings: Vec<LineString>) -> Self {
        let mut runs = Vec::new();
        for (number, ring) in rings.iter().enumerate() {
            for start in (0..ring.0.len() - 1).step_by(RUN_EDGES) {
                let corners: Vec<[f64; 2]> =
                    run_of(ring, start).iter().map(|&vertex| vertex.into()).collect();
                let bounds = Rectangle::from_aabb(AABB::from_points(&corners));
                runs.push(Run::new(bounds, (number, start)));
            }
        }
        let bounds = rings[0].bounding_rect().expect("a ring has a vertex");
        Self { rings, runs: RTree::bulk_load(runs), bounds }
    }

    pub(super) fn shifted(&self, offset: Coord) -> Self {
        Self::new(self.rings.iter().map(|ring| ring.map_coords(|it| it + offset)).collect())
    }

    pub(super) fn bounds(&self) -> Rect {
        self.bounds
    }

    /// The memory of the polygon. The R-tree has about two nodes for each run.
    pub(super) fn bytes(&self) -> usize {
        let rings = self.rings.iter().map(|ring| size_of_val(ring) + size_of_val(&ring.0[..]));
        size_of::<Self>()
            + rings.sum::<usize>()
            + 2 * self.runs.size() * size_of::<RTreeNode<Run>>()
    }

    /// Finds the place of a point, by counting the edges to its right.
    pub(super) fn place_of(&self, point: Coord, work: &mut Work) -> Result<Place> {
        if !self.bounds.intersects(&point) {
            return Ok(Place::Outside);
        }
        let mut is_inside = false;
        for edge in self.edges_near(point, Coord { x: self.bounds.max().x, ..point }, work)? {
            if edge.intersects(&point) {
                return Ok(Place::Boundary);
            }
            let rises = edge.end.y > point.y;
            let passes_height = rises != (edge.start.y > point.y);
            is_inside ^= passes_height && rises == side(edge, point).is_gt();
        }
        Ok(if is_inside { Place::Inside } else { Place::Outside })
    }

    /// Whether the polygons have a point in common.
    pub(super) fn intersects(&self, other: &Self, work: &mut Work) -> Result<bool> {
        // Unless their edges meet, polygons intersect only if one holds the other's outer ring.
        Ok(self.place_of(other.rings[0][0], work)? != Place::Outside
            || other.place_of(self.rings[0][0], work)? != Place::Outside
            || self.any_near_edges(other, work, |own, others| own.intersects(&others))?)
    }

    /// Whether `inner` has no point outside this polygon.
    ///
    /// If no edges cross, a part of `inner` that lies outside is bounded by whole rings, or by
    /// pieces of rings between points where the polygons touch. So it suffices to look around those
    /// points, and around one vertex of each ring.
    pub(super) fn contains(&self, inner: &Self, work: &mut Work) -> Result<bool> {
        if !(self.bounds.intersects(&inner.bounds.min())
            && self.bounds.intersects(&inner.bounds.max()))
        {
            return Ok(false);
        }
        let mut points = Vec::new();
        let has_crossing = self.any_near_edges(inner, work, |own, inners| {
            for [edge, other] in [[own, inners], [inners, own]] {
                if other.intersects(&edge.start) {
                    points.push(edge.start);
                }
            }
            cross(own, inners)
        })?;
        if has_crossing {
            return Ok(false);
        }
        work.spend(self.rings.len() + inner.rings.len(), 2 * STEP)?;
        let ring_starts = self.rings.iter().chain(&inner.rings).map(|ring| ring[0]);
        points.extend(ring_starts.filter(|start| inner.bounds.intersects(start)));
        points.sort_unstable_by(|first, second| by_position(*first, *second));
        points.dedup();
        for point in points {
            let own = Sectors::around(point, self, work)?;
            if !own.cover(&Sectors::around(point, inner, work)?) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The edges of the runs that reach into the box with these corners.
    fn edges_near(&self, min: Coord, max: Coord, work: &mut Work) -> Result<Vec<Line>> {
        work.spend(1, INSERTION)?;
        let envelope = AABB::from_corners(min.into(), max.into());
        let mut edges = Vec::new();
        for run in self.runs.locate_in_envelope_intersecting(envelope) {
            work.spend(1, 2 * LOOKUP)?;
            edges.extend(self.edges_of(run));
        }
        Ok(edges)
    }

    /// Whether `test` accepts an edge of this polygon and one of the other, whose boxes intersect.
    fn any_near_edges(
        &self,
        other: &Self,
        work: &mut Work,
        mut test: impl FnMut(Line, Line) -> bool,
    ) -> Result<bool> {
        for (own_run, other_run) in self.runs.intersection_candidates_with_other_tree(&other.runs) {
            work.spend(RUN_EDGES * RUN_EDGES, STEP)?;
            for own in self.edges_of(own_run) {
                let bounds = own.bounding_rect();
                let is_near = |edge: &Line| bounds.intersects(&edge.bounding_rect());
                for others in other.edges_of(other_run).filter(is_near) {
                    work.spend(1, LOOKUP)?;
                    if test(own, others) {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    fn edges_of(&self, run: &Run) -> impl Iterator<Item = Line> {
        let (ring, start) = run.data;
        run_of(&self.rings[ring], start).windows(2).map(|ends| Line::new(ends[0], ends[1]))
    }
}

/// The sectors into which the edges of a polygon divide the close surroundings of a point.
struct Sectors {
    centre: Coord,
    /// The rays from the centre along these edges, in the order of their angles.
    rays: Vec<Ray>,
    /// Whether the centre lies in the interior, and so has no rays.
    is_inside: bool,
}

struct Ray {
    to: Coord,
    /// Whether the sector that follows counterclockwise belongs to the polygon.
    begins_interior: bool,
}

impl Sectors {
    fn around(centre: Coord, polygon: &Polygon, work: &mut Work) -> Result<Self> {
        let edges = polygon.edges_near(centre, centre, work)?;
        let mut rays = Vec::new();
        for edge in edges.into_iter().filter(|edge| edge.intersects(&centre)) {
            rays.push(Ray { to: edge.end, begins_interior: true });
            rays.push(Ray { to: edge.start, begins_interior: false });
        }
        rays.retain(|ray| ray.to != centre);
        rays.sort_unstable_by(|first, second| by_angle(centre, first.to, second.to));
        let is_inside = rays.is_empty() && polygon.place_of(centre, work)? == Place::Inside;
        Ok(Self { centre, rays, is_inside })
    }

    /// Whether this polygon has each sector that `inner` has. The centre lies on a ring of either.
    fn cover(&self, inner: &Self) -> bool {
        let mut rays = self.rays.iter().chain(&inner.rays);
        rays.all(|ray| self.has_sector_after(ray.to) || !inner.has_sector_after(ray.to))
    }

    /// Whether the polygon has the points just counterclockwise of the ray towards `to`.
    fn has_sector_after(&self, to: Coord) -> bool {
        let count = self.rays.partition_point(|ray| by_angle(self.centre, ray.to, to).is_le());
        let latest = self.rays[..count].last().or(self.rays.last());
        latest.map_or(self.is_inside, |ray| ray.begins_interior)
    }
}

/// Orders two points counterclockwise around a third.
fn by_angle(centre: Coord, first: Coord, second: Coord) -> Ordering {
    let halves = by_position(first, centre).cmp(&by_position(second, centre));
    halves.then_with(|| side(Line::new(centre, second), first))
}

/// The vertices of the run that begins at this position of a ring.
fn run_of(ring: &LineString, start: usize) -> &[Coord] {
    &ring.0[start..ring.0.len().min(start + RUN_EDGES + 1)]
}
