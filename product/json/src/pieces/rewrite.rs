//! Makes the next version of a long JSON document in pieces (`pieces.rs`).
//!
//! An edit (`edit.rs`) gives splices. The pieces that a splice touches are joined with the new
//! text, and cut again. The new version shares all other pieces, and all groups of pieces without a
//! change. The old version stays as it is, and removed pieces are never read.
//!
//! A shared piece keeps its summary, which counts the depth of nesting from the document's start.
//! So each splice must be balanced: it closes as many brackets as it opens, less those of the text
//! that it removes.
//!
//! Invariant: the cuts depend only on the old cuts and the splices, not on the groups. Replicas
//! must agree on the cuts, but group their pieces differently after a snapshot.

use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

use super::piece::{Piece, Summary};
use super::{GROUP_PIECES_MAX, Group, Pieces};
use crate::Error;

/// A new piece or group that is below this part of the usual size takes in its successor, so that
/// removals leave no trail of tiny ones.
const SHORT_PART: usize = 4;

impl Pieces {
    /// Returns the document with new texts in place of these ranges, which must be in order and
    /// disjoint. Fails if the result is too long or too deep.
    pub(crate) fn spliced<'a>(
        &self,
        splices: impl Iterator<Item = (Range<usize>, &'a [u8])>,
    ) -> Result<Self, Error> {
        let mut builder = Builder::new(self.piece_bytes);
        let mut kept_from = 0;
        for (old, new) in splices {
            assert!(kept_from <= old.start, "splices are in order and disjoint");
            builder.keep(self, kept_from..old.start);
            builder.uncut.extend_from_slice(new);
            kept_from = old.end;
        }
        builder.keep(self, kept_from..self.text_len());
        let new = builder.finish();
        new.check_limits()?;
        Ok(new)
    }
}

/// A document that is built from its start: its groups, then loose pieces, then uncut text.
pub(super) struct Builder {
    groups: Vec<Group>,
    /// The summary of `groups`.
    total: Summary,
    /// The pieces that are in no group yet.
    loose: Vec<Piece>,
    /// The text that is in no piece yet.
    uncut: Vec<u8>,
    /// The depth at the start of `uncut`.
    depth: u16,
    piece_bytes: usize,
    /// The bytes that were cut so far.
    new_bytes: usize,
}

impl Builder {
    pub(super) fn new(piece_bytes: usize) -> Self {
        Self {
            groups: Vec::new(),
            total: Summary::EMPTY,
            loose: Vec::new(),
            uncut: Vec::new(),
            depth: 0,
            piece_bytes,
            new_bytes: 0,
        }
    }

    /// Appends new pieces with this text, which must end between tokens. `uncut` must be empty.
    pub(super) fn cut(&mut self, mut text: &[u8]) {
        self.new_bytes += text.len();
        while !text.is_empty() {
            let piece = Piece::first_of(text, self.depth, self.piece_bytes);
            text = &text[piece.text.len()..];
            self.push_piece(piece);
        }
    }

    pub(super) fn finish(mut self) -> Pieces {
        self.cut_uncut();
        self.group_loose();
        assert_eq!(self.depth, 0, "a document is balanced");
        Pieces {
            groups: Arc::new(self.groups),
            total: self.total,
            piece_bytes: self.piece_bytes,
            new_bytes: self.new_bytes,
        }
    }

    /// Appends the part of the old version that lies between two splices: as shared groups and
    /// pieces where possible, and otherwise as text to cut again.
    fn keep(&mut self, old: &Pieces, range: Range<usize>) {
        // A piece next to a splice is cut again, or repeated insertions would leave tiny pieces.
        let untouched_start = range.start + usize::from(range.start > 0);
        let untouched_end = range.end.saturating_sub(usize::from(range.end < old.text_len()));
        let is_untouched = |start, end| untouched_start <= start && end <= untouched_end;
        let mut at = range.start;
        let mut cursor = old.cursor(0, 0);
        while at < range.end {
            cursor = old.locate_after(cursor, at);
            let group = &old.groups[cursor.group];
            let group_end = group.start + group.summary.bytes;
            // A whole group is shared only if each of its pieces would be, so the groups change no
            // cut.
            if at == group.start && is_untouched(at, group_end) && self.uncut.is_empty() {
                self.push_group(group);
                at = group_end;
                continue;
            }
            let end = cursor.end().min(range.end);
            // A long string is a piece of its own anyway. So it is shared even next to a splice,
            // unless that splice changes the string.
            let is_shared = if cursor.piece.is_string && end - at > self.piece_bytes {
                at == cursor.start && end == cursor.end()
            } else {
                is_untouched(cursor.start, cursor.end()) && !self.has_short_uncut()
            };
            if is_shared {
                self.cut_uncut();
                assert_eq!(self.depth, cursor.piece.start_depth, "an edit is balanced");
                self.push_piece(cursor.piece.clone());
            } else {
                self.uncut.extend_from_slice(cursor.text(at..end));
            }
            at = end;
        }
    }

    /// Whether the text that waits would make too short a piece.
    fn has_short_uncut(&self) -> bool {
        (1..self.piece_bytes / SHORT_PART).contains(&self.uncut.len())
    }

    fn cut_uncut(&mut self) {
        let uncut = take(&mut self.uncut);
        self.cut(&uncut);
    }

    fn push_piece(&mut self, piece: Piece) {
        self.depth = piece.end_depth;
        self.loose.push(piece);
    }

    /// Appends a shared group.
    fn push_group(&mut self, group: &Group) {
        let (_, last) = group.pieces.last().expect("a group has a piece");
        self.depth = last.end_depth;
        // The loose pieces would make too short a group, so they take in this one.
        if (1..=GROUP_PIECES_MAX / SHORT_PART).contains(&self.loose.len()) {
            self.loose.extend(group.cloned_pieces());
            return;
        }
        self.group_loose();
        self.groups.push(Group { start: self.total.bytes, ..group.clone() });
        self.total = self.total.then(group.summary);
    }

    /// Puts all loose pieces into groups of about equal sizes.
    fn group_loose(&mut self) {
        let mut loose = take(&mut self.loose).into_iter();
        while loose.len() > 0 {
            let size = loose.len() / loose.len().div_ceil(GROUP_PIECES_MAX);
            let group = Group::new(self.total.bytes, loose.by_ref().take(size));
            self.total = self.total.then(group.summary);
            self.groups.push(group);
        }
    }
}
