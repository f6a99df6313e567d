//! Vectors as little-endian bytes, and their distances.
//!
//! Sums run in 16 fixed lanes without fused multiply-add. The compiler can use SIMD of any width
//! for the lanes, and every processor still gets the same bits.

use std::array;
use std::iter::Sum;
use std::ops::{AddAssign, Mul, Sub};

use half::{bf16, f16};

use crate::error::{Error, Result};

const LANES: usize = 16;

/// The vectors that a scan reads side by side. A processor prefetches several distant streams of
/// memory faster than one.
pub(crate) const STREAMS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    Uint8,
}

impl Element {
    pub(crate) const ALL: [Self; 6] =
        [Self::Float32, Self::Float64, Self::Float16, Self::BFloat16, Self::Int8, Self::Uint8];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Float32 => "FLOAT32",
            Self::Float64 => "FLOAT64",
            Self::Float16 => "FLOAT16",
            Self::BFloat16 => "BFLOAT16",
            Self::Int8 => "INT8",
            Self::Uint8 => "UINT8",
        }
    }

    /// Appends the nearest element to a number of a JSON array.
    pub(crate) fn append(self, number: f64, vector: &mut Vec<u8>) -> Result<()> {
        match self {
            Self::Float32 => vector.extend((number as f32).to_le_bytes()),
            Self::Float64 => vector.extend(number.to_le_bytes()),
            // The `const` conversions use no instruction that only some processors have.
            Self::Float16 => vector.extend(f16::from_f64_const(number).to_le_bytes()),
            Self::BFloat16 => vector.extend(bf16::from_f64_const(number).to_le_bytes()),
            Self::Int8 if (-128.0..=127.0).contains(&number) => {
                vector.extend((number.round() as i8).to_le_bytes());
            }
            Self::Uint8 if (0.0..=255.0).contains(&number) => vector.push(number.round() as u8),
            _ => {
                return Err(Error::ElementRange {
                    number: format!("{number:?}"),
                    element: self.name(),
                });
            }
        }
        Ok(())
    }

    fn bytes(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::BFloat16 => 2,
            Self::Int8 | Self::Uint8 => 1,
        }
    }

    /// The sum of squared differences for `L2`, and otherwise the dot product.
    fn sum(self, metric: Metric, a: &[u8], b: &[u8]) -> f64 {
        match self {
            Self::Float32 => sum(metric, a, [b], f32::from_le_bytes)[0].into(),
            Self::Float64 => sum(metric, a, [b], f64::from_le_bytes)[0],
            Self::Float16 => sum(metric, a, [b], |it| f16::from_le_bytes(it).to_f32())[0].into(),
            Self::BFloat16 => sum(metric, a, [b], |it| bf16::from_le_bytes(it).to_f32())[0].into(),
            Self::Int8 => sum(metric, a, [b], |it| f32::from(i8::from_le_bytes(it)))[0].into(),
            Self::Uint8 => sum(metric, a, [b], |[it]| f32::from(it))[0].into(),
        }
    }
}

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
    pub(crate) fn vector_bytes(self) -> usize {
        self.dimensions * self.element.bytes()
    }

    /// The work of one distance.
    pub(crate) fn distance_work(self) -> u64 {
        const CALL: usize = 30;
        let elements = match self.element {
            Element::Float32 => self.dimensions / 2,
            Element::Float16 => self.dimensions * 4,
            _ => self.dimensions,
        };
        (CALL + elements) as u64
    }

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
        // `L2` needs no norm, and only finite elements have the distance 0 from themselves.
        let needs_no_norm =
            || self.metric == Metric::L2 && self.element.sum(Metric::L2, bytes, bytes) == 0.0;
        if !squared_norm.is_finite() && !needs_no_norm() {
            return Err(Error::VectorNotFinite);
        }
        Ok(Vector { space: self, bytes: bytes.to_vec(), squared_norm })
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
    /// The distance to another vector of the same space; never NaN.
    pub(crate) fn distance(&self, bytes: &[u8], squared_norm: f64) -> f64 {
        let sum = self.space.element.sum(self.space.metric, &self.bytes, bytes);
        self.distance_from_sum(sum, squared_norm)
    }

    /// The same bits as [`Self::distance`] gives for each of `others`.
    pub(crate) fn distances(&self, others: [(&[u8], f64); STREAMS]) -> [f64; STREAMS] {
        if self.space.element != Element::Float32 {
            return others.map(|(bytes, squared_norm)| self.distance(bytes, squared_norm));
        }
        let streams = others.map(|(bytes, _)| bytes);
        let sums = sum(self.space.metric, &self.bytes, streams, f32::from_le_bytes);
        array::from_fn(|stream| self.distance_from_sum(sums[stream].into(), others[stream].1))
    }

    fn distance_from_sum(&self, sum: f64, squared_norm: f64) -> f64 {
        let Space { element, metric, .. } = self.space;
        let distance = match metric {
            Metric::L2 => sum,
            Metric::InnerProduct => 1.0 - sum,
            Metric::Cosine => {
                let cosine = sum / root_of_product(self.squared_norm, squared_norm);
                if cosine.is_finite() { 1.0 - cosine.clamp(-1.0, 1.0) } else { 1.0 }
            }
        };
        if element == Element::Float64 { distance } else { f64::from(distance as f32) }
    }
}

