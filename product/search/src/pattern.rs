//! Patterns that match a word or a tag: exact, with wildcards, or within an edit distance.
//!
//! The query parser builds patterns. A dictionary (`index/dictionary.rs`) expands a pattern to its
//! words, and visits only those that begin with [`Pattern::prefix`]. So every match must begin with
//! that prefix. The caller has already folded the case on both sides, unless a tag is
//! `CASESENSITIVE`.
//!
//! A client chooses both pattern and text, so a match counts its steps as work (`work.rs`), and
//! fails only when the work runs out.

use crate::error::Result;
use crate::text::{dotless, unescaped};
use crate::work::{STEP, Work};

/// A set of words or tags.
#[derive(Clone, Debug)]
pub(crate) enum Pattern {
    /// One word.
    Exact(Vec<u8>),
    /// A prefix, a suffix, an infix, or `w'…'`.
    Glob(Vec<Piece>),
    /// Words within a Levenshtein distance.
    Fuzzy { word: Vec<char>, edits_max: usize },
    /// The words that match another pattern once they are [`dotless`].
    Dotless(Box<Self>),
}

/// One element of a glob.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Piece {
    Byte(u8),
    /// `?`.
    AnyCharacter,
    /// `*`.
    AnyText,
}

impl Pattern {
    /// Makes the pattern for `text`, with a `*` before it if `open_start`, and after it if
    /// `open_end`.
    pub(crate) fn affix(text: Vec<u8>, open_start: bool, open_end: bool) -> Self {
        if !open_start && !open_end {
            return Self::Exact(text);
        }
        let mut pieces = Vec::new();
        if open_start {
            pieces.push(Piece::AnyText);
        }
        pieces.extend(text.into_iter().map(Piece::Byte));
        if open_end {
            pieces.push(Piece::AnyText);
        }
        Self::Glob(pieces)
    }

    /// Parses a text with backslash escapes. `wildcards` lists which of `*` and `?` are special.
    pub(crate) fn glob(text: &[u8], wildcards: &[u8]) -> Self {
        let mut pieces = Vec::new();
        let mut bytes = text.iter().copied();
        while let Some(byte) = bytes.next() {
            pieces.push(match byte {
                b'\\' => Piece::Byte(bytes.next().unwrap_or(byte)),
                b'*' if wildcards.contains(&byte) => Piece::AnyText,
                b'?' if wildcards.contains(&byte) => Piece::AnyCharacter,
                _ => Piece::Byte(byte),
            });
        }
        // A dictionary finds an exact word by one lookup, without a scan.
        if pieces.iter().all(|piece| matches!(piece, Piece::Byte(_))) {
            return Self::Exact(unescaped(text));
        }
        Self::Glob(pieces)
    }

    /// Matches the words that at most `edits_max` edits turn into `word`.
    pub(crate) fn fuzzy(word: &[u8], edits_max: usize) -> Self {
        Self::Fuzzy { word: String::from_utf8_lossy(word).chars().collect(), edits_max }
    }

    /// The same pattern, in which `İ` and `i` are one letter.
    pub(crate) fn ignoring_dots(self) -> Self {
        const DOT: char = '\u{307}';
        let inner = match self {
            Self::Exact(text) => Self::Exact(dotless(&text).unwrap_or(text)),
            Self::Glob(all) => {
                let dotted = "i\u{307}".bytes().map(Piece::Byte).collect::<Vec<_>>();
                let mut pieces = Vec::with_capacity(all.len());
                for piece in all {
                    pieces.push(piece);
                    if pieces.ends_with(&dotted) {
                        pieces.truncate(pieces.len() - DOT.len_utf8());
                    }
                }
                Self::Glob(pieces)
            }
            Self::Fuzzy { mut word, edits_max } => {
                word.dedup_by(|next, before| *next == DOT && *before == 'i');
                Self::Fuzzy { word, edits_max }
            }
            Self::Dotless(inner) => *inner,
        };
        Self::Dotless(Box::new(inner))
    }

