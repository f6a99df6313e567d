//! Parses doubles as Redis does: the syntax of C's `strtod`, with `inf` and hexadecimal digits.
//!
//! Redis checks the result of `strtod` differently for scores, for the limits of ranges and for the
//! weights of `SORT`. Each has its function here, and each returns `None` where Redis gives an
//! error, always for NaN. The texts come from clients, and are parsed in the log. So the code calls
//! no C library, whose results could differ between replicas.

use super::{parse_i64, until_nul};
use crate::level::{Gate, is_gate_open};

/// Above this value, doubles can't represent every integer.
const EXACT_MAX: u64 = 1 << 53;

/// A number at the start of a text.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Parsed {
    value: f64,
    /// Bytes consumed; 0 if the text does not start with a number.
    length: usize,
    /// Whether the number overflows or underflows a double.
    is_out_of_range: bool,
}

/// Parses a score or another number: a finite number in the range of doubles, or `inf`.
pub(crate) fn parse_double(text: &[u8]) -> Option<f64> {
    // A shortcut for the usual score, an integer that a double holds exactly.
    if let Some(value) = parse_i64(text).filter(|value| value.unsigned_abs() <= EXACT_MAX) {
        return Some(value as f64);
    }
    let read = read(text);
    let is_whole = read.length == text.len() && !text.is_empty() && !is_space(text[0]);
    (is_whole && !read.is_out_of_range && !read.value.is_nan()).then_some(read.value)
}

/// Parses a range limit. Redis is less strict here: leading spaces are allowed, an empty text is 0,
/// and an out-of-range number becomes infinite or 0.
pub(crate) fn parse_limit(text: &[u8]) -> Option<f64> {
    // Redis reads this argument as a C string.
    let text = until_nul(text);
    let read = read(text);
    (read.length == text.len() && !read.value.is_nan()).then_some(read.value)
}

/// Parses a sort weight: like a range limit, but out-of-range numbers are rejected.
pub(crate) fn parse_weight(text: &[u8]) -> Option<f64> {
    let text = until_nul(text);
    let read = read(text);
    let is_number = read.length == text.len() && !read.value.is_nan();
    (is_number && !read.is_out_of_range).then_some(read.value)
}

/// C's `isspace`.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// The longest number that the text begins with, spaces before it included.
fn read(text: &[u8]) -> Parsed {
    let spaces = text.iter().take_while(|&&byte| is_space(byte)).count();
    let rest = &text[spaces..];
    let signs = usize::from(matches!(rest.first(), Some(b'+' | b'-')));
    let digits = &rest[signs..];
    let begins =
        |word: &[u8]| digits.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
    let size = if begins(b"infinity") {
        Parsed { value: f64::INFINITY, length: 8, is_out_of_range: false }
    } else if begins(b"inf") {
        Parsed { value: f64::INFINITY, length: 3, is_out_of_range: false }
    } else if begins(b"nan") {
        Parsed { value: f64::NAN, length: 3, is_out_of_range: false }
    } else if begins(b"0x") {
        read_hexadecimal(digits)
    } else {
        read_decimal(digits)
    };
    let length = if size.length == 0 { 0 } else { spaces + signs + size.length };
    let value = if rest.first() == Some(&b'-') { -size.value } else { size.value };
    Parsed { value, length, ..size }
}

/// The number of digits before the point, the number after it, and the total length with the point.
fn digits_len(text: &[u8], is_digit: fn(&u8) -> bool) -> (usize, usize, usize) {
    let count = |text: &[u8]| text.iter().take_while(|&byte| is_digit(byte)).count();
    let before = count(text);
    match text.get(before) {
        Some(b'.') => {
            let behind = count(&text[before + 1..]);
            (before, behind, before + 1 + behind)
        }
        _ => (before, 0, before),
    }
}

/// The length and the value of the exponent at the start, which begins with `letter`. The length is
/// 0 without digits. A huge value saturates.
fn exponent(text: &[u8], letter: u8) -> (usize, i64) {
    let Some((first, rest)) = text.split_first() else { return (0, 0) };
    let signs = usize::from(matches!(rest.first(), Some(b'+' | b'-')));
    let digits = rest[signs..].iter().take_while(|byte| byte.is_ascii_digit());
    let (length, value) = digits.fold((0, 0_i64), |(length, value), digit| {
        (length + 1, value.saturating_mul(10).saturating_add(i64::from(digit - b'0')))
    });
    if !first.eq_ignore_ascii_case(&letter) || length == 0 {
        return (0, 0);
    }
    (1 + signs + length, if rest[0] == b'-' { -value } else { value })
}

/// Reads an unsigned decimal number. This code finds its end, and Rust's parser rounds it.
fn read_decimal(text: &[u8]) -> Parsed {
    let (before, behind, length) = digits_len(text, u8::is_ascii_digit);
    if before + behind == 0 {
        return Parsed { value: 0.0, length: 0, is_out_of_range: false };
    }
    let has_value = text[..length].iter().any(|byte| matches!(byte, b'1'..=b'9'));
    let length = length + exponent(&text[length..], b'e').0;
    let number = std::str::from_utf8(&text[..length]).ok().and_then(|text| text.parse().ok());
    let value: f64 = number.expect("digits with a point and an exponent are a number");
    Parsed { value, length, is_out_of_range: value.is_infinite() || (value == 0.0 && has_value) }
}

