//! Compares validity and relations with the `geo` library. The polygons lie on a small grid, where
//! edges often touch and overlap.

use fastrand::Rng;
use geo::{Contains as _, Coord, Intersects as _, LineString, Validation as _};

use super::{Shape, Surface};
use crate::work::Work;

/// A random polygon in both forms. Ours is `None` if it is invalid.
fn polygon(random: &mut Rng) -> (Option<Shape>, geo::Polygon) {
    let mut rings = Vec::new();
    if random.bool() {
        rings.push(LineString::from(vec![(0.0, 0.0), (6.0, 0.0), (6.0, 6.0), (0.0, 6.0)]));
    }
    for _ in 0..if rings.is_empty() { 1 } else { random.usize(1..=3) } {
        let vertices = if rings.is_empty() { random.usize(3..=6) } else { 3 };
        let size = random.u8(2..=6);
        let corner = point(random, 6 - size);
        rings.push((0..vertices).map(|_| corner + point(random, size)).collect());
    }
    let text_of = |ring: &LineString| {
        let vertices: Vec<_> = ring.coords().map(|it| format!("{} {}", it.x, it.y)).collect();
        format!("({})", vertices.join(","))
    };
    let text = format!("POLYGON({})", rings.iter().map(text_of).collect::<Vec<_>>().join(","));
    let ours = Shape::parse(text.as_bytes(), Surface::Flat, &mut Work::up_to(u64::MAX));
    (ours.ok(), geo::Polygon::new(rings.remove(0), rings))
}

fn point(random: &mut Rng, max: u8) -> Coord {
    Coord { x: random.u8(..=max).into(), y: random.u8(..=max).into() }
}

#[test]
fn validity_equals_that_of_the_library() {
    let random = &mut Rng::with_seed(1);
    for _ in 0..10_000 {
        let (ours, theirs) = polygon(random);
        assert_eq!(ours.is_some(), theirs.is_valid(), "{theirs:?}");
    }
}

#[test]
fn relations_equal_those_of_the_library() {
    let random = &mut Rng::with_seed(2);
    let work = &mut Work::up_to(u64::MAX);
    let all = std::iter::repeat_with(|| polygon(random));
    let valid: Vec<_> = all.filter_map(|(ours, theirs)| Some((ours?, theirs))).take(100).collect();
    for (ours, theirs) in &valid {
        for (other, their_other) in &valid {
            let found = [ours.contains(other, work), ours.intersects(other, work)];
            let expected = [theirs.contains(their_other), theirs.intersects(their_other)];
            assert_eq!(found, expected.map(Ok), "{theirs:?} and {their_other:?}");

            let point = point(random, 6);
            let found = [ours.contains(&Shape::Point(point), work), ours.has_point(point, work)];
            let expected = [theirs.contains(&point), theirs.intersects(&point)];
            assert_eq!(found, expected.map(Ok), "{theirs:?} and {point:?}");
        }
    }
}
