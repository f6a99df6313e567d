//! The column against a list of all distances, on data that is hard for bounds.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::neighbours::Neighbour;
use super::*;
use crate::vector::{Element, Metric};

const NEAREST: Goal = Goal { count: 1, radius: f64::INFINITY };
const SCALES: [f64; 9] = [1e-24, 1e-20, 1e-15, 1e-4, 1.0, 1.0, 30.0, 1e9, 1e18];

/// A column beside a plain copy of its vectors.
struct Twins {
    column: Vectors,
    plain: BTreeMap<u32, Vec<Vector>>,
}

impl Twins {
    fn new(layout: Layout) -> Self {
        Self { column: Vectors::with_layout(layout), plain: BTreeMap::new() }
    }

    /// Points on a line, each with its position as its id.
    fn on_line(count: u32) -> Self {
        let mut twins = Self::new(Layout::tiny(LINE));
        for id in 0..count {
            twins.put(id, vec![on_line(id.into())]);
        }
        twins
    }

    fn put(&mut self, id: u32, vectors: Vec<Vector>) {
        self.column.remove(id);
        for vector in &vectors {
            self.column.insert(id, vector);
        }
        self.plain.insert(id, vectors);
    }

    fn ids(&self) -> RoaringBitmap {
        self.plain.keys().collect()
    }

    fn snapshot(&self, query: &Vector, goal: Goal) -> Snapshot {
        self.column.snapshot(self.ids(), query, goal, 0)
    }

    /// Compares the column's neighbours with the plain ones, and returns the column's work.
    #[track_caller]
    fn check(&self, ids: &RoaringBitmap, query: &Vector, goal: Goal, known: &[Measured]) -> u64 {
        let mut work = Work::up_to(u64::MAX);
        let found = self.column.neighbours(ids, query, goal, known, &mut work).expect("no limit");
        assert_eq!(found.all(), self.expected(ids, query, goal), "{:?}, {goal:?}", query.space);
        work.done()
    }

    fn expected(&self, ids: &RoaringBitmap, query: &Vector, goal: Goal) -> Vec<Neighbour> {
        let mut all = Vec::new();
        for (&id, vectors) in self.plain.iter().filter(|(id, _)| ids.contains(**id)) {
            let distances = vectors.iter().map(|it| query.distance(&it.bytes, it.squared_norm));
            all.extend(distances.min_by(f64::total_cmp).map(|distance| Neighbour { id, distance }));
        }
        let nearer = |than: f64| all.iter().filter(|it| it.distance < than).count();
        let is_wanted =
            |it: &Neighbour| it.distance <= goal.radius && nearer(it.distance) < goal.count;
        all.iter().copied().filter(is_wanted).collect()
    }

    /// The number of distances that a scan of all vectors computes.
    fn measured(&self, query: &Vector, goal: Goal) -> usize {
        let store = &self.column.store;
        let slots = store.slots_of_all(&self.ids());
        store.scan(&slots, query, &mut Neighbours::new(goal), &|| true).expect("wanted")
    }
}

/// Draws vectors around a centre, among them duplicates, zeros and outliers.
struct Cloud {
    random: Rng,
    space: Space,
    centre: Vec<f64>,
    spread: f64,
    last: Vec<f64>,
}

impl Cloud {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let element = Element::ALL[[0, 0, 0, 1, 1, 2, 3, 4, 5][random.usize(..9)]];
        let dimensions = [1, 2, 2, 3, 5, 17, 70][random.usize(..7)];
        let space = Space { element, dimensions, metric: Metric::ALL[seed as usize % 3] };
        let scale = match element {
            Element::Float16 | Element::Int8 | Element::Uint8 => [1e-5, 30.0][random.usize(..2)],
            _ => SCALES[random.usize(..SCALES.len())],
        };
        let centre: Vec<_> = (0..dimensions).map(|_| scale * random.f64()).collect();
        let spread = scale * [0.0, 1e-9, 1e-7, 1e-4, 0.1, 3.0][random.usize(..6)];
        Self { random, space, last: centre.clone(), centre, spread }
    }

    fn vector(&mut self) -> Vector {
        loop {
            let kind = self.random.u8(..20);
            if kind > 2 {
                let near = |it: &f64| it + self.spread * (self.random.f64() - 0.5);
                self.last = self.centre.iter().map(near).collect();
            }
            let mut numbers = self.last.clone();
            let scale = SCALES[self.random.usize(..SCALES.len())];
            match kind {
                0 => numbers.fill(0.0),
                3 => numbers[0] = -20.0 * scale,
                4 => numbers.fill_with(|| scale * (self.random.f64() - 0.5)),
                _ => {}
            }
            if let Some(vector) = vector(self.space, &numbers) {
                return vector;
            }
        }
    }

    fn write(&mut self, twins: &mut Twins, writes: usize) {
        for _ in 0..writes {
            let count = [0, 1, 1, 1, 1, 3][self.random.usize(..6)];
            let vectors = (0..count).map(|_| self.vector()).collect();
            twins.put(self.random.u32(..16), vectors);
        }
    }

    /// A count, or the radius at which some document lies.
    fn goal(&mut self, twins: &Twins, query: &Vector) -> Goal {
        let nearest = Goal { count: self.random.usize(1..5), ..NEAREST };
        match twins.expected(&twins.ids(), query, nearest).first() {
            Some(it) if self.random.u8(..3) == 0 => Goal { count: usize::MAX, radius: it.distance },
            _ => nearest,
        }
    }
}

const LINE: Space = Space { element: Element::Float32, dimensions: 1, metric: Metric::L2 };

fn on_line(position: f64) -> Vector {
    vector(LINE, &[position]).expect("finite")
}

