//! Sums of floats without rounding, for the reducers `SUM`, `AVG` and `STDDEV`.
//!
//! Floating-point addition is not associative. A rounded sum would depend on the order in which a
//! shard meets its rows, and on the number of shards. An exact sum does not.
//!
//! A sum is a fixed-point number in base 2⁶⁴: a *superaccumulator* that stores only the range of
//! digits that its terms have touched, usually two or three. Each digit has 64 spare bits, so an
//! addition needs no carry. The result is rounded once, to the nearest float.
//!
//! A shard sends its sums to the node of the client. `part.rs` defines the items of this encoding:
//!
//! | item | content |
//! |---|---|
//! | number | the sum of the terms that are not finite |
//! | size | 1 for a negative sum, or else 0 |
//! | size | the place of the lowest digit, plus `PLACE_MAX` |
//! | size, counts | the number of digits; then the digits of the magnitude, from the lowest |

use smallvec::SmallVec;

use crate::error::{Error, Result};
use crate::part::{Reader, Writer};

const DIGIT_BITS: i32 = 64;
/// A bound on the *place* of a digit, its power of 2⁶⁴, in both directions. Squares of floats span
/// 2^±2148, which is 34 places.
const PLACE_MAX: usize = 40;

/// The exact sum of some floats.
#[derive(Clone, Debug, Default)]
pub(super) struct ExactSum {
    /// Digit `i` counts multiples of 2^(64 (`lowest_place` + `i`)). A digit may be negative, and
    /// may exceed 64 bits.
    digits: SmallVec<i128, 2>,
    lowest_place: i32,
    /// The sum of the terms that are not finite: 0, an infinity or NaN.
    special: f64,
}

/// A sum whose carries are done.
struct Normalized {
    is_negative: bool,
    lowest_place: i32,
    /// The digits of the magnitude, from the lowest. The last is not 0.
    digits: SmallVec<u64, 6>,
}

impl ExactSum {
    /// Adds a number, and returns the bytes by which the sum has grown.
    #[inline]
    pub(super) fn add(&mut self, number: f64) -> usize {
        if !number.is_finite() {
            self.special += number;
            return 0;
        }
        let (mantissa, exponent) = decomposed(number);
        self.add_scaled(mantissa, exponent, number < 0.0)
    }

    /// Adds the exact square of a number, and returns the bytes by which the sum has grown.
    pub(super) fn add_square(&mut self, number: f64) -> usize {
        if !number.is_finite() {
            self.special += number * number;
            return 0;
        }
        // A square is never negative.
        let (mantissa, exponent) = decomposed(number);
        self.add_product(mantissa, mantissa, 2 * exponent, false)
    }

    /// Adds the sum that [`Self::write`] wrote, and returns the bytes by which this sum has grown.
    pub(super) fn merge(&mut self, reader: &mut Reader<'_>) -> Result<usize> {
        self.special += reader.number()?;
        let is_negative = reader.size()? != 0;
        let start = reader.size()?;
        let end = start.saturating_add(reader.size()?);
        // The places come from another node, and decide how many digits this sum allocates.
        if end > 2 * PLACE_MAX {
            return Err(Error::MalformedPart);
        }
        let mut new_bytes = 0;
        for shifted_place in start..end {
            let place = shifted_place as i32 - PLACE_MAX as i32;
            new_bytes += self.add_scaled(reader.count()?, place * DIGIT_BITS, is_negative);
        }
        Ok(new_bytes)
    }

    /// Appends the sum, for [`Self::merge`].
    pub(super) fn write(&self, writer: &mut Writer) {
        let normalized = self.normalized();
        writer.number(self.special);
        writer.size(usize::from(normalized.is_negative));
        // A size has no sign, so the place is shifted by the least that it can be.
        writer.size((normalized.lowest_place + PLACE_MAX as i32) as usize);
        writer.size(normalized.digits.len());
        for digit in normalized.digits {
            writer.count(digit);
        }
    }

    /// The float that is nearest to the sum.
    pub(super) fn rounded(&self) -> f64 {
        if !self.special.is_finite() {
            return self.special;
        }
        // A sum of floats that is subnormal has few enough bits, so the scaling never rounds again.
        let (factor, exponent) = self.normalized().rounded();
        libm::scalbn(factor, exponent)
    }

