//! Redis's glob patterns: `*`, `?`, `[a-z]`, `[^a]`, and `\` to escape a byte.
//!
//! `KEYS`, the `SCAN`s, subscriptions and ACL rules use such patterns. The patterns come from
//! clients, and a backtracking matcher could hold the event loop for minutes. As in Redis, no
//! pattern is malformed: an unclosed class ends with the pattern, and a last `\` stands for itself.
//!
//! Each element of a pattern, except a star, matches one byte. For each byte value, a bit row marks
//! the matching elements. Each part between two stars is searched in one pass (Shift-And), starting
//! where the previous part ended, so no byte of a text is examined for two parts. The time is at
//! most the text's length times an eighth of the pattern's length, however many stars there are.

use std::ops::Range;

use crate::limits::GLOB_BYTES_MAX;

/// Number of 64-bit words for one bit per element of the longest pattern.
const WORDS_MAX: usize = GLOB_BYTES_MAX / 64;

/// A compiled pattern.
///
/// ```
/// use flotilla_kv::execute::Glob;
///
/// let glob = Glob::new(b"user:*:[0-9]", usize::MAX).expect("a short pattern");
/// assert!(glob.matches(b"user:ann:7") && !glob.matches(b"user:ann"));
/// ```
#[derive(Debug)]
pub struct Glob {
    /// For each byte value, a row of `words` words: the elements that match the byte.
    masks: Vec<u64>,
    /// The number of 64-bit words in a row.
    words: usize,
    /// The number of elements, which is also the length of the shortest text that matches.
    elements: usize,
    /// The elements before the first star, between stars, and after the last one.
    parts: Vec<Range<usize>>,
    /// As in Redis `*` matches an empty key, and `**` does not.
    matches_empty: bool,
}

impl Glob {
    /// Compiles a pattern for texts of at most `longest` bytes. `None` if no such text can match,
    /// or if the pattern is longer than 1 KiB.
    pub fn new(pattern: &[u8], longest: usize) -> Option<Self> {
        if pattern.len() > GLOB_BYTES_MAX {
            return None;
        }
        let words = pattern.len().min(longest).div_ceil(64);
        let matches_empty = matches!(pattern, b"" | b"*");
        let masks = vec![0; 256 * words];
        let parts = Vec::new();
        let mut glob = Self { masks, words, elements: 0, parts, matches_empty };
        let mut at = 0;
        let mut start = 0;
        while let Some(&byte) = pattern.get(at) {
            at += 1;
            // Each element takes one byte of the text.
            if byte != b'*' && glob.elements == longest {
                return None;
            }
            match byte {
                // Consecutive stars are equivalent to one.
                b'*' if !glob.parts.is_empty() && start == glob.elements => {}
                b'*' => {
                    glob.parts.push(start..glob.elements);
                    start = glob.elements;
                }
                b'?' => glob.add(0..=u8::MAX),
                b'[' => {
                    let (has, end) = class(pattern, at);
                    glob.add((0..=u8::MAX).filter(|&byte| has[usize::from(byte)]));
                    at = end;
                }
                b'\\' if at < pattern.len() => {
                    glob.add([pattern[at]]);
                    at += 1;
                }
                own => glob.add([own]),
            }
        }
        glob.parts.push(start..glob.elements);
        Some(glob)
    }

    /// Whether the whole of `text` matches, bytewise and case-sensitively.
    pub fn matches(&self, text: &[u8]) -> bool {
        if text.is_empty() {
            return self.matches_empty;
        }
        // A pattern without a star has one part, which must match the whole text.
        let [first, between @ .., last] = &self.parts[..] else {
            return text.len() == self.elements && self.matches_at(0, text);
        };
        if text.len() < self.elements {
            return false;
        }
        let (head, rest) = text.split_at(first.len());
        let (rest, tail) = rest.split_at(rest.len() - last.len());
        // The outer parts are anchored at the ends. Each part between them takes its earliest
        // match, which leaves the most text for the later parts.
        self.matches_at(first.start, head)
            && self.matches_at(last.start, tail)
            && between.iter().try_fold(rest, |rest, part| self.rest_after(part, rest)).is_some()
    }

    /// Adds an element that matches these bytes.
    fn add(&mut self, bytes: impl IntoIterator<Item = u8>) {
        let word = self.elements / 64;
        let bit = 1_u64 << (self.elements % 64);
        for byte in bytes {
            self.masks[usize::from(byte) * self.words + word] |= bit;
        }
        self.elements += 1;
    }

    /// Whether the bytes match the elements from `first` on.
    fn matches_at(&self, first: usize, text: &[u8]) -> bool {
        (first..).zip(text).all(|(at, &byte)| {
            (self.masks[usize::from(byte) * self.words + at / 64] >> (at % 64)) & 1 == 1
        })
    }

