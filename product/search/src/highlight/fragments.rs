//! Writes a text for `HIGHLIGHT`, with tags around its matches, or for `SUMMARIZE`, as only the
//! fragments around those matches.
//!
//! A *match* is a word of the text that a term of the query finds. `mod.rs` passes the matches in
//! the order of the text, and a word once for each of its terms. A *fragment* is a run of matches
//! that stand close to each other.
//!
//! The cuts are those of Redis, which measures the context in bytes, and drops the word at each
//! cut, even at the text's ends. Differs: fragments rank by their number of distinct terms, since
//! the idf of a term would need the statistics of all shards. And no cut splits a character.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use crate::error::Result;
use crate::text::is_word_byte;
use crate::work::{BYTE, STEP, Work};

/// A match at most this many words after another one belongs to the same fragment.
const GAP_WORDS_MAX: usize = 8;
/// The assumed length of a word with its separator.
const WORD_BYTES: usize = 6;

/// A word of a text that a term finds.
#[derive(Debug)]
pub(super) struct Match {
    /// The word's bytes in the text.
    pub(super) span: Range<usize>,
    /// The number of words before the word, without stop words.
    pub(super) position: usize,
    /// The position of the term in the query.
    pub(super) term: usize,
}

/// The marks around each match.
#[derive(Clone, Debug)]
pub(super) struct Tags {
    open: Arc<[u8]>,
    close: Arc<[u8]>,
}

impl Default for Tags {
    fn default() -> Self {
        Self::new(b"<b>", b"</b>")
    }
}

impl Tags {
    /// The values of `TAGS`.
    pub(super) fn new(open: &[u8], close: &[u8]) -> Self {
        Self { open: open.into(), close: close.into() }
    }

    /// Appends a part of `text`, with tags around the `matches`, which lie in that part.
    pub(super) fn write(
        &self,
        text: &[u8],
        part: Range<usize>,
        matches: &[Match],
        out: &mut Vec<u8>,
        work: &mut Work,
    ) -> Result<()> {
        work.spend(part.len() + matches.len() * (self.open.len() + self.close.len()), STEP)?;
        let mut written = part.start;
        for word in matches.chunk_by(is_same_word) {
            let span = word[0].span.clone();
            out.extend_from_slice(&text[written..span.start]);
            written = span.end;
            out.extend_from_slice(&self.open);
            out.extend_from_slice(&text[span]);
            out.extend_from_slice(&self.close);
        }
        out.extend_from_slice(&text[written..part.end]);
        Ok(())
    }
}

/// The options of `SUMMARIZE`.
#[derive(Clone, Debug)]
pub(super) struct Summary {
    /// `FRAGS`.
    pub(super) fragments_max: usize,
    /// `LEN`: about this many words of a fragment are no matches.
    pub(super) context_words: usize,
    /// The text after each fragment.
    pub(super) separator: Arc<[u8]>,
}

impl Default for Summary {
    fn default() -> Self {
        Self { fragments_max: 3, context_words: 20, separator: b"... ".as_slice().into() }
    }
}

impl Summary {
    /// Appends the best fragments in the order of the text.
    pub(super) fn write(
        &self,
        text: &[u8],
        matches: &[Match],
        tags: &Tags,
        out: &mut Vec<u8>,
        work: &mut Work,
    ) -> Result<()> {
        let is_close = |a: &Match, b: &Match| b.position - a.position <= GAP_WORDS_MAX;
        let mut fragments: Vec<_> = matches.chunk_by(is_close).map(Fragment).collect();
        // The sort is stable, so the earlier of two equal fragments wins.
        fragments.sort_by_cached_key(|fragment| Reverse(fragment.distinct_terms()));
        fragments.truncate(self.fragments_max);
        fragments.sort_by_key(|fragment| fragment.span().start);
        for (number, fragment) in fragments.iter().enumerate() {
            // The context must not reach into the matches of a neighbouring fragment.
            let previous_end = fragments[..number].last().map_or(0, |it| it.span().end);
            let next_start = fragments.get(number + 1).map_or(text.len(), |it| it.span().start);
            let part = self.with_context(text, fragment, previous_end..next_start);
            let mut marked = Vec::new();
            tags.write(text, part, fragment.0, &mut marked, work)?;
            work.spend(self.separator.len(), STEP + BYTE)?;
            out.extend(with_single_spaces(&marked));
            out.extend_from_slice(&self.separator);
        }
        Ok(())
    }

