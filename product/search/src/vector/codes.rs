//! Scalar quantization: two *codes* of four bits an element for each vector.
//!
//! A scan reads these short codes in place of the elements, and gets a lower bound of each distance
//! from them (`bound.rs`). The vectors of a block (`index/vectors/block.rs`) are encoded together.
//!
//! Embeddings share a large common part, which would waste the few bits. So the codes describe the
//! *residual* `r = x − m` of a vector `x`, where `m` is the [`Centre`] of its block. The coarse
//! code rounds `r` to 16 levels, and the fine code rounds the error of the coarse one.
//!
//! Invariant: the [`Factors`] of a vector have the norm of the error that each code leaves. So a
//! poor centre or step gives a loose bound, but never a wrong one.
//!
//! Codes only decide which vectors a scan skips. They may depend on history, and no file has them.

use super::lanes::dot;
use super::simd::{GROUP_BYTES, vectorized};
use super::{Metric, Space, VectorView};

/// The highest level. The level `n` stands for `(n − MIDDLE_LEVEL) × step`.
const LEVEL_MAX: f32 = 15.0;
/// The level that would stand for 0. It lies between two levels, so the levels are symmetric.
pub(super) const MIDDLE_LEVEL: f32 = LEVEL_MAX / 2.0;
/// The step with the least error for 16 levels of a normal distribution, in standard deviations.
const STEP_PER_DEVIATION: f32 = 0.335;
/// The least step, whose inverse and square are normal floats.
pub(super) const STEP_MIN: f32 = 1e-18;
/// 1.5 × 2²³. The sum of this number and a small float has no fraction, and its lowest bits are
/// that float as a rounded integer, in two's complement. Unlike `round` and `as`, an addition has
/// SIMD on all processors.
pub(super) const ROUNDER: f32 = (3 << 22) as f32;

/// No sum over vectors up to this squared norm, their residuals or their errors overflows.
const SQUARED_NORM_MAX: f64 = 1e37;
/// Above this squared norm, the terms that underflow in a sum are far below its rounding error.
const SQUARED_NORM_MIN: f64 = 1e-30;
/// A vector with this many times the median squared norm would drag the centre from all others.
const OUTLIER_RATIO: f64 = 100.0;

/// One of the two codes of a vector.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Precision {
    Coarse,
    Fine,
}

/// The numbers that a bound needs beside the codes of a vector.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Factors {
    /// The part of a distance that needs no query: `m·r` for `IP`, and otherwise `|r|²`.
    pub(super) offset: f32,
    /// `|r|`.
    pub(super) norm: f32,
    /// The distance between two levels, by [`Precision`].
    pub(super) steps: [f32; 2],
    /// The norm of the error that is left, by [`Precision`].
    pub(super) errors: [f32; 2],
}

impl Factors {
    /// The factors of a vector that no scan skips: its infinite errors give a bound of minus
    /// infinity.
    pub(crate) const UNBOUNDED: Self =
        Self { offset: 0.0, norm: 0.0, steps: [0.0; 2], errors: [f32::INFINITY; 2] };
}

/// The point from which the codes of some vectors are measured. Any point gives correct bounds.
#[derive(Debug)]
pub(crate) struct Centre {
    pub(super) space: Space,
    pub(super) elements: Vec<f32>,
    pub(super) norm: f64,
}

