//! The encoding of one collection element, and of rows of elements.
//!
//! An *element* is one text of a collection: a member, a field, a value. Elements lie in a row, in
//! the packed string of a small collection (`packed.rs`) or in a leaf of a large one's tree
//! (`tree.rs`). Snapshots store packed strings as they are, so the encoding is a stored format.
//! Decoding trusts its input; `packed::kind_of` checks the bytes of a snapshot.
//!
//! An element is a code (1 byte) and a payload. A row stores all codes first, then all payloads, so
//! that a few instructions sum the lengths of many elements.
//!
//! | code | payload |
//! |---|---|
//! | 0 to 239 | a text of that many bytes |
//! | 240 | nothing inline: the text is longer and has a separate allocation (trees only) |
//! | 240 + n | an integer in the fewest bytes n, 1 to 8, little-endian two's complement |
//!
//! A text that is the shortest decimal form of an integer is always stored as an integer, except
//! for members of sorted sets, which are ordered by their bytes. So equal elements have equal
//! bytes.

use std::sync::Arc;

use flotilla_resp::encode;

use crate::hashing::{chain, hash_words};
use crate::parse::parse_i64;

/// The code of a text with a separate allocation; the codes of integers follow.
pub(crate) const LONG: u8 = 240;

/// The longest inline text, in bytes.
pub(crate) const SHORT_MAX: usize = LONG as usize - 1;

/// Maximum length of an integer in decimal, with its sign.
const DIGITS_MAX: usize = 20;

/// An element: a text, or an integer whose decimal form is the text that a client has sent.
///
/// Texts sort first, by their bytes; then integers, by their value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Element<'a> {
    /// A text that is not an integer, or that must stay a text.
    Text(&'a [u8]),
    /// An integer.
    Integer(i64),
}

/// A buffer for the digits of an integer.
pub(crate) type Digits = [u8; DIGITS_MAX];

impl<'a> Element<'a> {
    /// Converts a client's text to an element. Only the shortest decimal form becomes an integer,
    /// so `007` and `-0` come back as they were sent.
    pub(crate) fn new(text: &'a [u8]) -> Self {
        // Parse only texts that start like a number.
        let may_be = matches!(text.first(), Some(b'0'..=b'9' | b'-')) && text.len() <= DIGITS_MAX;
        let value = if may_be { parse_i64(text) } else { None };
        value.map_or(Self::Text(text), Self::Integer)
    }

    /// The text that the client sent; an integer is formatted into `digits`.
    pub(crate) fn text(self, digits: &'a mut Digits) -> &'a [u8] {
        match self {
            Self::Text(text) => text,
            Self::Integer(value) => write_digits(value, digits),
        }
    }

    /// The text as owned bytes.
    pub(crate) fn to_vec(self) -> Vec<u8> {
        self.text(&mut [0; DIGITS_MAX]).to_vec()
    }

    /// Length of the text in bytes.
    pub(crate) fn text_len(self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Integer(value) => write_digits(value, &mut [0; DIGITS_MAX]).len(),
        }
    }

    /// Appends the text as a bulk string.
    #[inline]
    pub(crate) fn write_to(self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => encode::bulk(out, text),
            Self::Integer(value) => encode::bulk(out, write_digits(value, &mut [0; DIGITS_MAX])),
        }
    }

    /// Hashes this element, seeded with `start`.
    pub(crate) fn chain(self, start: u64) -> u64 {
        match self {
            Self::Text(text) => chain(start, text),
            Self::Integer(value) => hash_words(start, value as u64, 1),
        }
    }

    /// Code and payload; `buffer` holds the payload of an integer. With the code [`LONG`], the
    /// payload is the whole text, which the caller must store apart.
    pub(crate) fn encode<'b>(self, buffer: &'b mut [u8; 8]) -> (u8, &'b [u8])
    where
        'a: 'b,
    {
        match self {
            Self::Text(text) if text.len() <= SHORT_MAX => (text.len() as u8, text),
            Self::Text(text) => (LONG, text),
            Self::Integer(value) => {
                let len = integer_len(value);
                *buffer = value.to_le_bytes();
                (LONG + len as u8, &buffer[..len])
            }
        }
    }

    /// The element with this code and payload.
    pub(crate) fn decode(code: u8, payload: &'a [u8]) -> Self {
        if code <= LONG {
            return Self::Text(payload);
        }
        // The sign is extended over the omitted high bytes.
        let is_negative = payload.last().is_some_and(|last| last & 0x80 != 0);
        let mut bytes = if is_negative { [0xFF; 8] } else { [0; 8] };
        bytes[..payload.len()].copy_from_slice(payload);
        Self::Integer(i64::from_le_bytes(bytes))
    }

    /// Bytes of the inline payload, without the code.
    pub(crate) fn inline_len(self) -> usize {
        match self {
            Self::Text(text) if text.len() <= SHORT_MAX => text.len(),
            Self::Text(_) => 0,
            Self::Integer(value) => integer_len(value),
        }
    }

    /// Whether the element is a text with a separate allocation.
    pub(crate) fn is_long(self) -> bool {
        matches!(self, Self::Text(text) if text.len() > SHORT_MAX)
    }
}

/// Bytes needed for an integer: its significant bits and one sign bit.
fn integer_len(value: i64) -> usize {
    // The XOR inverts a negative value, so that its leading sign bits count as leading zeros.
    (65 - (value ^ (value >> 63)).leading_zeros()).div_ceil(8) as usize
}

