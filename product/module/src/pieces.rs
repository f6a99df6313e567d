//! A list of byte strings that clones share, copy on write.
//!
//! The list has two levels: *leaves* of up to [`LEAF_PIECES_MAX`] pieces, and a vector of those
//! leaves. A clone copies only that vector. A write then copies one leaf and one piece.
//!
//! Each piece has a *tag*, a number of its type's choice, such as its position or its first
//! timestamp. The digest covers the tags, and not the positions. So the tags or the contents must
//! determine the order of the pieces.
//!
//! # Invariants
//! - No leaf is empty, and `start` of a leaf is the number of pieces before that leaf.
//! - The bytes and the digest follow from the pieces, and not from the shape of the leaves, which
//!   differs between replicas.

use std::ops::Range;

use smallvec::SmallVec;
// Without weak references, the check before a write is a load instead of a locked instruction.
use triomphe::Arc;

use crate::digest::{WORD_BYTES, chain, of_word, of_words};

/// The most pieces of a leaf. Tests use small leaves to get many.
const LEAF_PIECES_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The memory of a piece beside its bytes: its reference count, and its place in a leaf.
pub(crate) const PIECE_OVERHEAD_BYTES: usize = 32;

/// The pieces of a value.
#[derive(Clone, Debug, Default)]
pub struct Pieces {
    leaves: SmallVec<Leaf, 1>,
    memory_bytes: usize,
    digest: u64,
    /// The bytes that only clones still have, since the last [`Pieces::take_unshared_bytes`].
    unshared_bytes: usize,
}

#[derive(Clone, Debug)]
struct Leaf {
    start: usize,
    pieces: Arc<[Piece]>,
}

/// A byte string with its tag.
#[derive(Clone, Debug)]
pub struct Piece {
    tag: u64,
    bytes: Arc<[u8]>,
}

impl Pieces {
    /// Appends a piece.
    pub fn push(&mut self, piece: Piece) {
        self.splice(self.len()..self.len(), vec![piece]);
    }

    /// Replaces the piece at `index`.
    pub fn replace(&mut self, index: usize, piece: Piece) {
        self.count_in(&piece);
        let old = std::mem::replace(Self::piece_mut(&mut self.leaves, index), piece);
        self.count_out(&old);
    }

    /// Replaces a range of pieces with any number of new ones. Takes time for the old and the new
    /// pieces, for one leaf, and for the vector of leaves.
    pub fn splice(&mut self, range: Range<usize>, new: Vec<Piece>) {
        assert!(range.start <= range.end && range.end <= self.len(), "the pieces exist");
        for piece in &new {
            self.count_in(piece);
        }
        let leaves = self.leaves_around(&range);
        let start = self.leaves.get(leaves.start).map_or(0, |leaf| leaf.start);

        let mut pieces = Vec::new();
        for leaf in self.leaves.drain(leaves.clone()) {
            pieces.extend_from_slice(&leaf.pieces);
        }
        for old in pieces.splice(range.start - start..range.end - start, new) {
            self.count_out(&old);
        }

        // Appended pieces fill their leaves, so that a division finds a piece. An insertion leaves
        // room for the next one.
        let is_at_end = leaves.start == self.leaves.len();
        let leaf_count = pieces.len().div_ceil(LEAF_PIECES_MAX).max(1);
        let leaf_len = if is_at_end { LEAF_PIECES_MAX } else { pieces.len().div_ceil(leaf_count) };
        for (number, pieces) in (leaves.start..).zip(pieces.chunks(leaf_len.max(1))) {
            self.leaves.insert(number, Leaf { start: 0, pieces: pieces.to_vec().into() });
        }
        let mut start = start;
        for leaf in &mut self.leaves[leaves.start..] {
            leaf.start = start;
            start += leaf.pieces.len();
        }
    }

    /// Overwrites bytes within the piece at `index`. Takes time only for those bytes, unless a
    /// clone shares the piece.
    #[inline]
    pub fn write(&mut self, index: usize, offset: usize, patch: &[u8]) {
        let (tag, bytes) = self.bytes_mut(index);
        let end = offset + patch.len();
        let first_word = offset / WORD_BYTES;
        let words = first_word * WORD_BYTES..end.next_multiple_of(WORD_BYTES).min(bytes.len());
        let before = of_words(tag, first_word, &bytes[words.clone()]);
        bytes[offset..end].copy_from_slice(patch);
        let after = of_words(tag, first_word, &bytes[words]);
        self.digest = self.digest.wrapping_sub(before).wrapping_add(after);
    }

