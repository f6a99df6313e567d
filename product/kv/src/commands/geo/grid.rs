//! Geohash encoding of points as scores, and the grid cells that a search visits.
//!
//! The earth between 85° south and north is halved repeatedly, by longitude and by latitude. After
//! `steps` halvings of each, a cell has a column and a row. Interleaving their bits, the column's
//! first, gives a number of `2 * steps` bits; with 26 steps that number is a point's score. So the
//! points of a cell form a contiguous range of scores.
//!
//! A search chooses cells about as large as its shape, and reads the score ranges of the centre's
//! cell and of up to eight neighbours. The caller (`search.rs`) then tests each point with
//! [`Shape::distance_inside`].
//!
//! The constants, the choice of cells and their order follow Redis, since they decide which members
//! a search finds first. Like Redis's cells, these may miss a part of a very large shape near a
//! pole. Results are stored, so every replica must compute the same bits: trigonometry comes from
//! `angle.rs`, never from the standard library.

use super::angle::{arc_sine, cosine, of_degrees, sine, to_degrees};

/// The halvings of each axis in a score. Twice as many bits, 52, fit exactly into a double.
const STEPS: u32 = 26;

/// The highest longitude and latitude, in degrees.
pub(super) const LONGITUDE_MAX: f64 = 180.0;
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;

/// The earth's radius in metres.
const RADIUS_OF_EARTH: f64 = 6_372_797.560_856;

/// Half of the equator in metres, in the projection used to estimate the initial cell size.
const HALF_EQUATOR: f64 = 20_037_726.37;

/// A point on the earth, in degrees.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// A cell of the grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    column: u32,
    row: u32,
    steps: u32,
}

/// The edges of a cell or of a bounding box, in degrees.
struct Edges {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

/// The area that a search covers around its centre. Lengths are in the client's unit, and a
/// parameter `metres` gives the length of that unit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// Up to a distance.
    Circle(f64),
    /// A width and a height.
    Rectangle(f64, f64),
}

/// Spreads the bits of a number to the even bit positions.
fn spread(number: u32) -> u64 {
    let mut bits = u64::from(number);
    for (shift, mask) in [
        (16, 0x0000_FFFF_0000_FFFF),
        (8, 0x00FF_00FF_00FF_00FF),
        (4, 0x0F0F_0F0F_0F0F_0F0F),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// Packs the even bits of a number together: the inverse of `spread`.
fn compact_bits(bits: u64) -> u32 {
    let mut number = bits & 0x5555_5555_5555_5555;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF),
    ] {
        number = (number | number >> shift) & mask;
    }
    number as u32
}

/// The index of `value` among `2^steps` equal parts of the range from `-limit` to `limit`.
fn part(value: f64, limit: f64, steps: u32) -> u32 {
    ((value + limit) / (2.0 * limit) * f64::from(1_u32 << steps)) as u32
}

