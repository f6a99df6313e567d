//! Reads and writes the fields of packets: numbers, flags, bytes.
//!
//! `codec.rs` builds Raft's messages from these fields, and a host may use them for its own
//! packets. A *number* is unsigned LEB128: seven bits in each byte, the lowest first, and the high
//! bit set in all bytes but the last.
//!
//! The bytes come from a peer, so no input makes a [`Reader`] panic or believe a length that
//! exceeds the packet. After an error, the reader's position is of no use.

use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

/// The reason why bytes can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The bytes end too early.
    Short {
        /// The missing field.
        field: &'static str,
    },
    /// A field has an invalid value.
    Value {
        /// The invalid field.
        field: &'static str,
    },
    /// Bytes remain after the last field.
    Long,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Short { field } => write!(f, "the bytes end before the {field}"),
            Self::Value { field } => write!(f, "the {field} is invalid"),
            Self::Long => write!(f, "bytes follow the last field"),
        }
    }
}

impl core::error::Error for DecodeError {}

/// A cursor over the body of a packet. Every method takes the field's name, for the error.
/// A host that reads its own fields too may choose its own error type `E`.
#[derive(Clone, Debug)]
pub struct Reader<'a, E = DecodeError> {
    bytes: &'a [u8],
    position: usize,
    error: PhantomData<E>,
}

impl<'a, E: From<DecodeError>> Reader<'a, E> {
    /// Creates a cursor at the beginning of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0, error: PhantomData }
    }

    /// Reads the next `length` bytes.
    pub fn take(&mut self, length: usize, field: &'static str) -> Result<&'a [u8], E> {
        let rest = &self.bytes[self.position..];
        let taken = rest.get(..length).ok_or(DecodeError::Short { field })?;
        self.position += length;
        Ok(taken)
    }

    /// Reads the next `N` bytes.
    pub fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], E> {
        let taken = self.take(N, field)?;
        Ok(*taken.first_chunk().expect("N bytes were taken"))
    }

    /// Reads a byte.
    #[inline]
    pub fn byte(&mut self, field: &'static str) -> Result<u8, E> {
        self.array(field).map(|[byte]| byte)
    }

    /// Reads eight bytes, little-endian.
    pub fn fixed_u64(&mut self, field: &'static str) -> Result<u64, E> {
        self.array(field).map(u64::from_le_bytes)
    }

    /// Reads a byte that is 0 or 1.
    pub fn flag(&mut self, field: &'static str) -> Result<bool, E> {
        match self.byte(field)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Value { field }.into()),
        }
    }

    /// Reads a LEB128 number. Overlong forms are refused, so that the encoding is unique.
    #[inline]
    pub fn number(&mut self, field: &'static str) -> Result<u64, E> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte(field)?;
            let bits = u64::from(byte & 0x7F);
            let overflows = bits << shift >> shift != bits;
            let overlong = byte == 0 && shift > 0;
            if overflows || overlong {
                return Err(DecodeError::Value { field }.into());
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(DecodeError::Value { field }.into())
    }

    /// Reads a number that fits into `T`.
    pub fn small<T: TryFrom<u64>>(&mut self, field: &'static str) -> Result<T, E> {
        T::try_from(self.number(field)?).map_err(|_| DecodeError::Value { field }.into())
    }

    /// Reads a length and that many bytes.
    pub fn bytes(&mut self, field: &'static str) -> Result<&'a [u8], E> {
        let length = self.small(field)?;
        self.take(length, field)
    }

    /// Reads the count of items that take at least `width` bytes each. That many bytes must remain,
    /// so that the caller allocates only for data that was received. `width` must not be 0.
    pub fn count(&mut self, width: usize, field: &'static str) -> Result<usize, E> {
        let count: usize = self.small(field)?;
        let room = (self.bytes.len() - self.position) / width;
        if count <= room { Ok(count) } else { Err(DecodeError::Short { field }.into()) }
    }

    /// Checks that everything was read.
    pub fn finish(self) -> Result<(), E> {
        if self.is_empty() { Ok(()) } else { Err(DecodeError::Long.into()) }
    }

    /// Whether everything was read.
    pub fn is_empty(&self) -> bool {
        self.position == self.bytes.len()
    }

    /// Returns the number of bytes read.
    pub fn position(&self) -> usize {
        self.position
    }
}

/// Appends a LEB128 number.
#[inline]
pub fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends a length and the bytes.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(number: u64) -> Vec<u8> {
        let mut out = Vec::new();
        put_number(&mut out, number);
        out
    }

    #[test]
    fn numbers_at_every_width() {
        for bits in 0..64 {
            for number in [1 << bits, (1 << bits) - 1, u64::MAX >> bits] {
                let bytes = encoded(number);
                let mut reader = <Reader>::new(&bytes);
                assert_eq!(reader.number("it"), Ok(number));
                assert_eq!(reader.finish(), Ok(()));
            }
        }
        assert_eq!(encoded(300), [0xAC, 0x02]);
    }

    #[test]
    fn a_number_has_one_form_and_64_bits() {
        let wrong = DecodeError::Value { field: "it" };
        let read = |bytes: &[u8]| <Reader>::new(bytes).number("it");
        assert_eq!(read(&[0x80, 0x00]), Err(wrong), "overlong");
        assert_eq!(read(&[0xFF; 10]), Err(wrong), "65 bits and more");
        let mut most = encoded(u64::MAX);
        assert_eq!(read(&most), Ok(u64::MAX));
        *most.last_mut().expect("ten bytes") = 2;
        assert_eq!(read(&most), Err(wrong), "bit 64");
        assert_eq!(read(&[0x80]), Err(DecodeError::Short { field: "it" }));
    }

    #[test]
    fn counts_are_not_believed() {
        let bytes = [200, 1, 0, 0];
        assert_eq!(
            <Reader>::new(&bytes).count(1, "items"),
            Err(DecodeError::Short { field: "items" })
        );
        assert_eq!(<Reader>::new(&[2, 0, 0]).count(1, "items"), Ok(2));
    }
}
