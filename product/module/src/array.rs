//! A run of bytes with a fixed length, stored in consecutive pieces: the bits of a filter, or the
//! counters of a sketch.
//!
//! An [`Array`] is only the address of those bytes, so several arrays can lie in one value's
//! [`Pieces`]. All pieces of an array but the last have [`PIECE_BYTES`], and the tag of each piece
//! is its position.

use std::ops::Range;

use crate::digest::WORD_BYTES;
use crate::pieces::PIECE_OVERHEAD_BYTES;
use crate::{ItemWriter, Piece, Pieces};

/// The size of a piece. With its reference count, a piece fills an allocation of 8 KiB. The size is
/// a multiple of 8, so no aligned number spans two pieces.
pub const PIECE_BYTES: usize = (8 << 10) - 8;

/// The address of a run of bytes. The default is empty, and precedes the first piece.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Array {
    first_piece: usize,
    len: usize,
}

impl Array {
    /// Appends an array of zeros.
    pub fn push_zeros(pieces: &mut Pieces, len: usize) -> Self {
        static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];
        Self::push_with(pieces, len, &|range| &ZEROS[..range.len()])
    }

    /// Appends an array with these bytes.
    pub fn push(pieces: &mut Pieces, bytes: &[u8]) -> Self {
        Self::push_with(pieces, bytes.len(), &|range| &bytes[range])
    }

    fn push_with<'a>(
        pieces: &mut Pieces,
        len: usize,
        bytes_of: &dyn Fn(Range<usize>) -> &'a [u8],
    ) -> Self {
        let first_piece = pieces.len();
        let starts = (0..len).step_by(PIECE_BYTES);
        let new = starts.zip(first_piece..).map(|(start, position)| {
            Piece::new(position as u64, bytes_of(start..len.min(start + PIECE_BYTES)))
        });
        pieces.splice(first_piece..first_piece, new.collect());
        Self { first_piece, len }
    }

    /// The address of an array of this length that follows this one.
    pub fn next(self, len: usize) -> Self {
        Self { first_piece: self.pieces().end, len }
    }

    /// The memory that an array of this length takes, in bytes.
    pub fn memory_bytes(len: usize) -> usize {
        len.saturating_add(len.div_ceil(PIECE_BYTES) * PIECE_OVERHEAD_BYTES)
    }

    /// The length in bytes.
    #[inline]
    pub fn len(self) -> usize {
        self.len
    }

    /// Whether the array has no bytes.
    pub fn is_empty(self) -> bool {
        self.len == 0
    }

    /// The positions of the array's pieces.
    pub fn pieces(self) -> Range<usize> {
        self.first_piece..self.first_piece + self.len.div_ceil(PIECE_BYTES)
    }

    /// The bytes from an offset to the end of its piece.
    #[inline]
    pub fn run_from(self, pieces: &Pieces, offset: usize) -> &[u8] {
        assert!(offset < self.len, "the offset lies within the array");
        &pieces.at(self.first_piece + offset / PIECE_BYTES).bytes()[offset % PIECE_BYTES..]
    }

    /// The `LEN` bytes at an offset. `LEN` must divide both 8 and the offset.
    #[inline]
    pub fn read<const LEN: usize>(self, pieces: &Pieces, offset: usize) -> [u8; LEN] {
        *self.run_from(pieces, offset).first_chunk().expect("an aligned number lies in one piece")
    }

    /// The bytes of a range, in consecutive parts.
    #[inline]
    pub fn parts(self, pieces: &Pieces, mut range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            if range.is_empty() {
                return None;
            }
            let run = self.run_from(pieces, range.start);
            let part = &run[..run.len().min(range.len())];
            range.start += part.len();
            Some(part)
        })
    }

    /// Overwrites the bytes from an offset on.
    #[inline]
    pub fn write(self, pieces: &mut Pieces, mut offset: usize, mut patch: &[u8]) {
        assert!(offset + patch.len() <= self.len, "the patch ends within the array");
        while !patch.is_empty() {
            let within = offset % PIECE_BYTES;
            let (part, rest) = patch.split_at(patch.len().min(PIECE_BYTES - within));
            pieces.write(self.first_piece + offset / PIECE_BYTES, within, part);
            offset += part.len();
            patch = rest;
        }
    }

    /// Changes the little-endian word of 8 bytes at an offset, which 8 must divide. This is several
    /// times as fast as [`Array::write`].
    #[inline]
    pub fn update(self, pieces: &mut Pieces, offset: usize, change: impl FnOnce(u64) -> u64) {
        assert!(offset < self.len && offset.is_multiple_of(WORD_BYTES), "the word exists");
        let word = offset % PIECE_BYTES / WORD_BYTES;
        pieces.update(self.first_piece + offset / PIECE_BYTES, word, change);
    }

    /// Begins to load the memory that a write at this offset needs. The processor overlaps the
    /// cache misses of several such calls, which it can't do for the writes themselves.
    #[inline]
    pub fn prefetch(self, pieces: &Pieces, offset: usize) {
        let bytes = pieces.at(self.first_piece + offset / PIECE_BYTES).bytes();
        // The piece's reference count lies before its first byte.
        std::hint::black_box(bytes[0] ^ bytes[offset % PIECE_BYTES]);
    }

    /// Saves the array's piece at this position. Together, the pieces form one string.
    pub fn save_piece(self, pieces: &Pieces, position: usize, items: &mut dyn ItemWriter) {
        if position == self.first_piece {
            items.begin_string(self.len);
        }
        items.string_bytes(pieces.at(position).bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_across_pieces_equals_an_array_built_with_those_bytes() {
        let mut bytes = vec![0; 2 * PIECE_BYTES + 5];
        let mut written = Pieces::default();
        let first = Array::push_zeros(&mut written, 3);
        let array = Array::push_zeros(&mut written, bytes.len());
        assert_eq!(first.next(bytes.len()), array);

        bytes[PIECE_BYTES - 2..].fill(9);
        array.write(&mut written, PIECE_BYTES - 2, &bytes[PIECE_BYTES - 2..]);
        assert_eq!(array.parts(&written, 1..bytes.len()).collect::<Vec<_>>().concat(), bytes[1..]);
        assert_eq!(array.read(&written, PIECE_BYTES - 4), [0, 0, 9, 9]);

        array.update(&mut written, PIECE_BYTES - 8, |word| word | 5);
        bytes[PIECE_BYTES - 8] = 5;

        let mut built = Pieces::default();
        Array::push(&mut built, &[0; 3]);
        Array::push(&mut built, &bytes);
        assert_eq!(built.digest(), written.digest());
        assert_eq!(built.memory_bytes(), Array::memory_bytes(3) + Array::memory_bytes(bytes.len()));
    }
}