    /// Appends the start of a text without matches, about as long as all fragments would be.
    pub(super) fn write_head(&self, text: &[u8], out: &mut Vec<u8>) {
        let words = self.context_words.saturating_mul(self.fragments_max).saturating_add(1);
        let end = character_end(text, words.saturating_mul(WORD_BYTES));
        let head = with_single_spaces(&text[..end]);
        // The last word goes, since the cut may have split it. Without any separator, one character
        // stays.
        let end = head.iter().rposition(|&byte| is_separator(byte)).unwrap_or(0) + 1;
        out.extend_from_slice(head[..character_end(&head, end)].trim_ascii_end());
    }

    /// Returns the range of a fragment with whole words of context on both sides. The context takes
    /// no match outside `room`.
    fn with_context(
        &self,
        text: &[u8],
        fragment: &Fragment<'_>,
        room: Range<usize>,
    ) -> Range<usize> {
        let span = fragment.span();
        let missing_words = self.context_words.saturating_sub(fragment.other_words());
        if missing_words == 0 || span.is_empty() {
            return span;
        }
        let side_bytes = (missing_words / 2).saturating_mul(WORD_BYTES);
        let from = span.start.saturating_sub(side_bytes).max(room.start);
        let before = bytes_beyond_cut_word(text[from..span.start].iter());
        // The byte after the last match always stays.
        let after_start = text.len().min(span.end + 1);
        let to =
            span.end.saturating_add(side_bytes).min(room.end).saturating_add(1).min(text.len());
        let after = bytes_beyond_cut_word(text[after_start..to].iter().rev());
        span.start - before..character_end(text, after_start + after)
    }
}

/// Matches that stand close to each other: at least one.
struct Fragment<'a>(&'a [Match]);

impl Fragment<'_> {
    /// The bytes from the first match to the last.
    fn span(&self) -> Range<usize> {
        self.0[0].span.start..self.0[self.0.len() - 1].span.end
    }

    /// The number of words between the matches.
    fn other_words(&self) -> usize {
        self.0.windows(2).map(|pair| (pair[1].position - pair[0].position).saturating_sub(1)).sum()
    }

    fn distinct_terms(&self) -> usize {
        let mut terms: Vec<usize> = self.0.iter().map(|found| found.term).collect();
        terms.sort_unstable();
        terms.dedup();
        terms.len()
    }
}

fn is_same_word(a: &Match, b: &Match) -> bool {
    a.position == b.position
}

/// Counts the bytes of a context, read from its cut inward, without the first word and the
/// separators after that word. The cut may have split that word.
fn bytes_beyond_cut_word<'a>(bytes: impl Iterator<Item = &'a u8>) -> usize {
    bytes.skip_while(|&&byte| !is_separator(byte)).skip_while(|&&byte| is_separator(byte)).count()
}

fn is_separator(byte: u8) -> bool {
    !is_word_byte(byte) && byte != b'\\'
}

/// The first offset from `at` on that splits no character of UTF-8, at most the text's end.
fn character_end(text: &[u8], at: usize) -> usize {
    let at = at.min(text.len());
    let is_continuation = |byte: &&u8| byte.leading_ones() == 1;
    at + text[at..].iter().take(char::MAX.len_utf8() - 1).take_while(is_continuation).count()
}

/// The text with one space for each run of white space.
fn with_single_spaces(text: &[u8]) -> Vec<u8> {
    let plain = |&byte: &u8| if byte.is_ascii_whitespace() { b' ' } else { byte };
    let mut spaced: Vec<u8> = text.iter().map(plain).collect();
    spaced.dedup_by(|next, previous| *next == b' ' && *previous == b' ');
    spaced
}