    /// The bytes with which every match begins, for [`Self::Dotless`] without its dots.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        let literal = |piece: &Piece| match piece {
            Piece::Byte(byte) => Some(*byte),
            _ => None,
        };
        match self {
            Self::Exact(text) => text.clone(),
            Self::Glob(pieces) => pieces.iter().map_while(literal).collect(),
            Self::Fuzzy { .. } => Vec::new(),
            Self::Dotless(inner) => inner.prefix(),
        }
    }

    /// Whether the pattern asks for the empty string.
    pub(crate) fn is_empty(&self) -> bool {
        self.exact().is_some_and(<[u8]>::is_empty)
    }

    /// The pattern's word, if it has neither wildcards nor edits.
    pub(crate) fn exact(&self) -> Option<&[u8]> {
        match self {
            Self::Exact(text) => Some(text),
            Self::Dotless(inner) => inner.exact(),
            Self::Glob(_) | Self::Fuzzy { .. } => None,
        }
    }

    /// Whether the set has `text`.
    pub(crate) fn matches(&self, text: &[u8], work: &mut Work) -> Result<bool> {
        match self {
            Self::Exact(exact) => Ok(exact == text),
            Self::Glob(pieces) => glob_matches(pieces, text, work),
            Self::Dotless(inner) => inner.matches(dotless(text).as_deref().unwrap_or(text), work),
            Self::Fuzzy { word, edits_max } => {
                work.spend(text.len(), 1)?;
                let text = String::from_utf8_lossy(text);
                // No edit reaches the empty word of `INDEXEMPTY`. An edit changes the length by at
                // most one, so most words need no edit distance.
                if text.is_empty() || text.chars().count().abs_diff(word.len()) > *edits_max {
                    return Ok(false);
                }
                work.spend(text.len() * word.len(), STEP)?;
                Ok(edit_distance(word, &text) <= *edits_max)
            }
        }
    }
}

/// Matches a glob. The loop backtracks only to the last `*`, so the time is at most quadratic.
fn glob_matches(mut pieces: &[Piece], mut text: &[u8], work: &mut Work) -> Result<bool> {
    // The pieces after the last `*`, and the text at which those were last tried.
    let mut last_star = None;
    loop {
        work.spend(1, STEP)?;
        match (pieces, text) {
            ([], []) | ([Piece::AnyText], _) => return Ok(true),
            ([Piece::AnyText, rest @ ..], _) => last_star = Some((rest, text)),
            ([Piece::AnyCharacter, ..], [_, ..]) => text = after_character(text),
            ([Piece::Byte(wanted), ..], [byte, rest @ ..]) if wanted == byte => text = rest,
            _ => {
                // A mismatch: the last `*` takes one more character, if one is left.
                let Some((after_star, tried @ [_, ..])) = last_star else { return Ok(false) };
                pieces = after_star;
                text = after_character(tried);
                last_star = Some((pieces, text));
                continue;
            }
        }
        pieces = &pieces[1..];
    }
}

/// Skips one character of UTF-8, or one byte that begins no character. `text` must not be empty.
fn after_character(text: &[u8]) -> &[u8] {
    // The leading ones of a character's first byte give its length, and ASCII has none.
    let length = text[0].leading_ones() as usize;
    match text.split_at_checked(length) {
        Some((character, rest)) if length > 1 && str::from_utf8(character).is_ok() => rest,
        _ => &text[1..],
    }
}

/// Computes the Levenshtein distance in characters, by Wagner-Fischer with one row of the matrix.
fn edit_distance(word: &[char], text: &str) -> usize {
    let mut row: Vec<usize> = (0..=word.len()).collect();
    for character in text.chars() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (column, &wanted) in word.iter().enumerate() {
            let replaced = diagonal + usize::from(wanted != character);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[word.len()]
}
