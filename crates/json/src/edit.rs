//! Changes to a document, as splices of its text.
//!
//! An [`Edit`] collects splices that refer to the old text, and then copies the text once. So the
//! matches of a path stay valid while they are changed, and a failed edit has changed nothing.
//!
//! Matches may repeat or contain each other. A repeated splice counts once, and a splice inside a
//! replaced or removed value is dropped.

use std::cmp::Reverse;
use std::ops::Range;

use crate::{BYTES_MAX, Document, Error, Json, scan};

/// The pending changes to a document. Each value that a method changes must be of that document.
#[derive(Debug)]
pub struct Edit<'a> {
    old: &'a [u8],
    splices: Vec<Splice>,
    /// The new texts of all splices, back to back.
    texts: Vec<u8>,
}

#[derive(Debug)]
struct Splice {
    old: Range<usize>,
    new: Range<usize>,
}

impl<'a> Edit<'a> {
    /// Begins to change the document with this root.
    pub fn new(root: Json<'a>) -> Self {
        Self { old: root.text(), splices: Vec::new(), texts: Vec::new() }
    }

    /// Replaces a value.
    pub fn replace(&mut self, value: Json<'a>, new: Json<'_>) -> Result<(), Error> {
        self.splice(value.range(), &[new.text()])
    }

    /// Removes an element, or a member with its name. Panics if the value is the root.
    pub fn remove(&mut self, value: Json<'a>) {
        let Range { mut start, end } = value.range();
        assert!(start > 0, "a document keeps its root");
        if let Some(before) = self.old[..start].strip_suffix(b":") {
            start = scan::last_string_start(before);
        }
        self.cut(start..end + usize::from(self.old.get(end) == Some(&b',')));
    }

    /// Removes the elements of an array that are outside these positions.
    pub fn trim(&mut self, array: Json<'a>, kept: Range<usize>) {
        let inside = array.range().start + 1..array.range().end - 1;
        let mut kept = array.elements().take(kept.end).skip(kept.start);
        let Some(first) = kept.next() else { return self.cut(inside) };
        self.cut(inside.start..first.range().start);
        self.cut(kept.last().unwrap_or(first).range().end..inside.end);
    }

    /// Inserts the elements of `new`, at least one, into an array: before `index`, or at the end.
    pub fn insert(&mut self, array: Json<'a>, index: usize, new: Json<'_>) -> Result<(), Error> {
        match array.elements().nth(index).map(|next| next.range().start) {
            Some(at) => self.splice(at..at, &[new.inside(), b","]),
            None => self.extend(array, &[comma_in(array), new.inside()]),
        }
    }

    /// Adds a member to an object that lacks the name.
    pub fn add(&mut self, object: Json<'a>, name: Json<'_>, value: Json<'_>) -> Result<(), Error> {
        self.extend(object, &[comma_in(object), name.text(), b":", value.text()])
    }

    /// Appends a string to a string.
    pub fn append(&mut self, string: Json<'a>, tail: Json<'_>) -> Result<(), Error> {
        self.extend(string, &[tail.inside()])
    }

    /// Makes the new document; `None` if there was no change.
    pub fn finish(mut self) -> Result<Option<Document>, Error> {
        if self.splices.is_empty() {
            return Ok(None);
        }
        self.splices.sort_by_key(|splice| (splice.old.start, Reverse(splice.old.end)));
        self.splices.dedup_by(|next, kept| next.old == kept.old || next.old.start < kept.old.end);
        let mut text = Vec::with_capacity(self.old.len() + self.texts.len());
        let mut copied = 0;
        for Splice { old, new } in self.splices {
            text.extend_from_slice(&self.old[copied..old.start]);
            text.extend_from_slice(&self.texts[new]);
            copied = old.end;
            // The removal of a last item leaves the comma of its predecessor.
            if matches!(self.old.get(copied), Some(b']' | b'}')) {
                text.pop_if(|last| *last == b',');
            }
        }
        text.extend_from_slice(&self.old[copied..]);
        Document::checked(text).map(Some)
    }

    /// The bytes that the changes so far and [`Edit::finish`] copy at most.
    pub fn copied_bytes(&self) -> usize {
        self.texts.len() + if self.splices.is_empty() { 0 } else { self.old.len() }
    }

    /// Inserts before a value's closing quote or bracket.
    fn extend(&mut self, value: Json<'a>, parts: &[&[u8]]) -> Result<(), Error> {
        let at = value.range().end - 1;
        self.splice(at..at, parts)
    }

    fn splice(&mut self, old: Range<usize>, parts: &[&[u8]]) -> Result<(), Error> {
        let start = self.texts.len();
        for part in parts {
            self.texts.extend_from_slice(part);
        }
        // A long value for a million matches must fail before it fills the memory.
        if self.texts.len() > BYTES_MAX {
            return Err(Error::TooLong);
        }
        self.splices.push(Splice { old, new: start..self.texts.len() });
        Ok(())
    }

    fn cut(&mut self, old: Range<usize>) {
        if !old.is_empty() {
            self.splices.push(Splice { old, new: 0..0 });
        }
    }
}

/// The distinct values that are inside none of the others, in the order of their document.
pub fn outermost(mut values: Vec<Json<'_>>) -> Vec<Json<'_>> {
    values.sort_unstable_by_key(|value| value.range().start);
    values.dedup_by(|next, kept| next.range().start < kept.range().end);
    values
}

/// The separator before a new last item.
fn comma_in(container: Json<'_>) -> &'static [u8] {
    if container.inside().is_empty() { b"" } else { b"," }
}
