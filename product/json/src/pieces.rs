//! A long JSON document in pieces of about 4 KiB, so that a path or an edit reads only a few of
//! them.
//!
//! The keyspace stores a long compact text in this form (`kv/values/json.rs`). The *depth* at an
//! offset is the number of arrays and objects that are open there.
//!
//! Each [piece](piece) has a summary of its structure. A [walk](walk) through an array or object
//! skips pieces by their summaries, and opens only those in which it begins and ends. An edit
//! [rewrites](rewrite) the pieces that it touches. An edit closes each bracket that it opens, so
//! all other pieces keep their depth and their summary.
//!
//! Consecutive pieces form a group, which has a summary too. Two levels suffice for the longest
//! document. Pieces and groups never change, so a clone shares all of them, and takes constant
//! time.
//!
//! # Invariants
//! - The pieces, back to back, are the compact text. No piece is empty, and no token is cut.
//! - A string that is longer than the size of pieces is a piece of its own. So a walk never reads
//!   such a string, and every other piece has a bounded length.
//! - The cuts depend on the history of edits, and digests, memory and counted work depend on the
//!   cuts. So the cuts are replicated state: all replicas cut alike, and a snapshot keeps each cut.
//! - No digest, memory or counted work depends on the groups, which the reader of a snapshot forms
//!   anew.

mod names;
mod piece;
mod rewrite;
mod walk;

use std::ops::Range;
use std::sync::Arc;

use self::piece::{Piece, Summary};
use self::rewrite::Builder;
pub use self::walk::Span;
pub(crate) use self::walk::SpanItems;
use crate::{BYTES_MAX, DEPTH_MAX, Error, Json};

/// The usual size of a piece. A path reads a few whole pieces, and each piece takes some memory.
pub const PIECE_BYTES: usize = 4 << 10;

/// The most pieces in a group. Tests use small groups to get many.
const GROUP_PIECES_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// A document in pieces.
#[derive(Clone, Debug)]
pub struct Pieces {
    groups: Arc<Vec<Group>>,
    /// The summary of all groups.
    total: Summary,
    /// The size at which new pieces are cut.
    piece_bytes: usize,
    /// The bytes that were cut for this version. All others are shared with the previous one.
    new_bytes: usize,
}

/// Consecutive pieces.
#[derive(Clone, Debug)]
struct Group {
    /// The offset in the document.
    start: usize,
    summary: Summary,
    /// Each piece with its offset in the group.
    pieces: Arc<[(usize, Piece)]>,
}

/// A piece, and its place in the document.
#[derive(Clone, Copy, Debug)]
struct Cursor<'a> {
    piece: &'a Piece,
    /// The piece's offset in the document.
    start: usize,
    /// The index of the piece's group.
    group: usize,
    /// The piece's index in its group.
    index: usize,
}

impl Pieces {
    /// Cuts the document with this root into pieces of about `piece_bytes`.
    pub fn cut(root: Json<'_>, piece_bytes: usize) -> Self {
        let mut builder = Builder::new(piece_bytes);
        builder.cut(root.text());
        builder.finish()
    }

    /// Begins to load a document from a snapshot, with [`Pieces::push`]. Nothing may read the
    /// document before its last piece is pushed.
    pub fn empty(piece_bytes: usize) -> Self {
        Builder::new(piece_bytes).finish()
    }

    /// Appends a text of [`Pieces::texts_from`] as one piece, so that the copy has the same cuts.
    /// The caller vouches for the syntax. After an error, the document is of no use.
    pub fn push(&mut self, text: &[u8]) -> Result<(), Error> {
        if text.is_empty() {
            return Err(Error::Syntax("a piece is empty".to_owned()));
        }
        let groups = Arc::make_mut(&mut self.groups);
        // The new piece begins at the depth at which the last one ends.
        let last = groups.last().and_then(|group| group.pieces.last());
        let piece = Piece::whole(text, last.map_or(0, |(_, piece)| piece.end_depth));
        let summary = piece.summary;
        // A group never changes, so a last group that has room is made anew with the further piece.
        let group = match groups.pop_if(|last| last.pieces.len() < GROUP_PIECES_MAX) {
            Some(open) => Group::new(open.start, open.cloned_pieces().chain([piece])),
            None => Group::new(self.total.bytes, [piece].into_iter()),
        };
        groups.push(group);
        self.total = self.total.then(summary);
        self.check_limits()
    }

