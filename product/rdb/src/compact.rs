//! Reads Redis's compact encodings, which hold all elements of a small collection in one string.
//! Also decompresses LZF strings.
//!
//! | encoding | header | end | written for |
//! |---|---|---|---|
//! | listpack | 4 bytes of size, 2 of count | 255 | all collections, from Redis 7.0 on; the nodes of streams |
//! | ziplist | 4 bytes of size, 4 of the last element's offset, 2 of count | 255 | lists, hashes and sorted sets before Redis 7.0 |
//! | zipmap | 1 byte of count | 255 | hashes before Redis 2.6 |
//! | intset | 4 bytes of width, 4 of count | none | sets of integers |
//!
//! `value.rs` and `stream.rs` call this file with bytes from a file or a client, so each read
//! checks its bounds. The reader walks forward to the end marker. The sizes in a header, and the
//! lengths that serve a backward walk, are ignored and may be wrong.
//!
//! Replicas parse `RESTORE` payloads with this code as they apply their logs, so the set of
//! accepted strings must not change without a feature level.

use std::ops::Deref;

use crate::{Dialect, Problem};

/// An element of a compact encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element<'a> {
    /// Any bytes.
    Text(&'a [u8]),
    /// A number, which stands for its decimal digits.
    Integer(i64),
}

/// The text of an element.
pub(crate) enum Text<'a> {
    Stored(&'a [u8]),
    /// Digits at the end of an array, and their start.
    Digits([u8; 20], u8),
}

impl<'a> Element<'a> {
    pub(crate) fn text(self) -> Text<'a> {
        let number = match self {
            Self::Text(text) => return Text::Stored(text),
            Self::Integer(number) => number,
        };
        // The longest `i64` has 20 characters. The array is full of minus signs, so one precedes
        // the digits.
        let mut digits = [b'-'; 20];
        let mut start = 20;
        let mut rest = number.unsigned_abs();
        while start == 20 || rest > 0 {
            start -= 1;
            digits[start] = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        Text::Digits(digits, start as u8 - u8::from(number < 0))
    }
}

impl Deref for Text<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Stored(text) => text,
            Self::Digits(digits, start) => &digits[usize::from(*start)..],
        }
    }
}

/// A compact encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding {
    Listpack,
    Ziplist,
    Zipmap,
    Intset,
}

/// The elements of a string in a compact encoding.
pub(crate) struct Elements<'a> {
    rest: &'a [u8],
    encoding: Encoding,
    dialect: Dialect,
    /// The bytes per integer of an intset.
    width: usize,
    /// Whether the next element of a zipmap is a value.
    is_at_value: bool,
}

impl<'a> Elements<'a> {
    pub(crate) fn new(
        encoding: Encoding,
        dialect: Dialect,
        bytes: &'a [u8],
    ) -> Result<Self, Problem> {
        let mut elements = Self { rest: bytes, encoding, dialect, width: 0, is_at_value: false };
        elements.header().ok_or_else(|| elements.damaged())?;
        Ok(elements)
    }

    /// Skips the header; `None` if it is invalid. Only an intset has no end marker, and needs its
    /// sizes.
    fn header(&mut self) -> Option<()> {
        let len = match self.encoding {
            Encoding::Listpack => 6,
            Encoding::Ziplist => 10,
            Encoding::Zipmap => 1,
            Encoding::Intset => {
                self.width = u32::from_le_bytes(self.array()?) as usize;
                let count = u32::from_le_bytes(self.array()?) as usize;
                let is_whole = count.checked_mul(self.width) == Some(self.rest.len());
                return (is_whole && matches!(self.width, 2 | 4 | 8)).then_some(());
            }
        };
        self.take(len).map(drop)
    }

    /// Whether all elements were read.
    pub(crate) fn is_at_end(&self) -> bool {
        match self.encoding {
            Encoding::Intset => self.rest.is_empty(),
            _ => self.rest == [0xFF],
        }
    }