fn vector(space: Space, numbers: &[f64]) -> Option<Vector> {
    let mut bytes = Vec::new();
    for &number in numbers {
        space.element.append(number, &mut bytes).ok()?;
    }
    space.vector(&bytes).ok()
}

fn measure(snapshot: Snapshot) -> Measured {
    snapshot.measure(&|| true).expect("wanted")
}

/// The tiny layout also asserts every bound.
#[test]
fn bounds_skip_no_neighbour() {
    for seed in 0..200 {
        let mut cloud = Cloud::new(seed);
        let mut twins = Twins::new(Layout::tiny(cloud.space));
        for _ in 0..5 {
            cloud.write(&mut twins, 8);
            let query = cloud.vector();
            twins.check(&twins.ids(), &query, cloud.goal(&twins, &query), &[]);
        }
    }
}

#[test]
fn split_snapshot_and_later_writes_give_the_present_neighbours() {
    for seed in 0..100 {
        let mut cloud = Cloud::new(seed);
        let mut twins = Twins::new(Layout::tiny(cloud.space));
        cloud.write(&mut twins, 20);
        let query = cloud.vector();
        let goal = cloud.goal(&twins, &query);
        let some_ids = |random: &mut Rng| (0..16).filter(|_| random.u8(..8) > 0).collect();
        let mut rest = twins.column.snapshot(some_ids(&mut cloud.random), &query, goal, 0);
        let parts = [rest.split_off(3), rest.split_off(2)];
        cloud.write(&mut twins, 2);
        let mut measured = measure(rest);
        for part in parts {
            measured.merge(measure(part));
        }
        let measured = [measured];
        for writes in [0, 2, 8] {
            cloud.write(&mut twins, writes);
            twins.check(&some_ids(&mut cloud.random), &query, goal, &measured);
        }
    }
}

#[test]
fn search_scans_again_only_when_the_spare_neighbours_are_gone() {
    let mut twins = Twins::on_line(100);
    let query = on_line(0.0);
    let measured = [measure(twins.snapshot(&query, NEAREST))];
    let full_work = twins.check(&twins.ids(), &query, NEAREST, &[]);
    twins.put(0, Vec::new());
    assert!(twins.check(&twins.ids(), &query, NEAREST, &measured) < full_work / 20);
    twins.put(1, vec![on_line(50.0)]);
    assert!(twins.check(&twins.ids(), &query, NEAREST, &measured) > full_work / 2);
}

#[test]
fn write_that_the_journal_has_forgotten_is_seen() {
    let mut twins = Twins::on_line(8);
    let query = on_line(-1.0);
    let measured = [measure(twins.snapshot(&query, NEAREST))];
    twins.put(5, vec![query.clone()]);
    for _ in 0..JOURNAL_LENGTH_MIN {
        twins.put(7, vec![on_line(7.0)]);
    }
    twins.check(&twins.ids(), &query, NEAREST, &measured);
}

#[test]
fn answer_of_another_column_is_ignored() {
    let query = on_line(0.0);
    let measured = [measure(Twins::on_line(4).snapshot(&query, NEAREST))];
    let mut twins = Twins::new(Layout::tiny(LINE));
    for id in 0..4 {
        twins.put(id, vec![on_line(f64::from(4 - id))]);
    }
    twins.check(&twins.ids(), &query, NEAREST, &measured);
}

#[test]
fn search_picks_its_own_answer_among_several() {
    let twins = Twins::on_line(100);
    let query = on_line(0.0);
    let goal = Goal { count: 5, ..NEAREST };
    let far: RoaringBitmap = (50..100).collect();
    let snapshots = [
        twins.column.clone().snapshot(far.clone(), &query, goal, 0),
        twins.column.snapshot(far.clone(), &on_line(99.0), goal, 0),
        twins.column.snapshot(far.clone(), &query, NEAREST, 0),
        twins.snapshot(&query, goal),
        twins.column.snapshot(far.clone(), &query, goal, 0),
    ];
    let work = twins.check(&far, &query, goal, &snapshots.map(measure));
    assert!(work < twins.check(&far, &query, goal, &[]) / 10);
}

/// The vectors lie far from the origin, one is an outlier, and then all move elsewhere.
#[test]
fn scattered_survivors_keep_no_unused_slots() {
    let mut twins = Twins::on_line(1_000);
    twins.put(5, vec![on_line(5.0), on_line(5.5), on_line(2_000.0)]);
    let snapshot = twins.snapshot(&on_line(700.0), NEAREST);
    for id in (0..1_000).filter(|id| id % 10 != 5) {
        twins.column.remove(id);
        twins.plain.remove(&id);
        assert!(twins.column.slots_end as usize <= twins.column.count * 17 / 16 + 4);
    }
    let known = [measure(snapshot)];
    for position in [0.0, 700.0, 3_000.0] {
        twins.check(&twins.ids(), &on_line(position), NEAREST, &known);
    }
}

#[test]
fn codes_skip_most_vectors() {
    const VECTORS: u32 = 1024;
    for metric in Metric::ALL {
        let space = Space { element: Element::Float32, dimensions: 64, metric };
        let mut random = Rng::with_seed(1);
        let mut around = |centre: f64| {
            let numbers: Vec<_> = (0..64).map(|_| centre + random.f64() - random.f64()).collect();
            vector(space, &numbers).expect("finite")
        };
        let mut twins = Twins::new(Layout::new(space));
        for centre in [3.0, -3.0] {
            twins.put(0, vec![around(-1e9 * centre)]);
            for id in 1..VECTORS {
                twins.put(id, vec![around(centre)]);
            }
            let measured = twins.measured(&around(centre), NEAREST);
            assert!(measured < VECTORS as usize / 25, "{metric:?} at {centre}: {measured}");
        }
    }
}
