//! Finds the ends of values and the tokens in a compact text.
//!
//! Paths and edits have no tree, and find their way by these scans. The text was checked when it
//! was stored, so nothing here checks the syntax. Any other text gives some offset within that
//! text, but no panic.
//!
//! Brackets, commas and colons inside a string mean nothing. So each scan must begin outside
//! strings, and skips each string as a whole.

use std::ops::Range;

/// Most names are shorter than this. A plain loop finds their ends before a vector search starts.
const SHORT_STRING_BYTES: usize = 12;

/// Returns the length of the first value in the items of a container. `text` must lack the
/// container's closing bracket, since only a comma or the end of `text` ends a scalar.
pub(crate) fn value_len(text: &[u8]) -> usize {
    match text.first() {
        Some(b'"') => string_len(text),
        Some(b'[' | b'{') => container(text).len,
        _ => text.iter().position(|&byte| byte == b',').unwrap_or(text.len()),
    }
}

/// Returns the length of the number, boolean or null at the start of `text`, which may go on beyond
/// the closing bracket.
pub(crate) fn scalar_len(text: &[u8]) -> usize {
    text.iter().position(|byte| b",]}".contains(byte)).unwrap_or(text.len())
}

/// The length of the string at the start of `text`, with both quotes.
#[inline]
pub(crate) fn string_len(text: &[u8]) -> usize {
    let start = text.get(1..).unwrap_or_default().iter().take(SHORT_STRING_BYTES);
    match start.enumerate().find(|(_, byte)| matches!(byte, b'"' | b'\\')) {
        Some((inner_len, b'"')) => inner_len + 2,
        _ => long_string_len(text),
    }
}

/// [`string_len`] for a string that is long, or has escapes.
fn long_string_len(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(offset) = text.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        if text[at + offset] == b'"' {
            return at + offset + 1;
        }
        // A backslash: the next byte is escaped, and can't end the string.
        at += offset + 2;
    }
    text.len()
}

/// The offset after the string that begins at `start`.
#[inline]
fn string_end(text: &[u8], start: usize) -> usize {
    start + string_len(&text[start..])
}

/// Returns the offset of the opening quote of the string with which `text` ends.
pub(crate) fn last_string_start(text: &[u8]) -> usize {
    // A backslash precedes each quote inside a string, and never the opening one.
    let mut quotes = memchr::memrchr_iter(b'"', text).skip(1);
    quotes.find(|&at| !text[..at].ends_with(b"\\")).unwrap_or(0)
}

/// The size of an array or object.
pub(crate) struct Extent {
    pub(crate) len: usize,
    /// The deepest nesting of arrays and objects, the outermost included.
    pub(crate) depth: usize,
}

/// Measures the array or object at the start of `text`.
pub(crate) fn container(text: &[u8]) -> Extent {
    let mut extent = Extent { len: 1, depth: 1 };
    let mut open = 1;
    while open > 0 && extent.len < text.len() {
        let rest = &text[extent.len..];
        extent.len += match rest[0] {
            b'"' => string_len(rest),
            b'[' | b'{' => {
                open += 1;
                extent.depth = extent.depth.max(open);
                1
            }
            b']' | b'}' => {
                open -= 1;
                1
            }
            _ => 1,
        };
    }
    extent
}

/// A part of a text that shows its structure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// `[` or `{`.
    Open,
    /// `]` or `}`.
    Close,
    Comma,
    Colon,
    /// A name or a string, with its quotes.
    String,
}

impl Token {
    /// The number of open arrays and objects after this token.
    #[inline]
    pub(crate) fn depth_after(self, depth: u16) -> u16 {
        match self {
            Self::Open => depth.saturating_add(1),
            Self::Close => depth.saturating_sub(1),
            Self::Comma | Self::Colon | Self::String => depth,
        }
    }
}

/// Lists the tokens of a text that begins outside strings, with their ranges. Numbers, booleans and
/// null are no tokens.
#[inline]
pub(crate) fn tokens(text: &[u8]) -> impl Iterator<Item = (Token, Range<usize>)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let start = at;
            let byte = *text.get(at)?;
            at += 1;
            let token = match byte {
                b'[' | b'{' => Token::Open,
                b']' | b'}' => Token::Close,
                b',' => Token::Comma,
                b':' => Token::Colon,
                b'"' => {
                    at = string_end(text, start);
                    Token::String
                }
                _ => continue,
            };
            return Some((token, start..at));
        }
    })
}
