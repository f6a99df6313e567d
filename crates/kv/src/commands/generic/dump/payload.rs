//! The types of values in the format of Redis.

use super::compact::{Reader, intset, listpack, ziplist};
use super::stream::{self, Stream};
use crate::execute::{Failure, MAX_REPLY_BYTES, MAX_VALUE_BYTES, work_max};

/// The value types that `DUMP` writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Type {
    String = 0,
    List = 1,
    Set = 2,
    Hash = 4,
    SortedSet = 5,
    ExpiringHash = 24,
}

/// A value decoded from a payload.
#[derive(Debug, PartialEq)]
pub(super) enum Content {
    String(Vec<u8>),
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    /// Members and scores.
    SortedSet(Vec<(Vec<u8>, f64)>),
    /// Fields, values, and the Unix time in milliseconds at which a field expires.
    Hash(Vec<(Vec<u8>, Vec<u8>, Option<u64>)>),
    Stream(Stream),
}

impl Content {
    /// Whether the value is an empty collection, which no key can hold.
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::String(_) | Self::Stream(_) => false,
            Self::List(elements) | Self::Set(elements) => elements.is_empty(),
            Self::SortedSet(members) => members.is_empty(),
            Self::Hash(fields) => fields.is_empty(),
        }
    }
}

/// Appends a length in the shortest of 6, 14, 32 or 64 bits.
pub(super) fn write_length(length: u64, out: &mut Vec<u8>) {
    match length {
        0..0x40 => out.push(length as u8),
        0x40..0x4000 => out.extend_from_slice(&(length as u16 | 0x4000).to_be_bytes()),
        0x4000..=0xFFFF_FFFF => {
            out.push(0x80);
            out.extend_from_slice(&(length as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&length.to_be_bytes());
        }
    }
}

/// Appends a text with its length.
pub(super) fn write_text(text: &[u8], out: &mut Vec<u8>) {
    write_length(text.len() as u64, out);
    out.extend_from_slice(text);
}

/// The meaning of a length field.
enum Length {
    Plain(u64),
    /// The text has this special encoding.
    Encoded(u8),
}

/// Reads lengths and texts, within a memory budget.
pub(super) struct Payload<'a> {
    reader: Reader<'a>,
    /// The remaining memory budget for texts, in bytes.
    budget: usize,
}

/// The marker byte before the code of a function library.
pub(super) const FUNCTIONS: u8 = 245;

/// Reads the code of each function library, or returns the error text.
pub(super) fn read_functions(bytes: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let mut payload = Payload { reader: Reader::new(bytes), budget: MAX_REPLY_BYTES };
    let mut codes = Vec::new();
    while let Some(kind) = payload.reader.byte() {
        if kind != FUNCTIONS {
            return Err("ERR given type is not a function");
        }
        codes.push(payload.text().ok_or("ERR Failed loading library payload")?);
    }
    Ok(codes)
}

/// Reads type and value; `None` if they are malformed.
pub(super) fn read(bytes: &[u8]) -> Result<Option<Content>, Failure> {
    let mut payload = Payload { reader: Reader::new(bytes), budget: MAX_REPLY_BYTES };
    let Some(content) = payload.value() else {
        return if payload.budget == 0 { Err(Failure::TooLong) } else { Ok(None) };
    };
    let (count, longest) = match &content {
        Content::String(text) => (1, text.len()),
        Content::List(elements) | Content::Set(elements) => (elements.len(), 0),
        Content::SortedSet(members) => (members.len(), 0),
        Content::Hash(fields) => (fields.len(), 0),
        Content::Stream(stream) => (stream.len(), 0),
    };
    if longest > MAX_VALUE_BYTES {
        return Err(Failure::TooLong);
    }
    if count > work_max() { Err(Failure::TooMuchWork) } else { Ok(Some(content)) }
}

