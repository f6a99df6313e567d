//! Draws the rings of the sphere in the plane of longitudes and latitudes.
//!
//! An edge is an arc of a great circle, and becomes enough straight pieces. A polygon that crosses
//! the antimeridian goes on beyond ±180°, so two shapes are also compared a whole turn apart.

use geo::{Coord, LineString};

use super::wkt::count_vertices;
use crate::error::Result;
use crate::work::Work;

pub(super) const TURN_DEGREES: f64 = 360.0;
/// An arc is halved until the middle of each straight piece strays from the arc by at most this
/// share of the whole edge's length, or until [`HALVINGS_MAX`].
const ARC_TOLERANCE: f64 = 1e-4;
/// An edge is halved at most this often. Only edges near a pole would need more.
const HALVINGS_MAX: u32 = 7;

/// Draws a closed ring, beginning within half a turn of `longitude`. A ring around a pole ends a
/// whole turn from its start.
pub(super) fn along_great_circles(
    ring: &[Coord],
    longitude: f64,
    work: &mut Work,
) -> Result<Vec<Coord>> {
    let mut drawn = vec![near_longitude(ring[0], longitude)];
    for &vertex in &ring[1..] {
        let before = drawn.len();
        let from = drawn[before - 1];
        let to = near_longitude(vertex, from.x);
        let tolerance = ARC_TOLERANCE * extent(to - from);
        draw_arc(from, to, tolerance, HALVINGS_MAX, &mut drawn);
        count_vertices(drawn.len() - before, work)?;
    }
    Ok(drawn)
}

/// Returns the closed ring of the band between a drawn ring around a pole and that pole. The band
/// spans one turn, and `margin` further turns on each side.
pub(super) fn around_pole(ring: &LineString, margin: i32, work: &mut Work) -> Result<LineString> {
    let vertices = &ring.0[1..];
    let turn = ring[vertices.len()].x - ring[0].x;
    // As in Redis, the polygon is the smaller part of the sphere.
    let area =
        |edge: geo::Line| edge.dx() * libm::sin((edge.start.y + edge.end.y).to_radians() / 2.0);
    let pole = 90_f64.copysign(ring.lines().map(area).sum::<f64>() * turn);
    // No edge crosses the meridian between the pole and its nearest vertex.
    let height = |position: &usize| vertices[*position].y * pole;
    let nearest = (0..vertices.len()).max_by(|a, b| height(a).total_cmp(&height(b))).unwrap_or(0);
    let start = vertices[nearest];
    let offset = near_longitude(start, -turn / 2.0).x - start.x;

    let turns = -margin..=margin;
    count_vertices(turns.clone().count() * vertices.len(), work)?;
    let shifted = |vertex: Coord, turns: i32| Coord {
        x: vertex.x + (offset + f64::from(turns) * TURN_DEGREES.copysign(turn)),
        y: vertex.y,
    };
    let mut band = vec![shifted(start, -margin)];
    for turns in turns {
        band.extend(vertices[nearest + 1..].iter().map(|vertex| shifted(*vertex, turns)));
        band.extend(vertices[..=nearest].iter().map(|vertex| shifted(*vertex, turns + 1)));
    }
    let end = band[band.len() - 1];
    band.extend([Coord { y: pole, ..end }, Coord { y: pole, ..band[0] }, band[0]]);
    Ok(band.into())
}

/// Appends the vertices of an arc, without `from`. Halves the arc, at most `halvings` times, until
/// its middle is within `tolerance` degrees of the straight line's middle.
fn draw_arc(from: Coord, to: Coord, tolerance: f64, halvings: u32, drawn: &mut Vec<Coord>) {
    let straight_middle = (from + to) / 2.0;
    let middle = near_longitude(arc_middle(from, to), straight_middle.x);
    // The longitude of a pole means nothing, so an edge to a pole stays as it was written.
    let ends_at_pole = from.y.abs() >= 90.0 || to.y.abs() >= 90.0;
    if halvings == 0 || ends_at_pole || extent(middle - straight_middle) <= tolerance {
        drawn.push(to);
        return;
    }
    draw_arc(from, middle, tolerance, halvings - 1, drawn);
    draw_arc(middle, to, tolerance, halvings - 1, drawn);
}

/// The middle of the arc between two points. Both directions give the same bits, so neighbouring
/// polygons draw their common edge alike.
fn arc_middle(from: Coord, to: Coord) -> Coord {
    let unit_vector = |point: Coord| {
        let (sin_longitude, cos_longitude) = libm::sincos(point.x.to_radians());
        let (sin_latitude, cos_latitude) = libm::sincos(point.y.to_radians());
        [cos_latitude * cos_longitude, cos_latitude * sin_longitude, sin_latitude]
    };
    let [from, to] = [from, to].map(unit_vector);
    let [x, y, z] = std::array::from_fn(|axis| from[axis] + to[axis]);
    Coord { x: libm::atan2(y, x).to_degrees(), y: libm::atan2(z, libm::hypot(x, y)).to_degrees() }
}

/// The same point of the sphere, at most half a turn from `longitude`.
pub(super) fn near_longitude(point: Coord, longitude: f64) -> Coord {
    let turns = ((longitude - point.x) / TURN_DEGREES).round_ties_even();
    Coord { x: point.x + turns * TURN_DEGREES, y: point.y }
}

/// The length of a difference in the maximum norm.
fn extent(difference: Coord) -> f64 {
    difference.x.abs().max(difference.y.abs())
}
