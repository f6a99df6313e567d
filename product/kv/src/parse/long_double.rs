//! Numbers with a 64-bit mantissa: the x86 `long double`, which Redis uses for `INCRBYFLOAT`,
//! `HINCRBYFLOAT` and the timeouts of blocking commands. Every result has the same digits as in
//! Redis on x86.
//!
//! Rust has no such type, and all replicas must store the same digits on any processor. So the
//! arithmetic is done in integers. Each operation first computes a [`Binary`]: a wider mantissa,
//! and a *sticky bit* that says whether anything was dropped below that. `round` then rounds once,
//! to the nearest number, ties to even [IEEE 754]. A decimal text may need big integers for that
//! first step.

use std::cmp::Ordering;

use super::float::{Binary, Magnitude, exponent_of, scan};

/// The longest text that is read as a number, in bytes. Redis has a buffer of 5 KiB.
const TEXT_MAX: usize = 5 * 1024 - 1;

/// The maximum exponent of the highest bit, and the minimum exponent of the lowest bit.
const HIGHEST: i32 = 16_383;
const LOWEST: i32 = -16_445;

/// An upper bound on a number's decimal digits before or after the point.
const DIGITS_MAX: i32 = 5_000;

/// Maximum number of decimal places written, as in Redis's format `%.17Lf`.
const FRACTION_DIGITS: usize = 17;

/// A finite number: `mantissa * 2^exponent`. The mantissa's highest bit is set, except for 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LongDouble {
    is_negative: bool,
    mantissa: u64,
    exponent: i32,
}