/// One root is exact for equal factors, but the product can overflow or underflow.
fn root_of_product(a: f64, b: f64) -> f64 {
    let product = a * b;
    if product.is_normal() { product.sqrt() } else { a.sqrt() * b.sqrt() }
}

/// Compares `a` with `S` vectors, whose elements have `N` bytes.
fn sum<const N: usize, const S: usize, F>(
    metric: Metric,
    a: &[u8],
    others: [&[u8]; S],
    decode: impl Fn([u8; N]) -> F,
) -> [F; S]
where
    F: Copy + Default + AddAssign + Sum + Sub<Output = F> + Mul<Output = F>,
{
    if metric == Metric::L2 {
        sum_in_lanes(a, others, |a, b| {
            let difference = decode(a) - decode(b);
            difference * difference
        })
    } else {
        sum_in_lanes(a, others, |a, b| decode(a) * decode(b))
    }
}

fn sum_in_lanes<const N: usize, const S: usize, F>(
    a: &[u8],
    others: [&[u8]; S],
    term: impl Fn([u8; N], [u8; N]) -> F,
) -> [F; S]
where
    F: Copy + Default + AddAssign + Sum,
{
    let (a_blocks, a_rest) = a.as_chunks::<N>().0.as_chunks::<LANES>();
    let others = others.map(|b| b[..a.len()].as_chunks::<N>().0.as_chunks::<LANES>());
    let mut sums = sum_blocks(a_blocks, others.map(|(blocks, _)| blocks), &term);
    for (lanes, (_, b_rest)) in sums.iter_mut().zip(others) {
        for ((lane, a), b) in lanes.iter_mut().zip(a_rest).zip(b_rest) {
            *lane += term(*a, *b);
        }
    }
    sums.map(|lanes| lanes.into_iter().sum())
}

/// The hot loop. If this function is inlined, the code around the call decides whether the
/// compiler uses SIMD, and a scan without SIMD takes twice as long.
#[inline(never)]
fn sum_blocks<const N: usize, const S: usize, F>(
    a_blocks: &[[[u8; N]; LANES]],
    others: [&[[[u8; N]; LANES]]; S],
    term: &impl Fn([u8; N], [u8; N]) -> F,
) -> [[F; LANES]; S]
where
    F: Copy + Default + AddAssign,
{
    let mut sums = [[F::default(); LANES]; S];
    for (block, a) in a_blocks.iter().enumerate() {
        for stream in 0..S {
            let b = &others[stream][block];
            // A copy can overlap no input, so the compiler may reorder its lanes.
            let mut lanes = sums[stream];
            for lane in 0..LANES {
                lanes[lane] += term(a[lane], b[lane]);
            }
            sums[stream] = lanes;
        }
    }
    sums
}