impl Payload<'_> {
    fn value(&mut self) -> Option<Content> {
        Some(match self.reader.byte()? {
            0 => Content::String(self.text()?),
            1 => Content::List(self.texts(1)?),
            2 => Content::Set(self.texts(1)?),
            3 => self.scores(Self::text_score)?,
            4 => hash_of(self.texts(2)?)?,
            5 => self.scores(|payload| payload.reader.array().map(f64::from_le_bytes))?,
            10 => Content::List(self.packed(ziplist)?),
            11 => Content::Set(self.packed(intset)?),
            12 => sorted_set_of(self.packed(ziplist)?)?,
            13 => hash_of(self.packed(ziplist)?)?,
            14 => Content::List(self.nodes(|payload| payload.packed(ziplist))?),
            kind @ (15 | 19 | 21) => Content::Stream(stream::read(kind, self)?),
            16 => hash_of(self.packed(listpack)?)?,
            17 => sorted_set_of(self.packed(listpack)?)?,
            18 => Content::List(self.nodes(Self::node)?),
            20 => Content::Set(self.packed(listpack)?),
            24 => self.expiring_fields()?,
            25 => {
                self.reader.array::<8>()?;
                expiring_hash_of(self.packed(listpack)?)?
            }
            _ => return None,
        })
    }

    fn length(&mut self) -> Option<Length> {
        let first = self.reader.byte()?;
        Some(match (first >> 6, first) {
            (0, _) => Length::Plain(u64::from(first)),
            (1, _) => Length::Plain(u64::from(first & 0x3F) << 8 | u64::from(self.reader.byte()?)),
            (_, 0x80) => Length::Plain(u32::from_be_bytes(self.reader.array()?).into()),
            (_, 0x81) => Length::Plain(u64::from_be_bytes(self.reader.array()?)),
            (3, _) => Length::Encoded(first & 0x3F),
            _ => return None,
        })
    }

    pub(super) fn plain_length(&mut self) -> Option<u64> {
        match self.length()? {
            Length::Plain(length) => Some(length),
            Length::Encoded(_) => None,
        }
    }

    pub(super) fn array<const LEN: usize>(&mut self) -> Option<[u8; LEN]> {
        self.reader.array()
    }

    /// Reads an element count; each element needs at least one of the remaining bytes.
    pub(super) fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.plain_length()?).ok()?;
        (count <= self.reader.rest()).then_some(count)
    }

    pub(super) fn text(&mut self) -> Option<Vec<u8>> {
        let integer = |number: i64| Some(number.to_string().into_bytes());
        let text = match self.length()? {
            Length::Plain(length) => {
                self.reader.take(usize::try_from(length).ok()?).map(<[u8]>::to_vec)
            }
            Length::Encoded(0) => integer(i8::from_le_bytes(self.reader.array()?).into()),
            Length::Encoded(1) => integer(i16::from_le_bytes(self.reader.array()?).into()),
            Length::Encoded(2) => integer(i32::from_le_bytes(self.reader.array()?).into()),
            Length::Encoded(3) => {
                let (packed, whole) = (self.plain_length()?, self.plain_length()?);
                let packed = self.reader.take(usize::try_from(packed).ok()?)?;
                let whole = usize::try_from(whole).ok()?;
                if whole > self.budget {
                    self.budget = 0;
                    return None;
                }
                decompress(packed, whole)
            }
            Length::Encoded(_) => None,
        }?;
        let Some(budget) = self.budget.checked_sub(text.len()) else {
            self.budget = 0;
            return None;
        };
        self.budget = budget;
        Some(text)
    }

    fn texts(&mut self, width: usize) -> Option<Vec<Vec<u8>>> {
        let count = self.count()?;
        (0..count * width).map(|_| self.text()).collect()
    }

    /// Reads a text that holds all elements in a compact encoding.
    pub(super) fn packed(
        &mut self,
        read: fn(&[u8]) -> Option<Vec<Vec<u8>>>,
    ) -> Option<Vec<Vec<u8>>> {
        read(&self.text()?)
    }

    /// Reads a quicklist: a list that consists of nodes.
    fn nodes(
        &mut self,
        mut node: impl FnMut(&mut Self) -> Option<Vec<Vec<u8>>>,
    ) -> Option<Vec<Vec<u8>>> {
        let (count, mut elements) = (self.count()?, Vec::new());
        for _ in 0..count {
            elements.append(&mut node(self)?);
        }
        Some(elements)
    }

    /// Reads a quicklist node: one long element, or many short ones.
    fn node(&mut self) -> Option<Vec<Vec<u8>>> {
        match self.plain_length()? {
            1 => Some(vec![self.text()?]),
            2 => self.packed(listpack),
            _ => None,
        }
    }

    fn scores(&mut self, score: impl Fn(&mut Self) -> Option<f64>) -> Option<Content> {
        let count = self.count()?;
        let member = |_| {
            let member = self.text()?;
            Some((member, score(self).filter(|score| !score.is_nan())?))
        };
        (0..count).map(member).collect::<Option<Vec<_>>>().map(Content::SortedSet)
    }

    /// Reads a score as length-prefixed text.
    fn text_score(&mut self) -> Option<f64> {
        match self.reader.byte()? {
            255 => Some(f64::NEG_INFINITY),
            254 => Some(f64::INFINITY),
            253 => None,
            len => std::str::from_utf8(self.reader.take(len.into())?).ok()?.parse().ok(),
        }
    }

    /// Reads expiring fields. Each expiry is the offset from the first expiry plus 1; 0 means
    /// never.
    fn expiring_fields(&mut self) -> Option<Content> {
        let first_ms = u64::from_le_bytes(self.reader.array()?);
        let count = self.count()?;
        let field = |_| {
            let after = self.plain_length()?;
            let at_ms = after.checked_sub(1).map(|after| first_ms.saturating_add(after));
            Some((self.text()?, self.text()?, at_ms))
        };
        (0..count).map(field).collect::<Option<Vec<_>>>().map(Content::Hash)
    }
}