    /// Changes the whole word with this number in the piece at `index`.
    #[inline]
    pub(crate) fn update(&mut self, index: usize, number: usize, change: impl FnOnce(u64) -> u64) {
        let (tag, bytes) = self.bytes_mut(index);
        let word = &mut bytes.as_chunks_mut().0[number];
        let old = u64::from_le_bytes(*word);
        let new = change(old);
        *word = new.to_le_bytes();
        let difference = of_word(tag, number, new).wrapping_sub(of_word(tag, number, old));
        self.digest = self.digest.wrapping_add(difference);
    }

    /// Returns and resets the bytes that changes have left to clones alone.
    pub fn take_unshared_bytes(&mut self) -> usize {
        std::mem::take(&mut self.unshared_bytes)
    }

    /// Frees one leaf, and releases those behind it that clones share. Returns whether none is
    /// left. The sums stay, so the list is of no other use afterwards.
    pub fn free_step(&mut self) -> bool {
        while self.leaves.pop().is_some_and(|leaf| !leaf.pieces.is_unique()) {}
        self.leaves.is_empty()
    }

    /// The number of pieces.
    #[inline]
    pub fn len(&self) -> usize {
        self.leaves.last().map_or(0, |leaf| leaf.start + leaf.pieces.len())
    }

    /// Whether there is no piece.
    pub fn is_empty(&self) -> bool {
        self.leaves.is_empty()
    }

    /// The piece at `index`. Panics if there is none.
    #[inline]
    pub fn at(&self, index: usize) -> &Piece {
        let leaf = &self.leaves[Self::leaf_of(&self.leaves, index)];
        &leaf.pieces[index - leaf.start]
    }

    /// The pieces in a range of positions.
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = &Piece> {
        range.map(|index| self.at(index))
    }

    /// The number of pieces at the front for which `is_before` holds, by bisection.
    pub fn partition_point(&self, mut is_before: impl FnMut(&Piece) -> bool) -> usize {
        let begun = self.leaves.partition_point(|leaf| is_before(&leaf.pieces[0]));
        let leaf = self.leaves[..begun].last();
        leaf.map_or(0, |leaf| leaf.start + leaf.pieces.partition_point(is_before))
    }

    /// The memory of the pieces, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// A hash of all pieces with their tags.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The tag and the bytes of the piece at `index`, which are first copied if a clone has them.
    #[inline]
    fn bytes_mut(&mut self, index: usize) -> (u64, &mut [u8]) {
        let piece = Self::piece_mut(&mut self.leaves, index);
        if !piece.bytes.is_unique() {
            piece.bytes = Arc::from(&piece.bytes[..]);
            self.unshared_bytes += piece.bytes.len();
        }
        (piece.tag, Arc::get_mut(&mut piece.bytes).expect("the piece is not shared"))
    }

    /// The piece at `index`, in a leaf that no clone shares.
    #[inline]
    fn piece_mut(leaves: &mut [Leaf], index: usize) -> &mut Piece {
        let leaf = &mut leaves[Self::leaf_of(leaves, index)];
        if !leaf.pieces.is_unique() {
            leaf.pieces = leaf.pieces.to_vec().into();
        }
        &mut Arc::get_mut(&mut leaf.pieces).expect("the leaf is not shared")[index - leaf.start]
    }

    /// The number of the leaf that has the piece at `index`.
    #[inline]
    fn leaf_of(leaves: &[Leaf], index: usize) -> usize {
        // No earlier leaf can have the piece, and this one has it if all earlier ones are full.
        let first = index / LEAF_PIECES_MAX;
        let has_ended = |leaf: &Leaf| leaf.start + leaf.pieces.len() <= index;
        if !has_ended(&leaves[first]) {
            return first;
        }
        first + leaves[first..].partition_point(has_ended)
    }

    /// The leaves that a splice of this range rebuilds.
    fn leaves_around(&self, range: &Range<usize>) -> Range<usize> {
        let Some(last_index) = self.len().checked_sub(1) else { return 0..0 };
        let first = Self::leaf_of(&self.leaves, range.start.min(last_index));
        let last = Self::leaf_of(&self.leaves, range.end.min(last_index));
        first..last + 1
    }

