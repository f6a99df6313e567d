//! The values in the rows of a reply: their order, their equality, and their form in RESP.
//!
//! `FT.SEARCH` sorts by such values, and the stages of `FT.AGGREGATE` compute with them. A value
//! from a document may have a *spelling*: the text that a reply shows in its place, such as all
//! digits of a long number. Order, equality and hashes ignore the spelling.
//!
//! Invariants, on which equal replies from any number of shards rest:
//!
//! - The order is total, and the same on every processor. All NaNs are equal, and follow the other
//!   numbers. 0 equals -0.
//! - Equal values have equal hashes.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use flotilla_resp::encode;

use crate::words::number;
use crate::work::{BYTE, LOOKUP};

/// A value. The order is total: numbers, then texts, then lists, then null.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    /// A computed number, which a reply shows with 12 digits.
    Number(f64),
    Text(Vec<u8>),
    List(Vec<Value>),
    Null,
    /// A value with a spelling, which a reply shows as `text`: a number with all its digits, or the
    /// first of the matches that dialect 3 shows as a JSON array. `value` is a number, a text or
    /// null.
    Stored {
        value: Box<Value>,
        text: Vec<u8>,
    },
}

impl Value {
    /// 1 or 0, since expressions have no type for truth.
    pub(crate) fn boolean(is_true: bool) -> Self {
        Self::Number(f64::from(is_true))
    }

    /// The same value, which a reply shows as `text`.
    pub(crate) fn shown_as(&self, text: Vec<u8>) -> Self {
        Self::Stored { value: Box::new(self.plain().clone()), text }
    }

    /// Drops the spelling of a stored number that a reply shows in full anyway: `1.50` becomes
    /// `1.5`, as in Redis. A longer number keeps its digits.
    pub(crate) fn without_spelling(self) -> Self {
        if let Self::Stored { value, text } = &self
            && let Self::Number(number) = **value
            // The spelling of dialect 3 is an array, which must stay.
            && !text.starts_with(b"[")
            && is_printed_in_full(number)
        {
            return Self::Number(number);
        }
        self
    }

    /// Returns a copy that has 0 in place of -0. The two are equal, so otherwise the first row
    /// would decide which of them a group shows.
    pub(crate) fn without_negative_zero(&self) -> Self {
        match self {
            Self::Number(number) => Self::Number(number + 0.0),
            other => other.clone(),
        }
    }

    /// Whether this value, which equals `other`, has the lesser spelling. A group shows the least
    /// spelling among its rows, so that the order of rows can't matter. A value without a spelling
    /// comes first.
    #[inline]
    pub(crate) fn is_spelled_before(&self, other: &Self) -> bool {
        self.spelling() < other.spelling()
    }

    /// The value without its spelling, which computations use.
    #[inline]
    pub(crate) fn plain(&self) -> &Self {
        if let Self::Stored { value, .. } = self { value } else { self }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.plain(), Self::Null)
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(self.plain(), Self::Number(_))
    }

    /// Null, 0, the empty text and the empty list are false.
    pub(crate) fn is_true(&self) -> bool {
        match self.plain() {
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(list) => !list.is_empty(),
            _ => false,
        }
    }

    /// The number, or the number in a text.
    #[inline]
    pub(crate) fn number(&self) -> Option<f64> {
        match self.plain() {
            Self::Number(number) => Some(*number),
            Self::Text(text) => number(text),
            _ => None,
        }
    }

    /// The text, or the digits of a number.
    pub(crate) fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self.plain() {
            Self::Number(number) => Some(rounded(*number).into_bytes().into()),
            Self::Text(text) => Some(text.into()),
            _ => None,
        }
    }

    /// The memory that the value owns.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Number(_) | Self::Null => 0,
            Self::Text(text) => text.len(),
            Self::Stored { value, text } => value.bytes() + text.len(),
            Self::List(list) => list.iter().map(Self::bytes).sum(),
        }
    }

    /// The work of copying the value, in the units of `work.rs`.
    pub(crate) fn work(&self) -> u64 {
        match self {
            Self::Number(_) | Self::Null => LOOKUP,
            Self::Text(text) => LOOKUP + text.len() as u64 * BYTE,
            Self::Stored { value, text } => value.work() + text.len() as u64 * BYTE,
            Self::List(list) => LOOKUP + list.iter().map(Self::work).sum::<u64>(),
        }
    }

    /// The order of a search's `SORTBY`, in which null is last in both directions.
    pub(crate) fn order(&self, other: &Self, descending: bool) -> Ordering {
        let is_reversed = descending && !self.is_null() && !other.is_null();
        if is_reversed { other.cmp(self) } else { self.cmp(other) }
    }

    /// The order of an aggregation, in which null is less than any other value.
    pub(crate) fn cmp_null_first(&self, other: &Self) -> Ordering {
        other.is_null().cmp(&self.is_null()).then_with(|| self.cmp(other))
    }

    /// Appends the value to a reply.
    pub(crate) fn reply(&self, out: &mut Vec<u8>) {
        match self {
            Self::Number(number) => encode::bulk(out, rounded(*number)),
            Self::Text(text) | Self::Stored { text, .. } => encode::bulk(out, text),
            Self::Null => encode::null(out),
            Self::List(list) => {
                encode::array_header(out, list.len());
                for value in list {
                    value.reply(out);
                }
            }
        }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.heap_bytes()
    }

    fn spelling(&self) -> Option<&[u8]> {
        if let Self::Stored { text, .. } = self { Some(text) } else { None }
    }

    /// The place of the value's type in the order of values.
    fn type_rank(&self) -> u8 {
        match self.plain() {
            Self::Number(_) => 0,
            Self::Text(_) => 1,
            Self::List(_) => 2,
            _ => 3,
        }
    }
}

