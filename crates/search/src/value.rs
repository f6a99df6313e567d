//! The values in rows: their order, and their form in replies.

use std::borrow::Cow;
use std::cmp::Ordering;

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
    /// A stored value that a reply shows as `text`: a number with all its digits, or the first of
    /// the matches that dialect 3 shows as a JSON array. `value` is a number, a text or null.
    Stored {
        value: Box<Value>,
        text: Vec<u8>,
    },
}

impl Value {
    pub(crate) fn boolean(is_true: bool) -> Self {
        Self::Number(f64::from(is_true))
    }

    pub(crate) fn shown_as(&self, text: Vec<u8>) -> Self {
        Self::Stored { value: Box::new(self.plain().clone()), text }
    }

    /// The value that computations use.
    pub(crate) fn plain(&self) -> &Self {
        if let Self::Stored { value, .. } = self { value } else { self }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.plain(), Self::Null)
    }

    pub(crate) fn is_true(&self) -> bool {
        match self.plain() {
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(list) => !list.is_empty(),
            _ => false,
        }
    }

    pub(crate) fn number(&self) -> Option<f64> {
        match self.plain() {
            Self::Number(number) => Some(*number),
            Self::Text(text) => number(text),
            _ => None,
        }
    }

    pub(crate) fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self.plain() {
            Self::Number(number) => Some(rounded(*number).into_bytes().into()),
            Self::Text(text) => Some(text.into()),
            _ => None,
        }
    }

    /// The work of copying the value.
    pub(crate) fn work(&self) -> u64 {
        match self {
            Self::Number(_) | Self::Null => LOOKUP,
            Self::Text(text) => LOOKUP + text.len() as u64 * BYTE,
            Self::Stored { value, text } => value.work() + text.len() as u64 * BYTE,
            Self::List(list) => LOOKUP + list.iter().map(Self::work).sum::<u64>(),
        }
    }

    /// The order of `SORTBY`, in which null is last in both directions.
    pub(crate) fn order(&self, other: &Self, descending: bool) -> Ordering {
        let is_reversed = descending && !self.is_null() && !other.is_null();
        if is_reversed { other.cmp(self) } else { self.cmp(other) }
    }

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

/// The named values of a row, in the order of the reply.
#[derive(Debug, Default)]
pub(crate) struct Properties(pub(crate) Vec<(Vec<u8>, Value)>);

impl Properties {
    pub(crate) fn set(&mut self, name: &[u8], value: Value) {
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name.to_vec(), value)),
        }
    }

    /// The value of a property, or null.
    pub(crate) fn value(&self, name: &[u8]) -> &Value {
        self.0.iter().find(|(known, _)| known == name).map_or(&Value::Null, |(_, value)| value)
    }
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
