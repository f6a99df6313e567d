//! A [`Node`]: a value in a stored JSON document. Paths and edits work on nodes.
//!
//! A short document is one compact text. A long one is cut into pieces (`pieces.rs`). A value that
//! lies in one contiguous text is *flat*, and a container that crosses pieces is *spread*. This
//! module gives both the same methods, with the same results.
//!
//! Only the costs differ. A *walk* to an item reads a flat container from its start, but skips most
//! pieces of a spread one. The caller counts [`Node::walk_bytes`] in its budget for each walk.

use std::borrow::Cow;
use std::ops::Range;

use crate::pieces::SpanItems;
use crate::{Budget, Elements, Error, Json, Kind, Span};

/// A value with its place in a document: a node of RFC 9535.
#[derive(Clone, Copy, Debug)]
pub enum Node<'a> {
    /// A value in one text: any value of a flat document, and every scalar.
    Flat(Json<'a>),
    /// An array or object over several pieces.
    Spread(Span<'a>),
}

impl<'a> Node<'a> {
    /// The value's type.
    pub fn kind(self) -> Kind {
        match self {
            Self::Flat(json) => json.kind(),
            Self::Spread(span) => span.kind(),
        }
    }

    /// The place of the value in its document's text.
    pub fn range(self) -> Range<usize> {
        match self {
            Self::Flat(json) => json.range(),
            Self::Spread(span) => span.range(),
        }
    }

    /// The length of the value's compact text.
    pub fn text_len(self) -> usize {
        self.range().len()
    }

    /// Whether the value is an array or an object.
    pub fn is_container(self) -> bool {
        matches!(self.kind(), Kind::Array | Kind::Object)
    }

    /// The value, unless it is spread.
    pub fn as_flat(self) -> Option<Json<'a>> {
        match self {
            Self::Flat(json) => Some(json),
            Self::Spread(_) => None,
        }
    }

    /// Returns the compact text. The text of a spread value is a copy.
    pub fn text(self) -> Cow<'a, [u8]> {
        if let Self::Flat(json) = self {
            return Cow::Borrowed(json.text());
        }
        let mut text = Vec::new();
        self.write_to(&mut text);
        Cow::Owned(text)
    }

    /// Appends the compact text.
    pub fn write_to(self, out: &mut Vec<u8>) {
        match self {
            Self::Flat(json) => out.extend_from_slice(json.text()),
            Self::Spread(span) => span.write_to(out),
        }
    }

    /// The work of finding the value's end or one of its items, in bytes read.
    pub fn walk_bytes(self) -> usize {
        match self {
            Self::Flat(json) => json.text().len(),
            Self::Spread(span) => span.walk_bytes(),
        }
    }

    /// The number of elements or members; 0 for a scalar.
    pub fn count(self) -> usize {
        match self {
            Self::Flat(json) => json.children().count(),
            Self::Spread(span) => span.count(),
        }
    }

    /// An element of an array. Any other value has none.
    pub fn element(self, index: usize) -> Option<Self> {
        self.elements_from(index).next()
    }

    /// The names and values of an object, in order. Any other value has none.
    pub fn members(self) -> impl Iterator<Item = (Json<'a>, Self)> {
        let mut items = if self.kind() == Kind::Object { self.items() } else { Items::None };
        // A name is a string, and no string is spread.
        std::iter::from_fn(move || Some((items.next()?.as_flat()?, items.next()?)))
    }

    /// The elements of an array from this index on. Any other value has none.
    pub(crate) fn elements_from(self, index: usize) -> impl Iterator<Item = Self> {
        match self {
            Self::Flat(json) => {
                let mut elements = json.elements();
                elements.by_ref().take(index).for_each(drop);
                Items::Flat(elements)
            }
            Self::Spread(span) if span.kind() == Kind::Array => {
                Items::Spread(span.items_from(index))
            }
            Self::Spread(_) => Items::None,
        }
    }

    /// The elements of an array, or the values of an object.
    pub(crate) fn children(self) -> impl Iterator<Item = Self> {
        let mut items = self.items();
        // In an object, a name comes before each value, and is skipped.
        let names = usize::from(self.kind() == Kind::Object);
        std::iter::from_fn(move || items.nth(names))
    }

    /// Finds the value of the member whose name has this compact text, with its quotes. Any other
    /// value than an object has none. The caller counts one walk, and `budget` pays for any further
    /// work.
    pub(crate) fn member(self, name: &[u8], budget: &mut Budget) -> Result<Option<Self>, Error> {
        match self {
            Self::Flat(json) => {
                let member = json.members().find(|member| member.0.text() == name);
                Ok(member.map(|(_, value)| Self::Flat(value)))
            }
            Self::Spread(span) if span.kind() == Kind::Object => span.member(name, budget),
            Self::Spread(_) => Ok(None),
        }
    }

    fn items(self) -> Items<'a> {
        match self {
            Self::Flat(json) => Items::Flat(json.items()),
            Self::Spread(span) => Items::Spread(span.items_from(0)),
        }
    }
}

/// The elements of an array, or the names and values of an object in turns.
enum Items<'a> {
    None,
    Flat(Elements<'a>),
    Spread(SpanItems<'a>),
}

impl<'a> Iterator for Items<'a> {
    type Item = Node<'a>;

    #[inline]
    fn next(&mut self) -> Option<Node<'a>> {
        match self {
            Self::None => None,
            Self::Flat(items) => items.next().map(Node::Flat),
            Self::Spread(items) => items.next(),
        }
    }
}