impl Ord for Value {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.plain(), other.plain()) {
            // Not `total_cmp`: the sign of a computed NaN depends on the processor.
            (Self::Number(a), Self::Number(b)) => {
                a.partial_cmp(b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
            }
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::List(a), Self::List(b)) => a.cmp(b),
            (a, b) => a.type_rank().cmp(&b.type_rank()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

/// Equal values have equal hashes: both zeros, all NaNs, and all spellings.
impl Hash for Value {
    #[inline]
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        match self.plain() {
            Self::Number(number) if !number.is_nan() => hasher.write_u64((number + 0.0).to_bits()),
            Self::Text(text) => hasher.write(text),
            Self::List(list) => list.hash(hasher),
            other => hasher.write_u8(other.type_rank()),
        }
    }
}

/// The named values of a row, in the order of the reply.
#[derive(Debug, Default)]
pub(crate) struct Properties(pub(crate) Vec<(Vec<u8>, Value)>);

impl Properties {
    /// Adds a property, or replaces its value.
    pub(crate) fn set(&mut self, name: &[u8], value: Value) {
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name.to_vec(), value)),
        }
    }
}

/// Whether the usual 12 digits of a reply lose nothing of a stored number. Otherwise only the
/// document has the digits to show.
#[expect(clippy::float_cmp, reason = "the question is whether rounding changes the number")]
pub(crate) fn is_printed_in_full(number: f64) -> bool {
    /// From here on, several integers have the same float.
    const EXACT_INTEGERS_END: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
    const MILLION: f64 = 1e6;
    if number.abs() >= EXACT_INTEGERS_END {
        return false;
    }
    // Most numbers need no printing: integers, and those with six digits on each side of the point.
    number.fract() == 0.0
        || (number.abs() < MILLION && (number * MILLION).round() / MILLION == number)
        || rounded(number).parse::<f64>() == Ok(number)
}

/// Prints an integer in full, and another number as C's `%.12g` does.
fn rounded(number: f64) -> String {
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.11e}");
    let (digits, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    // `%g` uses no exponent from 1e-4 up to its precision. Parsing drops the trailing zeros.
    if (-4..12).contains(&exponent) {
        return scientific.parse::<f64>().expect("a printed number parses").to_string();
    }
    format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::rounded;

    #[test]
    fn computed_numbers_print_as_in_c() {
        assert_eq!(rounded(3.0 / 7.0), "0.428571428571");
        assert_eq!(rounded(0.1 + 0.2), "0.3");
        assert_eq!(rounded(-1.5e-7), "-1.5e-07");
        assert_eq!(rounded(1e15), "1000000000000000");
        assert_eq!(rounded(1e100), "1e+100");
        assert_eq!(rounded(-f64::NAN), "nan");
    }
}
