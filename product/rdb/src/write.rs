//! Writes the parts of a value in the RDB format. The caller walks its own data, and appends the
//! parts in the order that the value's [`Type`] describes.
//!
//! `DUMP`, exports and the full sync of a Redis replica use these parts, so Redis and Valkey must
//! be able to read them. Nothing is compressed. Only the nodes of streams are *listpacks*, Redis's
//! compact encoding, since streams have no plain type; `compact.rs` and `stream.rs` describe both
//! formats.
//!
//! A script can call `DUMP` on every replica, so the bytes must not change within a feature level.

use crate::compact::is_ambiguous;
pub use crate::json::{json, json_head};
pub use crate::module_value::{MODULE_TYPE, module, module_end, module_head, module_part};
use crate::stream::HAS_SAME_NAMES;
use crate::{Element, StreamId, opcode};

/// The types that hold plain strings, which every server reads, except for the hashes with expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Type {
    /// A text.
    String = 0,
    /// A count and the elements.
    List = 1,
    /// A count and the members.
    Set = 2,
    /// A count, and each field with its value.
    Hash = 4,
    /// A count, and each member with a score of 8 bytes.
    SortedSet = 5,
    /// A count, and each field with its value and an expiry of 8 bytes; -1 means never.
    ValkeyExpiringHash = 22,
    /// The first expiry in 8 bytes, a count, and per field its expiry, its name and its value. That
    /// expiry is a length: the offset from the first expiry plus 1, or 0 for never.
    ExpiringHash = 24,
}

/// Appends a length in the shortest of 6, 14, 32 or 64 bits.
pub fn length(length: u64, out: &mut Vec<u8>) {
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
pub fn text(text: &[u8], out: &mut Vec<u8>) {
    length(text.len() as u64, out);
    out.extend_from_slice(text);
}

/// Appends a function library.
pub fn functions(code: &[u8], out: &mut Vec<u8>) {
    out.push(opcode::FUNCTIONS);
    text(code, out);
}

/// Writes the bytes that precede each value in a file. Remembers the database, which a file names
/// only when it changes.
#[derive(Debug, Default)]
pub struct KeyHeads {
    database: Option<u64>,
}

impl KeyHeads {
    /// Appends a key's database, expiry, type and name. The value without its type must follow.
    pub fn write(
        &mut self,
        (database, name): (u64, &[u8]),
        expires_at_ms: Option<u64>,
        kind: u8,
        out: &mut Vec<u8>,
    ) {
        if self.database.replace(database) != Some(database) {
            out.push(opcode::DATABASE);
            length(database, out);
        }
        if let Some(at_ms) = expires_at_ms {
            out.push(opcode::EXPIRY_MS);
            out.extend_from_slice(&at_ms.to_le_bytes());
        }
        out.push(kind);
        text(name, out);
    }
}

/// Appends the id of a stream entry in 16 bytes.
pub fn id(id: StreamId, out: &mut Vec<u8>) {
    out.extend_from_slice(&id.ms.to_be_bytes());
    out.extend_from_slice(&id.seq.to_be_bytes());
}

/// A node of a stream that is being written.
#[derive(Debug)]
pub struct StreamNode<'a> {
    first: StreamId,
    names: Vec<Element<'a>>,
    count: usize,
    entries: ListpackWriter,
}

impl<'a> StreamNode<'a> {
    /// The limits of a node: its number of entries, and the bytes after which it ends.
    const ENTRIES: usize = 100;
    const BYTES: usize = 4 << 10;

    /// Begins a node with the id and the field names of its first entry. Servers disagree on how to
    /// store a text of 16,378 or 2,097,146 bytes; `pads` chooses the form that servers before
    /// Redis 8.8 and Valkey 9.1 read.
    pub fn new(first: StreamId, names: Vec<Element<'a>>, pads: bool) -> Self {
        let entries = ListpackWriter { pads, ..ListpackWriter::default() };
        Self { first, names, count: 0, entries }
    }

