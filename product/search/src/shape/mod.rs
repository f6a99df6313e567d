//! The points and polygons of `GEOSHAPE` fields, and the clause that relates them.
//!
//! Indexing parses the shapes of documents (`content.rs`), and a search that of its
//! [`ShapeFilter`]. The index finds candidates by their bounding boxes (`index/shapes.rs`), and
//! tests each one here.
//!
//! | file | job |
//! |---|---|
//! | `wkt` | parses a shape's well-known text |
//! | `sphere` | draws the rings of the sphere in the plane, where all relations are computed |
//! | `validity` | checks a polygon in O(n log n) |
//! | `polygon` | relates a polygon to other shapes, by an R-tree of its edges |
//!
//! Every decision is an exact test of orientation, so all nodes agree. The `geo` library has that
//! test. Its own validation and relations take quadratic time and can't be interrupted, so they
//! only serve the tests as a slow twin.

mod polygon;
mod sphere;
#[cfg(test)]
mod tests;
mod validity;
mod wkt;

use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

use geo::kernels::RobustKernel;
use geo::{Coord, Intersects as _, Kernel as _, Line, Orientation, Rect};

use self::polygon::{Place, Polygon};
use self::sphere::TURN_DEGREES;
pub(crate) use self::wkt::is_polygon;
use crate::error::{Error, Result};
use crate::work::{STEP, Work};

/// The memory of a document in the half-full trees of `index/shapes.rs`, beyond its shape.
pub(crate) const SHAPE_BYTES: usize = 300;

/// The surface on which a field's shapes lie.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Surface {
    /// Cartesian coordinates.
    Flat,
    /// Longitudes and latitudes, in degrees.
    Spherical,
}

impl Surface {
    /// The option of `FT.CREATE`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Flat => "FLAT",
            Self::Spherical => "SPHERICAL",
        }
    }
}

/// A valid point or polygon. A clone is cheap.
#[derive(Clone, Debug)]
pub(crate) enum Shape {
    Point(Coord),
    Polygon(Arc<Polygon>),
    /// A polygon around a pole is a band in the plane. `once` spans one turn of longitudes, and
    /// `thrice` a further turn on each side, so that its ends cut no other shape.
    Polar {
        once: Arc<Polygon>,
        thrice: Arc<Polygon>,
    },
}

impl Shape {
    /// The bounding box.
    pub(crate) fn bounds(&self) -> Rect {
        match self {
            Self::Point(point) => Rect::new(*point, *point),
            Self::Polygon(polygon) | Self::Polar { thrice: polygon, .. } => polygon.bounds(),
        }
    }

    /// The memory of the shape.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Point(_) => 0,
                Self::Polygon(polygon) => polygon.bytes(),
                Self::Polar { once, thrice } => once.bytes() + thrice.bytes(),
            }
    }

    /// Whether `inner` has no point outside this shape, and one in its interior. As in Redis, a
    /// point contains nothing.
    fn contains(&self, inner: &Self, work: &mut Work) -> Result<bool> {
        let (Self::Polygon(outer) | Self::Polar { thrice: outer, .. }) = self else {
            return Ok(false);
        };
        match inner {
            Self::Point(point) => Ok(outer.place_of(*point, work)? == Place::Inside),
            Self::Polygon(inner) | Self::Polar { once: inner, .. } => outer.contains(inner, work),
        }
    }

    /// Whether the shapes have a point in common.
    fn intersects(&self, other: &Self, work: &mut Work) -> Result<bool> {
        let polygon = match self {
            Self::Point(point) => return other.has_point(*point, work),
            Self::Polygon(polygon) | Self::Polar { thrice: polygon, .. } => polygon,
        };
        match other {
            Self::Point(point) => self.has_point(*point, work),
            Self::Polygon(other) | Self::Polar { once: other, .. } => {
                polygon.intersects(other, work)
            }
        }
    }

    fn has_point(&self, point: Coord, work: &mut Work) -> Result<bool> {
        Ok(match self {
            Self::Point(own) => *own == point,
            Self::Polygon(polygon) | Self::Polar { thrice: polygon, .. } => {
                polygon.place_of(point, work)? != Place::Outside
            }
        })
    }

    /// The same shape, `x` further to the right.
    fn shifted(&self, x: f64) -> Self {
        let offset = Coord { x, y: 0.0 };
        match self {
            Self::Point(point) => Self::Point(*point + offset),
            Self::Polygon(polygon) => Self::Polygon(polygon.shifted(offset).into()),
            Self::Polar { once, thrice } => Self::Polar {
                once: once.shifted(offset).into(),
                thrice: thrice.shifted(offset).into(),
            },
        }
    }
}

