//! The fields of a stream entry, encoded as one byte string (a *record*).
//!
//! Consecutive entries usually have the same field names. So the stream stores such a list of names
//! once, as a *shape*, and an entry holds only the shape's number and the values.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | number of the shape, from 1 on; 0 if the names are inline |
//! | … | the values in order, or names and values in turn |
//!
//! Each name and value is a code as in a [row](super::super::element), the length if the text has
//! more than 239 bytes (4 bytes, little-endian), and the payload.
//!
//! A stream has at most 32 shapes. Snapshots store shapes and records as they are, and the digest
//! covers both, so all replicas must give a shape the same number.
//!
//! Invariant: a shape's `uses` is the number of records with its number. A shape is freed at 0, and
//! its number is then used again. `entries.rs` reports each removal of a record.

use std::sync::Arc;

use crate::values::Sums;
use crate::values::element::{Element, LONG, payload_len};

/// Maximum number of shapes in a stream.
const SHAPES_MAX: usize = 32;

/// Maximum bytes of a shape; a longer list of names is stored in each entry.
const SHAPE_BYTES_MAX: usize = 1 << 10;

/// Most records fit a buffer of this many bytes.
const USUAL_RECORD_BYTES: usize = 256;

/// The shapes of a stream.
#[derive(Clone, Debug, Default)]
pub(super) struct Shapes {
    /// The shape with the number `n` is at position `n - 1`. A shape without names is free.
    all: Vec<Shape>,
    sums: Sums,
}

#[derive(Clone, Debug, Default)]
struct Shape {
    /// The encoded names, back to back.
    names: Arc<[u8]>,
    /// Number of names.
    len: usize,
    /// Number of entries that use the shape.
    uses: u64,
}

/// The number of entries per shape number; index 0 counts the entries without a shape.
pub(super) type Uses = [u64; SHAPE_NUMBERS];
pub(super) const SHAPE_NUMBERS: usize = SHAPES_MAX + 1;

impl Shapes {
    /// Encodes an entry's fields as a record, and counts a use of its shape.
    pub(super) fn record<'a>(
        &mut self,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) -> Vec<u8> {
        let mut record = Vec::with_capacity(USUAL_RECORD_BYTES);
        let mut len = 0;
        // The buffer first holds the names, for the lookup of their shape.
        for (name, _) in fields.clone() {
            put(Element::new(name), &mut record);
            len += 1;
        }
        let number = self.obtain(&record, len);
        record.clear();
        record.push(number);
        for (name, value) in fields {
            if number == 0 {
                put(Element::new(name), &mut record);
            }
            put(Element::new(value), &mut record);
        }
        record
    }

    /// Finds or adds the shape with these names, and counts a use; 0 if no shape is possible.
    fn obtain(&mut self, names: &[u8], len: usize) -> u8 {
        if names.len() > SHAPE_BYTES_MAX {
            return 0;
        }
        let known = self.all.iter().position(|shape| *shape.names == *names);
        // A new shape takes the lowest free number, which is the same after loading a snapshot.
        let at = known.unwrap_or_else(|| {
            let free = self.all.iter().position(|shape| shape.names.is_empty());
            free.unwrap_or(self.all.len())
        });
        if at == SHAPES_MAX {
            return 0;
        }
        if known.is_none() {
            self.add(at, names, len);
        }
        self.all[at].uses += 1;
        at as u8 + 1
    }

    fn add(&mut self, at: usize, names: &[u8], len: usize) {
        if self.all.len() <= at {
            self.all.resize(at + 1, Shape::default());
        }
        self.all[at] = Shape { names: names.into(), len, uses: 0 };
        self.sums = self.sums.changed(Sums::default(), sums_of(at, names));
    }

    /// Releases `uses` uses of the shape with this number. Number 0 stands for no shape.
    pub(super) fn release(&mut self, number: usize, uses: u64) {
        let Some(at) = number.checked_sub(1) else { return };
        if uses == 0 {
            return;
        }
        let shape = &mut self.all[at];
        shape.uses -= uses;
        if shape.uses == 0 {
            let gone = std::mem::take(shape);
            self.sums = self.sums.changed(sums_of(at, &gone.names), Sums::default());
        }
    }

    /// Lowers the use counts to those of the remaining entries.
    pub(super) fn keep(&mut self, uses: &Uses) {
        for at in 0..self.all.len() {
            let gone = self.all[at].uses - uses[at + 1];
            self.release(at + 1, gone);
        }
    }

    /// Adds a shape from a snapshot, at position `at`; `None` if the shape is invalid or out of
    /// order.
    pub(super) fn push_loaded(&mut self, at: u64, names: &[u8]) -> Option<()> {
        let at = usize::try_from(at).ok()?;
        let len = count(names)?;
        let is_next = self.all.len() <= at && at < SHAPES_MAX;
        (is_next && len > 0).then(|| self.add(at, names, len))
    }

    /// Counts a use by a record from a snapshot; `None` if the record is invalid.
    pub(super) fn note_loaded(&mut self, record: &[u8]) -> Option<()> {
        let (&number, elements) = record.split_first()?;
        let len = count(elements)?;
        let is_whole = match self.of(number) {
            None => number == 0 && len > 0 && len.is_multiple_of(2),
            Some(shape) => shape.len == len,
        };
        if !is_whole {
            return None;
        }
        if let Some(at) = usize::from(number).checked_sub(1) {
            self.all[at].uses += 1;
        }
        Some(())
    }

    /// The totals over the shapes.
    pub(super) fn sums(&self) -> Sums {
        self.sums
    }

    /// The names of each shape, with its position.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let all = self.all.iter().map(|shape| &*shape.names).enumerate();
        all.filter(|(_, names)| !names.is_empty())
    }

    /// The fields of a record.
    pub(super) fn fields<'a>(&'a self, record: &'a [u8]) -> Fields<'a> {
        let (&number, values) = record.split_first().expect("a record has a shape");
        let shape = self.of(number);
        let values = Elements { rest: values };
        let len = shape.map_or_else(|| values.clone().count() / 2, |shape| shape.len);
        Fields { names: shape.map(|shape| Elements { rest: &shape.names }), values, left: len }
    }

    /// The shape with this number; `None` for 0 and for a free number.
    fn of(&self, number: u8) -> Option<&Shape> {
        let at = usize::from(number).checked_sub(1)?;
        self.all.get(at).filter(|shape| !shape.names.is_empty())
    }
}

