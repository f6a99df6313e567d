//! The inverted index of a `GEOSHAPE` field: each document's shape, and an R-tree of their bounding
//! boxes.
//!
//! Two shapes can only touch if their boxes intersect. So the R-tree finds the documents *near* a
//! query's shape, and only those get the exact test of `shape`. All other documents are disjoint
//! from that shape. The R-tree's structure depends on the order of writes, but the set of near
//! documents does not.
//!
//! Invariant: `boxes` has a box exactly if `by_box` has a document with that box.

use std::collections::{BTreeMap, BTreeSet};

use geo::Rect;
use roaring::RoaringBitmap;
use rstar::primitives::Rectangle;
use rstar::{RTree, RTreeObject as _};

use super::id_set::{ID_WORK, set_of, set_work};
use crate::error::Result;
use crate::shape::{Relation, SHAPE_BYTES, Shape, ShapeFilter};
use crate::work::{INSERTION, Work};

/// A bounding box as the bits of its four coordinates.
type BoxKey = [u64; 4];

/// The shapes of one field. A document has at most one.
#[derive(Clone, Debug, Default)]
pub(super) struct Shapes {
    by_id: BTreeMap<u32, Shape>,
    /// The keys of `by_id`.
    ids: RoaringBitmap,
    /// Each distinct box once: among equal boxes, an R-tree would search all for a removal.
    boxes: RTree<Rectangle<[f64; 2]>>,
    /// The documents of each box.
    by_box: BTreeSet<(BoxKey, u32)>,
    /// The estimate of [`Self::bytes`].
    bytes: usize,
}

impl Shapes {
    /// Adds the shape of a document that has none.
    pub(super) fn insert(&mut self, id: u32, shape: &Shape) {
        assert!(self.ids.insert(id), "a document has one shape");
        let bounds = rectangle(shape.bounds());
        if self.documents_with(&bounds).next().is_none() {
            self.boxes.insert(bounds);
        }
        self.by_box.insert((box_key(&bounds), id));
        self.by_id.insert(id, shape.clone());
        self.bytes += SHAPE_BYTES + shape.bytes();
    }

    /// Removes the shape of a document, if the document has one.
    pub(super) fn remove(&mut self, id: u32) {
        let Some(shape) = self.by_id.remove(&id) else { return };
        let bounds = rectangle(shape.bounds());
        assert!(self.by_box.remove(&(box_key(&bounds), id)), "each shape has a box");
        if self.documents_with(&bounds).next().is_none() {
            self.boxes.remove(&bounds).expect("each box is in the R-tree");
        }
        self.ids.remove(id);
        self.bytes -= SHAPE_BYTES + shape.bytes();
    }

    /// Returns those of the candidates `within` whose shapes pass the filter.
    pub(super) fn select(
        &self,
        filter: &ShapeFilter,
        within: &RoaringBitmap,
        work: &mut Work,
    ) -> Result<RoaringBitmap> {
        let mut near = Vec::new();
        for copy in filter.copies(work)? {
            let bounds = copy.bounds();
            for found in self.boxes.locate_in_envelope_intersecting(rectangle(bounds).envelope()) {
                let before = near.len();
                near.extend(self.documents_with(found));
                work.spend(1, INSERTION + (near.len() - before) as u64 * ID_WORK)?;
            }
        }
        let near = set_of(near, within);
        let mut passed = RoaringBitmap::new();
        // A far shape passes without a test. A document without a shape passes no filter.
        if filter.relation == Relation::Disjoint {
            work.spend(1, set_work(&self.ids))?;
            passed = (within & &self.ids) - &near;
        }
        for id in near {
            work.spend(1, INSERTION)?;
            if filter.passes(&self.by_id[&id], work)? {
                passed.insert(id);
            }
        }
        Ok(passed)
    }

    /// The number of shapes.
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// An estimate of the memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The documents whose shapes have exactly this box.
    fn documents_with(&self, bounds: &Rectangle<[f64; 2]>) -> impl Iterator<Item = u32> {
        let key = box_key(bounds);
        self.by_box.range((key, 0)..=(key, u32::MAX)).map(|(_, id)| *id)
    }
}

fn rectangle(bounds: Rect) -> Rectangle<[f64; 2]> {
    Rectangle::from_corners(bounds.min().into(), bounds.max().into())
}

fn box_key(bounds: &Rectangle<[f64; 2]>) -> BoxKey {
    let [left, bottom] = bounds.lower();
    let [right, top] = bounds.upper();
    // Adding zero gives both zeros the same bits.
    [left, bottom, right, top].map(|coordinate| (coordinate + 0.0).to_bits())
}
