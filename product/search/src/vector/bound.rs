//! A lower bound of the distance between a query and a vector, from the vector's codes alone.
//!
//! A scan (`index/vectors/block.rs`) skips each vector whose bound is beyond the distance that it
//! still accepts. A bound that is too low only costs time, but one that is too high loses a
//! neighbour.
//!
//! The vector is `x = m + r`, where `m` is the centre of the vector's block, and `r` the residual
//! (`codes.rs`). The query is `q = a m + u`. Under `IP`, `a m` is the query's projection onto the
//! centre, and otherwise `a` is 1. Then each distance needs only one product of both sides, `u·r`:
//!
//! | metric | distance | *offset*, which is stored with the vector |
//! |---|---|---|
//! | `L2` | `u·u + r·r − 2 u·r` | `r·r` |
//! | `COSINE` | half of that, for unit vectors | `r·r` |
//! | `IP` | `1 − q·m − a m·r − u·r` | `m·r` |
//!
//! Both sides are quantized, with the errors `e` and `f`. The codes hold `r' = r − e`, and
//! `u' = u − f` has eight bits an element. So `u'·r'` is a sum of integers, and by the
//! Cauchy-Schwarz inequality
//!
//! ```text
//! u·r = u'·r' + u·e + f·r' ≤ u'·r' + |u| |e| + |f| (|r| + |e|)
//! ```
//!
//! `r'` is the sum of a coarse and a fine code. For each code in turn, the caller takes its
//! [`Bound::weighted_sum`], adds that sum's [`Bound::product`] to those before, and passes the
//! total to [`Bound::least_distance`].
//!
//! The bound must hold for the distance that [`Vector::distance`] computes, not for the true one. A
//! *slack* covers the rounding of that computation, and of all floats here. The test
//! `bounds_skip_no_neighbour` in `index/vectors/tests.rs` asserts each bound against its distance.

use super::codes::{
    Centre, Factors, MIDDLE_LEVEL, Precision, ROUNDER, STEP_MIN, add_multiple, code_bytes,
    largest_magnitude, norm, point,
};
use super::lanes::{dot, relative_error};
use super::simd::{code_product, vectorized};
use super::{Metric, Vector};

const EPSILON: f64 = f32::EPSILON as f64;
/// A bound and its distance have at most four sums over all elements whose rounding errors matter.
/// Twice that number also covers the operations on single elements.
const ROUNDED_SUMS: f64 = 8.0;

/// A query in the form that bounds need.
#[derive(Debug)]
pub(crate) struct Target {
    /// `q`, which is a unit vector under `COSINE`.
    point: Vec<f32>,
    /// `|q|`.
    norm: f64,
}

impl Target {
    /// Returns `None` if the query is too large or too small for bounds. The scan then computes all
    /// distances.
    pub(crate) fn new(query: &Vector) -> Option<Self> {
        let point = point(query.space, query.view())?;
        let norm = norm(dot(&point, &point));
        Some(Self { point, norm })
    }
}

/// Bounds the distances between one query and the vectors of one centre.
#[derive(Debug)]
pub(crate) struct Bound {
    /// `u'` in multiples of `step`, with zeros up to the length of a code.
    weights: Vec<i8>,
    step: f64,
    /// The weighted sum of a code that stands for zero, with each element at `MIDDLE_LEVEL`.
    product_of_zero: f64,
    /// `|u|`.
    norm: f64,
    /// `|f|`.
    error: f64,
    formula: Formula,
    slack: Slack,
}

/// A distance as `constant + per_offset × offset − per_product × u·r`.
#[derive(Debug)]
struct Formula {
    constant: f64,
    per_offset: f64,
    per_product: f64,
}

/// The most rounding error of a distance and its bound, as a polynomial in `|r|`.
#[derive(Debug)]
struct Slack {
    constant: f64,
    linear: f64,
    quadratic: f64,
}

impl Bound {
    /// Splits the query around a centre, and quantizes `u`. Both must be of the same space.
    pub(crate) fn new(target: &Target, centre: &Centre) -> Self {
        let metric = centre.space.metric;
        let along_centre = f64::from(dot(&target.point, &centre.elements));
        // The projection gives the shortest `u`, and a bound that scales with the query.
        // `codes::norm` never gives 0, so the division is safe.
        let projection = (along_centre / (centre.norm * centre.norm)) as f32;
        // This is `a`.
        let centre_factor = if metric == Metric::InnerProduct { projection } else { 1.0 };
        // `rest` is `u` until `quantize` replaces it by the error `f`.
        let mut rest = target.point.clone();
        add_multiple(&mut rest, -centre_factor, &centre.elements);
        let squared_norm = dot(&rest, &rest);
        let rest_norm = norm(squared_norm);

        // The largest element becomes ±127. `STEP_MIN` keeps the inverse of the step finite.
        let step = (largest_magnitude(&rest) / f32::from(i8::MAX)).max(STEP_MIN);
        // A byte of a code has two elements.
        let mut weights = vec![0; 2 * code_bytes(rest.len())];
        let sum_of_weights = quantize(&mut rest, step, &mut weights);

        let squared_norm = f64::from(squared_norm);
        let formula = match metric {
            Metric::L2 => Formula { constant: squared_norm, per_offset: 1.0, per_product: 2.0 },
            Metric::Cosine => {
                Formula { constant: squared_norm / 2.0, per_offset: 0.5, per_product: 1.0 }
            }
            Metric::InnerProduct => {
                let per_offset = -f64::from(centre_factor);
                Formula { constant: 1.0 - along_centre, per_offset, per_product: 1.0 }
            }
        };
        Self {
            weights,
            step: step.into(),
            product_of_zero: f64::from(MIDDLE_LEVEL) * f64::from(sum_of_weights),
            norm: rest_norm,
            error: norm(dot(&rest, &rest)),
            formula,
            slack: Slack::new(target, centre, rest_norm),
        }
    }

