//! Puts white space into a compact text, for people.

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
    /// Gives each item a line. Returns `None` if the result would exceed `bytes_max`.
    pub fn apply(self, mut text: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut push = |part: &[u8], times: usize| {
            let fits = out.len() + part.len() * times <= bytes_max;
            if fits && !part.is_empty() {
                (0..times).for_each(|_| out.extend_from_slice(part));
            }
            fits
        };
        let mut depth = 0_usize;
        while !text.is_empty() {
            let token = text.split_off(..token_len(text))?;
            let fits = match token {
                b"[" | b"{" | b"," => {
                    depth += usize::from(token != b",");
                    push(token, 1) && push(self.newline, 1) && push(self.indent, depth)
                }
                b"]" | b"}" => {
                    depth = depth.saturating_sub(1);
                    push(self.newline, 1) && push(self.indent, depth) && push(token, 1)
                }
                b":" => push(token, 1) && push(self.space, 1),
                _ => push(token, 1),
            };
            if !fits {
                return None;
            }
        }
        Some(out)
    }
}

/// An empty array or object is one token, and so stays on its line.
fn token_len(text: &[u8]) -> usize {
    match text {
        [b'"', ..] => scan::string_len(text),
        [b'[', b']', ..] | [b'{', b'}', ..] => 2,
        _ => 1,
    }
}
