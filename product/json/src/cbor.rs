//! Converts the CBOR [RFC 8949] in which Redis 8.8 saves a JSON document into the compact text.
//!
//! The reader of RDB files and `DUMP` payloads calls this (`rdb/json.rs`), so the bytes may be
//! damaged or hostile. The converter allocates nothing by a declared length, and limits its depth
//! and its output. It prints JSON, and the usual parser then checks that text and gives each value
//! its one spelling.
//!
//! An array of numbers of one type is a tag and a string of little-endian bytes [RFC 8746]. A float
//! in such an array becomes the shortest decimal that has the same value in its type: the digits
//! that Redis shows.

use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};

use crate::document::{close, write_string};
use crate::{DEPTH_MAX, Document, Error, Number};

/// The tag of an array of `bfloat16` in Redis's CBOR. RFC 8746 has no tag for this type.
const BFLOAT16_TAG: u64 = 1 << 16;

impl Document {
    /// Converts one CBOR item with definite lengths into a compact text of at most `bytes_max`.
    /// Ignores the bytes after that item.
    pub fn from_cbor(bytes: &[u8], bytes_max: usize) -> Result<Self, Error> {
        let mut converter = Converter { rest: bytes, out: Vec::new(), bytes_max };
        converter.value(0)?;
        // The parser refuses bad UTF-8, names that are no strings, and numbers that are not finite.
        Self::parse_within(&converter.out, bytes_max)
    }
}

struct Converter<'a> {
    /// The unread CBOR.
    rest: &'a [u8],
    /// The JSON so far.
    out: Vec<u8>,
    bytes_max: usize,
}

impl<'a> Converter<'a> {
    /// Converts one item, which lies inside `depth` arrays and maps.
    fn value(&mut self, depth: usize) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        match self.header()? {
            Header::Positive(integer) => self.print(integer),
            Header::Negative(inverted) => self.print(-1 - i128::from(inverted)),
            Header::Float(double) => self.print(Number::Double(double)),
            Header::Simple(simple::FALSE) => self.print(false),
            Header::Simple(simple::TRUE) => self.print(true),
            Header::Simple(simple::NULL) => self.print("null"),
            Header::Text(Some(len)) if len > self.bytes_max => Err(Error::TooLong(self.bytes_max)),
            Header::Text(Some(len)) => self.take(len).map(|text| write_string(text, &mut self.out)),
            Header::Array(Some(len)) => self.items(*b"[]", len, |this, _| this.value(depth + 1)),
            Header::Map(Some(len)) => self.items(*b"{}", len, |this, _| {
                this.value(depth + 1)?;
                this.print(':')?;
                this.value(depth + 1)
            }),
            Header::Tag(tag) => self.typed_array(tag),
            _ => Err(Error::Cbor),
        }
    }

    /// Converts an array of numbers. The tags are those of RFC 8746 for little-endian types.
    fn typed_array(&mut self, tag: u64) -> Result<(), Error> {
        match tag {
            64 => self.numbers(u8::from_le_bytes),
            69 => self.numbers(u16::from_le_bytes),
            70 => self.numbers(u32::from_le_bytes),
            71 => self.numbers(u64::from_le_bytes),
            72 => self.numbers(i8::from_le_bytes),
            77 => self.numbers(i16::from_le_bytes),
            78 => self.numbers(i32::from_le_bytes),
            79 => self.numbers(i64::from_le_bytes),
            // The other conversion of `half` rounds differently on some processors.
            84 => self.numbers(|bytes| shortest(f16::from_le_bytes(bytes), f16::from_f64_const)),
            85 => self.numbers(|bytes| {
                Number::Double(f32::from_le_bytes(bytes).to_string().parse().unwrap_or(f64::NAN))
            }),
            86 => self.numbers(|bytes| Number::Double(f64::from_le_bytes(bytes))),
            BFLOAT16_TAG => {
                self.numbers(|bytes| shortest(bf16::from_le_bytes(bytes), bf16::from_f64_const))
            }
            _ => Err(Error::Cbor),
        }
    }

    /// Converts a string of bytes into an array, with a number for each `WIDTH` bytes.
    fn numbers<const WIDTH: usize, T: ToString>(
        &mut self,
        decode: fn([u8; WIDTH]) -> T,
    ) -> Result<(), Error> {
        let Header::Bytes(Some(len)) = self.header()? else { return Err(Error::Cbor) };
        let (numbers, []) = self.take(len)?.as_chunks() else { return Err(Error::Cbor) };
        self.items(*b"[]", numbers.len(), |this, index| this.print(decode(numbers[index])))
    }

    /// Prints an array or an object, and calls `item` with the index of each of its `count` items.
    fn items(
        &mut self,
        brackets: [u8; 2],
        count: usize,
        item: impl Fn(&mut Self, usize) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.out.push(brackets[0]);
        for index in 0..count {
            item(self, index)?;
            self.print(',')?;
        }
        close(brackets[1], &mut self.out);
        Ok(())
    }

    /// Appends a token, and fails once the output is too long.
    fn print(&mut self, token: impl ToString) -> Result<(), Error> {
        self.out.extend_from_slice(token.to_string().as_bytes());
        if self.out.len() > self.bytes_max { Err(Error::TooLong(self.bytes_max)) } else { Ok(()) }
    }

    /// Reads the header of the next item: its type, and its value or length.
    fn header(&mut self) -> Result<Header, Error> {
        let mut decoder = Decoder::from(self.rest);
        let header = decoder.pull().map_err(|_| Error::Cbor)?;
        self.take(decoder.offset())?;
        Ok(header)
    }

    /// Consumes `len` bytes. Fails if fewer are left.
    fn take(&mut self, len: usize) -> Result<&'a [u8], Error> {
        self.rest.split_off(..len).ok_or(Error::Cbor)
    }
}

/// Returns the double with the fewest digits that `narrow` turns into this float of 16 bits.
fn shortest<T: Copy + PartialEq + Into<f64>>(float: T, narrow: fn(f64) -> T) -> Number {
    const DIGITS_MAX: usize = 5;
    let exact: f64 = float.into();
    // Five significant digits tell all floats of 16 bits apart.
    let mut rounded =
        (0..DIGITS_MAX).filter_map(|places| format!("{exact:.places$e}").parse().ok());
    Number::Double(rounded.find(|&double| narrow(double) == float).unwrap_or(exact))
}
