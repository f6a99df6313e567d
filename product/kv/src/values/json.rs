//! The two forms of a JSON document.
//!
//! A short document is a packed string: the byte of its kind, and then its compact text. A longer
//! one is in [`Pieces`], which count as a tree with an entry for each piece. Pieces never change:
//! an edit stores a new version, which shares most of them. So the undo log and snapshots keep the
//! old version as they keep any replaced value, and need no journal.
//!
//! The form and the cuts, the boundaries of the pieces, are replicated state, since digests and
//! counted work follow them. Below feature level 5, a document stays packed up to `FLAT_BYTES_MAX`,
//! until its next write at that level. Each JSON write stores its result through [`value_of`].

use flotilla_json::{DEPTH_MAX, FLAT_BYTES_MAX, Json, PIECE_BYTES, Pieces, Stored};

use super::{Kind, Large, Owned, Value};
use crate::level::Gate;
use crate::rare::Limit;

/// Reading this many bytes of a document costs as much as one element of a collection.
pub(crate) const ELEMENT_BYTES: usize = 32;

/// A document stays packed up to the length of this many pieces: a path would open as many.
const PACKED_PIECES_MAX: usize = 4;

/// A document; `None` for any other value.
pub(crate) fn json_of(value: Value<'_>) -> Option<Stored<'_>> {
    match value {
        Value::Packed(Kind::Json, packed) => Some(Stored::Flat(&packed[1..])),
        Value::Large(Large::Json(pieces)) => Some(Stored::Pieces(pieces)),
        _ => None,
    }
}

/// The value in which a write at this feature level stores a document.
///
/// Pieces, or a text too long for a packed string, are stored as pieces at any level. Another shard
/// may send those before this one has learnt of the level, and a committed value must not be
/// dropped.
pub(crate) fn value_of(document: Stored<'_>, level: u8) -> Owned {
    let packed_bytes_max = if Gate::JsonPieces.is_open(level) {
        PACKED_PIECES_MAX * piece_bytes()
    } else {
        FLAT_BYTES_MAX
    };
    match document {
        Stored::Flat(text) if text.len() > packed_bytes_max => {
            Owned::Large(Large::Json(Box::new(Pieces::cut(Json::new(text), piece_bytes()))))
        }
        // Pieces become a packed string again only at the size of one piece, well below the size at
        // which they were cut.
        Stored::Pieces(pieces) if pieces.text_len() > piece_bytes() => {
            Owned::Large(Large::Json(Box::new(pieces.clone())))
        }
        _ => {
            let mut packed = Vec::with_capacity(1 + document.text_len());
            packed.push(Kind::Json as u8);
            document.root().write_to(&mut packed);
            Owned::Packed(Kind::Json, packed)
        }
    }
}

/// The size at which pieces are cut. The simulator shrinks the size, to cut short documents too.
pub(crate) fn piece_bytes() -> usize {
    Limit::PieceBytes.of(PIECE_BYTES, 8)
}

/// Whether a text from a snapshot is within the limits. The snapshot's hash vouches for the syntax.
pub(super) fn is_within_limits(text: &[u8]) -> bool {
    (1..=FLAT_BYTES_MAX).contains(&text.len()) && Json::new(text).depth() <= DEPTH_MAX
}