impl Point {
    /// Decodes a score to the centre of its cell. `ZADD` can store any score, so every score
    /// decodes to some point.
    pub(super) fn of_score(score: f64) -> Self {
        // 2⁶³, the least number that does not fit into an `i64`.
        const SIGN: f64 = 9_223_372_036_854_775_808.0;
        // A score that does not fit in 64 bits is converted as on x86-64.
        let bits = match score {
            _ if score < SIGN => score as i64 as u64,
            _ if score < 2.0 * SIGN => score as u64,
            _ => 0,
        };
        let edges =
            Cell { column: compact_bits(bits >> 1), row: compact_bits(bits), steps: STEPS }.edges();
        Self {
            longitude: f64::midpoint(edges.west, edges.east).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: f64::midpoint(edges.south, edges.north).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    /// The score of this point.
    pub(super) fn score(self) -> f64 {
        Cell::of(self, STEPS).first_score()
    }

    /// The distance to another point in metres, on a sphere, by the haversine formula.
    pub(super) fn distance(self, other: Self) -> f64 {
        let from = of_degrees(self.longitude);
        let to = of_degrees(other.longitude);
        let across = sine((to - from) / 2.0);
        // On one meridian, Redis uses the simpler formula, which rounds differently.
        if across == 0.0 {
            return self.distance_north(other);
        }
        let from = of_degrees(self.latitude);
        let to = of_degrees(other.latitude);
        let along = sine((to - from) / 2.0);
        let square = along * along + cosine(from) * cosine(to) * across * across;
        2.0 * RADIUS_OF_EARTH * arc_sine(square.sqrt())
    }

    /// The north-south distance to another point in metres.
    fn distance_north(self, other: Self) -> f64 {
        RADIUS_OF_EARTH * (of_degrees(other.latitude) - of_degrees(self.latitude)).abs()
    }

    /// The standard geohash, in eleven characters; its latitudes go up to 90°.
    pub(super) fn geohash(self) -> [u8; 11] {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let column = part(self.longitude, LONGITUDE_MAX, STEPS);
        let bits = spread(part(self.latitude, 90.0, STEPS)) | spread(column) << 1;
        // 52 bits are ten characters, and two bits that Redis leaves out.
        std::array::from_fn(|at| match at {
            10 => LETTERS[0],
            _ => LETTERS[(bits >> (47 - 5 * at)) as usize % 32],
        })
    }
}

impl Cell {
    /// The cell that contains a point.
    fn of(point: Point, steps: u32) -> Self {
        let column = part(point.longitude, LONGITUDE_MAX, steps);
        Self { column, row: part(point.latitude, LATITUDE_MAX, steps), steps }
    }

    /// The lowest score in this cell.
    fn first_score(self) -> f64 {
        self.score_after(0)
    }

    /// The lowest score of the cell that is `cells` cells later in score order.
    fn score_after(self, cells: u64) -> f64 {
        let number = spread(self.row) | spread(self.column) << 1;
        ((number + cells) << (2 * (STEPS - self.steps))) as f64
    }

    /// The cell's half-open range of scores.
    pub(super) fn scores(self) -> (f64, f64) {
        (self.first_score(), self.score_after(1))
    }

    /// The cell `east` columns and `north` rows away, wrapping around the earth.
    fn neighbour(self, east: i32, north: i32) -> Self {
        // A point on the eastern or northern limit has the index 2^steps, which the mask would turn
        // into 0.
        let moved = |index: u32, by: i32| match by {
            0 => index,
            _ => index.wrapping_add_signed(by) & ((1 << self.steps) - 1),
        };
        Self { column: moved(self.column, east), row: moved(self.row, north), ..self }
    }

    fn edges(self) -> Edges {
        let border = |index: u32, limit: f64| {
            f64::from(index) / f64::from(1_u32 << self.steps) * (2.0 * limit) - limit
        };
        Edges {
            west: border(self.column, LONGITUDE_MAX),
            east: border(self.column.wrapping_add(1), LONGITUDE_MAX),
            south: border(self.row, LATITUDE_MAX),
            north: border(self.row.wrapping_add(1), LATITUDE_MAX),
        }
    }
}

impl Shape {
    /// The distance of a point from the centre, if the point is inside the shape. `metres` is the
    /// length of the shape's unit.
    pub(super) fn distance_inside(self, metres: f64, centre: Point, point: Point) -> Option<f64> {
        match self {
            Self::Circle(radius) => {
                // The north-south distance is a lower bound, up to rounding.
                // The margin keeps that rounding from excluding a point on the circle.
                let is_far = centre.distance_north(point) > radius * metres * (1.0 + 1e-12);
                let distance = if is_far { f64::INFINITY } else { centre.distance(point) };
                (distance <= radius * metres).then_some(distance)
            }
            Self::Rectangle(width, height) => {
                // As in Redis, the width is measured at the point's latitude.
                let level = Point { longitude: centre.longitude, latitude: point.latitude };
                let is_inside = point.distance_north(centre) <= height * metres / 2.0
                    && point.distance(level) <= width * metres / 2.0;
                is_inside.then(|| centre.distance(point))
            }
        }
    }

    /// The cells that cover the shape: the centre's cell, and those of its neighbours that the
    /// shape reaches.
    pub(super) fn cells(self, metres: f64, centre: Point) -> impl Iterator<Item = Cell> {
        let bounds = self.bounds(metres, centre);
        let mut steps = self.first_steps(metres, centre.latitude);
        let around = |steps| {
            let cell = Cell::of(centre, steps);
            (cell, [(0, 1), (0, -1), (1, 0), (-1, 0)].map(|(x, y)| cell.neighbour(x, y).edges()))
        };
        let (mut cell, [north, south, east, west]) = around(steps);
        // The centre may lie so near an edge of its cell that the neighbours don't cover the shape.
        // Then the search takes cells of twice the size.
        let is_too_small = north.north < bounds.north
            || south.south > bounds.south
            || east.east < bounds.east
            || west.west > bounds.west;
        if steps > 1 && is_too_small {
            steps -= 1;
            cell = around(steps).0;
        }
        let edges = cell.edges();
        // A neighbour is needless if the centre's cell already extends beyond the shape on that
        // side.
        let reaches = move |(east, north): (i32, i32)| {
            steps < 2
                || !((north < 0 && edges.south < bounds.south)
                    || (north > 0 && edges.north > bounds.north)
                    || (east < 0 && edges.west < bounds.west)
                    || (east > 0 && edges.east > bounds.east))
        };
        // Columns to the east and rows to the north, in the order in which Redis visits them.
        let offsets =
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let reached = offsets.into_iter().filter(move |&offset| reaches(offset));
        let mut last = None;
        // Where cells are large, neighbours on both sides can be the same.
        reached.map(move |(east, north)| cell.neighbour(east, north)).filter(move |&next| {
            let is_same = last == Some(next);
            last = Some(next);
            !is_same
        })
    }

    /// The shape's bounding box.
    fn bounds(self, metres: f64, centre: Point) -> Edges {
        let (width, height) = match self {
            Self::Circle(radius) => (metres * radius, metres * radius),
            Self::Rectangle(width, height) => (metres * (width / 2.0), metres * (height / 2.0)),
        };
        let north = to_degrees(height / RADIUS_OF_EARTH);
        // Meridians are closest at the edge that is nearer to a pole.
        let farthest = if centre.latitude < 0.0 { -north } else { north };
        let shrunk = cosine(of_degrees(centre.latitude + farthest));
        let east = to_degrees(width / RADIUS_OF_EARTH / shrunk);
        Edges {
            west: centre.longitude - east,
            east: centre.longitude + east,
            south: centre.latitude - north,
            north: centre.latitude + north,
        }
    }

    /// The steps of cells that are about as large as the shape.
    fn first_steps(self, metres: f64, latitude: f64) -> u32 {
        let mut radius = metres
            * match self {
                Self::Circle(radius) => radius,
                Self::Rectangle(width, height) => {
                    (width / 2.0 * (width / 2.0) + height / 2.0 * (height / 2.0)).sqrt()
                }
            };
        if radius == 0.0 {
            return STEPS;
        }
        // Counts the doublings from the radius to half the equator. The bound only ends the loop
        // early: after it, the clamp below gives the same result.
        let mut steps = 0;
        while radius < HALF_EQUATOR && steps <= STEPS + 3 {
            radius *= 2.0;
            steps += 1;
        }
        // Towards the poles cells are narrower.
        let narrower = [66.0, 80.0].iter().filter(|&&limit| latitude.abs() > limit).count() as u32;
        steps.saturating_sub(1 + narrower).clamp(1, STEPS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hashing::hash_words;

    /// A number from 0 to 1.
    fn fraction(word: u64) -> f64 {
        (word >> 11) as f64 / (1_u64 << 53) as f64
    }

    #[test]
    fn a_score_stands_for_its_place() {
        for seed in 0..10_000 {
            let point = Point {
                longitude: (fraction(hash_words(seed, 1, 0)) * 2.0 - 1.0) * LONGITUDE_MAX,
                latitude: (fraction(hash_words(seed, 2, 0)) * 2.0 - 1.0) * LATITUDE_MAX,
            };
            let back = Point::of_score(point.score());
            assert!((back.longitude - point.longitude).abs() < 6e-6);
            assert!((back.latitude - point.latitude).abs() < 3e-6);
            assert_eq!(back.score().to_bits(), point.score().to_bits());
        }
    }

    /// Up to 60° and some thousand kilometres, where Redis's cells cover the whole circle.
    #[test]
    fn cells_cover_the_shape() {
        for seed in 0..20_000 {
            let random = |number| fraction(hash_words(seed, number, 0)) * 2.0 - 1.0;
            let centre = Point { longitude: random(1) * 150.0, latitude: random(2) * 60.0 };
            let metres = 10_f64.powi((hash_words(seed, 3, 0) % 7) as i32);
            let away = metres / 100_000.0;
            let point = Point {
                longitude: centre.longitude + random(4) * away,
                latitude: centre.latitude + random(5) * away,
            };
            for shape in [Shape::Circle(1.0), Shape::Rectangle(1.5, 0.7)] {
                let is_inside = shape.distance_inside(metres, centre, point).is_some();
                let score = point.score();
                let is_covered = shape.cells(metres, centre).any(|cell| {
                    let (first, behind) = cell.scores();
                    first <= score && score < behind
                });
                assert!(is_covered || !is_inside, "{centre:?} {point:?} {metres} {shape:?}");
            }
        }
    }
}
