//! Redis's compact encodings of small collections. Integers are returned as decimal text.

use crate::values::Element;

/// A cursor that reads bytes from the front.
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Number of bytes left.
    pub(super) fn rest(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.bytes.split_at_checked(len)?;
        self.bytes = rest;
        Some(taken)
    }

    pub(super) fn array<const LEN: usize>(&mut self) -> Option<[u8; LEN]> {
        self.take(LEN)?.try_into().ok()
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    /// A signed integer of a few bytes, little-endian.
    fn integer(&mut self, len: usize) -> Option<Vec<u8>> {
        let taken = self.take(len)?;
        let is_negative = taken.last()? & 0x80 != 0;
        let mut bytes = if is_negative { [0xFF; 8] } else { [0; 8] };
        bytes[..len].copy_from_slice(taken);
        Some(digits(i64::from_le_bytes(bytes)))
    }

    fn text(&mut self, len: usize) -> Option<Vec<u8>> {
        self.take(len).map(<[u8]>::to_vec)
    }
}

fn digits(number: i64) -> Vec<u8> {
    number.to_string().into_bytes()
}

/// The elements of a listpack.
///
/// | first byte | element |
/// |---|---|
/// | `0xxxxxxx` | the integer x |
/// | `10xxxxxx` | a text of x bytes |
/// | `110xxxxx` | an integer of 13 bits, of which x are the highest |
/// | `1110xxxx` | a text whose length has 12 bits |
/// | 240 | a text whose length has 4 bytes |
/// | 241 to 244 | an integer of 2, 3, 4 or 8 bytes |
/// | 255 | the end |
///
/// Each element is followed by its length, in groups of 7 bits.
pub(super) fn listpack(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = Reader::new(bytes);
    reader.take(6)?;
    let mut elements = Vec::new();
    loop {
        let before = reader.rest();
        let first = reader.byte()?;
        elements.push(match first {
            0..0x80 => digits(first.into()),
            0x80..0xC0 => reader.text(usize::from(first & 0x3F))?,
            0xC0..0xE0 => {
                let number = i64::from(first & 0x1F) << 8 | i64::from(reader.byte()?);
                digits(if number < 1 << 12 { number } else { number - (1 << 13) })
            }
            0xE0..0xF0 => {
                let len = usize::from(first & 0x0F) << 8 | usize::from(reader.byte()?);
                reader.text(len)?
            }
            0xF0 => {
                let len = u32::from_le_bytes(reader.array()?);
                reader.text(len as usize)?
            }
            0xF1..=0xF3 => reader.integer(usize::from(first - 0xF1) + 2)?,
            0xF4 => reader.integer(8)?,
            0xFF => return (reader.rest() == 0).then_some(elements),
            _ => return None,
        });
        let len = before - reader.rest();
        reader.take(1 + len.ilog2() as usize / 7)?;
    }
}

