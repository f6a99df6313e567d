//! Appends replies in RESP3.
//!
//! An aggregate is a header followed by its elements, each appended in turn; [`map_header`] counts
//! pairs. For RESP2 clients, [`downgrade`](crate::downgrade) converts the finished bytes.
//!
//! No text can break the framing: a line loses its CR and LF, and a bulk string has its length. The
//! caller must append as many elements as a header declares. Replicas store and compare replies,
//! so the bytes for a value, such as the digits of a double, must not change.
//!
//! Source: the RESP3 specification of Redis.

use alloc::vec::Vec;
use core::fmt::{self, Write};

use crate::Value;
use crate::number::{append_i64, append_line, parse_i64};

/// Appends `+text`. CR and LF in the text become spaces, since they would end the reply.
pub fn simple(out: &mut Vec<u8>, text: impl AsRef<[u8]>) {
    line(out, b'+', text.as_ref());
}

/// The reply of most writes.
pub const OK: &[u8] = b"+OK\r\n";

/// Appends `+OK`.
#[inline(always)]
pub fn ok(out: &mut Vec<u8>) {
    out.extend_from_slice(OK);
}

/// Appends `-text`. The text begins with an upper-case code, such as `ERR`. CR and LF in the text
/// become spaces.
pub fn error(out: &mut Vec<u8>, text: impl AsRef<[u8]>) {
    line(out, b'-', text.as_ref());
}

/// Appends `:number`.
pub fn integer(out: &mut Vec<u8>, number: i64) {
    append_line(out, b':', number < 0, number.unsigned_abs());
}

/// Appends a bulk string.
#[inline]
pub fn bulk(out: &mut Vec<u8>, bytes: impl AsRef<[u8]>) {
    let bytes = bytes.as_ref();
    out.reserve(bytes.len() + HEADER_AND_END);
    header(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    end(out);
}

/// Appends a bulk string of `len` bytes, which `write` appends.
pub fn bulk_with(out: &mut Vec<u8>, len: usize, write: impl FnOnce(&mut Vec<u8>)) {
    header(out, b'$', len);
    out.reserve(len + HEADER_AND_END);
    let start = out.len();
    write(out);
    assert_eq!(out.len() - start, len, "a bulk string has its announced length");
    end(out);
}

/// The framing bytes of most bulk strings: `$999\r\n` and the final CRLF.
const HEADER_AND_END: usize = 8;

/// Appends the null.
pub fn null(out: &mut Vec<u8>) {
    out.extend_from_slice(b"_\r\n");
}

/// Appends true or false.
pub fn boolean(out: &mut Vec<u8>, value: bool) {
    out.extend_from_slice(if value { b"#t\r\n" } else { b"#f\r\n" });
}

/// Appends a double as Redis writes it, in the shortest digits that read back as the same number.
///
/// Integers have no decimal point. Very large and very small numbers have a signed exponent.
pub fn double(out: &mut Vec<u8>, value: f64) {
    out.push(b',');
    append_f64(out, value);
    end(out);
}

/// Appends a double as a bulk string, formatted as by [`double`].
pub fn double_bulk(out: &mut Vec<u8>, value: f64) {
    let mut digits = Vec::new();
    append_f64(&mut digits, value);
    bulk(out, digits);
}

/// Appends a verbatim string with its three-letter format: `txt` or `mkd`.
pub fn verbatim(out: &mut Vec<u8>, kind: &[u8; 3], text: impl AsRef<[u8]>) {
    let text = text.as_ref();
    // The length includes the format and its colon.
    header(out, b'=', text.len() + 4);
    out.extend_from_slice(kind);
    out.push(b':');
    out.extend_from_slice(text);
    end(out);
}

/// Begins an array of `elements`.
pub fn array_header(out: &mut Vec<u8>, elements: usize) {
    header(out, b'*', elements);
}

/// Begins a map of `pairs`. Twice as many elements follow, alternating keys and values.
pub fn map_header(out: &mut Vec<u8>, pairs: usize) {
    header(out, b'%', pairs);
}

/// Begins a set of `elements`.
pub fn set_header(out: &mut Vec<u8>, elements: usize) {
    header(out, b'~', elements);
}

/// Begins a push of `elements`: an out-of-band message that answers no request.
pub fn push_header(out: &mut Vec<u8>, elements: usize) {
    header(out, b'>', elements);
}

/// Appends a value, including all nested values.
pub fn value(out: &mut Vec<u8>, whole: &Value) {
    match whole {
        Value::Simple(text) => simple(out, text),
        Value::Error(text) => error(out, text),
        Value::Integer(number) => integer(out, *number),
        Value::Bulk(bytes) => bulk(out, bytes),
        Value::Null => null(out),
        Value::Boolean(truth) => boolean(out, *truth),
        Value::Double(number) => double(out, *number),
        Value::BigNumber(digits) => line(out, b'(', digits.as_bytes()),
        Value::Verbatim { kind, text } => verbatim(out, kind, text),
        Value::Array(elements) => values(out, b'*', elements),
        Value::Set(elements) => values(out, b'~', elements),
        Value::Push(elements) => values(out, b'>', elements),
        Value::Map(pairs) => {
            map_header(out, pairs.len());
            for (key, element) in pairs {
                value(out, key);
                value(out, element);
            }
        }
    }
}

fn values(out: &mut Vec<u8>, kind: u8, elements: &[Value]) {
    header(out, kind, elements.len());
    for element in elements {
        value(out, element);
    }
}

/// Appends `kind`, a length and CRLF.
#[inline]
pub(crate) fn header(out: &mut Vec<u8>, kind: u8, length: usize) {
    let digit = |number: usize| b'0' + (number % 10) as u8;
    match length {
        0..10 => out.extend_from_slice(&[kind, digit(length), b'\r', b'\n']),
        10..100 => {
            out.extend_from_slice(&[kind, digit(length / 10), digit(length), b'\r', b'\n']);
        }
        _ => append_line(out, kind, false, length as u64),
    }
}

/// Appends `kind` and `text` on one line.
pub(crate) fn line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    if text.iter().any(|&byte| is_line_end(byte)) {
        out.extend(text.iter().map(|&byte| if is_line_end(byte) { b' ' } else { byte }));
    } else {
        out.extend_from_slice(text);
    }
    end(out);
}

