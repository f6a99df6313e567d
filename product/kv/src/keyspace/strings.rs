//! Reads strings, and changes parts of them.
//!
//! A string is flat or in pieces (`values/string.rs`). The caller chooses the form, since that
//! depends on the feature level. It also checks the key's type: a value that is no string is
//! replaced.

use std::borrow::Cow;

use super::change::Change;
use super::{Entry, Keyspace, TableId};
use crate::hashing::BlockHashes;
use crate::values::{Large, StringTree, StringView, Value};

/// The string of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found<'a> {
    /// The value.
    pub(crate) value: StringView<'a>,
    /// When the key expires, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
}

impl<'a> Found<'a> {
    /// The string of an entry; `None` for another type.
    #[inline]
    pub(crate) fn of(Entry { value, expires_at_ms }: Entry<'a>) -> Option<Self> {
        Some(Self { value: StringView::of(value)?, expires_at_ms })
    }
}

impl Keyspace {
    /// The string of a key, if the key holds a string and is not expired at `now_ms`.
    pub(crate) fn get(&self, at: impl Into<TableId>, key: &[u8], now_ms: u64) -> Option<Found<'_>> {
        Found::of(self.find(at.into(), key, now_ms)?)
    }

    /// The bytes of a key's string; `None` also for a long string in pieces.
    pub fn short_string(
        &self,
        at: impl Into<TableId>,
        key: &[u8],
        now_ms: u64,
    ) -> Option<Cow<'_, [u8]>> {
        self.get(at, key, now_ms)?.value.short_text()
    }

    /// Appends `tail` to a flat string and returns the new length. A key that is absent or expired
    /// at `now_ms` is created; otherwise the key keeps its expiry.
    pub fn append(
        &mut self,
        at: impl Into<TableId>,
        key: &[u8],
        tail: &[u8],
        now_ms: u64,
    ) -> usize {
        let at = at.into();
        if !matches!(self.find(at, key, now_ms), Some(Entry { value: Value::String(_), .. })) {
            self.set(at, key, tail, None);
            return tail.len();
        }
        let hash = self.hasher.hash(key);
        self.change(at, |change| change.append(hash, key, tail))
    }

    /// Overwrites part of a flat string in place. Returns `false` and changes nothing if the string
    /// is in the arena or a snapshot still needs it; the caller must then set the whole value.
    ///
    /// The caller has checked that the key holds a live flat string, and that `part` ends within
    /// that string.
    pub(crate) fn overwrite(
        &mut self,
        at: TableId,
        key: &[u8],
        offset: usize,
        part: &[u8],
    ) -> bool {
        let hash = self.hasher.hash(key);
        self.change_in_place(at, key, |change, blocks| {
            change.overwrite((hash, key), offset, part, blocks)
        })
    }

    /// Writes `patch` at `offset`, pads with zeros if necessary, and leaves the string in pieces. A
    /// key that is absent or expired at `now_ms` is created; otherwise the key keeps its expiry.
    pub(crate) fn write_pieces(
        &mut self,
        at: TableId,
        key: &[u8],
        offset: usize,
        patch: &[u8],
        now_ms: u64,
    ) {
        let found = self.get(at, key, now_ms);
        let expires_at_ms = found.and_then(|found| found.expires_at_ms);
        match found.map_or(StringView::EMPTY, |found| found.value) {
            StringView::Flat(text) => {
                let mut string = StringTree::cut(text);
                string.write(offset, patch);
                self.set_pieces(at, key, string, expires_at_ms);
            }
            StringView::Pieces(string) => {
                let numbers = string.pieces_written_by(offset..offset + patch.len());
                let keeps_length = offset + patch.len() <= string.len();
                // One entry may pad and remove many strings, so it frees as much as it builds.
                self.free(numbers.len());
                let hash = self.hasher.hash(key);
                let write = |change: Change<'_>, blocks: &mut BlockHashes| {
                    change.edit_pieces(hash, key, numbers, |it| it.write_in(offset, patch, blocks));
                };
                if keeps_length {
                    self.change_in_place(at, key, write);
                } else {
                    self.change(at, |change| write(change, &mut BlockHashes::default()));
                }
            }
        }
    }

    /// Sets a key to a string in pieces that the running command has built.
    pub(crate) fn set_pieces(
        &mut self,
        at: TableId,
        key: &[u8],
        string: StringTree,
        expires_at_ms: Option<u64>,
    ) {
        self.set_built(at, key, Large::String(Box::new(string)), expires_at_ms, usize::MAX);
    }
}