    /// The rest of the text after the first match of `part`, which must not be empty; `None`
    /// without a match.
    fn rest_after<'a>(&self, part: &Range<usize>, text: &'a [u8]) -> Option<&'a [u8]> {
        let low = part.start / 64;
        let high = (part.end - 1) / 64;
        let first = 1_u64 << (part.start % 64);
        let last = 1_u64 << ((part.end - 1) % 64);
        // Shift-And state: the elements at which a prefix of the part ends in the last byte.
        let mut state = [0_u64; WORDS_MAX];
        for (at, &byte) in text.iter().enumerate() {
            let row = usize::from(byte) * self.words;
            // A match may begin at each byte, so the part's first bit is shifted in.
            let mut carry = first;
            for (word, masks) in state.iter_mut().zip(&self.masks[row + low..=row + high]) {
                (*word, carry) = (((*word << 1) | carry) & masks, *word >> 63);
            }
            if state[high - low] & last != 0 {
                return Some(&text[at + 1..]);
            }
        }
        None
    }
}

/// The bytes of the class that begins at `at`, and the position after the class. An unclosed class
/// ends with the pattern.
fn class(pattern: &[u8], mut at: usize) -> ([bool; 256], usize) {
    let negated = pattern.get(at) == Some(&b'^');
    at += usize::from(negated);
    let mut has = [negated; 256];
    loop {
        let (first, last, length) = match pattern[at..] {
            [] => return (has, at),
            [b'\\', own, ..] => (own, own, 2),
            [b']', ..] => return (has, at + 1),
            [first, b'-', last, ..] => (first.min(last), first.max(last), 3),
            [own, ..] => (own, own, 1),
        };
        has[usize::from(first)..=usize::from(last)].fill(!negated);
        at += length;
    }
}

#[cfg(test)]
mod tests {
    use super::{GLOB_BYTES_MAX, Glob};

    fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
        let any = Glob::new(pattern, usize::MAX).expect("a short pattern").matches(text);
        let short = Glob::new(pattern, text.len()).is_some_and(|glob| glob.matches(text));
        assert_eq!(any, short, "{pattern:?} {text:?}");
        any
    }

    #[test]
    fn patterns_match_as_in_redis() {
        let matching: [(&[u8], &[u8]); 19] = [
            (b"*", b""),
            (b"", b""),
            (b"**a**", b"a"),
            (b"a*c", b"abbc"),
            (b"a*b*c", b"aXbYbZc"),
            (b"a?c", b"abc"),
            (b"a[bc]d", b"acd"),
            (b"a[^bc]d", b"axd"),
            (b"a[c-a]d", b"abd"),
            (b"a[a-", b"a-"),
            (b"a[b", b"ab"),
            (b"[^]", b"x"),
            (b"[\\]]", b"]"),
            (b"\\*", b"*"),
            (b"\\", b"\\"),
            (b"a\\", b"a\\"),
            (b"*\\?", b"what?"),
            (b"h[\xf0-\xff]", b"h\xf7"),
            (b"{a}*", b"{a}b"),
        ];
        for (pattern, text) in matching {
            assert!(glob_matches(pattern, text), "{pattern:?} {text:?}");
        }
        let differing: [(&[u8], &[u8]); 11] = [
            (b"**", b""),
            (b"", b"a"),
            (b"a", b""),
            (b"a", b"A"),
            (b"?", b""),
            (b"a*c", b"abcd"),
            (b"[]", b"]"),
            (b"[abc]", b"d"),
            (b"[^a-c]", b"b"),
            (b"\\*", b"a"),
            (b"a[", b"a"),
        ];
        for (pattern, text) in differing {
            assert!(!glob_matches(pattern, text), "{pattern:?} {text:?}");
        }
    }

    /// With a matcher that tries the last star at every byte and rereads a class each time, these
    /// patterns take minutes, or at least an election timeout.
    #[test]
    fn no_pattern_takes_long() {
        let text = b"a".repeat(4 << 20);
        let many_stars = b"*a".repeat(GLOB_BYTES_MAX / 2);
        let long_part = [b"*", &b"a".repeat(GLOB_BYTES_MAX - 2)[..], b"b"].concat();
        let long_class = [b"[", &b"x".repeat(GLOB_BYTES_MAX - 3)[..], b"]*"].concat();
        assert!(glob_matches(&many_stars, &text));
        assert!(!glob_matches(&many_stars, &text[..GLOB_BYTES_MAX / 2 - 1]));
        assert!(!glob_matches(&long_part, &text));
        assert!(glob_matches(&long_part, &[&text[..], b"b"].concat()));
        assert!(!glob_matches(&long_class, &text));
        assert!(Glob::new(&[0; GLOB_BYTES_MAX + 1], usize::MAX).is_none());
    }

    #[test]
    fn parts_are_found_across_words() {
        for length in [1, 63, 64, 65, 127, 128, 200] {
            let part: Vec<u8> = (0..length).map(|at| b'a' + (at % 23) as u8).collect();
            let pattern = [b"x*", &part[..], b"*?*", &part[..], b"*y"].concat();
            let text = [b"x", &part[..part.len() - 1], &part, b"-", &part, b"y"].concat();
            assert!(glob_matches(&pattern, &text), "{length}");
            let text = [b"x", &part[..], b"-", &part[..part.len() - 1], b"-y"].concat();
            assert!(!glob_matches(&pattern, &text), "{length}");
        }
    }
}
