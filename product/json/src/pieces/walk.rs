//! Finds the items of an array or object that is spread over several pieces of a long JSON
//! document.
//!
//! A container's own commas and names are those at the depth (`pieces.rs`) of its items, and the
//! container ends where the depth falls below that.
//!
//! A walk reads the tokens of the piece in which it begins. Each later piece has a summary
//! (`piece.rs`): its least depth, its commas at that depth, and a Bloom filter of its names at that
//! depth. So the walk skips every piece that has neither the wanted item nor the container's end,
//! and skips whole groups of pieces in the same way.
//!
//! The walks rely on a valid text without white space, in which no piece cuts a token
//! (`pieces.rs`). Their results are those of the same document in one text.

use std::ops::Range;

use memchr::memmem::Finder;

use super::names::{NameFilter, NameHash};
use super::piece::Summary;
use super::{Cursor, Pieces};
use crate::scan::{self, Token, tokens};
use crate::{Budget, Error, Json, Kind, Node};

/// Skipping this many bytes by their summaries costs as much as reading one.
const SKIPPED_PER_READ_BYTE: usize = 1 << 10;

/// An array or object that begins in one piece, and ends in a later one.
#[derive(Clone, Copy, Debug)]
pub struct Span<'a> {
    pieces: &'a Pieces,
    /// The offset of the opening bracket.
    start: usize,
    /// The offset after the closing bracket.
    end: usize,
    /// The number of commas between the items, which the search for the end has counted. `None` for
    /// the root, whose end needs no search.
    commas: Option<u32>,
    /// The depth of the items.
    depth: u16,
    kind: Kind,
}

/// The place at which a walk has stopped: a comma, or the container's closing bracket.
struct Stop {
    offset: usize,
    /// The container's commas before that place.
    commas: usize,
}

impl Pieces {
    /// The outermost value.
    pub(crate) fn root(&self) -> Node<'_> {
        let first = Json::new(&self.locate(0).piece.text);
        if self.count() == 1 {
            return Node::Flat(first);
        }
        // A scalar is one token, and so one piece. This root is therefore a container.
        let end = self.text_len();
        let kind = first.kind();
        Node::Spread(Span { pieces: self, start: 0, end, commas: None, depth: 1, kind })
    }

    /// Returns the value or name that begins at the offset `start`, in the cursor's piece and at
    /// this depth. A container costs a walk to its end.
    fn node_at<'a>(&'a self, cursor: Cursor<'a>, start: usize, depth: u16) -> Node<'a> {
        let rest = cursor.text(start..cursor.end());
        let kind = Json::new(rest).kind();
        let len = match kind {
            Kind::String if cursor.piece.is_string => rest.len(),
            Kind::String => scan::string_len(rest),
            Kind::Null | Kind::Boolean | Kind::Number => scan::scalar_len(rest),
            Kind::Array | Kind::Object => {
                let depth = depth + 1;
                let stop = self.pass_commas(cursor, start, depth, usize::MAX);
                let end = stop.offset + 1;
                if end > cursor.end() {
                    let commas = Some(stop.commas as u32);
                    return Node::Spread(Span { pieces: self, start, end, commas, depth, kind });
                }
                end - start
            }
        };
        Node::Flat(Json::at(&rest[..len], start))
    }

    /// Walks through the container that opens at this offset in the cursor's piece, and whose items
    /// have this depth. Passes `count` commas, and stops at the next one or at the end.
    fn pass_commas<'a>(
        &'a self,
        mut cursor: Cursor<'a>,
        opening: usize,
        items_depth: u16,
        count: usize,
    ) -> Stop {
        let mut from = opening + 1;
        let mut depth = items_depth;
        let mut commas = 0;
        loop {
            for (token, range) in tokens(cursor.text(from..cursor.end())) {
                depth = token.depth_after(depth);
                let is_own_comma = token == Token::Comma && depth == items_depth;
                if depth < items_depth || (is_own_comma && commas == count) {
                    return Stop { offset: from + range.start, commas };
                }
                commas += usize::from(is_own_comma);
            }
            cursor = self.next_needed(cursor, |summary, _| {
                let commas_after = commas + summary.commas_at(items_depth);
                let is_needed = summary.least_depth < items_depth || commas_after > count;
                // The commas of a skipped piece or group are passed. Those of a needed one are
                // counted when its pieces or its tokens are.
                if !is_needed {
                    commas = commas_after;
                }
                is_needed
            });
            from = cursor.start;
            depth = cursor.piece.start_depth;
        }
    }

    /// Returns the first piece after the cursor for which `is_needed` holds. That function first
    /// gets the summary of a whole group, without names, and gets those of the group's pieces only
    /// if it accepts the group. It must accept the piece with the container's end.
    fn next_needed(
        &self,
        cursor: Cursor<'_>,
        mut is_needed: impl FnMut(&Summary, Option<&NameFilter>) -> bool,
    ) -> Cursor<'_> {
        for (number, group) in self.groups.iter().enumerate().skip(cursor.group) {
            let first = if number == cursor.group { cursor.index + 1 } else { 0 };
            if first == 0 && !is_needed(&group.summary, None) {
                continue;
            }
            for (index, (_, piece)) in group.pieces.iter().enumerate().skip(first) {
                if is_needed(&piece.summary, Some(&piece.names)) {
                    return self.cursor(number, index);
                }
            }
        }
        unreachable!("every walk needs the piece with its container's end")
    }

    fn is_colon_at(&self, offset: usize) -> bool {
        self.locate(offset).text(offset..offset + 1) == b":"
    }
}