fn write_digits(value: i64, digits: &mut Digits) -> &[u8] {
    let mut at = digits.len();
    let mut rest = value.unsigned_abs();
    while at == digits.len() || rest > 0 {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    if value < 0 {
        at -= 1;
        digits[at] = b'-';
    }
    &digits[at..]
}

/// Length of the inline payload for this code.
pub(crate) fn payload_len(code: u8) -> usize {
    // `LONG` is 0xF0, so the low four bits are the length of an integer, and 0 for a long text.
    usize::from(if code < LONG { code } else { code & 0x0F })
}

/// Length of the payloads of these codes.
pub(super) fn payloads_len(codes: &[u8]) -> usize {
    // 16-bit sums vectorize well, and 256 lengths can't overflow one.
    let sum = |part: &[u8]| part.iter().map(|&code| payload_len(code) as u16).sum::<u16>();
    codes.chunks(256).map(|part| usize::from(sum(part))).sum()
}

/// The number of codes that stand for texts with separate allocations.
pub(super) fn long_texts(codes: &[u8]) -> usize {
    codes.iter().map(|&code| usize::from(code == LONG)).sum()
}

/// Consecutive elements, in a packed string or in a leaf of a tree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row<'a> {
    pub(super) codes: &'a [u8],
    pub(super) payloads: &'a [u8],
    /// The texts of the elements with the code [`LONG`], in their order.
    pub(super) long: &'a [Arc<[u8]>],
}

impl<'a> Row<'a> {
    /// Number of elements.
    pub(crate) fn len(self) -> usize {
        self.codes.len()
    }

    /// The elements from `index` on.
    pub(crate) fn from(self, index: usize) -> Elements<'a> {
        let (before, codes) = self.codes.split_at(index);
        let rest = &self.payloads[payloads_len(before)..];
        let skipped = if self.long.is_empty() { 0 } else { long_texts(before) };
        Elements { codes: codes.iter(), rest, long: self.long[skipped..].iter() }
    }

    /// The element at `index`. Panics if there is none.
    pub(crate) fn get(self, index: usize) -> Element<'a> {
        self.from(index).next().expect("an index below the length")
    }

    /// Finds a key among entries of `WIDTH` elements, the first of which is the key, and returns
    /// the entry's index. Only for a packed string: a long text is never found.
    pub(crate) fn find<const WIDTH: usize>(self, key: Element<'_>) -> Option<usize> {
        let mut buffer = [0; 8];
        let (code, payload) = key.encode(&mut buffer);
        // One byte rejects most other keys. Keys often have the same length, and differ in their
        // last digit or lowest byte.
        let at = if code > LONG { 0 } else { payload.len().saturating_sub(1) };
        let may_be = |other: &[u8]| payload.is_empty() || other[at] == payload[at];
        let mut start = 0;
        for (number, codes) in self.codes.as_chunks::<WIDTH>().0.iter().enumerate() {
            let other = &self.payloads[start..];
            if codes[0] == code && code != LONG && may_be(other) && other.starts_with(payload) {
                return Some(number);
            }
            start += codes.iter().map(|&code| payload_len(code)).sum::<usize>();
        }
        None
    }
}

/// The elements of a row, one by one.
#[derive(Clone, Debug)]
pub(crate) struct Elements<'a> {
    codes: std::slice::Iter<'a, u8>,
    rest: &'a [u8],
    long: std::slice::Iter<'a, Arc<[u8]>>,
}

impl Elements<'_> {
    /// Skips `count` elements, or all that remain.
    pub(super) fn pass(&mut self, count: usize) {
        let codes = self.codes.as_slice();
        let (passed, codes) = codes.split_at(count.min(codes.len()));
        self.rest = &self.rest[payloads_len(passed)..];
        if self.long.len() > 0 {
            self.long = self.long.as_slice()[long_texts(passed)..].iter();
        }
        self.codes = codes.iter();
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        let &code = self.codes.next()?;
        let (payload, rest) = self.rest.split_at(payload_len(code));
        self.rest = rest;
        if code == LONG {
            return Some(Element::Text(self.long.next().expect("each long text is there")));
        }
        Some(Element::decode(code, payload))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.codes.size_hint()
    }
}

impl ExactSizeIterator for Elements<'_> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_comes_back_as_it_was() {
        let texts = "0 -0 00 01 -1 127 128 -128 -129 +1 1a - 9223372036854775807 \
                     9223372036854775808 -9223372036854775808 -9223372036854775809";
        for text in texts.split(' ').chain([""]).map(str::as_bytes) {
            let element = Element::new(text);
            assert_eq!(element.to_vec(), text);
            assert_eq!(element.text_len(), text.len());
            let mut buffer = [0; 8];
            let (code, payload) = element.encode(&mut buffer);
            assert_eq!(payload.len(), payload_len(code));
            assert_eq!(Element::decode(code, payload), element);
        }
    }

    #[test]
    fn integers_take_as_few_bytes_as_hold_them() {
        let lengths = [0, 127, -128, 128, -129, 32_767, i64::MAX, i64::MIN].map(integer_len);
        assert_eq!(lengths, [1, 1, 1, 2, 2, 2, 8, 8]);
    }
}
