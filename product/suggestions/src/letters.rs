//! The letters of a text, without their case.
//!
//! As in Redis, a letter is the first character of a character's case folding, so `ß` is `s`. A
//! byte that is not UTF-8 is a letter of its own. The order of stored suggestions follows from the
//! folding, so other Unicode tables need a feature level and a new sort.

use std::cmp::Ordering;

use caseless::Caseless as _;

/// A folded character, or [`FIRST_BYTE_LETTER`] plus a byte.
pub(crate) type Letter = u32;

const FIRST_BYTE_LETTER: Letter = char::MAX as Letter + 1;

pub(crate) fn letters(mut text: &[u8]) -> impl Iterator<Item = Letter> {
    std::iter::from_fn(move || {
        let first = *text.first()?;
        let (letter, len) =
            if first.is_ascii() { (first.to_ascii_lowercase().into(), 1) } else { wide(text) };
        text = &text[len..];
        Some(letter)
    })
}

/// The text that consists of these letters.
pub(crate) fn text_of(letters: &[Letter]) -> Vec<u8> {
    let mut text = Vec::with_capacity(letters.len());
    for &letter in letters {
        match char::from_u32(letter) {
            Some(folded) => text.extend_from_slice(folded.encode_utf8(&mut [0; 4]).as_bytes()),
            None => text.push((letter - FIRST_BYTE_LETTER) as u8),
        }
    }
    text
}

/// The order of a dictionary: by letters, and then by bytes.
pub(crate) fn order(one: &[u8], other: &[u8]) -> Ordering {
    letters(one).cmp(letters(other)).then_with(|| one.cmp(other))
}

/// The place of a text relative to all texts that begin with a prefix.
pub(crate) fn order_to_prefix(text: &[u8], prefix: &[Letter]) -> Ordering {
    letters(text).take(prefix.len()).cmp(prefix.iter().copied())
}

/// The first letter of a text that does not begin with ASCII, and its length in bytes.
fn wide(text: &[u8]) -> (Letter, usize) {
    let len = text[0].leading_ones() as usize;
    let character = text.get(..len).and_then(|bytes| str::from_utf8(bytes).ok());
    match character.and_then(|character| character.chars().default_case_fold().next()) {
        Some(folded) => (folded.into(), len),
        None => (FIRST_BYTE_LETTER + Letter::from(text[0]), 1),
    }
}
