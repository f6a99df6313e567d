//! Parses and formats the numbers and lines of RESP.
//!
//! A *header* is a type byte, a number and `\r\n`. Every request has several, so their parser has
//! three stages: `short_header` for up to three digits, [`header`] for up to 18, which can't
//! overflow, and `rare_header` for the rest. All stages accept only the shortest decimal form, as
//! Redis does.
//!
//! The input is untrusted, and may end anywhere. A prefix of a valid header is `Incomplete`, never
//! `Malformed`. A header that does not end is `Malformed` after [`LONGEST`] bytes, so no parse
//! takes long.

use alloc::vec::Vec;

/// The maximum length of a header's number, including its `\r\n`: `-9223372036854775808\r\n`.
const LONGEST: usize = 22;

/// The result of parsing a header's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    /// The number, and the position after its `\r\n`.
    Number(i64, usize),
    /// More bytes are needed.
    Incomplete,
    /// Not a number in canonical form: no `+`, no leading zero, and terminated by `\r\n`.
    Malformed,
}

/// The fast path for a header at `at` that consists of the type byte `kind` and up to three digits.
/// Returns the number and the position after its `\r\n`. `None` only means that the general parser
/// must decide. A complete request has at least six bytes from any type byte on, so shorter input
/// yields `None`.
#[inline]
pub(crate) fn short_header(buffer: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let digit = |byte: u8| Some(usize::from(byte.wrapping_sub(b'0'))).filter(|digit| *digit <= 9);
    let (found, number) = buffer.get(at..)?.first_chunk::<6>()?.split_first()?;
    if *found != kind {
        return None;
    }
    match *number {
        [a, b'\r', b'\n', ..] => Some((digit(a)?, at + 4)),
        [a @ b'1'..=b'9', b, b'\r', b'\n', ..] => Some((digit(a)? * 10 + digit(b)?, at + 5)),
        [a @ b'1'..=b'9', b, c, b'\r', b'\n'] => {
            Some((digit(a)? * 100 + digit(b)? * 10 + digit(c)?, at + 6))
        }
        _ => None,
    }
}

/// Reads the number that begins at `start` and ends with `\r\n`.
#[inline]
pub(crate) fn header(buffer: &[u8], start: usize) -> Header {
    let mut position = start;
    let mut value: i64 = 0;
    while let Some(&byte) = buffer.get(position) {
        let digit = byte.wrapping_sub(b'0');
        // A byte below `0` has wrapped around to above 9. 18 digits can't overflow an `i64`.
        if digit > 9 || position - start >= 18 {
            return slow_header(buffer, start, position, value);
        }
        value = value * 10 + i64::from(digit);
        position += 1;
    }
    Header::Incomplete
}

/// Continues at `position`, where [`header`] has found a non-digit or a 19th digit. `value` is the
/// number so far.
#[inline]
fn slow_header(buffer: &[u8], start: usize, position: usize, value: i64) -> Header {
    let is_shortest = position > start && (buffer[start] != b'0' || position == start + 1);
    match buffer[position..] {
        [b'\r', b'\n', ..] if is_shortest => Header::Number(value, position + 2),
        [b'\r'] if is_shortest => Header::Incomplete,
        _ => rare_header(buffer, start),
    }
}

/// Handles negative numbers, very long numbers, and malformed input.
#[cold]
fn rare_header(buffer: &[u8], start: usize) -> Header {
    let rest = &buffer[start..];
    let Some(end) = rest.iter().take(LONGEST - 1).position(|&byte| byte == b'\r') else {
        let digits = rest.strip_prefix(b"-").unwrap_or(rest);
        let may_continue = rest.len() < LONGEST - 1 && digits.iter().all(u8::is_ascii_digit);
        return if may_continue { Header::Incomplete } else { Header::Malformed };
    };
    match (parse_i64(&rest[..end]), rest.get(end + 1)) {
        (Some(_), None) => Header::Incomplete,
        (Some(number), Some(b'\n')) => Header::Number(number, start + end + 2),
        (None, _) | (Some(_), Some(_)) => Header::Malformed,
    }
}

/// Parses an integer as Redis does: only the shortest decimal form of an `i64` is valid.
///
/// A `+`, a leading zero, a space and `-0` are invalid, so texts and numbers map one to one.
#[inline]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [] | [b'0', ..] => return None,
        _ => {}
    }
    // A negative number is summed downward, since `i64::MIN` has no positive counterpart.
    digits.iter().try_fold(0_i64, |number, byte| {
        let digit = byte.checked_sub(b'0').filter(|digit| *digit <= 9)?;
        let tens = number.checked_mul(10)?;
        if negative {
            tens.checked_sub(i64::from(digit))
        } else {
            tens.checked_add(i64::from(digit))
        }
    })
}