impl<'a> Span<'a> {
    pub(crate) fn kind(self) -> Kind {
        self.kind
    }

    pub(crate) fn range(self) -> Range<usize> {
        self.start..self.end
    }

    pub(crate) fn write_to(self, out: &mut Vec<u8>) {
        self.pieces.write_range(self.range(), out);
    }

    /// The work of one walk, in bytes read: the pieces in which the walk begins and ends, and the
    /// summaries between them. This is a fixed estimate, so the groups, which replicas form
    /// differently, can't change it.
    pub(crate) fn walk_bytes(self) -> usize {
        let len = self.range().len();
        len.min(2 * self.pieces.piece_bytes + len / SKIPPED_PER_READ_BYTE)
    }

    /// The number of elements or members. There is at least one, since no cut splits `[]` or `{}`.
    pub(crate) fn count(self) -> usize {
        1 + self.commas.map_or_else(|| self.pass_commas(usize::MAX).commas, |it| it as usize)
    }

    /// Lists the elements, or the names and values, from the element or member with this index on.
    pub(crate) fn items_from(self, index: usize) -> SpanItems<'a> {
        let offset = match index.checked_sub(1) {
            None => self.start + 1,
            // An index beyond the end needs no walk.
            Some(_) if self.commas.is_some_and(|commas| index > commas as usize) => self.end,
            Some(earlier_commas) => self.pass_commas(earlier_commas).offset + 1,
        };
        SpanItems { span: self, cursor: self.pieces.locate(self.start), offset }
    }

    /// Finds the value of the member whose name has this compact text, with its quotes.
    ///
    /// The caller counts one walk. `budget` pays for each piece that is opened after the first,
    /// since many names may collide in the filters.
    pub(crate) fn member(
        self,
        name: &[u8],
        budget: &mut Budget,
    ) -> Result<Option<Node<'a>>, Error> {
        let hash = NameHash::of(name);
        let finder = Finder::new(name);
        let mut cursor = self.pieces.locate(self.start);
        let mut from = self.start + 1;
        let mut depth = self.depth;
        loop {
            let text = cursor.text(from..cursor.end().min(self.end));
            // A search for the bytes is much faster than a walk through the tokens.
            if finder.find(text).is_some()
                && let Some(value) = self.value_in(text, from, depth, name)
            {
                return Ok(Some(value));
            }
            if cursor.end() >= self.end {
                return Ok(None);
            }
            cursor = self.pieces.next_needed(cursor, |summary, names| {
                // The piece has the object's end, or may have the name among the object's own. A
                // piece whose least depth is greater lies inside one value.
                summary.least_depth < self.depth
                    || (summary.least_depth == self.depth
                        && names.is_none_or(|names| names.may_have(hash)))
            });
            budget.spend(cursor.piece.text.len())?;
            from = cursor.start;
            depth = cursor.piece.start_depth;
        }
    }

    /// Returns the value of the member, if `text` has its name. That text lies within one piece of
    /// the span, and begins at the offset `from` and at `depth`.
    fn value_in(self, text: &[u8], from: usize, mut depth: u16, name: &[u8]) -> Option<Node<'a>> {
        for (token, range) in tokens(text) {
            depth = token.depth_after(depth);
            let end = from + range.end;
            let is_candidate = token == Token::String && depth == self.depth;
            // A value may be the same string. Only a name has a colon after it, perhaps in the next
            // piece.
            if is_candidate && &text[range] == name && self.pieces.is_colon_at(end) {
                let value = self.pieces.locate(end + 1);
                return Some(self.pieces.node_at(value, end + 1, self.depth));
            }
        }
        None
    }

    fn pass_commas(self, count: usize) -> Stop {
        self.pieces.pass_commas(self.pieces.locate(self.start), self.start, self.depth, count)
    }
}

/// The elements of a spread array, or the names and values of a spread object in turns.
#[derive(Clone, Debug)]
pub(crate) struct SpanItems<'a> {
    span: Span<'a>,
    /// The piece with the next item, or an earlier one.
    cursor: Cursor<'a>,
    /// The start of the next item, or the container's end.
    offset: usize,
}

impl<'a> Iterator for SpanItems<'a> {
    type Item = Node<'a>;

    fn next(&mut self) -> Option<Node<'a>> {
        let Span { pieces, end, depth, .. } = self.span;
        if self.offset >= end {
            return None;
        }
        if self.offset >= self.cursor.end() {
            self.cursor = pieces.locate(self.offset);
        }
        let item = pieces.node_at(self.cursor, self.offset, depth);
        // A comma, a colon or the closing bracket follows.
        self.offset = item.range().end + 1;
        Some(item)
    }
}
