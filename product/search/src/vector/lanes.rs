//! Sums over the elements of two vectors, in a fixed order, for distances and their bounds.
//!
//! Floating-point addition is not associative, and a distance must have the same bits on every
//! processor. So a sum runs in 16 SIMD lanes, each with every 16th term, without fused
//! multiply-add. Then the lanes are added from first to last. The compiler can use SIMD of any
//! width for the lanes, and can't change the result.
//!
//! A change of that order changes the last bits of replies, and the error in [`relative_error`].

use std::iter::Sum;
use std::ops::AddAssign;

use super::simd::vectorized;

const LANES: usize = 16;

/// `f32` or `f64`.
pub(super) trait Float: Copy + Default + AddAssign + Sum {}

impl Float for f32 {}
impl Float for f64 {}

/// Sums `term` over the pairs of two equally long vectors.
pub(super) fn sum_in_lanes<T: Copy, F: Float>(a: &[T], b: &[T], term: impl Fn(T, T) -> F) -> F {
    assert_eq!(a.len(), b.len(), "a space has one length");
    let (a_groups, a_rest) = a.as_chunks::<LANES>();
    let (b_groups, b_rest) = b.as_chunks::<LANES>();
    let mut lanes = vectorized(
        #[inline(always)]
        || {
            let mut lanes = [F::default(); LANES];
            for (a, b) in a_groups.iter().zip(b_groups) {
                for lane in 0..LANES {
                    lanes[lane] += term(a[lane], b[lane]);
                }
            }
            lanes
        },
    );
    for ((lane, a), b) in lanes.iter_mut().zip(a_rest).zip(b_rest) {
        *lane += term(*a, *b);
    }
    lanes.into_iter().sum()
}

/// The dot product.
pub(super) fn dot(a: &[f32], b: &[f32]) -> f32 {
    sum_in_lanes(a, b, |a, b| a * b)
}

/// Bounds the rounding error of a sum of `terms` floats, as a share of the terms' magnitudes.
///
/// Each operation errs by at most half of `f32::EPSILON`. A term passes the additions of its lane,
/// then those of the lanes, and has a few operations of its own.
pub(super) fn relative_error(terms: usize) -> f64 {
    let operations = terms / LANES + 2 * LANES;
    operations as f64 * f64::from(f32::EPSILON) / 2.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_has_the_bits_of_one_addition_at_a_time() {
        let mut random = fastrand::Rng::with_seed(1);
        for length in [1, 15, 16, 17, 100, 768] {
            let a: Vec<_> = (0..length).map(|_| random.f32() - 0.5).collect();
            let b: Vec<_> = (0..length).map(|_| random.f32() * 1e3).collect();
            let mut lanes = [0.0_f32; 16];
            for position in 0..length {
                lanes[position % 16] += a[position] * b[position];
            }
            let expected = lanes.into_iter().fold(0.0, |sum, lane| sum + lane);
            assert_eq!(dot(&a, &b).to_bits(), expected.to_bits(), "{length} elements");
        }
    }
}