fn is_line_end(byte: u8) -> bool {
    byte == b'\r' || byte == b'\n'
}

#[inline]
fn end(out: &mut Vec<u8>) {
    out.extend_from_slice(b"\r\n");
}

/// Integers up to this value, 2^62, are written with exact digits. Larger ones use the shortest
/// form, padded with zeros.
const WHOLE_MAX: f64 = 4_611_686_018_427_387_904.0;

/// The maximum length in bytes of the shortest form with an exponent, such as
/// `-2.2250738585072014e-308`.
const SCIENTIFIC_MAX: usize = 24;

fn append_f64(out: &mut Vec<u8>, value: f64) {
    // Comparing the bits sends -0 down the general path, which keeps its sign.
    if value.abs() <= WHOLE_MAX && (value as i64 as f64).to_bits() == value.to_bits() {
        append_i64(out, value as i64);
    } else if value.is_nan() {
        out.extend_from_slice(b"nan");
    } else if value.is_infinite() {
        out.extend_from_slice(if value > 0.0 { b"inf" } else { b"-inf" });
    } else {
        let mut text = Scientific { bytes: [0; SCIENTIFIC_MAX], length: 0 };
        write!(text, "{:e}", value.abs()).expect("it is long enough for every double");
        if value.is_sign_negative() {
            out.push(b'-');
        }
        text.append_to(out);
    }
}

/// A positive number in Rust's exponent notation, with the fewest digits that round-trip.
struct Scientific {
    bytes: [u8; SCIENTIFIC_MAX],
    length: usize,
}

impl Write for Scientific {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = self.length + text.len();
        self.bytes.get_mut(self.length..end).ok_or(fmt::Error)?.copy_from_slice(text.as_bytes());
        self.length = end;
        Ok(())
    }
}

