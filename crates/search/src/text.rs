//! Words: how a text is split, folded and stemmed, and when words are near each other.
//!
//! ASCII characters other than letters, digits and `_` separate words, unless a backslash escapes
//! them. Stop words are dropped, and take no position.

use std::panic::catch_unwind;

use rust_stemmers::{Algorithm, Stemmer};

use crate::error::{Error, Result, shown};

/// Longer words are identifiers, and are their own stems.
const STEMMED_BYTES_MAX: usize = 64;

/// Redis's default stop words.
const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such \
                          that the their then there these they this to was will with";

const LANGUAGES: [(&str, Algorithm); 18] = [
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("english", Algorithm::English),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

/// A language with a Snowball stemmer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Language {
    pub(crate) name: &'static str,
    algorithm: Algorithm,
}

impl Language {
    pub(crate) const ENGLISH: Self = Self { name: "english", algorithm: Algorithm::English };

    pub(crate) fn parse(word: &[u8]) -> Result<Self> {
        match LANGUAGES.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())) {
            Some(&(name, algorithm)) => Ok(Self { name, algorithm }),
            None => Err(Error::unsupported(&format!("LANGUAGE {}", shown(word)))),
        }
    }

    pub(crate) fn stem(self, word: &[u8]) -> Vec<u8> {
        match str::from_utf8(word) {
            Ok(word) if word.len() <= STEMMED_BYTES_MAX => {
                // The library panics on a few Greek words. Such a word is its own stem.
                let stem = catch_unwind(|| Stemmer::create(self.algorithm).stem(word));
                stem.unwrap_or(word.into()).into_owned().into_bytes()
            }
            _ => word.to_vec(),
        }
    }
}

/// The words that are neither indexed nor searched.
#[derive(Debug, PartialEq)]
pub(crate) struct StopWords {
    pub(crate) sorted: Vec<Vec<u8>>,
    /// For each first byte, a bit for each length. Most words need no further comparison.
    lengths: [u32; 256],
}

impl StopWords {
    pub(crate) fn new(words: &[&[u8]]) -> Self {
        let mut sorted: Vec<_> = words.iter().map(|word| folded(word)).collect();
        sorted.sort_unstable();
        let mut lengths = [0; 256];
        for word in sorted.iter().filter(|word| !word.is_empty()) {
            lengths[word[0] as usize] |= length_bit(word);
        }
        Self { sorted, lengths }
    }

    pub(crate) fn standard() -> Self {
        Self::new(&STOP_WORDS.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        word.first().is_some_and(|&first| self.lengths[first as usize] & length_bit(word) != 0)
            && self.sorted.binary_search_by(|it| it.as_slice().cmp(word)).is_ok()
    }
}

fn length_bit(word: &[u8]) -> u32 {
    1 << (word.len() % 32)
}

pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// The text in small letters. Each character folds alone, so a prefix stays a prefix.
pub(crate) fn folded(text: &[u8]) -> Vec<u8> {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for small in chunk.valid().chars().flat_map(char::to_lowercase) {
            let small = if small == 'ς' { 'σ' } else { small };
            folded.extend(small.encode_utf8(&mut [0; 4]).bytes());
        }
        folded.extend_from_slice(chunk.invalid());
    }
    folded
}

/// The text without the backslashes that escape a byte.
pub(crate) fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        plain.push(if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte });
    }
    plain
}

/// Visits the folded words of `text`. An empty text has one empty word, which `""` finds.
pub(crate) fn split(text: &[u8], stop_words: &StopWords, visit: &mut dyn FnMut(&[u8])) {
    if text.is_empty() {
        visit(text);
    }
    let text = folded(text);
    let mut word = Vec::new();
    let mut bytes = text.iter().copied();
    while bytes.len() > 0 {
        word.clear();
        loop {
            match bytes.next() {
                Some(b'\\') => word.extend(bytes.next()),
                Some(byte) if is_word_byte(byte) => word.push(byte),
                _ => break,
            }
        }
        if !word.is_empty() && !stop_words.contains(&word) {
            visit(&word);
        }
    }
}

/// The limits of `SLOP` and `INORDER` on the positions of a query's words.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Proximity {
    /// The number of other words that may stand between the first and the last.
    pub(crate) slop: usize,
    pub(crate) in_order: bool,
}

impl Proximity {
    pub(crate) const ANY: Self = Self { slop: usize::MAX, in_order: false };
    pub(crate) const PHRASE: Self = Self { slop: 0, in_order: true };

    /// Whether words with these ascending positions stand close enough somewhere.
    pub(crate) fn holds(self, positions: &[Vec<usize>]) -> bool {
        positions.iter().flatten().any(|&start| self.holds_from(start, positions))
    }

    fn holds_from(self, start: usize, positions: &[Vec<usize>]) -> bool {
        let end = (start + positions.len()).saturating_add(self.slop);
        let mut from = start;
        for list in positions {
            match list.get(list.partition_point(|&position| position < from)) {
                Some(&position) if position < end && self.in_order => from = position + 1,
                Some(&position) if position < end => {}
                _ => return false,
            }
        }
        true
    }
}
