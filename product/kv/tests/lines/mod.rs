//! Commands as lines of a script have them.

use flotilla_kv::ArgsBuf;

/// A word of a script as bytes: `''` is the empty one, and `\xNN` is a byte.
fn word(text: &str) -> Vec<u8> {
    if text == "''" {
        return Vec::new();
    }
    let mut pieces = text.split("\\x");
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at(2);
        bytes.push(u8::from_str_radix(digits, 16).expect("two hex digits after \\x"));
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

/// A whole request.
pub(crate) fn request(line: &str) -> ArgsBuf {
    let words: Vec<Vec<u8>> = line.split_whitespace().map(word).collect();
    ArgsBuf::from_slices(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())
}
