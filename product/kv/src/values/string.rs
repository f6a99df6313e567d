//! The two forms of a string.
//!
//! A short string is flat: one run of bytes in its table. From feature level 6 on, a write stores
//! a string above [`FLAT_BYTES_MAX`] in pieces of equal size, which are the entries of a
//! [tree](super::tree). So the string shares the mechanisms of large collections:
//!
//! - A write hashes only the pieces that it touches, and copies those that grow or are shared.
//! - Snapshots, the undo log and `COPY` share the pieces, copy on write.
//! - The digest of the pieces does not depend on the key, so a rename reads none of them.
//! - The pieces are sent, loaded and freed a few at a time.
//!
//! The form is replicated state, since the digest and the bytes follow it. A long string of an
//! earlier level stays flat until its next write. Commands read both forms through a
//! [`StringView`].
//!
//! # Invariants
//! - All pieces but the last have `piece_bytes`, and no piece is empty.
//! - The sort word of a piece is its number, so the digest depends on the order of the pieces.

use std::borrow::Cow;
use std::ops::Range;

use super::tree::{EntryAddress, Tree};
use super::{Element, Large, Sums, Value};
use crate::hashing::BlockHashes;
use crate::level::Gate;
use crate::rare::Limit;

/// The longest string that stays flat. Hashing or copying that much takes a few microseconds.
pub(crate) const FLAT_BYTES_MAX: usize = 64 << 10;

/// The size of a piece. With its two reference counts, a piece fills an allocation of 8 KiB.
const PIECE_BYTES: usize = (8 << 10) - 16;

/// Reading this many bytes of a string costs as much as one element of a collection.
pub(crate) const BYTES_PER_ELEMENT: usize = 1_024;

/// The simulator's substitute for both sizes, which its short strings exceed.
const TINY_BYTES: usize = 16;

/// The size of the pieces of a new string.
pub(crate) fn piece_bytes() -> usize {
    Limit::PieceBytes.of(PIECE_BYTES, TINY_BYTES)
}

/// Whether a string of this length stays flat at every feature level.
#[inline]
pub(crate) fn is_short(len: usize) -> bool {
    len <= TINY_BYTES || len <= Limit::PieceBytes.of(FLAT_BYTES_MAX, TINY_BYTES)
}

/// Whether a write at this feature level stores a string of this length in pieces.
#[inline]
pub(crate) fn needs_pieces(len: usize, level: u8) -> bool {
    !is_short(len) && Gate::StringPieces.is_open(level)
}

/// A string in pieces.
#[derive(Clone, Debug)]
pub(crate) struct StringTree {
    /// The pieces, except those that [`StringTree::take_before`] has removed.
    pieces: Tree<1>,
    /// The length of the string.
    len: usize,
    piece_bytes: usize,
    sums: Sums,
}

impl Default for StringTree {
    fn default() -> Self {
        Self { pieces: Tree::default(), len: 0, piece_bytes: piece_bytes(), sums: Sums::default() }
    }
}

impl StringTree {
    /// Cuts a text into pieces.
    pub(crate) fn cut(text: &[u8]) -> Self {
        let mut string = Self::default();
        string.write(0, text);
        string
    }

    /// Writes `patch` at `offset`. Zeros fill the gap between the string's end and the offset.
    pub(crate) fn write(&mut self, offset: usize, patch: &[u8]) {
        self.write_in(offset, patch, &mut BlockHashes::default());
    }

    /// Like `write`, in a run of writes. A write that extends the string must begin its run.
    pub(crate) fn write_in(&mut self, offset: usize, patch: &[u8], blocks: &mut BlockHashes) {
        let end = offset + patch.len();
        let len = self.len.max(end);
        let mut piece = Vec::new();
        for number in self.pieces_written_by(offset..end) {
            let start = number * self.piece_bytes;
            let piece_end = len.min(start + self.piece_bytes);
            // A piece of the gap gets an empty part.
            let within = offset.clamp(start, piece_end) - start;
            let part = &patch[start.saturating_sub(offset)..piece_end.clamp(offset, end) - offset];
            if piece_end <= self.len {
                self.overwrite(number, within, part, blocks);
                continue;
            }
            piece.clear();
            if start < self.len {
                piece.extend_from_slice(self.piece(number));
            }
            piece.resize(piece_end - start, 0);
            piece[within..][..part.len()].copy_from_slice(part);
            self.put(number, &piece);
        }
        self.len = len;
    }

