//! The two forms in which a store keeps a JSON document.
//!
//! Both hold the same compact text. A short document is one slice, which each edit copies. A long
//! one is cut into [`Pieces`], most of which an edit shares with the old version. The store chooses
//! the form (`kv/values/json.rs`), and an edit keeps it.

use crate::{Document, Json, Node, Pieces};

/// A borrowed document.
#[derive(Clone, Copy, Debug)]
pub enum Stored<'a> {
    /// One compact text.
    Flat(&'a [u8]),
    /// A compact text in pieces.
    Pieces(&'a Pieces),
}

impl<'a> Stored<'a> {
    /// The outermost value.
    pub fn root(self) -> Node<'a> {
        match self {
            Self::Flat(text) => Node::Flat(Json::new(text)),
            Self::Pieces(pieces) => pieces.root(),
        }
    }

    /// The length of the compact text.
    pub fn text_len(self) -> usize {
        match self {
            Self::Flat(text) => text.len(),
            Self::Pieces(pieces) => pieces.text_len(),
        }
    }

    /// The bytes that this version of the document does not share with the previous one.
    pub fn new_bytes(self) -> usize {
        match self {
            Self::Flat(text) => text.len(),
            Self::Pieces(pieces) => pieces.new_bytes(),
        }
    }

    /// The byte at an offset; `None` at the end.
    pub(crate) fn byte_at(self, offset: usize) -> Option<u8> {
        if offset >= self.text_len() {
            return None;
        }
        self.text_until(offset + 1).last().copied()
    }

    /// Returns the text before the offset `end`, which must be above 0. The result may lack its
    /// beginning, but no piece cuts a token, so the last token is whole.
    pub(crate) fn text_until(self, end: usize) -> &'a [u8] {
        match self {
            Self::Flat(text) => &text[..end],
            Self::Pieces(pieces) => {
                let (start, text) = pieces.piece_at(end - 1);
                &text[..end - start]
            }
        }
    }
}

/// The document after an [`Edit`](crate::Edit), in the form that it had before.
#[derive(Clone, Debug)]
pub enum Edited {
    /// One compact text.
    Flat(Document),
    /// A compact text in pieces, most of which the old document shares.
    Pieces(Pieces),
}

impl Edited {
    /// Borrows the document.
    pub fn as_stored(&self) -> Stored<'_> {
        match self {
            Self::Flat(document) => Stored::Flat(document.text()),
            Self::Pieces(pieces) => Stored::Pieces(pieces),
        }
    }
}
