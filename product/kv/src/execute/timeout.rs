//! Parses the timeouts of blocking commands such as `BLPOP`, with the errors of Redis.
//!
//! The client's node does the waiting, and calls these functions through the command table. A
//! timeout of 0 means for ever. Redis computes seconds in `long double`, so this file does too: an
//! `f64` would round some timeouts to another millisecond.

use super::Failure;
use crate::args::Args;
use crate::parse::long_double::{Infinite, LongDouble};
use crate::parse::parse_i64;

/// The maximum timeout in milliseconds. Redis adds a timeout to the Unix time, which has 41 bits.
const LONGEST_MS: i64 = i64::MAX - (1 << 41);

const OUT_OF_RANGE: Failure = Failure::Text(b"ERR timeout is out of range");
const NO_FLOAT: Failure = Failure::Text(b"ERR timeout is not a float or out of range");
const NO_INTEGER: Failure = Failure::Text(b"ERR timeout is not an integer or out of range");
const NEGATIVE: Failure = Failure::Text(b"ERR timeout is negative");

/// Parses seconds into milliseconds, rounded up.
pub(crate) fn seconds(text: &[u8]) -> Result<u64, Failure> {
    // Nearly all timeouts are small integers, for which the exact arithmetic is too slow.
    if let Some(seconds) = parse_i64(text).and_then(|it| u32::try_from(it).ok()) {
        return Ok(u64::from(seconds) * 1_000);
    }
    let seconds = LongDouble::parse(text).ok_or(NO_FLOAT)?;
    in_range(seconds.and_then(LongDouble::ceil_times_1000).map_err(|Infinite| OUT_OF_RANGE)?)
}

/// Parses a timeout in milliseconds.
pub(crate) fn milliseconds(text: &[u8]) -> Result<u64, Failure> {
    in_range(parse_i64(text).ok_or(NO_INTEGER)?)
}

fn in_range(ms: i64) -> Result<u64, Failure> {
    let known = u64::try_from(ms).map_err(|_| NEGATIVE)?;
    if ms > LONGEST_MS { Err(OUT_OF_RANGE) } else { Ok(known) }
}

/// Checks the first argument after the name, a number of seconds.
pub(crate) fn check_first(args: Args<'_>) -> Result<(), Failure> {
    seconds(args.get(1).unwrap_or_default()).map(|_| ())
}

/// Checks the last argument, a number of seconds.
pub(crate) fn check_last(args: Args<'_>) -> Result<(), Failure> {
    seconds(args.iter().last().unwrap_or_default()).map(|_| ())
}

/// The error for an invalid timeout in the last argument, a number of seconds.
pub(crate) fn last_timeout_error(args: Args<'_>) -> Option<Vec<u8>> {
    check_last(args).err().map(Failure::into_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected results are those of Redis 7.0.
    #[test]
    fn timeouts_are_read_as_by_redis() {
        let cases = [
            ("0", Ok(0)),
            ("1", Ok(1_000)),
            ("0.001", Ok(1)),
            ("0.0011", Ok(2)),
            ("0x10", Ok(16_000)),
            ("1e-30", Ok(1)),
            ("-0.0001", Ok(0)),
            ("9223360000000000", Ok(9_223_360_000_000_000_000)),
            ("-0.002", Err("ERR timeout is negative")),
            ("-1e300", Err("ERR timeout is negative")),
            ("9223372036854775", Err("ERR timeout is out of range")),
            ("1e300", Err("ERR timeout is out of range")),
            ("inf", Err("ERR timeout is out of range")),
            ("nan", Err("ERR timeout is not a float or out of range")),
            ("1 ", Err("ERR timeout is not a float or out of range")),
            ("", Err("ERR timeout is not a float or out of range")),
        ];
        for (text, expected) in cases {
            let found = seconds(text.as_bytes()).map_err(Failure::into_text);
            assert_eq!(found, expected.map_err(|text| text.as_bytes().to_vec()), "{text:?}");
        }
    }
}