/// Appends `number` in decimal digits.
pub(crate) fn append_i64(out: &mut Vec<u8>, number: i64) {
    let mut line = [0; LONGEST];
    let start = write_digits(&mut line, number < 0, number.unsigned_abs());
    out.extend_from_slice(&line[start..]);
}

/// Appends the type byte `kind`, a number and CRLF. `number` is the magnitude.
pub(crate) fn append_line(out: &mut Vec<u8>, kind: u8, is_negative: bool, number: u64) {
    let mut line = [0; 1 + LONGEST];
    let (digits, end) = line.split_at_mut(LONGEST - 1);
    let start = write_digits(digits, is_negative, number) - 1;
    end.copy_from_slice(b"\r\n");
    digits[start] = kind;
    out.extend_from_slice(&line[start..]);
}

/// Writes a number at the end of `room`, and returns its start offset.
#[inline]
fn write_digits(room: &mut [u8], is_negative: bool, mut number: u64) -> usize {
    let mut start = room.len();
    // Two digits at a time, since the divisions dominate the cost.
    while number >= 10 {
        let pair = (number % 100) as u8;
        number /= 100;
        start -= 2;
        room[start] = b'0' + pair / 10;
        room[start + 1] = b'0' + pair % 10;
    }
    // A single digit is left, or the whole number is 0.
    if number > 0 || start == room.len() {
        start -= 1;
        room[start] = b'0' + number as u8;
    }
    if is_negative {
        start -= 1;
        room[start] = b'-';
    }
    start
}

/// Returns the line that begins at `start`, without its `\r\n`, and the position after it. Returns
/// `None` if the line does not end within the buffer.
pub(crate) fn line(buffer: &[u8], start: usize) -> Option<(&[u8], usize)> {
    let rest = &buffer[start..];
    let end = rest.windows(2).position(|pair| pair == b"\r\n")?;
    Some((&rest[..end], start + end + 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_is_read_and_written_in_its_one_form() {
        for number in [0, 1, 9, 10, -1, 123_456_789_012_345_678, i64::MAX, i64::MIN, -10] {
            let mut text = Vec::new();
            append_line(&mut text, b':', number < 0, number.unsigned_abs());
            assert_eq!(text, alloc::format!(":{number}\r\n").as_bytes());
            text.remove(0);
            assert_eq!(header(&text, 0), Header::Number(number, text.len()));
            for end in 0..text.len() {
                assert_eq!(header(&text[..end], 0), Header::Incomplete, "{number} cut at {end}");
            }
        }
        assert_eq!(header(b"xx17\r\nrest", 2), Header::Number(17, 6));
    }

    /// The fast path accepts only headers that the general parser accepts, with the same result.
    #[test]
    fn a_short_header_is_what_any_header_is() {
        for number in 0..2_000 {
            let text = alloc::format!("${number}\r\n\r\n");
            let short = (number < 1_000).then_some((number, text.len() - 2));
            assert_eq!(short_header(text.as_bytes(), 0, b'$'), short);
            assert_eq!(short_header(text.as_bytes(), 0, b'*'), None);
            for end in 0..text.len() - 2 {
                assert_eq!(short_header(&text.as_bytes()[..end], 0, b'$'), None, "cut at {end}");
            }
        }
        for other in ["$01", "$007", "$-1", "$+1", "$", "$1a", "$1\n", "$1\r\r"] {
            let text = alloc::format!("{other}\r\n\r\n");
            assert_eq!(short_header(text.as_bytes(), 0, b'$'), None, "{text:?}");
        }
    }

    #[test]
    fn shortest_forms_are_read_and_others_are_not() {
        for number in [0, 1, -1, 10, i64::MAX, i64::MIN] {
            assert_eq!(parse_i64(alloc::format!("{number}").as_bytes()), Some(number));
        }
        let refused = ["", "-", "+1", "01", "-0", "-01", " 1", "1 ", "1.0", "0x1", "1e3", "٣"];
        for text in refused {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse_i64(b"9223372036854775808"), None);
        assert_eq!(parse_i64(b"-9223372036854775809"), None);
    }

    #[test]
    fn other_forms_are_refused() {
        let wrong: [&[u8]; 12] = [
            b"\r\n",
            b"+1\r\n",
            b"01\r\n",
            b"00\r\n",
            b"-0\r\n",
            b"-\r\n",
            b"1 \r\n",
            b"1\n",
            b"1\rx",
            b"9223372036854775808\r\n",
            b"11111111111111111111111111111",
            b"x",
        ];
        for text in wrong {
            assert_eq!(header(text, 0), Header::Malformed, "{}", text.escape_ascii());
        }
    }
}