impl Centre {
    /// Computes the mean of the vectors, without the outliers. There must be at least one vector.
    pub(crate) fn of(space: Space, vectors: &[VectorView<'_>]) -> Self {
        let mut squared_norms: Vec<_> = vectors.iter().map(|it| it.squared_norm).collect();
        let (_, median, _) =
            squared_norms.select_nth_unstable_by(vectors.len() / 2, f64::total_cmp);
        let usual = vectors.iter().filter(|it| it.squared_norm <= *median * OUTLIER_RATIO);

        let mut elements = vec![0.0; space.dimensions];
        let mut count = 0_u32;
        for point in usual.filter_map(|vector| point(space, *vector)) {
            add_multiple(&mut elements, 1.0, &point);
            count += 1;
        }
        for element in &mut elements {
            *element /= count.max(1) as f32;
        }
        let norm = norm(dot(&elements, &elements));
        Self { space, elements, norm }
    }

    /// Writes the codes of a vector, each of [`code_bytes`], in the order of [`Precision`], and
    /// returns its factors. A vector without a [`point`] gets no codes, and is never skipped.
    pub(crate) fn encode(&self, vector: VectorView<'_>, codes: [&mut [u8]; 2]) -> Factors {
        let Some(mut rest) = point(self.space, vector) else { return Factors::UNBOUNDED };
        add_multiple(&mut rest, -1.0, &self.elements);
        let mut squared_norm = dot(&rest, &rest);
        let offset = match self.space.metric {
            Metric::InnerProduct => dot(&self.elements, &rest),
            Metric::L2 | Metric::Cosine => squared_norm,
        };
        let mut factors = Factors { offset, norm: norm(squared_norm) as f32, ..Factors::UNBOUNDED };
        // `rest` begins as the residual, and each code leaves its error there for the next.
        for (precision, code) in codes.into_iter().enumerate() {
            let step = step(&rest, squared_norm);
            quantize(&mut rest, step, code);
            squared_norm = dot(&rest, &rest);
            factors.steps[precision] = step;
            factors.errors[precision] = norm(squared_norm) as f32;
        }
        factors
    }
}

/// The length of one code: half a byte for each element, padded to whole SIMD registers.
pub(crate) fn code_bytes(dimensions: usize) -> usize {
    dimensions.div_ceil(2).next_multiple_of(GROUP_BYTES)
}

/// The memory of a vector's codes and factors.
pub(super) fn all_bytes(dimensions: usize) -> usize {
    2 * code_bytes(dimensions) + size_of::<Factors>()
}

/// The floats that codes and bounds work on: the elements, and for `COSINE` the unit vector.
///
/// Returns `None` if a sum over the vector might overflow, or if its cosines are inaccurate.
pub(super) fn point(space: Space, vector: VectorView<'_>) -> Option<Vec<f32>> {
    if vector.squared_norm > SQUARED_NORM_MAX {
        return None;
    }
    let scale = match space.metric {
        Metric::Cosine if vector.squared_norm < SQUARED_NORM_MIN => return None,
        Metric::Cosine => vector.squared_norm.sqrt().recip() as f32,
        Metric::L2 | Metric::InnerProduct => 1.0,
    };
    let mut point = vec![0.0; space.dimensions];
    space.element.decode(vector.bytes, scale, &mut point);
    Some(point)
}

/// Returns the norm for a sum of squares. The result is large enough even if some squares have
/// underflowed, and is never 0.
pub(super) fn norm(sum_of_squares: f32) -> f64 {
    (f64::from(sum_of_squares) + SQUARED_NORM_MIN).sqrt()
}

/// Adds `factor × other` to `sum`.
pub(super) fn add_multiple(sum: &mut [f32], factor: f32, other: &[f32]) {
    vectorized(
        #[inline(always)]
        move || {
            for (sum, other) in sum.iter_mut().zip(other) {
                *sum += factor * other;
            }
        },
    );
}

/// The largest absolute value.
pub(super) fn largest_magnitude(values: &[f32]) -> f32 {
    // The bits of floats without a sign have the order of the floats, and no case for NaN.
    let largest_bits = vectorized(
        #[inline(always)]
        || values.iter().fold(0, |largest, value| value.abs().to_bits().max(largest)),
    );
    f32::from_bits(largest_bits)
}

/// Chooses the step for some values: the best for a normal distribution, or less if that still
/// clips no value. The errors of a code have no tails, and so get the smaller step.
fn step(values: &[f32], squared_norm: f32) -> f32 {
    let deviation = (squared_norm / values.len() as f32).sqrt();
    let without_clipping = largest_magnitude(values) / (MIDDLE_LEVEL + 0.5);
    (STEP_PER_DEVIATION * deviation).min(without_clipping).max(STEP_MIN)
}

/// Writes the nearest level of each value into `code`, and replaces the value by its error.
///
/// The first values take the low four bits of the bytes, and the others the high four bits.
fn quantize(values: &mut [f32], step: f32, code: &mut [u8]) {
    let (low, high) = values.split_at_mut(code.len().min(values.len()));
    let levels_per_unit = step.recip();
    code.fill(0);
    for (values, shift) in [(low, 0), (high, 4)] {
        let code = &mut *code;
        vectorized(
            #[inline(always)]
            move || {
                for (value, byte) in values.iter_mut().zip(code) {
                    let level = (*value * levels_per_unit + MIDDLE_LEVEL).clamp(0.0, LEVEL_MAX);
                    let rounded = level + ROUNDER;
                    // The level is in the low bits of `rounded`: see `ROUNDER`.
                    *byte |= (rounded.to_bits() << shift) as u8;
                    *value -= (rounded - ROUNDER - MIDDLE_LEVEL) * step;
                }
            },
        );
    }
}
