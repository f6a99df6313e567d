//! A JSON document as a packed string: the byte of its kind, and then its compact text.
//!
//! Unlike a collection, a document stays packed at any length. So the undo log, digests, snapshots
//! and moves treat a document like a long string, and an edit costs the document's length.

use flotilla_json::{BYTES_MAX, DEPTH_MAX, Json};

use super::{Kind, Value};

/// Reading this many bytes of a document costs as much as one element of a collection.
pub(crate) const ELEMENT_BYTES: usize = 32;

/// The root of a document; `None` for any other value.
pub(crate) fn json_of(value: Value<'_>) -> Option<Json<'_>> {
    match value {
        Value::Packed(Kind::Json, packed) => Some(Json::new(&packed[1..])),
        _ => None,
    }
}

/// The packed string of a document.
pub(crate) fn pack(root: Json<'_>) -> Vec<u8> {
    [&[Kind::Json as u8], root.text()].concat()
}

/// Whether a text from a snapshot is within the limits. The snapshot's hash vouches for the syntax.
pub(super) fn is_within_limits(text: &[u8]) -> bool {
    (1..=BYTES_MAX).contains(&text.len()) && Json::new(text).depth() <= DEPTH_MAX
}