    /// Returns the sum of a code's *levels*, its integers of four bits, each multiplied by its
    /// weight.
    #[inline]
    pub(crate) fn weighted_sum(&self, code: &[u8]) -> i32 {
        code_product(code, &self.weights)
    }

    /// Returns the summand of `u'·r'` for the code with this [weighted sum](Self::weighted_sum).
    #[inline]
    pub(crate) fn product(&self, sum: i32, factors: &Factors, precision: Precision) -> f64 {
        let product = f64::from(sum) - self.product_of_zero;
        product * self.step * f64::from(factors.steps[precision as usize])
    }

    /// Returns the lower bound of a vector's distance. `product` is `u'·r'`: the sum of
    /// [`Self::product`] over the vector's codes up to `precision`.
    #[inline]
    pub(crate) fn least_distance(
        &self,
        product: f64,
        factors: &Factors,
        precision: Precision,
    ) -> f64 {
        // These two are `|r|` and `|e|`, while the fields of `self` are `|u|` and `|f|`.
        let norm = f64::from(factors.norm);
        let error = f64::from(factors.errors[precision as usize]);
        let product_max = product + self.norm * error + self.error * (norm + error);
        let Formula { constant, per_offset, per_product } = self.formula;
        let least = constant + per_offset * f64::from(factors.offset) - per_product * product_max;
        least - self.slack.at(norm)
    }
}

impl Slack {
    /// `rest_norm` is `|u|`.
    fn new(target: &Target, centre: &Centre, rest_norm: f64) -> Self {
        let rounding = ROUNDED_SUMS * relative_error(centre.space.dimensions);
        if centre.space.metric == Metric::InnerProduct {
            // No sum exceeds `|q| (|m| + |r|)`, and the subtraction from 1 rounds once more.
            let linear = rounding * target.norm;
            return Self { constant: linear * centre.norm + EPSILON, linear, quadratic: 0.0 };
        }
        // No sum exceeds `(|u| + |r|)²`, which is at most `2 |u|² + 2 |r|²`.
        let quadratic = 2.0 * rounding;
        // The conversion to `f32`, and the scaling to unit length, round each element, which moves
        // both points. The part of that shift that grows with `|u|` and `|r|` counts as rounding,
        // and the part that grows with `|m|` counts here.
        let shift = 4.0 * EPSILON * centre.norm;
        let mut constant = quadratic * rest_norm * rest_norm + shift * (2.0 * rest_norm + shift);
        if centre.space.metric == Metric::Cosine {
            // A cosine and the lengths of the unit vectors come from sums of about 1.
            constant += rounding;
        }
        Self { constant, linear: 2.0 * shift, quadratic }
    }

    /// The slack for a vector with this `|r|`.
    #[inline]
    fn at(&self, norm: f64) -> f64 {
        self.constant + norm * (self.linear + norm * self.quadratic)
    }
}

/// Writes the nearest multiple of `step` for each value, and replaces the value by its error.
/// Returns the sum of the multiples.
///
/// `step` must keep each multiple within ±127, and `multiples` must be at least as long as
/// `values`.
fn quantize(values: &mut [f32], step: f32, multiples: &mut [i8]) -> i32 {
    assert!(multiples.len() >= values.len(), "a code has a level for each element");
    let multiples_per_unit = step.recip();
    vectorized(
        #[inline(always)]
        move || {
            let mut sum: i32 = 0;
            for (value, multiple) in values.iter_mut().zip(multiples) {
                // Adding `ROUNDER` leaves the nearest integer in the low bits of the float. Unlike
                // `round` and a saturating cast, this vectorizes.
                let rounded = *value * multiples_per_unit + ROUNDER;
                *multiple = rounded.to_bits() as i8;
                *value -= (rounded - ROUNDER) * step;
                // The sum can't overflow, and a check for overflow would prevent SIMD.
                sum = sum.wrapping_add((*multiple).into());
            }
            sum
        },
    )
}
