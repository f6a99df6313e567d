//! One piece of a long JSON document's text: where the piece ends, and the summary by which a walk
//! through an array or object can skip it (`walk.rs`).
//!
//! A piece ends after a comma or a colon, or on either side of a long string, or with the text that
//! is cut. So no token is split, and neither is `[]` or `{}`. The cuts are replicated state
//! (`pieces.rs`), so these rules may not change without a new feature level.
//!
//! Take a walk through the items of a container, which are at depth `d` (`pieces.rs`), and a later
//! piece:
//!
//! | the piece's least depth | the piece has |
//! |---|---|
//! | above `d` | only a part of one item |
//! | `d` | the container's commas and names that the summary counts |
//! | below `d` | the container's end |

use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::names::NameFilter;
use crate::scan::{Token, tokens};

/// The memory of a piece beyond its text and its filter: its place in a group, and two allocations.
const OVERHEAD_BYTES: usize = 160;

/// A digest is a polynomial in this odd number, with the hashes of the pieces as coefficients.
const DIGEST_BASE: u64 = 0x9e37_79b9_7f4a_7c15;

/// A part of a compact text that begins and ends between tokens.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    pub(super) text: Arc<[u8]>,
    pub(super) summary: Summary,
    /// The names at the least depth. A string at the piece's end may be a name whose colon is in
    /// the next piece, and so counts as one.
    pub(super) names: NameFilter,
    pub(super) start_depth: u16,
    pub(super) end_depth: u16,
    /// Whether the piece is one string and nothing else. The string's length is then known without
    /// a scan.
    pub(super) is_string: bool,
}

/// The structure and the totals of consecutive pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// The least depth at any offset, the start included.
    pub(super) least_depth: u16,
    /// The greatest depth, for the limit on a document's nesting.
    pub(super) greatest_depth: u16,
    /// The commas at the least depth.
    pub(super) commas: usize,
    /// The length of the text.
    pub(super) bytes: usize,
    pub(super) pieces: usize,
    pub(super) memory_bytes: usize,
    /// The hash of the texts: see [`DIGEST_BASE`].
    pub(super) digest: u64,
}

impl Piece {
    /// Makes one piece of a whole text that begins at this depth. No token can be longer than that
    /// text, and there is no rest, so nothing is cut.
    pub(super) fn whole(text: &[u8], depth: u16) -> Self {
        Self::first_of(text, depth, text.len())
    }

    /// Cuts the first piece, of about `piece_bytes`, from a text that begins at this depth.
    pub(super) fn first_of(text: &[u8], depth: u16, piece_bytes: usize) -> Self {
        // A short rest stays with the piece, so that a piece can grow for a while before it splits.
        let has_rest = text.len() > piece_bytes + piece_bytes / 2;
        let mut tally = Tally::new(depth);
        for (token, range) in tokens(text) {
            let is_long_string = range.len() > piece_bytes;
            // A long string is a piece of its own, so this piece ends before it.
            if is_long_string && range.start > 0 {
                return tally.into_piece(&text[..range.start]);
            }
            let end = range.end;
            // A string that ends the piece may be a name whose colon lies in the next piece.
            let may_be_name = is_long_string || text.get(end).is_none_or(|&next| next == b':');
            tally.add(token, range, may_be_name);
            let is_separator = matches!(token, Token::Comma | Token::Colon);
            if is_long_string || (is_separator && has_rest && end >= piece_bytes) {
                return tally.into_piece(&text[..end]);
            }
        }
        tally.into_piece(text)
    }
}

impl Summary {
    /// The summary of no piece.
    pub(super) const EMPTY: Self = Self {
        least_depth: u16::MAX,
        greatest_depth: 0,
        commas: 0,
        bytes: 0,
        pieces: 0,
        memory_bytes: 0,
        digest: 0,
    };

    /// The summary of these pieces and the next ones. The operation is associative, so no total
    /// depends on the groups.
    pub(super) fn then(self, next: Self) -> Self {
        let least_depth = self.least_depth.min(next.least_depth);
        // The earlier hashes move up by one power for each of the next pieces.
        let shift = DIGEST_BASE.wrapping_pow(next.pieces as u32);
        Self {
            least_depth,
            greatest_depth: self.greatest_depth.max(next.greatest_depth),
            commas: self.commas_at(least_depth) + next.commas_at(least_depth),
            bytes: self.bytes + next.bytes,
            pieces: self.pieces + next.pieces,
            memory_bytes: self.memory_bytes + next.memory_bytes,
            digest: self.digest.wrapping_mul(shift).wrapping_add(next.digest),
        }
    }

    /// The commas at a depth that is not above the least one.
    pub(super) fn commas_at(&self, depth: u16) -> usize {
        if self.least_depth == depth { self.commas } else { 0 }
    }
}

/// The structure of the tokens that a piece has so far.
struct Tally {
    start_depth: u16,
    depth: u16,
    least_depth: u16,
    greatest_depth: u16,
    /// The commas at the least depth.
    commas: usize,
    /// The places of the names at the least depth.
    names: Vec<Range<usize>>,
}

impl Tally {
    fn new(depth: u16) -> Self {
        Self {
            start_depth: depth,
            depth,
            least_depth: depth,
            greatest_depth: depth,
            commas: 0,
            names: Vec::new(),
        }
    }

    /// Takes the next token, which lies at `range` of the piece.
    #[inline]
    fn add(&mut self, token: Token, range: Range<usize>, may_be_name: bool) {
        self.depth = token.depth_after(self.depth);
        match token {
            Token::Open => self.greatest_depth = self.greatest_depth.max(self.depth),
            // The commas and names so far belong to the container that has just closed.
            Token::Close if self.depth < self.least_depth => {
                self.least_depth = self.depth;
                self.commas = 0;
                self.names.clear();
            }
            _ if self.depth > self.least_depth => {}
            Token::Comma => self.commas += 1,
            Token::String if may_be_name => self.names.push(range),
            Token::Close | Token::Colon | Token::String => {}
        }
    }

    fn into_piece(self, text: &[u8]) -> Piece {
        // A string that fills its piece is at the piece's end, and so is listed as a name.
        let is_string = self.names.first() == Some(&(0..text.len()));
        let names = NameFilter::of(self.names.into_iter().map(|range| &text[range]));
        let summary = Summary {
            least_depth: self.least_depth,
            greatest_depth: self.greatest_depth,
            commas: self.commas,
            bytes: text.len(),
            pieces: 1,
            memory_bytes: text.len() + names.bytes() + OVERHEAD_BYTES,
            digest: xxh3_64(text),
        };
        Piece {
            text: text.into(),
            summary,
            names,
            start_depth: self.start_depth,
            end_depth: self.depth,
            is_string,
        }
    }
}
