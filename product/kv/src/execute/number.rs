//! Parses the numeric arguments of commands, with the errors that Redis gives the client.

use super::Failure;
use crate::parse::double::parse_double;
use crate::parse::parse_i64;

/// Parses an integer argument, with the error for the client.
pub(crate) fn integer(text: &[u8]) -> Result<i64, Failure> {
    parse_i64(text).ok_or(Failure::NotInteger)
}

/// Parses an integer argument that the command may negate, and so rejects `i64::MIN`.
pub(crate) fn not_lowest(text: &[u8]) -> Result<i64, Failure> {
    integer(text)
        .and_then(|number| if number > i64::MIN { Ok(number) } else { Err(Failure::Lowest) })
}

/// Parses a count of at least `least`, or fails with the text `failure`.
pub(crate) fn at_least(
    least: usize,
    text: &[u8],
    failure: &'static [u8],
) -> Result<usize, Failure> {
    let number = parse_i64(text).and_then(|number| usize::try_from(number).ok());
    number.filter(|&number| number >= least).ok_or(Failure::Text(failure))
}

/// Parses a score or another floating-point argument.
pub(crate) fn double(text: &[u8]) -> Result<f64, Failure> {
    parse_double(text).ok_or(Failure::Text(b"ERR value is not a valid float"))
}