    /// Adds ± `a` · `b` · 2^`exponent`, and returns the bytes by which the sum has grown.
    fn add_product(&mut self, a: u64, b: u64, exponent: i32, is_negative: bool) -> usize {
        let product = u128::from(a) * u128::from(b);
        let low = product as u64;
        let high = (product >> DIGIT_BITS) as u64;
        self.add_scaled(low, exponent, is_negative)
            + self.add_scaled(high, exponent + DIGIT_BITS, is_negative)
    }

    /// Adds ± `magnitude` · 2^`exponent`, which touches two digits. Returns the bytes by which the
    /// sum has grown.
    #[inline]
    fn add_scaled(&mut self, magnitude: u64, exponent: i32, is_negative: bool) -> usize {
        if magnitude == 0 {
            return 0;
        }
        let place = exponent.div_euclid(DIGIT_BITS);
        let end = self.lowest_place + self.digits.len() as i32;
        let mut new_bytes = 0;
        if place < self.lowest_place || place + 2 > end {
            new_bytes = self.cover(place);
        }
        let shifted = u128::from(magnitude) << exponent.rem_euclid(DIGIT_BITS);
        let sign = if is_negative { -1 } else { 1 };
        let index = (place - self.lowest_place) as usize;
        self.digits[index] += sign * i128::from(shifted as u64);
        self.digits[index + 1] += sign * (shifted >> DIGIT_BITS) as i128;
        new_bytes
    }

    /// Extends the digits to `place` and the next, and returns the new bytes on the heap.
    #[cold]
    fn cover(&mut self, place: i32) -> usize {
        let heap_bytes =
            |sum: &Self| if sum.digits.spilled() { size_of_val(sum.digits.as_slice()) } else { 0 };
        let bytes_before = heap_bytes(self);
        if self.digits.is_empty() {
            self.lowest_place = place;
        }
        while place < self.lowest_place {
            self.digits.insert(0, 0);
            self.lowest_place -= 1;
        }
        let length = (place + 2 - self.lowest_place) as usize;
        // `resize` would call `memset` for these few bytes.
        while self.digits.len() < length {
            self.digits.push(0);
        }
        heap_bytes(self) - bytes_before
    }

    /// Propagates the carries, and separates the sign from the magnitude.
    fn normalized(&self) -> Normalized {
        let lowest_place = self.lowest_place;
        if let Some(digits) = self.carried(1) {
            return Normalized { is_negative: false, lowest_place, digits };
        }
        let digits = self.carried(-1).expect("the negation of a negative sum is positive");
        Normalized { is_negative: true, lowest_place, digits }
    }

    /// Returns the digits of `sign` times the sum, or `None` if that product is negative.
    fn carried(&self, sign: i128) -> Option<SmallVec<u64, 6>> {
        let mut digits = SmallVec::new();
        let mut carry = 0;
        for digit in &self.digits {
            carry += sign * digit;
            digits.push(carry as u64);
            carry >>= DIGIT_BITS;
        }
        // The last carry has the sign of the whole number.
        digits.push(u64::try_from(carry).ok()?);
        while digits.last() == Some(&0) {
            digits.pop();
        }
        Some(digits)
    }
}

impl Normalized {
    /// The sum as a rounded factor, and the even power of 2 by which to scale that factor.
    fn rounded(&self) -> (f64, i32) {
        let (top, skipped) = match self.digits.as_slice() {
            [] => return (0.0, 0),
            [only] => (u128::from(*only), 0),
            [rest @ .., low, high] => {
                // Two digits have more bits than a float. The others only break a tie, so one
                // *sticky bit* at the lowest place stands for them.
                let sticky = rest.iter().any(|&digit| digit != 0);
                let top = u128::from(*high) << DIGIT_BITS | u128::from(*low) | u128::from(sticky);
                (top, rest.len() as i32)
            }
        };
        let factor = if self.is_negative { -(top as f64) } else { top as f64 };
        (factor, (self.lowest_place + skipped) * DIGIT_BITS)
    }

    /// Each digit with its power of 2.
    fn terms(&self) -> impl Iterator<Item = (u64, i32)> {
        let exponents = (self.lowest_place..).map(|place| place * DIGIT_BITS);
        self.digits.iter().copied().zip(exponents)
    }
}