    /// Reads the next element, which must exist.
    pub(crate) fn text(&mut self) -> Result<Text<'a>, Problem> {
        let element = match self.encoding {
            Encoding::Listpack => self.of_listpack(),
            Encoding::Ziplist => self.of_ziplist(),
            Encoding::Zipmap => self.of_zipmap(),
            Encoding::Intset => self.integer(self.width),
        };
        element.map(Element::text).ok_or_else(|| self.damaged())
    }

    fn damaged(&self) -> Problem {
        Problem::Damaged(match self.encoding {
            Encoding::Listpack => "listpack",
            Encoding::Ziplist => "ziplist",
            Encoding::Zipmap => "zipmap",
            Encoding::Intset => "intset",
        })
    }

    /// Reads an element of a listpack; `None` if it is malformed.
    ///
    /// | first byte | element |
    /// |---|---|
    /// | `0xxxxxxx` | the integer x |
    /// | `10xxxxxx` | a text of x bytes |
    /// | `110xxxxx` | an integer of 13 bits, of which x are the highest |
    /// | `1110xxxx` | a text whose length has 12 bits |
    /// | 240 | a text whose length has 4 bytes |
    /// | 241 to 244 | an integer of 2, 3, 4 or 8 bytes |
    ///
    /// Each element is followed by its length, in groups of 7 bits.
    fn of_listpack(&mut self) -> Option<Element<'a>> {
        let before = self.rest.len();
        let first = self.byte()?;
        let element = match first {
            0..0x80 => Element::Integer(first.into()),
            0x80..0xC0 => self.string(usize::from(first & 0x3F))?,
            0xC0..0xE0 => {
                let number = i64::from(first & 0x1F) << 8 | i64::from(self.byte()?);
                Element::Integer(if number < 1 << 12 { number } else { number - (1 << 13) })
            }
            0xE0..0xF0 => {
                let len = usize::from(first & 0x0F) << 8 | usize::from(self.byte()?);
                self.string(len)?
            }
            0xF0 => {
                let len = u32::from_le_bytes(self.array()?);
                self.string(len as usize)?
            }
            0xF1..=0xF3 => self.integer(usize::from(first - 0xF1) + 2)?,
            0xF4 => self.integer(8)?,
            _ => return None,
        };
        let len = before - self.rest.len();
        // The frozen grammar of old log entries knows only the form without the zero byte.
        let is_padded =
            is_ambiguous(len) && self.dialect != Dialect::Frozen && self.rest.first() == Some(&0);
        self.take(1 + len.ilog2() as usize / 7 + usize::from(is_padded))?;
        Some(element)
    }

    /// Reads an element of a ziplist; `None` if it is malformed.
    ///
    /// Each element begins with the previous element's length: 1 byte, or 5 if that byte is 254.
    ///
    /// | first byte | element |
    /// |---|---|
    /// | `00xxxxxx` | a text of x bytes |
    /// | `01xxxxxx` | a text whose length has 14 bits |
    /// | 128 | a text whose length has 4 bytes |
    /// | 192, 208, 224, 240, 254 | an integer of 2, 4, 8, 3 bytes or of 1 |
    /// | 241 to 253 | the integers 0 to 12 |
    fn of_ziplist(&mut self) -> Option<Element<'a>> {
        self.short_length()?;
        let first = self.byte()?;
        match first {
            0..0x40 => self.string(first.into()),
            0x40..0x80 => {
                let len = usize::from(first & 0x3F) << 8 | usize::from(self.byte()?);
                self.string(len)
            }
            0x80 => {
                let len = u32::from_be_bytes(self.array()?);
                self.string(len as usize)
            }
            0xC0 => self.integer(2),
            0xD0 => self.integer(4),
            0xE0 => self.integer(8),
            0xF0 => self.integer(3),
            0xFE => self.integer(1),
            0xF1..=0xFD => Some(Element::Integer((first - 0xF1).into())),
            _ => None,
        }
    }

    /// Reads an element of a zipmap. A field is a length and a text. A value is a length, a number
    /// of unused bytes, the text, and the unused bytes.
    fn of_zipmap(&mut self) -> Option<Element<'a>> {
        let len = self.short_length()?;
        let unused = if self.is_at_value { self.byte()? } else { 0 };
        self.is_at_value = !self.is_at_value;
        let element = self.string(len)?;
        self.take(unused.into()).map(|_| element)
    }

    /// Reads a length of 1 byte, or of 4 bytes after the byte 254. Returns `None` at the end
    /// marker.
    fn short_length(&mut self) -> Option<usize> {
        match self.byte()? {
            255 => None,
            254 => self.array().map(|bytes| u32::from_le_bytes(bytes) as usize),
            len => Some(len.into()),
        }
    }

    /// Reads a signed integer of a few bytes, little-endian.
    fn integer(&mut self, len: usize) -> Option<Element<'a>> {
        let taken = self.take(len)?;
        let is_negative = taken.last()? & 0x80 != 0;
        let mut bytes = if is_negative { [0xFF; 8] } else { [0; 8] };
        bytes[..len].copy_from_slice(taken);
        Some(Element::Integer(i64::from_le_bytes(bytes)))
    }

    fn string(&mut self, len: usize) -> Option<Element<'a>> {
        self.take(len).map(Element::Text)
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..len)
    }

    fn array<const LEN: usize>(&mut self) -> Option<[u8; LEN]> {
        self.take(LEN)?.try_into().ok()
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }
}

/// Whether servers disagree on how to write this length behind an element of a listpack: Redis up
/// to 8.6 and Valkey up to 9.0 put a zero byte first, and later versions do not (redis#15151,
/// valkey#3601). No format version tells the forms apart, and a server crashes at the other form.
pub(crate) fn is_ambiguous(len: usize) -> bool {
    len == (1 << 14) - 1 || len == (1 << 21) - 1
}

/// Decompresses LZF into `out`, which must be empty. Returns `None` if the input is malformed, or
/// does not give exactly `len` bytes.
///
/// | first byte | item |
/// |---|---|
/// | `000nnnnn` | the next n + 1 bytes |
/// | `nnnddddd` | n + 2 bytes from earlier output; if n is 7, a byte follows that adds to n; then the low byte of the distance d, less 1 |
pub(crate) fn decompress(mut rest: &[u8], len: usize, out: &mut Vec<u8>) -> Option<()> {
    let byte = |rest: &mut &[u8]| rest.split_off_first().map(|byte| usize::from(*byte));
    while let Some(first) = byte(&mut rest) {
        if first < 32 {
            out.extend_from_slice(rest.split_off(..=first)?);
        } else {
            let more = if first >> 5 == 7 { byte(&mut rest)? } else { 0 };
            let from = out.len().checked_sub(((first & 0x1F) << 8 | byte(&mut rest)?) + 1)?;
            let end = out.len() + (first >> 5) + more + 2;
            // A reference may overlap its own output, which then repeats.
            while out.len() < end {
                out.extend_from_within(from..from + (end - out.len()).min(out.len() - from));
            }
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(())
}