/// Numerical order, in which both zeros are equal.
impl Ord for LongDouble {
    fn cmp(&self, other: &Self) -> Ordering {
        // Mantissas are normalized, so the exponent decides first. The sign reverses both for
        // negative numbers.
        let key = |it: &Self| {
            let sign = i32::from(it.mantissa != 0) * if it.is_negative { -1 } else { 1 };
            (sign, sign * it.exponent, i128::from(sign) * i128::from(it.mantissa))
        };
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for LongDouble {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for LongDouble {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for LongDouble {}

/// The result would be infinite or NaN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Infinite;

impl LongDouble {
    pub(crate) const ZERO: Self = Self { is_negative: false, mantissa: 0, exponent: 0 };
    pub(crate) const MAX: Self = Self { mantissa: u64::MAX, exponent: HIGHEST - 63, ..Self::ZERO };

    /// The number with the other sign.
    pub(crate) const fn negated(self) -> Self {
        Self { is_negative: !self.is_negative && self.mantissa != 0, ..self }
    }

    /// Parses a text; `None` if the text is not a number, or the number overflows or underflows.
    /// `inf` is a number, but gives `Err(Infinite)`. As in Redis, leading blanks are refused.
    pub(crate) fn parse(text: &[u8]) -> Option<Result<Self, Infinite>> {
        let is_blank = matches!(text.first(), None | Some(b' ' | b'\t'..=b'\r'));
        if is_blank || text.len() > TEXT_MAX {
            return None;
        }
        let scanned = scan(text).filter(|scanned| scanned.len == text.len())?;
        let (binary, is_zero) = match scanned.size {
            Magnitude::Infinite => return Some(Err(Infinite)),
            Magnitude::NotANumber => return None,
            Magnitude::Binary(binary) => (binary, binary.mantissa == 0),
            Magnitude::Decimal(digits) => {
                let is_zero = !digits
                    .bytes()
                    .take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'))
                    .any(|byte| (b'1'..=b'9').contains(&byte));
                (if is_zero { ZERO } else { binary_of(digits)? }, is_zero)
            }
        };
        let size = Self::round(binary).ok().filter(|size| is_zero || size.mantissa != 0)?;
        Some(Ok(Self { is_negative: scanned.is_negative, ..size }))
    }

    /// The sum.
    pub(crate) fn plus(self, other: Self) -> Result<Self, Infinite> {
        if self.mantissa == 0 || other.mantissa == 0 {
            return Ok(if self.mantissa == 0 { other } else { self });
        }
        let size = |it: &Self| (it.exponent, it.mantissa);
        let (large, small) =
            if size(&self) >= size(&other) { (self, other) } else { (other, self) };
        // Two bits above the mantissa are for a carry; the bits below are guard bits.
        const GUARD_BITS: u32 = 62;
        let shift = (large.exponent - small.exponent).unsigned_abs();
        let one = u128::from(large.mantissa) << GUARD_BITS;
        let whole = u128::from(small.mantissa) << GUARD_BITS;
        let other = whole.checked_shr(shift).unwrap_or(0);
        let is_inexact = other.checked_shl(shift).unwrap_or(0) != whole;
        let mantissa = if large.is_negative == small.is_negative {
            one + other
        } else {
            // The dropped bits are subtracted too: one unit is borrowed, and the sticky bit stands
            // for the rest of that unit.
            one - other - u128::from(is_inexact)
        };
        let exponent = large.exponent - GUARD_BITS as i32;
        let size = Self::round(Binary { mantissa, exponent, is_inexact })?;
        Ok(Self { is_negative: large.is_negative && size.mantissa != 0, ..size })
    }

    /// The number times 1,000, rounded up to an integer: seconds as milliseconds. Saturates at
    /// `i64::MIN`, and fails above `i64::MAX`.
    pub(crate) fn ceil_times_1000(self) -> Result<i64, Infinite> {
        let mantissa = u128::from(self.mantissa) * 1_000;
        let size = Self::round(Binary { mantissa, exponent: self.exponent, is_inexact: false })?;
        let (whole, is_inexact) = match u32::try_from(size.exponent) {
            Ok(0) | Err(_) => {
                let dropped = size.exponent.unsigned_abs();
                let whole = size.mantissa.checked_shr(dropped).unwrap_or(0);
                (whole, whole.checked_shl(dropped).unwrap_or(0) != size.mantissa)
            }
            // A normalized mantissa with a positive exponent is beyond 64 bits.
            Ok(_) => (u64::MAX, false),
        };
        if self.is_negative {
            return Ok(i64::try_from(whole).map_or(i64::MIN, |whole| -whole));
        }
        i64::try_from(whole.saturating_add(u64::from(is_inexact))).map_err(|_| Infinite)
    }

    /// Rounds a magnitude to the nearest number, ties to even. The result is not negative.
    fn round(binary: Binary) -> Result<Self, Infinite> {
        let Binary { mantissa, exponent, is_inexact } = binary;
        if mantissa == 0 {
            return Ok(Self::ZERO);
        }
        // The exponents of the highest bit, and of the lowest bit that stays. A subnormal number
        // keeps fewer than 64 bits.
        let highest =
            exponent.saturating_add(u128::BITS as i32 - 1 - mantissa.leading_zeros() as i32);
        let lowest = highest.saturating_sub(u64::BITS as i32 - 1).max(LOWEST);
        let kept = match u32::try_from(lowest.saturating_sub(exponent)) {
            Ok(0) | Err(_) => mantissa << exponent.saturating_sub(lowest),
            Ok(dropped) => {
                let kept = mantissa.checked_shr(dropped).unwrap_or(0);
                let rest = mantissa - kept.checked_shl(dropped).unwrap_or(0);
                let half = 1_u128.checked_shl(dropped - 1);
                let is_up = half.is_some_and(|half| {
                    rest > half || (rest == half && (is_inexact || kept & 1 == 1))
                });
                kept + u128::from(is_up)
            }
        };
        if kept == 0 {
            return Ok(Self::ZERO);
        }
        // Rounding up may have added one bit; the bit to drop is then zero.
        let (kept, lowest) = if kept >> 64 == 0 { (kept, lowest) } else { (kept >> 1, lowest + 1) };
        let zeros = (kept as u64).leading_zeros();
        let number = Self {
            is_negative: false,
            mantissa: (kept as u64) << zeros,
            exponent: lowest - zeros as i32,
        };
        if number.exponent + 63 > HIGHEST { Err(Infinite) } else { Ok(number) }
    }

    /// Formats the number in decimal, with at most 17 decimal places and no trailing zeros.
    pub(crate) fn to_text(self) -> String {
        let (whole, fraction) = if let Ok(zeros) = u32::try_from(self.exponent) {
            (digits_of(shifted(vec![self.mantissa as u32, (self.mantissa >> 32) as u32], zeros)), 0)
        } else {
            const UNIT: u128 = 10_u128.pow(FRACTION_DIGITS as u32);
            let units = u128::from(self.mantissa) * UNIT;
            let dropped = self.exponent.unsigned_abs();
            let kept = units.checked_shr(dropped).unwrap_or(0);
            let rest = units - kept.checked_shl(dropped).unwrap_or(0);
            let half = 1_u128.checked_shl(dropped - 1).unwrap_or(u128::MAX);
            let is_up = rest > half || (rest == half && kept & 1 == 1);
            let kept = kept + u128::from(is_up);
            ((kept / UNIT).to_string(), kept % UNIT)
        };
        let sign = if self.is_negative && (fraction != 0 || whole != "0") { "-" } else { "" };
        if fraction == 0 {
            return format!("{sign}{whole}");
        }
        let fraction = format!("{fraction:0FRACTION_DIGITS$}");
        format!("{sign}{whole}.{}", fraction.trim_end_matches('0'))
    }
}

const ZERO: Binary = Binary { mantissa: 0, exponent: 0, is_inexact: false };

/// Converts a nonzero decimal fraction to binary; `None` if the number is far out of range.
fn binary_of(text: &str) -> Option<Binary> {
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, ""));
    let fraction = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let exponent = exponent_of(exponent.as_bytes()) - fraction as i32;
    let digits = digits.bytes().filter(u8::is_ascii_digit).skip_while(|&digit| digit == b'0');
    let count = digits.clone().count() as i32;
    if !(-DIGITS_MAX..=DIGITS_MAX).contains(&(count + exponent)) {
        return None;
    }
    // A shortcut for usual numbers: 38 digits fit into 128 bits, and 5^26 into 61. The value is
    // digits / 5^n / 2^n, and the power of two only changes the exponent.
    if count <= 38 && (-26..=0).contains(&exponent) {
        let number = digits.fold(0_u128, |number, digit| number * 10 + u128::from(digit - b'0'));
        // At least 66 bits of the quotient are left.
        let zeros = number.leading_zeros();
        let divisor = 5_u128.pow(exponent.unsigned_abs());
        let number = number << zeros;
        let is_inexact = !number.is_multiple_of(divisor);
        let exponent = exponent - zeros as i32;
        return Some(Binary { mantissa: number / divisor, exponent, is_inexact });
    }
    // In general, the power of five multiplies the digits or divides them, as big integers.
    let mut number = Vec::new();
    digits.for_each(|digit| multiply(&mut number, 10, u32::from(digit - b'0')));
    let mut divisor = vec![1];
    let fives = if exponent < 0 { &mut divisor } else { &mut number };
    (0..exponent.unsigned_abs()).for_each(|_| multiply(fives, 5, 0));
    let Binary { mantissa, exponent: quotient_exponent, is_inexact } = divide(number, divisor);
    Some(Binary { mantissa, exponent: quotient_exponent + exponent, is_inexact })
}

// Big integers: 32-bit digits, lowest first, without high zero digits.

/// Multiplies a big integer by `factor`, and adds `carry`.
fn multiply(number: &mut Vec<u32>, factor: u32, mut carry: u32) {
    for digit in number.iter_mut() {
        let product = u64::from(*digit) * u64::from(factor) + u64::from(carry);
        (*digit, carry) = (product as u32, (product >> 32) as u32);
    }
    if carry > 0 {
        number.push(carry);
    }
}

/// The number of significant bits.
fn bits_of(number: &[u32]) -> i32 {
    let last = number.last().map_or(32, |digit| digit.leading_zeros());
    number.len() as i32 * 32 - last as i32
}

/// The number times 2^`bits`.
fn shifted(number: Vec<u32>, bits: u32) -> Vec<u32> {
    let mut result = vec![0; bits as usize / 32];
    result.extend(number);
    multiply(&mut result, 1 << (bits % 32), 0);
    trimmed(result)
}

/// The number without high zero digits.
fn trimmed(mut number: Vec<u32>) -> Vec<u32> {
    while number.last() == Some(&0) {
        number.pop();
    }
    number
}

/// The quotient to at least 126 bits, by long division, one bit a step.
fn divide(number: Vec<u32>, divisor: Vec<u32>) -> Binary {
    // Both numbers are first brought to the same length, so the first bit has the weight 2^`ahead`.
    let ahead = bits_of(&number) - bits_of(&divisor);
    let up = |number, bits: i32| shifted(number, bits.max(0) as u32);
    let mut rest = up(number, -ahead);
    let divisor = up(divisor, ahead);
    let mut mantissa = 0_u128;
    for _ in 0..127 {
        let is_one = compare(&rest, &divisor).is_ge();
        if is_one {
            subtract(&mut rest, &divisor);
        }
        mantissa = mantissa << 1 | u128::from(is_one);
        multiply(&mut rest, 2, 0);
    }
    Binary { mantissa, exponent: ahead - 126, is_inexact: !rest.is_empty() }
}

fn compare(one: &[u32], other: &[u32]) -> Ordering {
    one.len().cmp(&other.len()).then_with(|| one.iter().rev().cmp(other.iter().rev()))
}

/// Subtracts a number that is not larger.
fn subtract(number: &mut Vec<u32>, other: &[u32]) {
    let mut has_borrowed = false;
    for (at, digit) in number.iter_mut().enumerate() {
        let (less, first) = digit.overflowing_sub(other.get(at).copied().unwrap_or(0));
        let (less, second) = less.overflowing_sub(u32::from(has_borrowed));
        (*digit, has_borrowed) = (less, first || second);
    }
    *number = trimmed(std::mem::take(number));
}

/// The decimal digits of a big integer, computed nine at a time.
fn digits_of(mut number: Vec<u32>) -> String {
    const GROUP: u64 = 1_000_000_000;
    let mut groups = Vec::new();
    while !number.is_empty() {
        let mut rest = 0;
        for digit in number.iter_mut().rev() {
            let whole = rest << 32 | u64::from(*digit);
            (*digit, rest) = ((whole / GROUP) as u32, whole % GROUP);
        }
        number = trimmed(number);
        groups.push(rest);
    }
    let first = groups.pop().unwrap_or(0).to_string();
    groups.iter().rev().fold(first, |text, group| text + &format!("{group:09}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(one: &str, other: &str) -> String {
        let number = |text: &str| LongDouble::parse(text.as_bytes()).expect("a number");
        let sum = number(one).and_then(|one| one.plus(number(other)?));
        sum.map_or("infinite".into(), LongDouble::to_text)
    }

    /// The expected results come from an x87 processor.
    #[test]
    fn sums_have_the_digits_of_x87() {
        assert_eq!(sum("0.1", "0.2"), "0.3");
        assert_eq!(sum("3.0", "1.1"), "4.1");
        assert_eq!(sum("5.0e3", "2.0e2"), "5200");
        assert_eq!(sum("-1.5", "1.5"), "0");
        assert_eq!(sum("-1e-20", "0"), "0");
        assert_eq!(sum("17179869184", "17179869184"), "34359738368");
        assert_eq!(sum("1e19", "0.3"), "10000000000000000000");
        assert_eq!(sum("9007199254740993", "0.25"), "9007199254740993.25");
        assert_eq!(sum("1e4932", "1e4932"), "infinite");
        assert_eq!(sum("inf", "1"), "infinite");
        assert_eq!(sum("0x10", ".5"), "16.5");
    }
}