    /// Writes `part` into the piece with this number, which keeps its length.
    fn overwrite(&mut self, number: usize, within: usize, part: &[u8], blocks: &mut BlockHashes) {
        let change = self.pieces.edit(EntryAddress::At(number), |leaf, at, _| {
            (0, blocks.write((number, number as u64), leaf.text_mut(at), within, part))
        });
        self.sums.digest = self.sums.digest.wrapping_add(change);
    }

    /// Adds the writes of a run to the digest.
    pub(crate) fn catch_up(&mut self, blocks: &BlockHashes) {
        let change = blocks.catch_up(|number| self.piece(number));
        self.sums.digest = self.sums.digest.wrapping_add(change);
    }

    /// Appends a piece from a snapshot; `None` if the piece breaks an invariant. The first piece
    /// gives the size of all.
    pub(super) fn push_loaded(&mut self, piece: &[u8]) -> Option<()> {
        if self.len == 0 {
            self.piece_bytes = piece.len();
        }
        let fits = (1..=self.piece_bytes).contains(&piece.len());
        if !fits || !self.len.is_multiple_of(self.piece_bytes) {
            return None;
        }
        self.put(self.count(), piece);
        self.len += piece.len();
        Some(())
    }

    /// Replaces or appends the piece with this number.
    fn put(&mut self, number: usize, piece: &[u8]) {
        let word = number as u64;
        let new = [Element::Text(piece)];
        let old_sums = self.pieces.edit(EntryAddress::At(number), |leaf, at, exists| {
            let old = leaf.entries(at).next();
            let old_sums = old.map_or_default(|(_, old)| Sums::of(word, &old));
            leaf.put(at, exists, Some(word), new);
            (isize::from(!exists), old_sums)
        });
        self.sums = self.sums.changed(old_sums, Sums::of(word, &new));
    }

    /// Removes the pieces before this number from a clone whose reader has passed them, and returns
    /// them to be freed. The clone then serves only reads of its further pieces.
    pub(crate) fn take_before(&mut self, number: usize) -> Self {
        let count = number.saturating_sub(self.held_pieces().start);
        let kept = self.pieces.split_off(count);
        let taken = std::mem::replace(&mut self.pieces, kept);
        let bytes = self.sums.bytes.min((count * self.piece_bytes) as u64);
        self.sums.bytes -= bytes;
        Self { pieces: taken, sums: Sums { bytes, digest: 0 }, ..Self::default() }
    }

    /// Frees a few pieces; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.pieces.free_step()
    }

    /// The length of the string.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The number of pieces.
    pub(super) fn count(&self) -> usize {
        self.len.div_ceil(self.piece_bytes)
    }

    /// The numbers of the pieces that [`StringTree::take_before`] has left.
    pub(crate) fn held_pieces(&self) -> Range<usize> {
        self.count() - self.pieces.len()..self.count()
    }

    /// The numbers of the pieces that a write of these bytes replaces or adds.
    pub(crate) fn pieces_written_by(&self, bytes: Range<usize>) -> Range<usize> {
        bytes.start.min(self.len) / self.piece_bytes..bytes.end.div_ceil(self.piece_bytes)
    }

    pub(super) fn sums(&self) -> Sums {
        self.sums
    }

    /// The pieces from the one with this number on.
    pub(super) fn pieces_from(&self, number: usize) -> impl Iterator<Item = &[u8]> {
        (number..self.count()).map(|number| self.piece(number))
    }

    fn piece(&self, number: usize) -> &[u8] {
        let position = number.checked_sub(self.held_pieces().start);
        let (leaf, at) = self.pieces.leaf_at(position.expect("no reader needs a taken piece"));
        let Some((_, [Element::Text(piece)])) = leaf.entries(at).next() else {
            unreachable!("each number below the count has a text")
        };
        piece
    }
}

