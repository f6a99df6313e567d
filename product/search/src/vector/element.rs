//! The `TYPE` of a vector's elements, and their conversion from and to floats.
//!
//! A vector stays in the client's little-endian bytes. Each sum decodes the elements as it goes,
//! and computes in `f64` for `FLOAT64`, and in `f32` for all other types. Distances appear in
//! replies, so each conversion must give the same bits on every processor.

use std::ops::{Mul, Sub};

use half::{bf16, f16};

use super::Metric;
use super::lanes::{Float, sum_in_lanes};
use super::simd::vectorized;
use crate::error::{Error, Result};

/// The type of a vector's elements.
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

    /// The value of `TYPE`.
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

    /// Appends the element that is nearest to a number of a JSON array. Fails if an integer type
    /// can't hold the number. A float may become infinite, which the caller's check of the whole
    /// vector refuses.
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
            Self::Int8 | Self::Uint8 => {
                let number = format!("{number:?}");
                return Err(Error::ElementRange { number, element: self.name() });
            }
        }
        Ok(())
    }

    pub(super) fn is_float(self) -> bool {
        !matches!(self, Self::Int8 | Self::Uint8)
    }

    pub(super) fn bytes(self) -> usize {
        match self {
            Self::Float64 => 8,
            Self::Float32 => 4,
            Self::Float16 | Self::BFloat16 => 2,
            Self::Int8 | Self::Uint8 => 1,
        }
    }

    /// Returns the sum of squared differences for `L2`, and otherwise the dot product. Both vectors
    /// must have the same length.
    pub(super) fn sum(self, metric: Metric, a: &[u8], b: &[u8]) -> f64 {
        match self {
            Self::Float32 => sum(metric, a, b, f32::from_le_bytes).into(),
            Self::Float64 => sum(metric, a, b, f64::from_le_bytes),
            Self::Float16 => sum(metric, a, b, from_float16).into(),
            Self::BFloat16 => sum(metric, a, b, from_bfloat16).into(),
            Self::Int8 => sum(metric, a, b, from_int8).into(),
            Self::Uint8 => sum(metric, a, b, from_uint8).into(),
        }
    }

    /// Fills `floats` with the elements of a vector, each multiplied by `scale`.
    pub(super) fn decode(self, bytes: &[u8], scale: f32, floats: &mut [f32]) {
        match self {
            Self::Float32 => decode(bytes, scale, floats, f32::from_le_bytes),
            Self::Float64 => decode(bytes, scale, floats, |it| f64::from_le_bytes(it) as f32),
            Self::Float16 => decode(bytes, scale, floats, from_float16),
            Self::BFloat16 => decode(bytes, scale, floats, from_bfloat16),
            Self::Int8 => decode(bytes, scale, floats, from_int8),
            Self::Uint8 => decode(bytes, scale, floats, from_uint8),
        }
    }
}

/// [`Element::sum`] for elements of `N` bytes.
fn sum<const N: usize, F>(metric: Metric, a: &[u8], b: &[u8], value: impl Fn([u8; N]) -> F) -> F
where
    F: Float + Sub<Output = F> + Mul<Output = F>,
{
    let (a, _) = a.as_chunks();
    let (b, _) = b.as_chunks();
    if metric == Metric::L2 {
        sum_in_lanes(a, b, |a, b| {
            let difference = value(a) - value(b);
            difference * difference
        })
    } else {
        sum_in_lanes(a, b, |a, b| value(a) * value(b))
    }
}

/// [`Element::decode`] for elements of `N` bytes.
fn decode<const N: usize>(
    bytes: &[u8],
    scale: f32,
    floats: &mut [f32],
    value: impl Fn([u8; N]) -> f32,
) {
    let (elements, _) = bytes.as_chunks();
    assert_eq!(elements.len(), floats.len(), "a space has one length");
    vectorized(
        #[inline(always)]
        || {
            for (float, element) in floats.iter_mut().zip(elements) {
                *float = value(*element) * scale;
            }
        },
    );
}

/// Widens a half float. NaN becomes infinity, and the check of a vector refuses both.
///
/// Unlike the conversion in `half`, this one has no jumps, so a loop over it becomes vector code.
#[inline(always)]
fn from_float16(bytes: [u8; 2]) -> f32 {
    const SIGN: u32 = 0x8000;
    const LEAST_NORMAL: i32 = 0x0400;
    const INFINITY: i32 = 0x7c00;
    const EXTRA_MANTISSA_BITS: u32 = f32::MANTISSA_DIGITS - f16::MANTISSA_DIGITS;
    /// The difference of the exponents' biases, at the place of a full float's exponent.
    const EXTRA_BIAS: u32 = (127 - 15) << 23;
    const LEAST_SUBNORMAL: f32 = f16::MIN_POSITIVE_SUBNORMAL.to_f32_const();

    let bits = u32::from(u16::from_le_bytes(bytes));
    let magnitude = (bits & !SIGN) as i32;
    let subnormal = (magnitude as f32 * LEAST_SUBNORMAL).to_bits();
    let normal = ((magnitude as u32) << EXTRA_MANTISSA_BITS) + EXTRA_BIAS;
    let finite = if magnitude < LEAST_NORMAL { subnormal } else { normal };
    let unsigned = if magnitude < INFINITY { finite } else { f32::INFINITY.to_bits() };
    f32::from_bits(unsigned | (bits & SIGN) << 16)
}

/// A brain float is the upper half of a full float.
#[inline(always)]
fn from_bfloat16(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

#[inline(always)]
fn from_int8(bytes: [u8; 1]) -> f32 {
    i8::from_le_bytes(bytes).into()
}

#[inline(always)]
fn from_uint8([byte]: [u8; 1]) -> f32 {
    byte.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_floats_widen_as_in_the_library() {
        for bytes in (0..=u16::MAX).map(u16::to_le_bytes) {
            let float16 = (from_float16(bytes), f16::from_le_bytes(bytes).to_f32());
            let bfloat16 = (from_bfloat16(bytes), bf16::from_le_bytes(bytes).to_f32());
            for (widened, expected) in [float16, bfloat16] {
                if expected.is_nan() {
                    assert!(!widened.is_finite(), "{bytes:?}");
                } else {
                    assert_eq!(widened.to_bits(), expected.to_bits(), "{bytes:?}");
                }
            }
        }
    }
}
