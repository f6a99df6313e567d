//! Vectors as little-endian bytes, and their distances.
//!
//! A [`Space`] is the type of a `VECTOR` field. Every vector of a document or a query passes
//! [`Space::vector`], which checks it, so all later code can rely on its length and on finite
//! elements.
//!
//! [`Vector::distance`] defines the bits of every distance in a reply, and gives the same bits on
//! every processor. A scan (`index/vectors`) avoids most of these computations: it reads short
//! quantized [`codes`] of the vectors, and skips a vector whose lower [`bound`] proves that the
//! vector is too far away.

pub(crate) mod bound;
pub(crate) mod codes;
mod element;
mod lanes;
mod simd;

pub(crate) use element::Element;
pub(crate) use simd::prefetch;

use crate::error::{Error, Result};

/// Shorter vectors get no codes, since a bound would cost as much as their distance.
const CODED_DIMENSIONS_MIN: usize = 64;
/// The memory of an indexed vector beside its elements and codes: its slot and its links.
const SLOT_BYTES: usize = 32;
/// The work of a scan has a whole distance for this many vectors. Codes save little in a short
/// scan: its radius is still wide, and its vectors may lie in many blocks.
const SHORT_SCAN_VECTORS: u64 = 4096;

/// The meaning of "near".
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the dot product.
    InnerProduct,
    /// One minus the cosine. A zero vector has the distance 1 from every vector.
    Cosine,
}

impl Metric {
    pub(crate) const ALL: [Self; 3] = [Self::L2, Self::InnerProduct, Self::Cosine];

    /// The value of `DISTANCE_METRIC`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::L2 => "L2",
            Self::InnerProduct => "IP",
            Self::Cosine => "COSINE",
        }
    }
}

/// The type of a field's vectors.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Space {
    pub(crate) element: Element,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
}

impl Space {
    /// Checks the size and the elements of a client's vector.
    pub(crate) fn vector(self, bytes: &[u8]) -> Result<Vector> {
        if bytes.len() != self.vector_bytes() {
            return Err(Error::VectorSize {
                bytes: bytes.len(),
                expected_bytes: self.vector_bytes(),
                dimensions: self.dimensions,
                element: self.element.name(),
            });
        }
        let squared_norm = self.element.sum(Metric::InnerProduct, bytes, bytes);
        // Large elements can overflow the norm. `L2` needs no norm, and accepts those if they are
        // finite: only then is the vector's distance from itself 0, and not NaN.
        let needs_no_norm =
            || self.metric == Metric::L2 && self.element.sum(Metric::L2, bytes, bytes) == 0.0;
        if !squared_norm.is_finite() && !needs_no_norm() {
            return Err(Error::VectorNotFinite);
        }
        Ok(Vector { space: self, bytes: bytes.to_vec(), squared_norm })
    }

    /// Rounds a distance or a radius to the precision of this space's distances.
    pub(crate) fn rounded(self, distance: f64) -> f64 {
        if self.element == Element::Float64 { distance } else { f64::from(distance as f32) }
    }

    /// Whether an index keeps codes of the vectors. Integers are already as short as codes.
    pub(crate) fn has_codes(self) -> bool {
        self.element.is_float() && self.dimensions >= CODED_DIMENSIONS_MIN
    }

    /// The length of a vector.
    pub(crate) fn vector_bytes(self) -> usize {
        self.dimensions * self.element.bytes()
    }

    /// The memory of a vector in an index.
    pub(crate) fn indexed_bytes(self) -> usize {
        let code_bytes = if self.has_codes() { codes::all_bytes(self.dimensions) } else { 0 };
        SLOT_BYTES + self.vector_bytes() + code_bytes
    }

    /// The work of one distance.
    pub(crate) fn distance_work(self) -> u64 {
        const CALL: u64 = 30;
        let elements_per_unit = if self.element == Element::Float64 { 1 } else { 2 };
        CALL + self.dimensions as u64 / elements_per_unit
    }

    /// The work of a scan of this many vectors.
    ///
    /// The skipped vectors depend on the history of an index and on the processor, and a timeout
    /// must not. So the work is that of a usual scan, whatever this scan skips.
    pub(crate) fn scan_work(self, vectors: u64) -> u64 {
        const BOUND: u64 = 15;
        const CODED_ELEMENTS_PER_UNIT: u64 = 12;
        let measured = if self.has_codes() { vectors.min(SHORT_SCAN_VECTORS) } else { vectors };
        let bound_work = BOUND + self.dimensions as u64 / CODED_ELEMENTS_PER_UNIT;
        measured * self.distance_work() + (vectors - measured) * bound_work
    }
}

/// A vector of the right size with finite elements, and a finite norm if its metric needs that.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Vector {
    pub(crate) space: Space,
    pub(crate) bytes: Vec<u8>,
    pub(crate) squared_norm: f64,
}

impl Vector {
    /// Returns the distance to another vector of the same space, given by its bytes and its squared
    /// norm. Never NaN.
    pub(crate) fn distance(&self, bytes: &[u8], squared_norm: f64) -> f64 {
        let Space { element, metric, .. } = self.space;
        let sum = element.sum(metric, &self.bytes, bytes);
        let distance = match metric {
            Metric::L2 => sum,
            Metric::InnerProduct => 1.0 - sum,
            Metric::Cosine => {
                let cosine = sum / root_of_product(self.squared_norm, squared_norm);
                // A zero vector gives no finite cosine, and rounding may give one beyond ±1.
                if cosine.is_finite() { 1.0 - cosine.clamp(-1.0, 1.0) } else { 1.0 }
            }
        };
        self.space.rounded(distance)
    }

    /// Borrows the vector.
    pub(crate) fn view(&self) -> VectorView<'_> {
        VectorView { bytes: &self.bytes, squared_norm: self.squared_norm }
    }
}

/// A [`Vector`] whose bytes lie elsewhere, such as in an index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VectorView<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) squared_norm: f64,
}

/// Returns `√(a b)`. One root is exact for equal factors, so a vector's cosine with itself is 1.
/// Two roots are needed if the product overflows or underflows.
fn root_of_product(a: f64, b: f64) -> f64 {
    let product = a * b;
    if product.is_normal() { product.sqrt() } else { a.sqrt() * b.sqrt() }
}

#[cfg(test)]
mod tests {
    use super::{Element, Metric, SHORT_SCAN_VECTORS, Space};

    #[test]
    fn only_a_long_scan_with_codes_costs_less_than_its_distances() {
        for (element, distance, further_vector) in
            [(Element::Float32, 90, 25), (Element::Float64, 150, 25), (Element::Int8, 90, 90)]
        {
            let space = Space { element, dimensions: 120, metric: Metric::L2 };
            assert_eq!(space.distance_work(), distance);
            let short = space.scan_work(SHORT_SCAN_VECTORS);
            assert_eq!(short, SHORT_SCAN_VECTORS * distance);
            assert_eq!(space.scan_work(SHORT_SCAN_VECTORS + 10), short + 10 * further_vector);
        }
    }
}