fn hash_of(texts: Vec<Vec<u8>>) -> Option<Content> {
    let mut texts = texts.into_iter();
    let mut fields = Vec::with_capacity(texts.len() / 2);
    while let Some(field) = texts.next() {
        fields.push((field, texts.next()?, None));
    }
    Some(Content::Hash(fields))
}

/// Builds a hash from triples of field, value and expiry.
fn expiring_hash_of(texts: Vec<Vec<u8>>) -> Option<Content> {
    let mut texts = texts.into_iter();
    let mut fields = Vec::with_capacity(texts.len() / 3);
    while let Some(field) = texts.next() {
        let (value, at_ms) = (texts.next()?, texts.next()?);
        let at_ms: u64 = std::str::from_utf8(&at_ms).ok()?.parse().ok()?;
        fields.push((field, value, Some(at_ms).filter(|&at_ms| at_ms > 0)));
    }
    Some(Content::Hash(fields))
}

fn sorted_set_of(texts: Vec<Vec<u8>>) -> Option<Content> {
    let mut texts = texts.into_iter();
    let mut members = Vec::with_capacity(texts.len() / 2);
    while let Some(member) = texts.next() {
        let score: f64 = std::str::from_utf8(&texts.next()?).ok()?.parse().ok()?;
        members.push((member, Some(score).filter(|score| !score.is_nan())?));
    }
    Some(Content::SortedSet(members))
}

/// Decompresses LZF: literal runs and back references.
fn decompress(packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let (mut reader, mut out) = (Reader::new(packed), Vec::new());
    while reader.rest() > 0 {
        let first = usize::from(reader.byte()?);
        if first < 32 {
            out.extend_from_slice(reader.take(first + 1)?);
        } else {
            let more = if first >> 5 == 7 { usize::from(reader.byte()?) } else { 0 };
            let back = ((first & 0x1F) << 8 | usize::from(reader.byte()?)) + 1;
            let from = out.len().checked_sub(back)?;
            (from..from + (first >> 5) + more + 2).for_each(|at| out.push(out[at]));
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values that Redis servers of several versions have dumped.
    const VALUES: [&[u8]; 8] = [
        b"\x00\xc3\x0a(\x02aba\xe0\x1a\x01\x01ab",
        b"\x12\x01\x02\x10\x10\x00\x00\x00\x03\x00\x81x\x02\xc1,\x02\xdf\xfb\x02\xff",
        b"\x0b\x10\x04\x00\x00\x00\x02\x00\x00\x00\x01\x00\x00\x00p\x11\x01\x00",
        b"\x19\x00\xd8\xc3,\xbb\x03\x00\x00\x1d\x1d\x00\x00\x00\x06\x00\x81f\x02\x01\x01\xf4\
          \x00\xd8\xc3,\xbb\x03\x00\x00\x09\x81g\x02\x02\x01\x00\x01\xff",
        b"\x11\x14\x14\x00\x00\x00\x04\x00\x81a\x02\x831.5\x04\x81b\x02\x02\x01\xff",
        b"\x00\x01a",
        b"\x0d\x19\x19\x00\x00\x00\x12\x00\x00\x00\x04\x00\x00\x01f\x03\xfd\x02\x01g\x03\
          \x04text\xff",
        b"\x00\xc0\x0c",
    ];

    /// Payloads are untrusted: a damaged payload is rejected, or is read as another value.
    #[test]
    fn damaged_values_are_read_or_refused() {
        for value in VALUES {
            assert!(read(value).is_ok_and(|content| content.is_some()), "{value:?}");
            for at in 0..value.len() {
                let cut = read(&value[..at]);
                assert!(cut.is_ok_and(|content| content.is_none()), "{value:?} cut at {at}");
                for flipped in [1, 0x40, 0x80, 0xFF] {
                    let mut damaged = value.to_vec();
                    damaged[at] ^= flipped;
                    let _ = read(&damaged);
                }
            }
        }
    }

    #[test]
    fn a_length_takes_as_few_bytes_as_hold_it() {
        for length in [0, 63, 64, 16_383, 16_384, u64::from(u32::MAX), 1 << 32, u64::MAX] {
            let mut bytes = Vec::new();
            write_length(length, &mut bytes);
            let mut payload = Payload { reader: Reader::new(&bytes), budget: 0 };
            assert_eq!((payload.plain_length(), payload.reader.rest()), (Some(length), 0));
        }
    }
}