/// Reads the digits after `0x`, with a power of two as the exponent.
fn read_hexadecimal(text: &[u8]) -> Parsed {
    let (before, behind, length) = digits_len(&text[2..], u8::is_ascii_hexdigit);
    if before + behind == 0 {
        // Only the leading `0` is a number.
        return Parsed { value: 0.0, length: 1, is_out_of_range: false };
    }
    // The number is `bits * 2^power`. Each digit behind the point is four bits.
    let mut bits = 0_u64;
    let mut power = -4 * behind as i64;
    let mut is_inexact = false;
    for digit in text[2..2 + length].iter().filter_map(|&byte| char::from(byte).to_digit(16)) {
        if bits >> 60 == 0 {
            bits = bits << 4 | u64::from(digit);
        } else {
            // Digits that don't fit only decide how a tie is rounded.
            is_inexact |= digit != 0;
            power += 4;
        }
    }
    let (exponent_len, exponent) = exponent(&text[2 + length..], b'p');
    let value = scaled(bits | u64::from(is_inexact), power.saturating_add(exponent));
    let is_out_of_range = value.is_infinite() || (value == 0.0 && bits != 0);
    Parsed { value, length: 2 + length + exponent_len, is_out_of_range }
}

/// `bits` times a power of two, rounded once to the nearest double, ties to even.
fn scaled(bits: u64, power: i64) -> f64 {
    if bits == 0 {
        return 0.0;
    }
    // `first` has its highest bit set.
    let first = bits << bits.leading_zeros();
    let Some(power) = power.checked_sub(i64::from(bits.leading_zeros())) else {
        // Older entries replay as they ran, with an exponent that has wrapped around.
        return if is_gate_open(Gate::TinyLimits) { 0.0 } else { f64::INFINITY };
    };
    // The exponent of the highest bit; subnormal doubles have fewer than 53 bits.
    let highest = power.saturating_add(63);
    if highest > 1023 {
        return f64::INFINITY;
    }
    // The lowest bit of any double is 2^-1074, which leaves this many bits.
    let kept = (highest + 1075).min(53);
    if kept < 0 {
        return 0.0;
    }
    let dropped = 64 - kept as u32;
    let whole = first.checked_shr(dropped).unwrap_or(0);
    let rest = first & (u64::MAX >> kept);
    let half = 1 << (dropped - 1);
    let up = rest > half || (rest == half && whole & 1 == 1);
    // The value of the lowest kept bit: first its exponent, and then the bits of that double.
    let unit = power + i64::from(dropped);
    let unit = if unit < -1022 { 1 << (unit + 1074) } else { ((unit + 1023) as u64) << 52 };
    (whole + u64::from(up)) as f64 * f64::from_bits(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected results are those of Redis 7.4, for scores and limits.
    #[test]
    fn numbers_are_read_as_by_redis() {
        let taken = [
            ("5.", 5.0),
            ("-.5e1", -5.0),
            ("+Infinity", f64::INFINITY),
            ("-INF", f64::NEG_INFINITY),
            ("0x1.8p1", 3.0),
            ("-0XfF", -255.0),
            ("0x1.00000000000008p0", 1.0),
            ("0x1.000000000000080000000001p0", 1.000_000_000_000_000_2),
            ("0x1p-1074", 5e-324),
            ("0x0.8p-1073", 5e-324),
            ("4e-324", 5e-324),
            ("9007199254740993", 9_007_199_254_740_992.0),
        ];
        for (text, value) in taken {
            assert_eq!(parse_double(text.as_bytes()), Some(value), "{text}");
            assert_eq!(parse_limit(text.as_bytes()), Some(value), "{text}");
        }
        let refused = "- . e1 1e 1e+ 0x 0xg 1e400 -1e400 1e-400 0x1p1024 0x1p-1076 nan infi 1,5";
        for text in refused.split(' ').chain(["", " 1", "1 ", "1\0"]) {
            assert_eq!(parse_double(text.as_bytes()), None, "{text:?}");
        }
        let limits = [("", 0.0), (" 1", 1.0), ("1\0x", 1.0), ("-1e400", f64::NEG_INFINITY)];
        for (text, value) in limits {
            assert_eq!(parse_limit(text.as_bytes()), Some(value), "{text:?}");
        }
        assert_eq!((parse_limit(b"1 "), parse_limit(b"nan")), (None, None));
    }

    #[test]
    fn huge_negative_exponent_gives_the_limit_0() {
        let text = b"0x1p-99999999999999999999";
        let level = Gate::TinyLimits.level();
        for (level, limit) in [(level, 0.0), (level - 1, f64::INFINITY)] {
            crate::level::set_level(level);
            assert_eq!((parse_double(text), parse_limit(text)), (None, Some(limit)));
        }
    }
}
