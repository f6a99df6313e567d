//! The lexer of queries and of the expressions in aggregations: a position in a client's text.
//!
//! There are no tokens: a parser asks for the bytes that it expects next. The text may have any
//! bytes, and the offset never passes its end, so no method panics. A syntax error names the offset
//! and the text from there on.

use crate::error::{Error, Result, shown};
use crate::limits::QUERY_DEPTH_MAX;
use crate::text::{is_word_byte, unescaped};

/// A text with the offset of its first unread byte. A copy serves to look ahead.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor<'a> {
    text: &'a [u8],
    offset: usize,
    /// The number of open levels of nesting.
    depth: usize,
}

impl<'a> Cursor<'a> {
    /// A cursor at the start of `text`.
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self { text, offset: 0, depth: 0 }
    }

    /// Enters a level of nesting. The limit keeps a recursive parser within its stack.
    pub(crate) fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > QUERY_DEPTH_MAX {
            return Err(Error::too_many("levels of nesting", QUERY_DEPTH_MAX));
        }
        Ok(())
    }

    /// Leaves a level of nesting.
    pub(crate) fn ascend(&mut self) {
        self.depth -= 1;
    }

    /// Skips bytes, at most to the end.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.offset = self.text.len().min(self.offset + bytes);
    }

    /// Skips white space, and returns the next byte.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        self.offset = self.text.len() - self.rest().trim_ascii_start().len();
        self.rest().first().copied()
    }

    /// Skips white space, and then `token` if that follows, in either case. Returns whether it did.
    pub(crate) fn take(&mut self, token: &str) -> bool {
        self.peek();
        self.take_adjacent(token)
    }

    /// Like [`Self::take`], but skips no white space.
    pub(crate) fn take_adjacent(&mut self, token: &str) -> bool {
        let next = self.rest().get(..token.len());
        let found = next.is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        if found {
            self.advance(token.len());
        }
        found
    }

    /// Like [`Self::take`], but fails without the token.
    pub(crate) fn expect(&mut self, token: &str) -> Result<()> {
        if self.take(token) { Ok(()) } else { Err(self.expected(&format!("`{token}`"))) }
    }

    /// Reads the bytes that are accepted, or escaped by a backslash. The result keeps its
    /// backslashes.
    pub(crate) fn run(&mut self, accepts: &dyn Fn(u8) -> bool) -> &'a [u8] {
        let start = self.offset;
        loop {
            match self.rest() {
                [b'\\', ..] => self.advance(2),
                [byte, ..] if accepts(*byte) => self.advance(1),
                _ => return &self.text[start..self.offset],
            }
        }
    }

    /// Reads a word, and removes its backslashes.
    pub(crate) fn word(&mut self) -> Result<Vec<u8>> {
        match self.run(&is_word_byte) {
            [] => Err(self.expected("a word")),
            word => Ok(unescaped(word)),
        }
    }

    /// Reads the text between the `quote` at the cursor and the next unescaped one. The result
    /// keeps its backslashes.
    pub(crate) fn quoted(&mut self, quote: u8) -> Result<&'a [u8]> {
        self.advance(1);
        let text = self.run(&|byte| byte != quote);
        if self.rest().is_empty() {
            return Err(self.expected("a closing quote"));
        }
        self.advance(1);
        Ok(text)
    }

    /// The unread text.
    pub(crate) fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    /// Whether the last byte that was read belongs to a word.
    pub(crate) fn is_after_word(&self) -> bool {
        self.text[..self.offset].last().is_some_and(|&byte| is_word_byte(byte))
    }

    /// The syntax error for a text that lacks `wanted` at the cursor.
    pub(crate) fn expected(&self, wanted: &str) -> Error {
        let near = if self.rest().is_empty() { "the end".to_owned() } else { shown(self.rest()) };
        Error::Syntax { offset: self.offset, near, wanted: wanted.to_owned() }
    }
}
