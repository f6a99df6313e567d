//! Finds a floating-point number at the start of a text, as C's `strtold` does: leading blanks, a
//! sign, then a decimal or hexadecimal fraction with an exponent, or `inf`, or `nan`.
//!
//! This file only scans the syntax, and rounds nothing. `long_double.rs` computes the value. The
//! texts come from clients, so any length of digits or exponent must be safe.

/// A number at the start of a text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Scanned<'a> {
    pub(crate) is_negative: bool,
    pub(crate) size: Magnitude<'a>,
    /// Bytes consumed.
    pub(crate) len: usize,
}

/// A number without its sign.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Magnitude<'a> {
    /// Digits with a point and an exponent, in a syntax that Rust parses too.
    Decimal(&'a str),
    /// A binary fraction.
    Binary(Binary),
    Infinite,
    NotANumber,
}

/// `mantissa * 2^exponent`, with a sticky bit for dropped digits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Binary {
    pub(crate) mantissa: u128,
    pub(crate) exponent: i32,
    /// The sticky bit: a nonzero remainder below one unit of the mantissa was dropped.
    pub(crate) is_inexact: bool,
}

/// Larger exponents are clamped to this one, which is far outside the range of a long double.
const EXPONENT_MAX: i32 = 1 << 24;

/// The number that a text begins with; `None` if the text begins with none.
pub(crate) fn scan(text: &[u8]) -> Option<Scanned<'_>> {
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let blanks = text.iter().take_while(|byte| is_blank(byte)).count();
    let signed = &text[blanks..];
    let is_negative = signed.first() == Some(&b'-');
    let sign = usize::from(matches!(signed.first(), Some(b'-' | b'+')));
    let unsigned = &signed[sign..];
    let (size, len) = scan_word(unsigned).or_else(|| scan_hexadecimal(unsigned)).or_else(|| {
        let len = digits_len(unsigned, u8::is_ascii_digit, b'e')?;
        Some((Magnitude::Decimal(std::str::from_utf8(&unsigned[..len]).ok()?), len))
    })?;
    Some(Scanned { is_negative, size, len: blanks + sign + len })
}

/// `inf`, `infinity`, `nan` and `nan(…)` in any case.
fn scan_word(text: &[u8]) -> Option<(Magnitude<'static>, usize)> {
    let begins =
        |word: &[u8]| text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    if begins(b"infinity") {
        return Some((Magnitude::Infinite, 8));
    }
    if begins(b"inf") {
        return Some((Magnitude::Infinite, 3));
    }
    if !begins(b"nan") {
        return None;
    }
    let note = text[3..].strip_prefix(b"(").map_or(0, |rest| {
        let word = rest.iter().take_while(|it| it.is_ascii_alphanumeric() || **it == b'_').count();
        if rest.get(word) == Some(&b')') { word + 2 } else { 0 }
    });
    Some((Magnitude::NotANumber, 3 + note))
}

/// Length of a run of digits with at most one point and an optional exponent; `None` without a
/// digit. An exponent without digits is no part of the number.
fn digits_len(text: &[u8], is_digit: fn(&u8) -> bool, exponent_letter: u8) -> Option<usize> {
    let run = |from: usize| text[from..].iter().take_while(|byte| is_digit(byte)).count();
    let whole = run(0);
    let mut len = whole;
    if text.get(whole) == Some(&b'.') {
        let fraction = run(whole + 1);
        if whole + fraction > 0 {
            len += 1 + fraction;
        }
    }
    if len == 0 {
        return None;
    }
    if text.get(len).is_some_and(|byte| byte.eq_ignore_ascii_case(&exponent_letter)) {
        let sign = usize::from(matches!(text.get(len + 1), Some(b'-' | b'+')));
        let digits = text.get(len + 1 + sign..).unwrap_or_default();
        let digits = digits.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits > 0 {
            len += 1 + sign + digits;
        }
    }
    Some(len)
}

/// `0x` with hexadecimal digits and an exponent of two.
fn scan_hexadecimal(text: &[u8]) -> Option<(Magnitude<'static>, usize)> {
    let digits = text.strip_prefix(b"0x").or_else(|| text.strip_prefix(b"0X"))?;
    let len = digits_len(digits, u8::is_ascii_hexdigit, b'p')?;
    let mut number = Binary { mantissa: 0, exponent: 0, is_inexact: false };
    let mut is_fraction = false;
    let mut rest = &digits[..len];
    while let Some((&byte, behind)) = rest.split_first() {
        rest = behind;
        // Any other byte is the point, or the `p` before the exponent.
        let Some(digit) = (byte as char).to_digit(16) else {
            if byte != b'.' {
                break;
            }
            is_fraction = true;
            continue;
        };
        let fits = number.mantissa >> (u128::BITS - 4) == 0;
        if fits {
            number.mantissa = number.mantissa << 4 | u128::from(digit);
        } else {
            number.is_inexact |= digit != 0;
        }
        // A dropped digit before the point multiplies by 16, and a kept digit behind it divides by
        // 16.
        let step = i32::from(!fits) - i32::from(is_fraction);
        number.exponent = number.exponent.saturating_add(4 * step);
    }
    number.exponent = number.exponent.saturating_add(exponent_of(rest));
    Some((Magnitude::Binary(number), 2 + len))
}

/// Parses an exponent, clamped to `EXPONENT_MAX`. The text must be digits after an optional sign,
/// or empty.
pub(crate) fn exponent_of(text: &[u8]) -> i32 {
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    let size = digits.iter().fold(0_i32, |size, digit| {
        size.saturating_mul(10).saturating_add(i32::from(digit - b'0')).min(EXPONENT_MAX)
    });
    if is_negative { -size } else { size }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_end_where_c_ends_them() {
        let lengths = [(" \t-1.5e3x", 8), ("+.5", 3), ("5.", 2), ("1e+", 1), ("0x1F.8p-1.", 9)];
        for (text, len) in lengths.into_iter().chain([("-InfinityX", 9), ("nan(a1)", 7)]) {
            assert_eq!(scan(text.as_bytes()).map(|it| it.len), Some(len), "{text:?}");
        }
        for text in ["", "x", ".", "--1", "+"] {
            assert_eq!(scan(text.as_bytes()), None, "{text:?}");
        }
        let sixteen = Binary { mantissa: 0x1F8, exponent: -5, is_inexact: false };
        assert_eq!(scan(b"0x1F.8p-1").map(|it| it.size), Some(Magnitude::Binary(sixteen)));
    }
}
