//! Changes to a JSON document, as *splices* of its compact text: each replaces a range of bytes.
//!
//! A writing `JSON.*` command selects values by a path, and changes each through one [`Edit`], on
//! every replica. The edit collects splices that refer to the old text, and then makes a new
//! document. A flat text is copied once. Of a long text, only the pieces that the splices touch are
//! rewritten (`pieces/rewrite.rs`). So the matches of a path stay valid while they are changed, and
//! a failed edit has changed nothing.
//!
//! Matches may repeat or contain each other. A repeated splice counts once, and a splice inside a
//! replaced or removed value is dropped.
//!
//! Invariant: the result is a compact text within the limits. Nothing parses it again, so the
//! methods here must get each comma right, and the caller must pass values of the type that a
//! method names.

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
    /// The bytes of the old text that go. Empty for an insertion.
    old: Range<usize>,
    /// The bytes of `Edit::texts` that take their place. Empty for a removal.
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
        // Only the value of a member follows a colon.
        if self.old.byte_at(start - 1) == Some(b':') {
            let before = self.old.text_until(start - 1);
            let name_len = before.len() - scan::last_string_start(before);
            start -= name_len + 1;
        }
        // An item takes its following comma along. The last has none: see `remove_trailing_commas`.
        self.cut(start..end + usize::from(self.old.byte_at(end) == Some(b',')));
    }

    /// Removes the elements of an array that are outside the positions `kept`, which may reach
    /// beyond its end.
    pub fn trim(&mut self, array: Node<'a>, kept: Range<usize>) {
        let inside = array.range().start + 1..array.range().end - 1;
        let first = if kept.is_empty() { None } else { array.element(kept.start) };
        let Some(first) = first else { return self.cut(inside) };
        self.cut(inside.start..first.range().start);
        if let Some(last) = array.element(kept.end - 1) {
            self.cut(last.range().end..inside.end);
        }
    }

    /// Inserts the elements of the array `new`, at least one, into an array: before `index`, or at
    /// the end if there is no such element.
    pub fn insert(&mut self, array: Node<'a>, index: usize, new: Json<'_>) -> Result<(), Error> {
        match array.element(index).map(|next| next.range().start) {
            Some(at) => self.splice(at..at, &[new.inside(), b","]),
            None => self.extend(array, &[comma_in(array), new.inside()]),
        }
    }

    /// Adds a last member to an object, which must lack the name. A second addition to the same
    /// object in one edit counts as a repeated splice, and is dropped.
    pub fn add(&mut self, object: Node<'a>, name: Json<'_>, value: Json<'_>) -> Result<(), Error> {
        self.extend(object, &[comma_in(object), name.text(), b":", value.text()])
    }

    /// Appends the characters of the string `tail` to a string.
    pub fn append(&mut self, string: Node<'a>, tail: Json<'_>) -> Result<(), Error> {
        self.grown_bytes += string.text_len();
        self.extend(string, &[tail.inside()])
    }

    /// Makes the new document. Returns `None` if there was no splice, and fails beyond the limits
    /// on length and depth.
    pub fn finish(mut self) -> Result<Option<Edited>, Error> {
        if self.splices.is_empty() {
            return Ok(None);
        }
        // An outer splice comes before those inside it, which are then dropped. The sort is stable,
        // so the first of two splices of the same range stays.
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

    /// Estimates the most bytes that the changes so far and [`Edit::finish`] copy, which the caller
    /// counts as work.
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

    /// Replaces a range of the old text by `parts`, back to back.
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

    /// Removes a range of the old text.
    fn cut(&mut self, old: Range<usize>) {
        if !old.is_empty() {
            self.splices.push(Splice { old, new: 0..0 });
        }
    }

    /// Extends each removal of a container's last items to the comma before them, which would
    /// otherwise precede the closing bracket. The splices must be sorted and disjoint.
    fn remove_trailing_commas(&mut self) {
        // Adjacent removals become one, since the comma lies before the first of them.
        self.splices.dedup_by(|next, kept| {
            let continues =
                kept.new.is_empty() && next.new.is_empty() && kept.old.end == next.old.start;
            if continues {
                kept.old.end = next.old.end;
            }
            continues
        });
        for Splice { old, new } in &mut self.splices {
            // A splice without new text never covers the root, so a byte precedes it.
            let removes_last = Range::is_empty(new)
                && matches!(self.old.byte_at(old.end), Some(b']' | b'}'))
                && self.old.byte_at(old.start - 1) == Some(b',');
            old.start -= usize::from(removes_last);
        }
    }
}

/// Returns the distinct values that are inside none of the others, in the order of their document.
pub fn outermost(mut values: Vec<Node<'_>>) -> Vec<Node<'_>> {
    values.sort_unstable_by_key(|value| value.range().start);
    values.dedup_by(|next, kept| next.range().start < kept.range().end);
    values
}

/// Copies a flat text, with new texts in place of these sorted and disjoint ranges. `len` is the
/// length of the result. Fails if the result is too deep.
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

/// The separator before a new last item: a comma, unless the container is empty.
fn comma_in(container: Node<'_>) -> &'static [u8] {
    if container.text_len() == b"[]".len() { b"" } else { b"," }
}
