//! Parses the well-known text (WKT) of a shape.

use std::sync::Arc;

use geo::{Coord, LineString};

use super::polygon::Polygon;
use super::sphere::{TURN_DEGREES, along_great_circles, around_pole, near_longitude};
use super::{Shape, Surface, validity};
use crate::compat;
use crate::error::{Error, Result};
use crate::words::{keyword, number};
use crate::work::{LOOKUP, Work};

/// The largest coordinate. Products of coordinates must stay finite.
const COORDINATE_MAX: f64 = 1e100;
/// A smaller coordinate counts as 0. Products of coordinates must not lose digits by underflow.
const COORDINATE_MIN: f64 = 1e-100;
/// The work of validating a vertex, or of drawing it.
const VERTEX_WORK: u64 = 10 * LOOKUP;
/// The most memory of a vertex while its polygon is validated.
const VERTEX_BYTES: usize = 150;

impl Shape {
    /// Parses `POINT(x y)`, or `POLYGON((x y, …), …)` with an outer ring and holes.
    pub(crate) fn parse(text: &[u8], surface: Surface, work: &mut Work) -> Result<Self> {
        // Without a parenthesis the name is empty, which is no known type.
        let (name, rest) = text.split_at(text.iter().position(|&it| it == b'(').unwrap_or(0));
        match keyword(name.trim_ascii()).as_str() {
            "POINT" => match coordinates(inside_parentheses(rest)?, surface, work)?[..] {
                [point] => Ok(Self::Point(point)),
                _ => Err(Error::InvalidShape("a point has two coordinates")),
            },
            "POLYGON" => polygon(rings(inside_parentheses(rest)?, surface, work)?, work),
            _ => Err(Error::InvalidShape("unknown geometry type; use POINT or POLYGON")),
        }
    }
}

/// Whether a text begins like a polygon.
pub(crate) fn is_polygon(text: &[u8]) -> bool {
    const NAME: &[u8] = b"POLYGON";
    text.trim_ascii_start().get(..NAME.len()).is_some_and(|it| it.eq_ignore_ascii_case(NAME))
}

/// Counts the work and the memory of further vertices of a polygon.
pub(super) fn count_vertices(count: usize, work: &mut Work) -> Result<()> {
    work.spend(count, if work.is_at_level_5() { compat::VERTEX_WORK } else { VERTEX_WORK })?;
    work.reserve(count, VERTEX_BYTES)
}

/// Makes the shape of at least one ring.
fn polygon(rings: Vec<LineString>, work: &mut Work) -> Result<Shape> {
    if work.is_at_level_5() {
        compat::count_validation(&rings, work)?;
    }
    match &rings[..] {
        [ring] if !ring.is_closed() => Ok(Shape::Polar {
            once: validated(vec![around_pole(ring, 0, work)?])?,
            thrice: validated(vec![around_pole(ring, 1, work)?])?,
        }),
        _ => validated(rings).map(Shape::Polygon),
    }
}

fn validated(mut rings: Vec<LineString>) -> Result<Arc<Polygon>> {
    if !validity::orient_and_check(&mut rings) {
        return Err(Error::InvalidShape("edges cross each other, or a hole lies outside"));
    }
    Ok(Polygon::new(rings).into())
}

/// Parses the rings of a polygon, and draws them in the plane. Only a ring around a pole is not
/// closed there, and such a ring is the only one.
fn rings(text: &[u8], surface: Surface, work: &mut Work) -> Result<Vec<LineString>> {
    let mut rings: Vec<LineString> = Vec::new();
    for ring in text.trim_ascii().split_inclusive(|&byte| byte == b')') {
        let ring = ring.trim_ascii_start();
        let ring = ring.strip_prefix(b",").unwrap_or(ring);
        let mut vertices = coordinates(inside_parentheses(ring)?, surface, work)?;
        count_vertices(vertices.len(), work)?;
        // As in Redis, a ring need not repeat its first vertex.
        vertices.extend(vertices.first().copied());
        vertices.dedup();
        // The ring is closed, so its first vertex counts twice.
        if vertices.len() < 4 {
            return Err(Error::InvalidShape("a ring needs three vertices"));
        }
        if surface == Surface::Spherical {
            // A hole must be drawn in the same turn of longitudes as its outer ring.
            let start = rings.first().map_or(vertices[0], |outer| outer[0]);
            vertices = along_great_circles(&vertices, start.x, work)?;
        }
        vertices.shrink_to_fit();
        rings.push(vertices.into());
    }
    if rings.is_empty() {
        return Err(Error::InvalidShape("a polygon needs a ring"));
    }
    if !rings.iter().all(LineString::is_closed) && (rings.len() > 1 || work.is_at_level_5()) {
        return Err(Error::InvalidShape("this polygon around a pole is not supported; split it"));
    }
    Ok(rings)
}

fn inside_parentheses(text: &[u8]) -> Result<&[u8]> {
    match text.trim_ascii() {
        [b'(', inside @ .., b')'] => Ok(inside),
        _ => Err(Error::InvalidShape("a parenthesis is missing")),
    }
}

/// Parses pairs of numbers. As in Redis, the commas between the pairs are optional.
fn coordinates(text: &[u8], surface: Surface, work: &Work) -> Result<Vec<Coord>> {
    let words = text.split(|&byte| byte == b',' || byte.is_ascii_whitespace());
    let mut numbers = words.filter(|word| !word.is_empty()).map(number);
    // Some sources count longitudes from 0 to 360.
    let longitude_max = if work.is_at_level_5() { TURN_DEGREES / 2.0 } else { TURN_DEGREES };
    let mut vertices = Vec::new();
    while let Some(x) = numbers.next() {
        let (Some(x), Some(Some(y))) = (x, numbers.next()) else {
            return Err(Error::InvalidShape("a vertex has two numbers"));
        };
        if x.abs() > COORDINATE_MAX || y.abs() > COORDINATE_MAX {
            return Err(Error::InvalidShape("a coordinate is beyond 1e100"));
        }
        let [x, y] = [x, y].map(|it| if it.abs() < COORDINATE_MIN { 0.0 } else { it });
        vertices.push(match surface {
            Surface::Flat => Coord { x, y },
            Surface::Spherical if x.abs() <= longitude_max && y.abs() <= 90.0 => {
                near_longitude(Coord { x, y }, 0.0)
            }
            Surface::Spherical => {
                return Err(Error::InvalidShape(
                    "a longitude or a latitude is out of range; use FLAT for other coordinates",
                ));
            }
        });
    }
    Ok(vertices)
}
