//! JSON numbers: their one spelling, and the arithmetic of `JSON.NUMINCRBY` and its relatives.
//!
//! Replicas store the spelling and compare values by it, so it must never change.
//!
//! An integer of 64 bits keeps its digits. Any other number is a double, and has the fewest digits
//! that parse back to it. A double always shows a point or an exponent:
//!
//! | magnitude | form | examples |
//! |---|---|---|
//! | 0, and 1e-5 ≤ x < 1e16 | decimal | `100.0`, `1.1`, `0.00001` |
//! | all others | exponent, without `+` | `1e16`, `1.5e-7` |

use std::cmp::Ordering;
use std::fmt;

use crate::Error;

/// A finite number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// A number without point and exponent that fits 64 signed bits.
    Integer(i64),
    /// Any other number.
    Double(f64),
}

impl Number {
    /// Parses a number. An integer beyond 64 signed bits becomes a double. Returns `None` for any
    /// other text, and for a number that is not finite.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        match text.parse() {
            Ok(integer) => Some(Self::Integer(integer)),
            Err(_) => Self::finite(text.parse().ok()?),
        }
    }

    /// Returns `None` for NaN and the infinities, which JSON lacks.
    pub(crate) fn finite(double: f64) -> Option<Self> {
        double.is_finite().then_some(Self::Double(double))
    }

    /// The nearest double.
    pub fn to_f64(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Double(double) => double,
        }
    }

    /// Orders by value, so that `1` equals `1.0`. Two integers are compared exactly, and any other
    /// pair as doubles.
    pub(crate) fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(left), Self::Integer(right)) => Some(left.cmp(&right)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Integer(integer) => write!(out, "{integer}"),
            Self::Double(double) if double != 0.0 && !(1e-5..1e16).contains(&double.abs()) => {
                write!(out, "{double:e}")
            }
            Self::Double(double) if double.fract() == 0.0 => write!(out, "{double}.0"),
            Self::Double(double) => write!(out, "{double}"),
        }
    }
}

/// Arithmetic that gives the same bits on all processors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The sum.
    Add,
    /// The product.
    Multiply,
    /// The left number to the power of the right one.
    Power {
        /// Whether a double is rounded correctly. Otherwise its last digit may be off.
        is_rounded: bool,
    },
}

impl Operation {
    /// Computes the result. Two integers give an integer, unless an exponent is negative.
    ///
    /// Fails if an integer result overflows, or a double is not finite. Differs: RedisJSON's
    /// integers wrap around.
    pub fn apply(self, left: Number, right: Number) -> Result<Number, Error> {
        use Number::Integer;
        let integer = match (self, left, right) {
            (Self::Add, Integer(left), Integer(right)) => left.checked_add(right),
            (Self::Multiply, Integer(left), Integer(right)) => left.checked_mul(right),
            (Self::Power { .. }, Integer(base), Integer(exponent @ 0..)) => {
                u32::try_from(exponent).ok().and_then(|exponent| base.checked_pow(exponent))
            }
            _ => return self.of_doubles(left.to_f64(), right.to_f64()).ok_or(Error::NotFinite),
        };
        integer.map(Integer).ok_or(Error::Overflow)
    }

    fn of_doubles(self, left: f64, right: f64) -> Option<Number> {
        Number::finite(match self {
            Self::Add => left + right,
            Self::Multiply => left * right,
            // The system's `pow` may round differently on another replica.
            Self::Power { is_rounded: true } => pxfm::f_pow(left, right),
            Self::Power { is_rounded: false } => libm::pow(left, right),
        })
    }
}
