//! Checks a polygon in O(n log n), by a sweep over its vertices from left to right.
//!
//! The *active* edges are those that the sweep line meets, from bottom to top. The leftmost
//! crossing is one of two edges that have been neighbours there [Shamos and Hoey, 1976]. The rules
//! are those of the OGC's Simple Features:
//!
//! | rule | check |
//! |---|---|
//! | no edges cross or overlap | of each two edges that become neighbours |
//! | a hole lies in the outer ring, and in no hole | interior and exterior alternate on the line |
//! | no ring touches itself, and the interior is connected | the rings that touch form no cycle |

use std::cmp::Ordering;
use std::collections::BTreeSet;

use geo::{Coord, Line, LineString, Winding as _};

use super::{by_position, cross, side};

/// Turns the closed rings so that the interior lies to the left of each edge, and drops repeated
/// vertices. Returns whether the rings form a valid polygon, whose outer ring is the first.
pub(super) fn orient_and_check(rings: &mut [LineString]) -> bool {
    for (number, ring) in rings.iter_mut().enumerate() {
        ring.0.dedup();
        if ring.0.len() < 4 {
            return false;
        }
        if number == 0 {
            ring.make_ccw_winding();
        } else {
            ring.make_cw_winding();
        }
    }
    let mut vertices = Vec::new();
    for (number, ring) in rings.iter().enumerate() {
        let positions = 1..ring.0.len();
        vertices.extend(positions.map(|position| Vertex::of(ring, number, position)));
    }
    vertices.sort_unstable_by(|first, second| by_position(first.at, second.at));
    let mut sweep = Sweep { active: BTreeSet::new(), parents: (0..rings.len()).collect() };
    vertices.chunk_by(|first, second| first.at == second.at).all(|equal| sweep.pass(equal))
}

struct Sweep {
    active: BTreeSet<Edge>,
    /// A union-find forest of the rings, in which those that touch have the same root.
    parents: Vec<usize>,
}

impl Sweep {
    /// Passes all vertices at one point. Returns whether the polygon may still be valid.
    fn pass(&mut self, vertices: &[Vertex]) -> bool {
        let at = vertices[0].at;
        let edges = vertices.iter().flat_map(Vertex::edges);
        let (mut onward, ending): (Vec<_>, Vec<_>) = edges.partition(|it| it.line.start == at);
        for edge in &ending {
            self.active.remove(edge);
        }

        // This edge without a length equals the active edges that pass through the point.
        let probe = Edge { line: Line::new(at, at), ..vertices[0].edges()[0] };
        let below = self.active.range(..probe).next_back().copied();
        let mut higher = self.active.range(probe..).copied().peekable();
        let passing = higher.next_if_eq(&probe);
        let above = higher.next();
        // Two edges that pass through one point cross there.
        if [below, above].contains(&Some(probe)) {
            return false;
        }
        // Only an edge that overlaps a new one equals it.
        if !onward.iter().all(|edge| self.active.insert(*edge)) {
            return false;
        }
        onward.extend(passing);
        onward.sort_unstable();

        let mut other_rings =
            vertices[1..].iter().map(|it| it.ring).chain(passing.map(|it| it.ring));
        other_rings.all(|ring| self.join(vertices[0].ring, ring))
            && may_be_neighbours(below, onward.into_iter().chain(above))
    }

    /// Notes that two rings touch. Returns false if they were connected before.
    fn join(&mut self, first: usize, second: usize) -> bool {
        let first = self.root(first);
        let second = self.root(second);
        self.parents[second] = first;
        first != second
    }

    fn root(&mut self, mut ring: usize) -> usize {
        while self.parents[ring] != ring {
            self.parents[ring] = self.parents[self.parents[ring]];
            ring = self.parents[ring];
        }
        ring
    }
}

/// Whether a valid polygon can have these adjacent active edges, from bottom to top. Without an
/// edge `below`, the first of the `edges` is the lowest of all.
fn may_be_neighbours(mut below: Option<Edge>, edges: impl Iterator<Item = Edge>) -> bool {
    for edge in edges {
        let has_interior_below = below.is_some_and(|below| below.has_interior_above);
        if has_interior_below == edge.has_interior_above {
            return false;
        }
        if below.is_some_and(|below| cross(below.line, edge.line)) {
            return false;
        }
        below = Some(edge);
    }
    true
}

/// A vertex with its neighbours in its ring.
struct Vertex {
    before: Coord,
    at: Coord,
    after: Coord,
    ring: usize,
}

impl Vertex {
    /// The vertex at a position above 0 of the closed ring with this number.
    fn of(ring: &LineString, number: usize, position: usize) -> Self {
        let after = ring.0.get(position + 1).unwrap_or(&ring[1]);
        Self { before: ring[position - 1], at: ring[position], after: *after, ring: number }
    }

    fn edges(&self) -> [Edge; 2] {
        [[self.before, self.at], [self.at, self.after]].map(|[from, to]| {
            let leads_right = by_position(from, to).is_lt();
            let line = if leads_right { Line::new(from, to) } else { Line::new(to, from) };
            Edge { line, ring: self.ring, has_interior_above: leads_right }
        })
    }
}

/// An edge, from the end that the sweep meets first.
#[derive(Clone, Copy)]
struct Edge {
    line: Line,
    ring: usize,
    has_interior_above: bool,
}

/// The order from bottom to top, at the point where the later edge begins. Active edges keep that
/// order until two of them cross, and the sweep ends before.
impl Ord for Edge {
    fn cmp(&self, other: &Self) -> Ordering {
        let against = |later: Line, earlier: Line| {
            side(earlier, later.start).then_with(|| side(earlier, later.end))
        };
        if by_position(self.line.start, other.line.start).is_ge() {
            against(self.line, other.line)
        } else {
            against(other.line, self.line).reverse()
        }
    }
}

impl PartialOrd for Edge {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Edge {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Edge {}
