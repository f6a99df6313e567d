//! Pretty-prints a JSON document, for `JSON.GET` with `INDENT`, `NEWLINE` and `SPACE`.
//!
//! The input is compact text. Strings stay as they are, and an empty array or object stays on one
//! line. The client chooses the white space, so the result is measured before it is allocated.

use crate::scan;

/// The texts between the tokens. By default all are empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout<'a> {
    /// Begins a line, once for each level.
    pub indent: &'a [u8],
    /// Ends a line.
    pub newline: &'a [u8],
    /// Follows the colon of a member.
    pub space: &'a [u8],
}

impl Layout<'_> {
    /// Gives each item of a compact text a line. Returns `None` if the result would exceed
    /// `bytes_max`.
    pub fn apply(self, text: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        // A long indent must fail before it fills the memory.
        let mut len = 0_usize;
        self.each_part(text, |part, times| len = len.saturating_add(part.len() * times));
        if len > bytes_max {
            return None;
        }
        let mut out = Vec::with_capacity(len);
        self.each_part(text, |part, times| {
            // An empty indent would still cost a step for each level.
            if !part.is_empty() {
                (0..times).for_each(|_| out.extend_from_slice(part));
            }
        });
        Some(out)
    }

    /// Passes the parts of the result to `emit`, each with the number of its repetitions.
    fn each_part(self, mut text: &[u8], mut emit: impl FnMut(&[u8], usize)) {
        let mut depth = 0_usize;
        // At the end, `token_len` still gives 1, so the split fails.
        while let Some(token) = text.split_off(..token_len(text)) {
            match token {
                b"[" | b"{" | b"," => {
                    // A bracket opens a level, and a comma stays in its own.
                    depth += usize::from(token != b",");
                    emit(token, 1);
                    emit(self.newline, 1);
                    emit(self.indent, depth);
                }
                b"]" | b"}" => {
                    depth = depth.saturating_sub(1);
                    emit(self.newline, 1);
                    emit(self.indent, depth);
                    emit(token, 1);
                }
                b":" => {
                    emit(token, 1);
                    emit(self.space, 1);
                }
                _ => emit(token, 1),
            }
        }
    }
}

/// Returns the length of the first token: a string, an empty array or object, or else one byte. So
/// an empty container stays on its line, and a number passes byte by byte.
fn token_len(text: &[u8]) -> usize {
    match text {
        [b'"', ..] => scan::string_len(text),
        [b'[', b']', ..] | [b'{', b'}', ..] => 2,
        _ => 1,
    }
}