/// A [`listpack`] that is being written.
#[derive(Debug, Default)]
pub(super) struct ListpackWriter {
    bytes: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    /// Returns the total bytes of the elements.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn push(&mut self, element: Element<'_>) {
        match element {
            Element::Text(text) => self.push_text(text),
            Element::Integer(number) => self.push_integer(number),
        }
    }

    pub(super) fn push_integer(&mut self, number: i64) {
        let start = self.bytes.len();
        match number {
            0..0x80 => self.bytes.push(number as u8),
            -0x1000..0x1000 => {
                self.bytes.extend_from_slice(&(number as u16 & 0x1FFF | 0xC000).to_be_bytes());
            }
            _ => {
                let bits = 65 - (number ^ (number >> 63)).leading_zeros();
                let codes = [(0xF1, 2), (0xF2, 3), (0xF3, 4)];
                let fitting = codes.into_iter().find(|(_, len)| bits as usize <= 8 * len);
                let (code, len) = fitting.unwrap_or((0xF4, 8));
                self.bytes.push(code);
                self.bytes.extend_from_slice(&number.to_le_bytes()[..len]);
            }
        }
        self.end(start);
    }

    fn push_text(&mut self, text: &[u8]) {
        let start = self.bytes.len();
        match text.len() {
            len @ 0..0x40 => self.bytes.push(0x80 | len as u8),
            len @ 0x40..0x1000 => {
                self.bytes.extend_from_slice(&(len as u16 | 0xE000).to_be_bytes());
            }
            len => {
                self.bytes.push(0xF0);
                self.bytes.extend_from_slice(&(len as u32).to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(text);
        self.end(start);
    }

    /// Writes the length of the element that began at `start`, in groups of 7 bits; all groups but
    /// the first have the top bit set.
    fn end(&mut self, start: usize) {
        let len = self.bytes.len() - start;
        let groups = 1 + len.ilog2() / 7;
        for group in (0..groups).rev() {
            let more = if group + 1 < groups { 0x80 } else { 0 };
            self.bytes.push((len >> (7 * group)) as u8 & 0x7F | more);
        }
        self.count += 1;
    }

    /// Finishes the listpack, with the elements of `other` appended.
    pub(super) fn finish_with(self, other: Self) -> Vec<u8> {
        let len = 6 + self.bytes.len() + other.bytes.len() + 1;
        let count = u16::try_from(self.count + other.count).unwrap_or(u16::MAX);
        let mut whole = Vec::with_capacity(len);
        whole.extend_from_slice(&(len as u32).to_le_bytes());
        whole.extend_from_slice(&count.to_le_bytes());
        whole.extend_from_slice(&self.bytes);
        whole.extend_from_slice(&other.bytes);
        whole.push(0xFF);
        whole
    }
}

/// The elements of a ziplist, the form before listpacks.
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
pub(super) fn ziplist(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = Reader::new(bytes);
    reader.take(10)?;
    let mut elements = Vec::new();
    loop {
        match reader.byte()? {
            255 => return (reader.rest() == 0).then_some(elements),
            254 => _ = reader.take(4)?,
            _ => {}
        }
        let first = reader.byte()?;
        elements.push(match first {
            0..0x40 => reader.text(first.into())?,
            0x40..0x80 => {
                let len = usize::from(first & 0x3F) << 8 | usize::from(reader.byte()?);
                reader.text(len)?
            }
            0x80 => {
                let len = u32::from_be_bytes(reader.array()?);
                reader.text(len as usize)?
            }
            0xC0 => reader.integer(2)?,
            0xD0 => reader.integer(4)?,
            0xE0 => reader.integer(8)?,
            0xF0 => reader.integer(3)?,
            0xFE => reader.integer(1)?,
            0xF1..=0xFD => digits(i64::from(first - 0xF1)),
            _ => return None,
        });
    }
}

/// The integers of an intset, which stores their width, their number, and then the integers.
pub(super) fn intset(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = Reader::new(bytes);
    let width = u32::from_le_bytes(reader.array()?) as usize;
    let count = u32::from_le_bytes(reader.array()?) as usize;
    if !matches!(width, 2 | 4 | 8) || count.checked_mul(width) != Some(reader.rest()) {
        return None;
    }
    (0..count).map(|_| reader.integer(width)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read() {
        let numbers = [0, 127, 128, -1, 4_095, -4_096, 4_096, -4_097, 1 << 15, 1 << 23, 1 << 31];
        let mut writer = ListpackWriter::default();
        let mut expected = Vec::new();
        for number in numbers.into_iter().chain([i64::MIN, i64::MAX]) {
            writer.push_integer(number);
            expected.push(digits(number));
        }
        for len in [0, 63, 64, 125, 126, 4_095, 4_096, 20_000] {
            let text = vec![b'x'; len];
            writer.push(Element::Text(&text));
            expected.push(text);
        }
        let whole = writer.finish_with(ListpackWriter::default());
        assert_eq!(listpack(&whole), Some(expected));
    }
}
