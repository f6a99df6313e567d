//! Visits all keys with their types and sizes, for the statistics of memory.
//!
//! The walk is that of eviction (`victims.rs`). It changes nothing, and counts as no use of a key.

use super::{DatabaseSet, Keyspace, Position};
use crate::values::hash::Hash;
use crate::values::keyed::Set;
use crate::values::list::rows_of;
use crate::values::sorted_set::SortedSet;
use crate::values::stream::stream_of;
use crate::values::string::StringView;
use crate::values::{Rows, Value};

/// A position in a walk over all keys. The default is the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyCursor(Position);

/// A key with its sizes.
#[derive(Clone, Copy, Debug)]
pub struct KeyFacts<'a> {
    /// The key's database.
    pub database: u8,
    /// The key.
    pub name: &'a [u8],
    /// The type, as in `TYPE`.
    pub type_name: &'static str,
    /// The bytes of a string or a document, or the entries of a collection.
    pub length: u64,
    /// The memory of the key with its value.
    pub memory_bytes: u64,
}

impl Keyspace {
    /// Visits the next keys, at most about 1,000. Returns the next position; `None` at the end.
    pub(crate) fn visit_keys(
        &self,
        from: KeyCursor,
        mut visit: impl FnMut(KeyFacts<'_>),
    ) -> Option<KeyCursor> {
        let is_volatile = false;
        let next = self.visit_candidates(from.0, (DatabaseSet::ALL, is_volatile), |key| {
            let value = key.item.content();
            visit(KeyFacts {
                database: key.database,
                name: key.item.key(),
                type_name: value.type_name(),
                length: self.length_of(value),
                memory_bytes: key.memory(),
            });
        });
        next.map(KeyCursor)
    }

    /// The length of a value. The expired fields of a hash count until their purge.
    fn length_of(&self, value: Value<'_>) -> u64 {
        let length = (StringView::of(value).map(StringView::len))
            .or_else(|| Hash::of(&self.hasher, value, 0).map(Hash::len))
            .or_else(|| Set::of(&self.hasher, value).map(Set::len))
            .or_else(|| SortedSet::of(&self.hasher, value).map(SortedSet::len))
            .or_else(|| rows_of(value).map(Rows::len))
            .or_else(|| stream_of(value).map(|stream| stream.entries().len()));
        length.map_or_else(|| value.bytes(), |length| length as u64)
    }
}