fn sums_of(at: usize, names: &[u8]) -> Sums {
    Sums::of(at as u64, &[Element::Text(names)])
}

/// The fields of an entry, each a name and a value.
#[derive(Clone, Debug)]
pub(crate) struct Fields<'a> {
    /// The names, if they are stored in a shape.
    names: Option<Elements<'a>>,
    values: Elements<'a>,
    left: usize,
}

impl<'a> Iterator for Fields<'a> {
    type Item = (Element<'a>, Element<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let name = self.names.as_mut().unwrap_or(&mut self.values).next()?;
        Some((name, self.values.next()?))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Fields<'_> {}

/// An iterator over consecutive encoded elements.
#[derive(Clone, Debug)]
struct Elements<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
        let (element, rest) = take(self.rest)?;
        self.rest = rest;
        Some(element)
    }
}

/// Appends an encoded name or value.
fn put(element: Element<'_>, out: &mut Vec<u8>) {
    let mut buffer = [0; 8];
    let (code, payload) = element.encode(&mut buffer);
    out.push(code);
    if code == LONG {
        let len = u32::try_from(payload.len()).expect("values are limited far below 4 GiB (P15)");
        out.extend_from_slice(&len.to_le_bytes());
    }
    out.extend_from_slice(payload);
}

/// Splits off the first element; `None` if it is incomplete or invalid.
fn take(bytes: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let (&code, mut rest) = bytes.split_first()?;
    let len = if code == LONG {
        let (len, after) = rest.split_first_chunk()?;
        rest = after;
        u32::from_le_bytes(*len) as usize
    } else {
        payload_len(code)
    };
    let (payload, rest) = rest.split_at_checked(len)?;
    (code <= LONG + 8).then(|| (Element::decode(code, payload), rest))
}

/// The number of elements in these bytes; `None` if the bytes end inside an element.
fn count(mut bytes: &[u8]) -> Option<usize> {
    let mut count = 0;
    while !bytes.is_empty() {
        bytes = take(bytes)?.1;
        count += 1;
    }
    Some(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(fields: Fields<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
        fields.map(|(name, value)| (name.to_vec(), value.to_vec())).collect()
    }

    #[test]
    fn names_stand_once_as_long_as_some_entry_has_them() {
        let mut shapes = Shapes::default();
        let long = vec![b'x'; 2_000];
        let fields: [&[(&[u8], &[u8])]; 3] =
            [&[(b"a", b"1"), (b"7", b"")], &[(b"a", &long), (b"7", b"-")], &[(b"b", b"")]];
        let numbers = fields.map(|fields| {
            let record = shapes.record(fields.iter().copied());
            let given = texts(shapes.fields(&record));
            assert!(given.iter().zip(fields).all(|(a, b)| (&a.0[..], &a.1[..]) == *b));
            assert_eq!((given.len(), shapes.fields(&record).len()), (fields.len(), fields.len()));
            record[0]
        });
        assert_eq!((numbers, shapes.iter().count()), ([1, 1, 2], 2));
        shapes.release(1, 1);
        assert_eq!(shapes.iter().count(), 2);
        shapes.release(1, 1);
        assert_eq!(shapes.iter().count(), 1);
        assert_eq!(shapes.record([(&long[..1_000], &b""[..])].into_iter())[0], 1);
        let beyond = shapes.record([(&long[..], &b""[..])].into_iter());
        assert_eq!(beyond[0], 0);
        assert_eq!(texts(shapes.fields(&beyond)), [(long, Vec::new())]);
        shapes.keep(&[0; SHAPES_MAX + 1]);
        assert_eq!((shapes.iter().count(), shapes.sums()), (0, Sums::default()));
    }
}