/// The relation of a document's shape to that of a query.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

impl Relation {
    /// The relations with their names in queries.
    pub(crate) const ALL: [(&str, Self); 4] = [
        ("WITHIN", Self::Within),
        ("CONTAINS", Self::Contains),
        ("INTERSECTS", Self::Intersects),
        ("DISJOINT", Self::Disjoint),
    ];
}

/// The clause `[RELATION $shape]`.
///
/// The event loops of the origin and of each shard parse a query, and a large shape would hold them
/// up. So the clause keeps the text, and the search that first needs the shape parses it.
#[derive(Debug)]
pub(crate) struct ShapeFilter {
    pub(crate) relation: Relation,
    text: Vec<u8>,
    surface: Surface,
    copies: OnceLock<Vec<Shape>>,
}

impl ShapeFilter {
    pub(crate) fn new(relation: Relation, text: &[u8], surface: Surface) -> Self {
        Self { relation, text: text.to_vec(), surface, copies: OnceLock::new() }
    }

    /// The query's shape, and on the sphere its copies a turn to the east and to the west. Fails if
    /// the shape is invalid.
    pub(crate) fn copies(&self, work: &mut Work) -> Result<&[Shape]> {
        if let Some(copies) = self.copies.get() {
            return Ok(copies);
        }
        work.spend(self.text.len(), STEP)?;
        let shape = Shape::parse(&self.text, self.surface, work).map_err(|error| match error {
            Error::InvalidShape(_) => Error::QueryShape(Box::new(error)),
            other => other,
        })?;
        let mut copies = vec![shape.clone()];
        if self.surface == Surface::Spherical {
            copies.extend([-TURN_DEGREES, TURN_DEGREES].map(|x| shape.shifted(x)));
        }
        Ok(self.copies.get_or_init(|| copies))
    }

    /// Whether a document with this shape passes. `DISJOINT` must hold for all copies of the
    /// query's shape, and any other relation for one of them.
    pub(crate) fn passes(&self, shape: &Shape, work: &mut Work) -> Result<bool> {
        for copy in self.copies(work)?.iter().filter(|it| it.bounds().intersects(&shape.bounds())) {
            let is_related = match self.relation {
                Relation::Within => copy.contains(shape, work)?,
                Relation::Contains => shape.contains(copy, work)?,
                Relation::Intersects | Relation::Disjoint => shape.intersects(copy, work)?,
            };
            if is_related {
                return Ok(self.relation != Relation::Disjoint);
            }
        }
        Ok(self.relation == Relation::Disjoint)
    }
}

/// `Greater` if the point lies to the left of the directed line, and `Equal` if on that line.
fn side(line: Line, point: Coord) -> Ordering {
    match RobustKernel::orient2d(line.start, line.end, point) {
        Orientation::CounterClockwise => Ordering::Greater,
        Orientation::Collinear => Ordering::Equal,
        Orientation::Clockwise => Ordering::Less,
    }
}

/// Whether two edges cross in a point that is an end of neither.
fn cross(first: Line, second: Line) -> bool {
    let separates = |line: Line, other: Line| {
        let start = side(line, other.start);
        start.is_ne() && start == side(line, other.end).reverse()
    };
    separates(first, second) && separates(second, first)
}

/// Orders points by x, and then by y.
fn by_position(first: Coord, second: Coord) -> Ordering {
    first.x_y().partial_cmp(&second.x_y()).expect("coordinates are finite")
}