/// The standard deviation of a sample of `count` numbers, from their sum and that of their squares.
///
/// The difference n Σx² − (Σx)² is exact, so the usual cancellation loses nothing.
pub(super) fn sample_deviation(count: usize, sum: &ExactSum, squares: &ExactSum) -> f64 {
    if count < 2 {
        return 0.0;
    }
    if !sum.special.is_finite() {
        return f64::NAN;
    }
    let mut difference = ExactSum::default();
    for (digit, exponent) in squares.normalized().terms() {
        difference.add_product(digit, count as u64, exponent, false);
    }
    let sum = sum.normalized();
    for (a, a_exponent) in sum.terms() {
        for (b, b_exponent) in sum.terms() {
            difference.add_product(a, b, a_exponent + b_exponent, true);
        }
    }
    let (factor, exponent) = difference.normalized().rounded();
    let variance = factor / (count as f64 * (count - 1) as f64);
    // The root comes before the scaling, since the variance itself might overflow.
    libm::scalbn(variance.sqrt(), exponent / 2)
}

/// The integer and the power of 2 whose product is the magnitude of a finite number.
#[inline]
fn decomposed(number: f64) -> (u64, i32) {
    const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
    const SUBNORMAL_EXPONENT: i32 = -1074;
    let bits = number.abs().to_bits();
    let fraction = bits & ((1 << FRACTION_BITS) - 1);
    // A subnormal number has the biased exponent 0, and lacks the implicit leading bit.
    match (bits >> FRACTION_BITS) as i32 {
        0 => (fraction, SUBNORMAL_EXPONENT),
        biased => (fraction | 1 << FRACTION_BITS, SUBNORMAL_EXPONENT + biased - 1),
    }
}

#[cfg(test)]
#[expect(clippy::float_cmp, reason = "the sums are exact")]
mod tests {
    use super::{ExactSum, Reader, Writer, sample_deviation};

    /// Sums each number on a shard of its own.
    fn merged(numbers: &[f64]) -> f64 {
        let mut total = ExactSum::default();
        for number in numbers {
            let mut sum = ExactSum::default();
            sum.add(*number);
            let mut writer = Writer::default();
            sum.write(&mut writer);
            total.merge(&mut Reader(&writer.0)).expect("a valid sum");
        }
        total.rounded()
    }

    fn deviation(numbers: &[f64]) -> f64 {
        let mut sum = ExactSum::default();
        let mut squares = ExactSum::default();
        for number in numbers {
            sum.add(*number);
            squares.add_square(*number);
        }
        sample_deviation(numbers.len(), &sum, &squares)
    }

    #[test]
    fn sum_of_two_numbers_is_rounded_as_by_the_processor() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..10_000 {
            let a = f64::from_bits(random.u64(..));
            let b = (random.f64() - 0.5) * libm::scalbn(a, random.i32(-70..70));
            assert!(merged(&[a, b]) == a + b || (a + b).is_nan(), "{a:e} + {b:e}");
        }
    }

    #[test]
    fn cancellation_and_overflow_between_terms_lose_nothing() {
        assert_eq!(merged(&[1e100, 1.0, -1e100]), 1.0);
        assert_eq!(merged(&[f64::MAX, f64::MAX, 5e-324, -f64::MAX, -f64::MAX]), 5e-324);
        assert_eq!(merged(&[0.1; 10]), 1.0);
        assert_eq!(merged(&[-f64::MAX, -f64::MAX]), f64::NEG_INFINITY);
        assert!(merged(&[f64::INFINITY, 1.0, f64::NEG_INFINITY]).is_nan());
    }

    #[test]
    fn distant_term_breaks_a_tie() {
        let half_step = f64::EPSILON / 2.0;
        assert_eq!(merged(&[1.0, half_step]), 1.0);
        assert_eq!(merged(&[1.0, half_step, 1e-300]), 1.0 + f64::EPSILON);
    }

    #[test]
    fn deviation_is_exact_far_from_zero() {
        assert_eq!(deviation(&[1e15 - 1.0, 1e15, 1e15 + 1.0]), 1.0);
        assert_eq!(deviation(&[-0.1; 3]), 0.0);
        let huge = libm::scalbn(1.0, 1000);
        assert_eq!(deviation(&[-huge, 0.0, huge]), huge);
    }
}
