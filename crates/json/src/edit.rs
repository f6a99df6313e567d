//! Changes to a document, as splices of its text.
//!
//! An [`Edit`] collects splices that refer to the old text, and then makes a new document: it
//! copies a flat text once, or rewrites the pieces that the splices touch. So the matches of a path
//! stay valid while they are changed, and a failed edit has changed nothing.
//!
//! Matches may repeat or contain each other. A repeated splice counts once, and a splice inside a
//! replaced or removed value is dropped.

use std::cmp::Reverse;
use std::ops::Range;

use crate::{Document, Edited, Error, Json, Node, Stored, scan};

/// The pieces that one splice may have to cut again: two at its ends, and a short successor.
const PIECES_PER_SPLICE: usize = 3;
/// Sharing or dropping this many bytes of pieces costs as much as copying one.
const SHARED_PER_COPIED_BYTE: usize = 1 << 10;

/// The pending changes to a document. Each value that a method changes must be of that document.
#[derive(Debug)]
pub struct Edit<'a> {
    old: Stored<'a>,
    /// The limit on the new document's length.
    bytes_max: usize,
    splices: Vec<Splice>,
    /// The new texts of all splices, back to back.
    texts: Vec<u8>,
    /// The lengths of the strings that grow. Such a string is copied even from a piece of its own.
    grown_bytes: usize,
}

#[derive(Debug)]
struct Splice {
    old: Range<usize>,
    new: Range<usize>,
}

impl<'a> Edit<'a> {
    /// Begins to change a document, which may grow to `bytes_max`.
    pub fn new(old: Stored<'a>, bytes_max: usize) -> Self {
        Self { old, bytes_max, splices: Vec::new(), texts: Vec::new(), grown_bytes: 0 }
    }

    /// Replaces a value.
    pub fn replace(&mut self, value: Node<'a>, new: Json<'_>) -> Result<(), Error> {
        self.splice(value.range(), &[new.text()])
    }

    /// Removes an element, or a member with its name. Panics if the value is the root.
    pub fn remove(&mut self, value: Node<'a>) {
        let Range { mut start, end } = value.range();
        assert!(start > 0, "a document keeps its root");
        if self.old.byte_at(start - 1) == Some(b':') {
            let before = self.old.text_until(start - 1);
            let name_len = before.len() - scan::last_string_start(before);
            start -= name_len + 1;
        }
        self.cut(start..end + usize::from(self.old.byte_at(end) == Some(b',')));
    }

    /// Removes the elements of an array that are outside these positions.
    pub fn trim(&mut self, array: Node<'a>, kept: Range<usize>) {
        let inside = array.range().start + 1..array.range().end - 1;
        let first = if kept.is_empty() { None } else { array.element(kept.start) };
        let Some(first) = first else { return self.cut(inside) };
        self.cut(inside.start..first.range().start);
        if let Some(last) = array.element(kept.end - 1) {
            self.cut(last.range().end..inside.end);
        }
    }

    /// Inserts the elements of `new`, at least one, into an array: before `index`, or at the end.
    pub fn insert(&mut self, array: Node<'a>, index: usize, new: Json<'_>) -> Result<(), Error> {
        match array.element(index).map(|next| next.range().start) {
            Some(at) => self.splice(at..at, &[new.inside(), b","]),
            None => self.extend(array, &[comma_in(array), new.inside()]),
        }
    }

    /// Adds a member to an object that lacks the name.
    pub fn add(&mut self, object: Node<'a>, name: Json<'_>, value: Json<'_>) -> Result<(), Error> {
        self.extend(object, &[comma_in(object), name.text(), b":", value.text()])
    }

    /// Appends a string to a string.
    pub fn append(&mut self, string: Node<'a>, tail: Json<'_>) -> Result<(), Error> {
        self.grown_bytes += string.text_len();
        self.extend(string, &[tail.inside()])
    }

