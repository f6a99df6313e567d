//! Formats numbers as text, as C's `printf` and Redis do.
//!
//! Lua has only doubles, so each number that a script passes to a command, or uses as a string,
//! takes one of these forms. The text may be stored, and must be the same on all replicas. Lua's
//! own form is `%.14g`.

use std::io::{Cursor, Write as _};

use flotilla_resp::encode;
use smallvec::SmallVec;

/// The significant digits with which Lua itself turns a number into a string.
pub(crate) const LUA_PRECISION: usize = 14;

/// Formats a number as a command argument, as Redis 7.4 does. An integer up to 2^62 keeps all its
/// digits. Any other number gets the shortest form that round-trips.
pub(crate) fn argument(number: f64) -> SmallVec<u8, 32> {
    if number.fract() == 0.0 && number.abs() <= (1_u64 << 62) as f64 {
        let mut digits = Cursor::new([0; 20]);
        write!(digits, "{}", number as i64).expect("an integer has 20 characters at most");
        return digits.get_ref()[..digits.position() as usize].into();
    }
    if !number.is_finite() {
        return format(number, 1).as_bytes().into();
    }
    let mut line = Vec::new();
    encode::double(&mut line, number);
    // The text of a RESP3 double, without its type byte and its line end.
    line[1..].trim_ascii_end().into()
}

/// Formats a number as C's `printf` does with `%.{precision}g`.
pub fn format(number: f64, precision: usize) -> String {
    if number.is_nan() {
        return if number.is_sign_negative() { "-nan" } else { "nan" }.to_owned();
    }
    if number.is_infinite() {
        return if number < 0.0 { "-inf" } else { "inf" }.to_owned();
    }
    // A fast path for the usual case: an integer that keeps all its digits.
    if number.fract() == 0.0 && number.abs() < 1e14 && precision >= 14 {
        let sign = if number.is_sign_negative() && number == 0.0 { "-" } else { "" };
        return format!("{sign}{}", number as i64);
    }
    let precision = precision.max(1);
    // `%g` chooses its notation by the exponent after rounding.
    let scientific = format!("{number:.*e}", precision - 1);
    let (digits, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is a number");
    if exponent >= -4 && exponent < precision as i32 {
        let decimals = (precision as i32 - 1 - exponent) as usize;
        return without_trailing_zeros(&format!("{number:.decimals$}")).to_owned();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", without_trailing_zeros(digits), exponent.abs())
}

fn without_trailing_zeros(digits: &str) -> &str {
    if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
}

#[cfg(test)]
mod tests {
    use super::format;

    #[test]
    fn numbers_are_written_as_in_c() {
        let cases = [
            (0.1, 17, "0.10000000000000001"),
            (0.1, 14, "0.1"),
            (1e300, 17, "1.0000000000000001e+300"),
            (1e20, 17, "1e+20"),
            (100.0, 14, "100"),
            (-0.0, 14, "-0"),
            (1.5e-7, 14, "1.5e-07"),
            (123_456.0, 3, "1.23e+05"),
            (1e14, 14, "1e+14"),
            (0.0001, 14, "0.0001"),
            (f64::NEG_INFINITY, 14, "-inf"),
            (9_007_199_254_740_993.0, 17, "9007199254740992"),
        ];
        for (number, precision, text) in cases {
            assert_eq!(format(number, precision), text);
        }
    }
}
