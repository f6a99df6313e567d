//! Finds the ends of values in a compact text. Any other text gives some offset, but no panic.

/// The length of the value at the start of `text`.
pub(crate) fn value_len(text: &[u8]) -> usize {
    match text.first() {
        Some(b'"') => string_len(text),
        Some(b'[' | b'{') => container(text).len,
        _ => text.iter().position(|&byte| byte == b',').unwrap_or(text.len()),
    }
}

/// The length of the string at the start of `text`, with both quotes.
pub(crate) fn string_len(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(offset) = text.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        if text[at + offset] == b'"' {
            return at + offset + 1;
        }
        at += offset + 2;
    }
    text.len()
}

/// The offset of the string with which `text` ends.
pub(crate) fn last_string_start(text: &[u8]) -> usize {
    // A backslash precedes each quote inside a string, and never the opening one.
    let mut quotes = memchr::memrchr_iter(b'"', text).skip(1);
    quotes.find(|&at| !text[..at].ends_with(b"\\")).unwrap_or(0)
}

/// The size of an array or object.
pub(crate) struct Extent {
    pub(crate) len: usize,
    /// The most arrays and objects around each other, the outermost included.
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