    /// Adds an entry with its names and values.
    pub fn push(
        &mut self,
        id: StreamId,
        fields: impl ExactSizeIterator<Item = [Element<'a>; 2]> + Clone,
    ) {
        let has_same_names = fields.clone().map(|[name, _]| name).eq(self.names.iter().copied());
        let len = fields.len() as i64;
        let entries = &mut self.entries;
        entries.push_integer(if has_same_names { HAS_SAME_NAMES } else { 0 });
        entries.push_integer(id.ms.wrapping_sub(self.first.ms) as i64);
        entries.push_integer(id.seq.wrapping_sub(self.first.seq) as i64);
        if !has_same_names {
            entries.push_integer(len);
        }
        for [name, value] in fields {
            if !has_same_names {
                entries.push(name);
            }
            entries.push(value);
        }
        // The number of the entry's elements so far, by which Redis walks backward.
        entries.push_integer(if has_same_names { len + 3 } else { 2 * len + 4 });
        self.count += 1;
    }

    /// Returns the node's first id, its listpack, and whether servers disagree on the listpack.
    pub fn finish(self) -> (StreamId, Vec<u8>, bool) {
        let mut whole = ListpackWriter { pads: self.entries.pads, ..ListpackWriter::default() };
        // The numbers of live entries, of removed entries and of names. A 0 ends the names.
        for number in [self.count, 0, self.names.len()] {
            whole.push_integer(number as i64);
        }
        self.names.iter().for_each(|name| whole.push(*name));
        whole.push_integer(0);
        let is_ambiguous = whole.is_ambiguous || self.entries.is_ambiguous;
        (self.first, whole.finish_with(self.entries), is_ambiguous)
    }

    /// Whether the next entry belongs in a new node.
    pub fn is_full(&self) -> bool {
        self.count == Self::ENTRIES || self.entries.bytes.len() > Self::BYTES
    }
}

/// A listpack that is being written.
#[derive(Debug, Default)]
struct ListpackWriter {
    bytes: Vec<u8>,
    count: usize,
    /// Whether to write an ambiguous length in the older form, and whether there was one.
    pads: bool,
    is_ambiguous: bool,
}

impl ListpackWriter {
    fn push(&mut self, element: Element<'_>) {
        match element {
            Element::Text(text) => self.push_text(text),
            Element::Integer(number) => self.push_integer(number),
        }
    }

    fn push_integer(&mut self, number: i64) {
        let start = self.bytes.len();
        match number {
            0..0x80 => self.bytes.push(number as u8),
            -0x1000..0x1000 => {
                self.bytes.extend_from_slice(&(number as u16 & 0x1FFF | 0xC000).to_be_bytes());
            }
            _ => {
                // The bits of the number, with its sign.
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
        self.is_ambiguous |= is_ambiguous(len);
        let groups = 1 + len.ilog2() / 7 + u32::from(self.pads && is_ambiguous(len));
        for group in (0..groups).rev() {
            let more = if group + 1 < groups { 0x80 } else { 0 };
            self.bytes.push((len >> (7 * group)) as u8 & 0x7F | more);
        }
        self.count += 1;
    }

    /// Finishes the listpack, with the elements of `other` appended.
    fn finish_with(self, other: Self) -> Vec<u8> {
        // A header of 6 bytes, and an end marker. The highest count means that the count is
        // unknown.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Dialect;
    use crate::compact::{Elements, Encoding};
    use crate::input::Input;

    #[test]
    fn what_was_written_is_read() {
        let numbers = [0, 127, 128, -1, 4_095, -4_096, 4_096, -4_097, 1 << 15, 1 << 23, 1 << 31];
        for pads in [false, true] {
            let mut writer = ListpackWriter { pads, ..ListpackWriter::default() };
            let mut expected = Vec::new();
            for number in numbers.into_iter().chain([i64::MIN, i64::MAX]) {
                writer.push_integer(number);
                expected.push(number.to_string().into_bytes());
            }
            for len in [0, 63, 64, 125, 126, 4_095, 4_096, 16_378, 20_000, 2_097_146] {
                let text = vec![b'x'; len];
                writer.push(Element::Text(&text));
                expected.push(text);
            }
            let whole = writer.finish_with(ListpackWriter::default());
            let mut read =
                Elements::new(Encoding::Listpack, Dialect::Redis, &whole).expect("whole");
            assert!(expected.iter().all(|text| read.text().is_ok_and(|it| *it == **text)));
            assert!(read.is_at_end());
        }
    }

    #[test]
    fn a_length_takes_as_few_bytes_as_hold_it() {
        for number in [0, 63, 64, 16_383, 16_384, u64::from(u32::MAX), 1 << 32, u64::MAX] {
            let mut bytes = Vec::new();
            length(number, &mut bytes);
            let mut input = Input::of_payload(&bytes, 0);
            assert_eq!((input.length().ok(), input.offset()), (Some(number), bytes.len() as u64));
        }
    }
}