/// A string in either form.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StringView<'a> {
    /// One run of bytes.
    Flat(&'a [u8]),
    /// Pieces.
    Pieces(&'a StringTree),
}

impl<'a> StringView<'a> {
    /// The string that most commands see at a missing key.
    pub(crate) const EMPTY: Self = Self::Flat(&[]);

    /// A string; `None` for any other value.
    #[inline]
    pub(crate) fn of(value: Value<'a>) -> Option<Self> {
        match value {
            Value::String(text) => Some(Self::Flat(text)),
            Value::Large(Large::String(string)) => Some(Self::Pieces(string)),
            _ => None,
        }
    }

    /// The length in bytes.
    #[inline]
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Flat(text) => text.len(),
            Self::Pieces(string) => string.len,
        }
    }

    /// The byte at an offset; 0 beyond the end.
    pub(crate) fn byte(self, offset: usize) -> u8 {
        if offset < self.len() { self.run_from(offset)[0] } else { 0 }
    }

    /// The bytes of a range within the string, in consecutive parts.
    pub(crate) fn parts(self, mut range: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || {
            if range.is_empty() {
                return None;
            }
            let run = self.run_from(range.start);
            assert!(!run.is_empty(), "the range lies within the string");
            let part = &run[..run.len().min(range.len())];
            range.start += part.len();
            Some(part)
        })
    }

    /// The bytes of a range within the string. They are copied only if they span pieces.
    pub(crate) fn bytes(self, range: Range<usize>) -> Cow<'a, [u8]> {
        let first = self.parts(range.clone()).next().unwrap_or_default();
        if first.len() == range.len() {
            return first.into();
        }
        let mut bytes = Vec::with_capacity(range.len());
        self.parts(range).for_each(|part| bytes.extend_from_slice(part));
        bytes.into()
    }

    /// The whole string as one run of bytes, for which pieces are copied.
    #[inline]
    pub(crate) fn contiguous(self) -> Cow<'a, [u8]> {
        match self {
            Self::Flat(text) => text.into(),
            Self::Pieces(string) => self.bytes(0..string.len),
        }
    }

    /// Like [`Self::contiguous`], for a parser of short texts such as numbers; `None` instead of a
    /// long copy.
    #[inline]
    pub(crate) fn short_text(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Pieces(string) if string.len > FLAT_BYTES_MAX => None,
            _ => Some(self.contiguous()),
        }
    }

    /// Whether the string has exactly these bytes.
    pub(crate) fn equals(self, mut text: &[u8]) -> bool {
        self.len() == text.len()
            && self.parts(0..self.len()).all(|part| text.split_off(..part.len()) == Some(part))
    }

    /// The bytes from an offset to the end of its piece, or of the flat string.
    fn run_from(self, offset: usize) -> &'a [u8] {
        match self {
            Self::Flat(text) => &text[offset..],
            Self::Pieces(string) => {
                &string.piece(offset / string.piece_bytes)[offset % string.piece_bytes..]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(pieces: &[&[u8]]) -> Option<StringTree> {
        let mut string = StringTree::default();
        pieces.iter().try_for_each(|piece| string.push_loaded(piece))?;
        Some(string)
    }

    #[test]
    fn loading_refuses_pieces_of_wrong_sizes() {
        let string = loaded(&[b"abc", b"def", b"g"]).expect("only the last piece is shorter");
        assert!(StringView::Pieces(&string).equals(b"abcdefg"));
        assert!(loaded(&[b""]).is_none());
        assert!(loaded(&[b"abc", b""]).is_none());
        assert!(loaded(&[b"abc", b"defg"]).is_none());
        assert!(loaded(&[b"abc", b"de", b"f"]).is_none());
    }

    #[test]
    fn write_within_pieces_spares_a_clone_and_keeps_the_digest() {
        // Short pieces lie in their leaf, and long ones are shared with the clone.
        for piece_bytes in [3, 1_000] {
            let cut = |text: &[u8]| {
                loaded(&text.chunks(piece_bytes).collect::<Vec<_>>()).expect("the sizes are equal")
            };
            let before = vec![b'a'; 3 * piece_bytes];
            for offset in [0, piece_bytes - 1, before.len() - 2] {
                let mut string = cut(&before);
                let clone = string.clone();
                string.write(offset, b"xy");

                let mut after = before.clone();
                after[offset..][..2].copy_from_slice(b"xy");
                assert!(StringView::Pieces(&string).equals(&after));
                assert_eq!(string.sums().digest, cut(&after).sums().digest);
                assert!(StringView::Pieces(&clone).equals(&before));
            }
        }
    }

    #[test]
    fn digest_depends_on_the_order_of_pieces() {
        let digest = |pieces| loaded(pieces).expect("the sizes are equal").sums().digest;
        assert_ne!(digest(&[b"abc", b"def"]), digest(&[b"def", b"abc"]));
    }
}