impl Scientific {
    /// Appends the number in Redis's format. Redis omits the exponent if the number has up to seven
    /// trailing zeros or up to six decimal places, or if the exponent is below 4 in magnitude.
    fn append_to(&self, out: &mut Vec<u8>) {
        let text = &self.bytes[..self.length];
        let border = text.iter().position(|&byte| byte == b'e').unwrap_or(text.len());
        // The text is `d.ddde-x`: the first digit, the digits after the point if any, and the
        // exponent.
        let first = &text[..1];
        let rest = text.get(2..border).unwrap_or_default();
        let exponent = parse_i64(text.get(border + 1..).unwrap_or_default()).unwrap_or_default();
        // The number of decimal places without an exponent. A negative value counts trailing zeros.
        let behind = rest.len() as i64 - exponent;
        if (-7..=0).contains(&behind) {
            out.extend_from_slice(first);
            out.extend_from_slice(rest);
            out.resize(out.len() + behind.unsigned_abs() as usize, b'0');
        } else if behind > 0 && (behind < 7 || exponent.abs() < 4) {
            let before = usize::try_from(exponent).ok();
            if let Some(before) = before {
                out.extend_from_slice(first);
                out.extend_from_slice(&rest[..before]);
                out.push(b'.');
                out.extend_from_slice(&rest[before..]);
            } else {
                out.extend_from_slice(b"0.");
                out.resize(out.len() + exponent.unsigned_abs() as usize - 1, b'0');
                out.extend_from_slice(first);
                out.extend_from_slice(rest);
            }
        } else {
            out.extend_from_slice(&text[..=border]);
            if exponent > 0 {
                out.push(b'+');
            }
            append_i64(out, exponent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(append: impl FnOnce(&mut Vec<u8>), expected: &[u8]) {
        let mut out = Vec::new();
        append(&mut out);
        assert_eq!(out, expected, "{}", out.escape_ascii());
    }

    #[test]
    fn every_type_is_encoded_as_specified() {
        check(|out| simple(out, "OK"), b"+OK\r\n");
        check(|out| error(out, b"ERR two\r\nlines"), b"-ERR two  lines\r\n");
        check(|out| integer(out, -1000), b":-1000\r\n");
        check(|out| bulk(out, b"a\r\nb"), b"$4\r\na\r\nb\r\n");
        check(|out| bulk(out, ""), b"$0\r\n\r\n");
        check(null, b"_\r\n");
        check(|out| boolean(out, true), b"#t\r\n");
        check(|out| boolean(out, false), b"#f\r\n");
        check(|out| verbatim(out, b"txt", "Some string"), b"=15\r\ntxt:Some string\r\n");
        check(|out| array_header(out, 0), b"*0\r\n");
        check(|out| map_header(out, 12), b"%12\r\n");
        check(|out| set_header(out, 1), b"~1\r\n");
        check(|out| push_header(out, 3), b">3\r\n");
    }

    #[test]
    fn doubles_are_short_and_exact() {
        check(|out| double(out, 1.5), b",1.5\r\n");
        check(|out| double(out, 10.0), b",10\r\n");
        check(|out| double(out, 0.1 + 0.2), b",0.30000000000000004\r\n");
        check(|out| double(out, -0.0), b",-0\r\n");
        check(|out| double(out, 1e300), b",1e+300\r\n");
        check(|out| double(out, -1.5e-7), b",-1.5e-7\r\n");
        check(|out| double(out, f64::INFINITY), b",inf\r\n");
        check(|out| double(out, f64::NEG_INFINITY), b",-inf\r\n");
        check(|out| double(out, f64::NAN), b",nan\r\n");
        check(|out| double_bulk(out, -0.5), b"$4\r\n-0.5\r\n");
    }

    /// The expected texts are the `ZSCORE` replies of Redis 7.4.
    #[test]
    fn doubles_have_the_exponents_of_redis() {
        let forms = "1152921504606846976 4611686018427387904 4.611686018427389e+18 1e+19 \
            12345678901234567000 12345678901234567e+20 0.000001 1e-7 0.00001234567 \
            12345.1234567 1234.1234567 0.0012345678901234 123456789.123456";
        let expected = "1152921504606846976 4611686018427387904 4611686018427389000 1e+19 \
            12345678901234567000 1.2345678901234567e+36 0.000001 1e-7 1.234567e-5 \
            1.23451234567e+4 1234.1234567 0.0012345678901234 123456789.123456";
        for (text, expected) in forms.split_whitespace().zip(expected.split_whitespace()) {
            let number: f64 = text.parse().expect("a number");
            check(|out| double(out, number), alloc::format!(",{expected}\r\n").as_bytes());
            check(|out| double(out, -number), alloc::format!(",-{expected}\r\n").as_bytes());
        }
    }
}