    fn count_in(&mut self, piece: &Piece) {
        self.memory_bytes += piece.memory_bytes();
        self.digest = self.digest.wrapping_add(piece.digest());
    }

    fn count_out(&mut self, piece: &Piece) {
        self.memory_bytes -= piece.memory_bytes();
        self.digest = self.digest.wrapping_sub(piece.digest());
        if !piece.bytes.is_unique() {
            self.unshared_bytes += piece.bytes.len();
        }
    }
}

impl Piece {
    /// Copies bytes into a piece.
    pub fn new(tag: u64, bytes: &[u8]) -> Self {
        Self { tag, bytes: bytes.into() }
    }

    /// The piece's tag.
    #[inline]
    pub fn tag(&self) -> u64 {
        self.tag
    }

    /// The piece's bytes.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.len() + PIECE_OVERHEAD_BYTES
    }

    fn digest(&self) -> u64 {
        let frame = chain(chain(0, self.tag), self.bytes.len() as u64);
        frame.wrapping_add(of_words(self.tag, 0, &self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Model = Vec<(u64, Vec<u8>)>;

    fn built(model: &[(u64, Vec<u8>)]) -> Pieces {
        let mut pieces = Pieces::default();
        for (tag, bytes) in model {
            pieces.push(Piece::new(*tag, bytes));
        }
        pieces
    }

    fn assert_matches(pieces: &Pieces, model: &Model) {
        let listed = pieces.range(0..pieces.len()).map(|it| (it.tag(), it.bytes().to_vec()));
        assert_eq!(&listed.collect::<Model>(), model);
        let fresh = built(model);
        assert_eq!((pieces.digest, pieces.memory_bytes), (fresh.digest, fresh.memory_bytes));
    }

    #[test]
    fn changes_match_a_vector_and_spare_clones() {
        let mut pieces = Pieces::default();
        let mut model = Model::new();
        let mut seed = 0;
        let mut below = |end: usize| {
            seed = chain(seed, 1);
            seed as usize % end
        };
        for step in 0..400 {
            let old = (pieces.clone(), model.clone());
            let start = below(model.len() + 1);
            let end = model.len().min(start + below(7));
            let new: Model = (0..below(7)).map(|_| (step, vec![7; 1 + below(30)])).collect();
            let added = new.iter().map(|(tag, bytes)| Piece::new(*tag, bytes));
            pieces.splice(start..end, added.collect());
            model.splice(start..end, new);
            if !model.is_empty() {
                let index = below(model.len());
                model[index] = (step, vec![1; 1 + below(30)]);
                pieces.replace(index, Piece::new(step, &model[index].1));

                let index = below(model.len());
                let bytes = &mut model[index].1;
                let offset = below(bytes.len());
                let patch = vec![step as u8; below(bytes.len() - offset + 1)];
                bytes[offset..offset + patch.len()].copy_from_slice(&patch);
                pieces.write(index, offset, &patch);
            }
            assert_matches(&pieces, &model);
            assert_matches(&old.0, &old.1);
        }
    }

    #[test]
    fn digest_depends_on_tags_lengths_and_positions_of_words() {
        let swapped = [[0; 8], [1; 8]].concat();
        let models = [
            [(0, vec![1; 8]), (1, vec![0; 8])],
            [(0, vec![0; 8]), (1, vec![1; 8])],
            [(0, vec![1; 8]), (2, vec![0; 8])],
            [(0, [[1; 8], [0; 8]].concat()), (1, vec![0; 8])],
            [(0, swapped), (1, vec![0; 8])],
        ];
        let digests = models.iter().map(|model| built(model).digest());
        assert_eq!(digests.collect::<std::collections::BTreeSet<_>>().len(), models.len());
    }

    #[test]
    fn write_beside_a_clone_copies_its_piece_once() {
        let mut pieces = built(&[(0, vec![0; 100]), (1, vec![0; 50])]);
        let _clone = pieces.clone();
        pieces.write(1, 0, &[1]);
        pieces.write(1, 9, &[1]);
        assert_eq!(pieces.take_unshared_bytes(), 50);
    }

    #[test]
    fn bisection_finds_each_tag() {
        let pieces = built(&(0..11).map(|tag| (tag, vec![0])).collect::<Model>());
        for tag in 0..=11 {
            assert_eq!(pieces.partition_point(|piece| piece.tag() < tag), tag as usize);
        }
    }
}
