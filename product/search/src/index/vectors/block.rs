//! A *block* of up to 1,024 vectors of one field, and the scan over them.
//!
//! A scan is bound by the speed of memory. So each vector also has two short codes
//! (`vector/codes.rs`), measured from the block's *centre*, the mean of its vectors. The codes give
//! a lower bound of the vector's distance (`vector/bound.rs`).
//!
//! A scan has three passes, each over the vectors that the pass before could not exclude: the
//! coarse codes, the fine codes, and the elements. Most vectors of 32-bit floats end after an
//! eighth of their bytes.
//!
//! # Invariants
//!
//! - If the block has codes, then each occupied row has the codes of its present vector, around the
//!   present centre. A stale code would hide a neighbour.
//! - Codes only skip vectors. Each offered distance is computed from the elements, so no reply
//!   depends on the centre, or on the history of writes.

use std::ops::Range;
use std::sync::Arc;

use super::Layout;
use super::neighbours::{Neighbour, Neighbours};
use super::pages::Pages;
use crate::vector::bound::{Bound, Target};
use crate::vector::codes::{Centre, Factors, Precision, code_bytes};
use crate::vector::{Vector, VectorView, prefetch};

/// A pass asks for the code of the vector this far ahead, to hide the latency of memory.
const PREFETCH_DISTANCE: usize = 8;

/// The vectors of some adjacent slots. Each slot is one row of the block.
#[derive(Clone, Debug)]
pub(super) struct Block {
    layout: Layout,
    /// The occupant of each row.
    occupants: Vec<Option<Occupant>>,
    /// The bytes of each row's vector.
    elements: Pages<u8>,
    /// `None` until the block has had enough insertions to compute its first centre, and always if
    /// the layout has no codes. Covers all occupied rows from then on.
    codes: Option<Codes>,
    /// The insertions since the centre was last computed, or since the block was created.
    writes: u32,
}

#[derive(Clone, Copy, Debug)]
struct Occupant {
    /// The id of the vector's document.
    id: u32,
    squared_norm: f64,
}

/// The quantized vectors of all rows.
#[derive(Clone, Debug)]
struct Codes {
    centre: Arc<Centre>,
    factors: Vec<Factors>,
    coarse: Pages<u8>,
    fine: Pages<u8>,
}

/// A row that no bound has excluded yet.
#[derive(Clone, Copy, Debug)]
struct Contender {
    row: u32,
    /// The sum of [`Bound::product`] over the codes that were read.
    product: f64,
    /// A lower bound of the row's distance: minus infinity before the first pass.
    least_distance: f64,
}

impl Block {
    pub(super) fn new(layout: Layout) -> Self {
        let elements = Pages::new(layout.space.vector_bytes());
        Self { layout, occupants: Vec::new(), elements, codes: None, writes: 0 }
    }

    /// Puts a vector of the document `id` into an unused row.
    pub(super) fn insert(&mut self, row: u32, id: u32, vector: &Vector) {
        if row as usize >= self.occupants.len() {
            self.occupants.resize(row as usize + 1, None);
        }
        let occupant = Occupant { id, squared_norm: vector.squared_norm };
        let previous = self.occupants[row as usize].replace(occupant);
        assert!(previous.is_none(), "a slot holds one vector");
        self.elements.row_mut(row).copy_from_slice(&vector.bytes);
        if !self.layout.has_codes {
            return;
        }
        self.writes += 1;
        // The first centring is due when the block fills. Later ones follow data that drifts. Each
        // comes after a block's worth of writes, and so at most doubles the cost of encoding.
        if self.writes == self.layout.block_slots() {
            self.recentre();
        } else if let Some(codes) = &mut self.codes {
            codes.encode(row, vector.view());
        }
    }

    /// Frees a row, and the pages that no other row uses.
    pub(super) fn remove(&mut self, row: u32) {
        self.occupants[row as usize].take().expect("the slot is in use");
        let are_unused = |rows: Range<usize>| {
            self.occupants.iter().take(rows.end).skip(rows.start).all(Option::is_none)
        };
        self.elements.release(row, are_unused);
        if let Some(codes) = &mut self.codes {
            codes.coarse.release(row, are_unused);
            codes.fine.release(row, are_unused);
        }
    }

    /// Encodes all vectors anew, around their present mean.
    fn recentre(&mut self) {
        let all_rows = 0..self.occupants.len() as u32;
        let rows: Vec<_> = all_rows.filter(|&row| self.occupants[row as usize].is_some()).collect();
        let vectors: Vec<_> = rows.iter().map(|&row| self.vector(row)).collect();
        let space = self.layout.space;
        let mut codes = Codes {
            centre: Arc::new(Centre::of(space, &vectors)),
            factors: vec![Factors::UNBOUNDED; self.layout.block_slots() as usize],
            coarse: Pages::new(code_bytes(space.dimensions)),
            fine: Pages::new(code_bytes(space.dimensions)),
        };
        for (row, vector) in rows.into_iter().zip(vectors) {
            codes.encode(row, vector);
        }
        self.codes = Some(codes);
        self.writes = 0;
    }

