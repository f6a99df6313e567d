//! Counts the memory that the old versions of long strings, documents and collections take.
//!
//! A snapshot, and the copy for a Redis replica, keep a clone of such a value. The clone shares
//! everything at first, and takes memory only for the pieces and leaves that writes replace
//! afterwards. Writes all over a value replace nearly all of them within a second, so the node must
//! know these bytes to apply back pressure (P35).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use flotilla_json::Stored;

use crate::values::Large;
use crate::values::string::piece_bytes;

/// The part of its old version that a value has stopped sharing.
#[derive(Clone, Debug)]
pub(super) enum Replaced {
    /// The pieces of a string that have these numbers.
    Pieces(Range<usize>),
    /// So many bytes of a collection or a document.
    Bytes(usize),
    /// The value has left its table.
    All,
}

impl Replaced {
    /// The part of an `old` value that a new one replaces. An edit of a JSON document stores a new
    /// value, which shares the other pieces.
    pub(super) fn by<'a>(new: Option<&Large>, old: impl FnOnce() -> Option<&'a Large>) -> Self {
        let Some(Large::Json(new)) = new else { return Self::All };
        let Some(Large::Json(old)) = old() else { return Self::All };
        let shrunk_bytes = old.text_len().saturating_sub(new.text_len());
        Self::Bytes(Stored::Pieces(new).new_bytes() + shrunk_bytes)
    }
}

/// The parts that only old versions still have. `K` is the owner's name for a key.
#[derive(Debug)]
pub(super) struct ReplacedPieces<K> {
    by_key: BTreeMap<K, Parts>,
    /// The memory of the parts in `by_key`.
    bytes: usize,
}

/// The replaced parts of one value.
#[derive(Debug)]
enum Parts {
    Pieces(BTreeSet<usize>),
    /// All that the old string has. A range takes constant time, however long the string is.
    AllPieces(Range<usize>),
    Bytes(usize),
}

impl Parts {
    fn bytes(&self) -> usize {
        match self {
            Self::Pieces(numbers) => numbers.len() * piece_bytes(),
            Self::AllPieces(numbers) => numbers.len() * piece_bytes(),
            Self::Bytes(bytes) => *bytes,
        }
    }
}

impl<K: Ord> ReplacedPieces<K> {
    pub(super) fn new() -> Self {
        Self { by_key: BTreeMap::new(), bytes: 0 }
    }

    /// Records that the live value no longer shares a part with its `old` version.
    pub(super) fn add(&mut self, key: K, old: &Large, replaced: Replaced) {
        let parts = self.by_key.entry(key).or_insert(Parts::Pieces(BTreeSet::new()));
        let bytes_before = parts.bytes();
        match (old, replaced) {
            (Large::String(old), Replaced::All) => *parts = Parts::AllPieces(old.held_pieces()),
            (Large::String(old), Replaced::Pieces(numbers)) => {
                let held = old.held_pieces();
                if let Parts::Pieces(replaced) = parts {
                    replaced.extend(numbers.start.max(held.start)..numbers.end.min(held.end));
                }
            }
            (_, Replaced::All) => *parts = Parts::Bytes(old.sums().bytes as usize),
            // The key has another type now, so all of the old version counts already.
            (Large::String(_), Replaced::Bytes(_)) | (_, Replaced::Pieces(_)) => {}
            // The undo log has clones too, so the sum may exceed the whole.
            (_, Replaced::Bytes(bytes)) => {
                *parts = Parts::Bytes((bytes_before + bytes).min(old.sums().bytes as usize));
            }
        }
        self.bytes = self.bytes - bytes_before + parts.bytes();
    }

    /// Records that an old string has dropped its pieces before this number.
    pub(super) fn release_before(&mut self, key: &K, number: usize) {
        let Some(parts) = self.by_key.get_mut(key) else { return };
        self.bytes -= parts.bytes();
        match parts {
            Parts::Pieces(numbers) => *numbers = numbers.split_off(&number),
            Parts::AllPieces(numbers) => numbers.start = numbers.start.max(number),
            Parts::Bytes(_) => {}
        }
        self.bytes += parts.bytes();
    }

    /// Records that an old version is dropped.
    pub(super) fn release(&mut self, key: &K) {
        self.bytes -= self.by_key.remove(key).map_or(0, |parts| parts.bytes());
    }

    /// The memory of the parts, bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