    /// Makes the new document; `None` if there was no change.
    pub fn finish(mut self) -> Result<Option<Edited>, Error> {
        if self.splices.is_empty() {
            return Ok(None);
        }
        self.splices.sort_by_key(|splice| (splice.old.start, Reverse(splice.old.end)));
        self.splices.dedup_by(|next, kept| next.old == kept.old || next.old.start < kept.old.end);
        self.remove_trailing_commas();
        let removed: usize = self.splices.iter().map(|splice| splice.old.len()).sum();
        let added: usize = self.splices.iter().map(|splice| splice.new.len()).sum();
        let len = self.old.text_len() - removed + added;
        if len > self.bytes_max {
            return Err(Error::TooLong(self.bytes_max));
        }
        let splices = self.splices.into_iter().map(|splice| (splice.old, &self.texts[splice.new]));
        Ok(Some(match self.old {
            Stored::Flat(old) => Edited::Flat(spliced(old, splices, len)?),
            Stored::Pieces(old) => Edited::Pieces(old.spliced(splices)?),
        }))
    }

    /// About the most bytes that the changes so far and [`Edit::finish`] copy.
    pub fn copied_bytes(&self) -> usize {
        let len = self.old.text_len();
        let of_old = match self.old {
            _ if self.splices.is_empty() => 0,
            Stored::Flat(_) => len,
            Stored::Pieces(pieces) => {
                let recut = self.splices.len() * PIECES_PER_SPLICE * pieces.piece_bytes();
                len.min(recut + self.grown_bytes + len / SHARED_PER_COPIED_BYTE)
            }
        };
        self.texts.len() + of_old
    }

    /// The limit on the new document's length.
    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Inserts before a value's closing quote or bracket.
    pub(crate) fn extend(&mut self, value: Node<'a>, parts: &[&[u8]]) -> Result<(), Error> {
        let at = value.range().end - 1;
        self.splice(at..at, parts)
    }

    fn splice(&mut self, old: Range<usize>, parts: &[&[u8]]) -> Result<(), Error> {
        let start = self.texts.len();
        for part in parts {
            self.texts.extend_from_slice(part);
        }
        // A long value for a million matches must fail before it fills the memory.
        if self.texts.len() > self.bytes_max {
            return Err(Error::TooLong(self.bytes_max));
        }
        self.splices.push(Splice { old, new: start..self.texts.len() });
        Ok(())
    }

    fn cut(&mut self, old: Range<usize>) {
        if !old.is_empty() {
            self.splices.push(Splice { old, new: 0..0 });
        }
    }

    /// Extends each removal of a container's last items to the comma of their predecessor.
    fn remove_trailing_commas(&mut self) {
        self.splices.dedup_by(|next, kept| {
            let continues =
                kept.new.is_empty() && next.new.is_empty() && kept.old.end == next.old.start;
            if continues {
                kept.old.end = next.old.end;
            }
            continues
        });
        for Splice { old, new } in &mut self.splices {
            let removes_last = Range::is_empty(new)
                && matches!(self.old.byte_at(old.end), Some(b']' | b'}'))
                && self.old.byte_at(old.start - 1) == Some(b',');
            old.start -= usize::from(removes_last);
        }
    }
}

/// The distinct values that are inside none of the others, in the order of their document.
pub fn outermost(mut values: Vec<Node<'_>>) -> Vec<Node<'_>> {
    values.sort_unstable_by_key(|value| value.range().start);
    values.dedup_by(|next, kept| next.range().start < kept.range().end);
    values
}

/// A flat text with new texts in place of these ranges. The result has the length `len`.
fn spliced<'a>(
    old: &[u8],
    splices: impl Iterator<Item = (Range<usize>, &'a [u8])>,
    len: usize,
) -> Result<Document, Error> {
    let mut text = Vec::with_capacity(len);
    let mut kept_from = 0;
    for (replaced, new) in splices {
        text.extend_from_slice(&old[kept_from..replaced.start]);
        text.extend_from_slice(new);
        kept_from = replaced.end;
    }
    text.extend_from_slice(&old[kept_from..]);
    Document::checked(text, len)
}

/// The separator before a new last item.
fn comma_in(container: Node<'_>) -> &'static [u8] {
    if container.text_len() == b"[]".len() { b"" } else { b"," }
}