    /// Offers the vectors in `slots`, which all lie in this block, to `neighbours`. Skips those
    /// that are provably too far away. Returns the number of distances that were computed.
    ///
    /// `target` is the query in the form that bounds need. Without it, nothing is skipped.
    pub(super) fn scan(
        &self,
        slots: &[u32],
        query: &Vector,
        target: Option<&Target>,
        neighbours: &mut Neighbours,
    ) -> usize {
        let unbounded = |&slot| Contender {
            row: self.layout.row(slot),
            product: 0.0,
            least_distance: f64::NEG_INFINITY,
        };
        let mut contenders: Vec<_> = slots.iter().map(unbounded).collect();
        if let (Some(codes), Some(target)) = (&self.codes, target)
            && slots.len() >= self.layout.bounded_slots_min
        {
            let bound = Bound::new(target, &codes.centre);
            for precision in [Precision::Coarse, Precision::Fine] {
                codes.refine(&mut contenders, &bound, precision);
                if self.layout.checks_bounds {
                    self.check_bounds(&contenders, query);
                }
                contenders.retain(|contender| !neighbours.excludes(contender.least_distance));
            }
        }
        self.measure(&contenders, query, neighbours)
    }

    /// Offers the exact distances of the contenders, and returns their number.
    fn measure(
        &self,
        contenders: &[Contender],
        query: &Vector,
        neighbours: &mut Neighbours,
    ) -> usize {
        let mut measured = 0;
        for (position, contender) in contenders.iter().enumerate() {
            if let Some(next) = contenders.get(position + 1)
                && !neighbours.excludes(next.least_distance)
            {
                prefetch(self.elements.row(next.row));
            }
            // The radius may have shrunk since the passes over the codes.
            if !neighbours.excludes(contender.least_distance) {
                let id = self.occupant(contender.row).id;
                neighbours.offer(Neighbour { id, distance: self.distance(contender.row, query) });
                measured += 1;
            }
        }
        measured
    }

    /// Asserts that no bound exceeds its distance. Only the layout for tests does this.
    fn check_bounds(&self, contenders: &[Contender], query: &Vector) {
        for Contender { row, least_distance, .. } in contenders {
            let distance = self.distance(*row, query);
            assert!(
                *least_distance <= distance,
                "the bound {least_distance:e} exceeds the distance {distance:e}"
            );
        }
    }

    /// The distance between `query` and the vector in `row`.
    pub(super) fn distance(&self, row: u32, query: &Vector) -> f64 {
        let vector = self.vector(row);
        query.distance(vector.bytes, vector.squared_norm)
    }

    /// The id of the document that has an occupied row.
    pub(super) fn document_in(&self, row: u32) -> u32 {
        self.occupant(row).id
    }

    pub(super) fn vector(&self, row: u32) -> VectorView<'_> {
        VectorView { bytes: self.elements.row(row), squared_norm: self.occupant(row).squared_norm }
    }

    fn occupant(&self, row: u32) -> Occupant {
        self.occupants[row as usize].expect("the slot is in use")
    }
}

impl Codes {
    fn encode(&mut self, row: u32, vector: VectorView<'_>) {
        let codes = [self.coarse.row_mut(row), self.fine.row_mut(row)];
        self.factors[row as usize] = self.centre.encode(vector, codes);
    }

    /// Reads one more code of each contender, and updates the contender's least distance.
    fn refine(&self, contenders: &mut [Contender], bound: &Bound, precision: Precision) {
        let codes = match precision {
            Precision::Coarse => &self.coarse,
            Precision::Fine => &self.fine,
        };
        for contender in contenders.iter().take(PREFETCH_DISTANCE) {
            prefetch(codes.row(contender.row));
        }
        let mut sums = Vec::with_capacity(contenders.len());
        for (position, contender) in contenders.iter().enumerate() {
            if let Some(ahead) = contenders.get(position + PREFETCH_DISTANCE) {
                prefetch(codes.row(ahead.row));
            }
            sums.push(bound.weighted_sum(codes.row(contender.row)));
        }
        // In a loop of their own, the floats of several contenders are computed at the same time.
        for (contender, sum) in contenders.iter_mut().zip(sums) {
            let factors = &self.factors[contender.row as usize];
            contender.product += bound.product(sum, factors, precision);
            contender.least_distance = bound.least_distance(contender.product, factors, precision);
        }
    }
}