    /// Takes one step of freeing a long document: drops its last group, and then the groups before
    /// that one which other versions share. Returns whether the rest may be dropped at once. After
    /// the first step, only the totals are of any use.
    pub fn free_step(&mut self) -> bool {
        // Another clone holds all groups, so dropping this one frees nothing.
        let Some(groups) = Arc::get_mut(&mut self.groups) else { return true };
        groups.pop();
        while groups.pop_if(|group| Arc::strong_count(&group.pieces) > 1).is_some() {}
        groups.is_empty()
    }

    /// The length of the compact text.
    pub fn text_len(&self) -> usize {
        self.total.bytes
    }

    /// The number of pieces.
    pub fn count(&self) -> usize {
        self.total.pieces
    }

    /// The approximate bytes of memory, shared pieces included.
    pub fn memory_bytes(&self) -> usize {
        self.total.memory_bytes
    }

    /// A hash of the pieces' texts and of their order, by which replicas compare their states.
    pub fn digest(&self) -> u64 {
        self.total.digest
    }

    /// The texts of the pieces from the one with this index on.
    pub fn texts_from(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        let pieces = self.groups.iter().flat_map(|group| group.pieces.iter());
        pieces.skip(index).map(|(_, piece)| &*piece.text)
    }

    /// The bytes that this version has not taken over from the previous one.
    pub(crate) fn new_bytes(&self) -> usize {
        self.new_bytes
    }

    /// The size at which new pieces are cut.
    pub(crate) fn piece_bytes(&self) -> usize {
        self.piece_bytes
    }

    /// The offset and the text of the piece that has this offset.
    pub(crate) fn piece_at(&self, offset: usize) -> (usize, &[u8]) {
        let cursor = self.locate(offset);
        (cursor.start, &cursor.piece.text)
    }

    /// Appends a part of the text.
    pub(crate) fn write_range(&self, range: Range<usize>, out: &mut Vec<u8>) {
        out.reserve(range.len());
        let mut at = range.start;
        while at < range.end {
            let cursor = self.locate(at);
            let end = cursor.end().min(range.end);
            out.extend_from_slice(cursor.text(at..end));
            at = end;
        }
    }

    /// Fails if the document is too long or too deep. The summary knows both, so no text is read.
    fn check_limits(&self) -> Result<(), Error> {
        if self.total.bytes > BYTES_MAX {
            return Err(Error::TooLong(BYTES_MAX));
        }
        if usize::from(self.total.greatest_depth) > DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        Ok(())
    }

    /// The piece that has this offset.
    fn locate(&self, offset: usize) -> Cursor<'_> {
        assert!(offset < self.total.bytes, "the offset is inside the document");
        let group = self.groups.partition_point(|group| group.start <= offset) - 1;
        let Group { start, pieces, .. } = &self.groups[group];
        let index = pieces.partition_point(|(within, _)| start + within <= offset) - 1;
        self.cursor(group, index)
    }

    /// Like [`Self::locate`], for an offset in the cursor's piece or later. A step to the next
    /// piece, or to the next group, needs no search.
    fn locate_after(&self, cursor: Cursor<'_>, offset: usize) -> Cursor<'_> {
        let group = &self.groups[cursor.group];
        if offset == group.start + group.summary.bytes {
            self.cursor(cursor.group + 1, 0)
        } else if offset == cursor.end() {
            self.cursor(cursor.group, cursor.index + 1)
        } else {
            self.locate(offset)
        }
    }

    fn cursor(&self, group: usize, index: usize) -> Cursor<'_> {
        let Group { start, pieces, .. } = &self.groups[group];
        let (within, piece) = &pieces[index];
        Cursor { piece, start: start + within, group, index }
    }
}

impl Group {
    fn new(start: usize, pieces: impl Iterator<Item = Piece>) -> Self {
        let mut summary = Summary::EMPTY;
        let pieces = pieces.map(|piece| {
            let within = summary.bytes;
            summary = summary.then(piece.summary);
            (within, piece)
        });
        let pieces = pieces.collect();
        Self { start, summary, pieces }
    }

    fn cloned_pieces(&self) -> impl Iterator<Item = Piece> {
        self.pieces.iter().map(|(_, piece)| piece.clone())
    }
}

impl<'a> Cursor<'a> {
    /// The offset after the piece.
    fn end(self) -> usize {
        self.start + self.piece.text.len()
    }

    /// The part of the piece between these offsets in the document.
    fn text(self, range: Range<usize>) -> &'a [u8] {
        &self.piece.text[range.start - self.start..range.end - self.start]
    }
}

#[cfg(test)]
mod tests;
