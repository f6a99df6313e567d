//! The tokenizer: splits a text into words, folds their case, and tests whether words are near each
//! other.
//!
//! White space and punctuation other than `_` separate words, unless a backslash escapes them. To
//! *fold* a word is to put it into small letters. Stop words are dropped, and take no position. A
//! text need not be UTF-8: other bytes count as letters, and stay as they are.
//!
//! Documents (`index/dictionary.rs`) and queries (`query/terms.rs`) must be split and folded alike,
//! or a query would miss its own words. So both use only the functions here.

use std::ops::Range;

/// Redis's default stop words.
const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such \
                          that the their then there these they this to was will with";

/// The words that are neither indexed nor searched.
#[derive(Debug, PartialEq)]
pub(crate) struct StopWords {
    /// The folded words, in ascending order.
    pub(crate) sorted: Vec<Vec<u8>>,
    /// A filter before the binary search: for each first byte, a bit for each length of a stop
    /// word, modulo 32. Most words fail this filter.
    lengths: [u32; 256],
}

impl StopWords {
    /// The list of `STOPWORDS`.
    pub(crate) fn new(words: &[&[u8]]) -> Self {
        let mut sorted: Vec<_> = words.iter().map(|word| folded(word)).collect();
        sorted.sort_unstable();
        let mut lengths = [0; 256];
        for word in sorted.iter().filter(|word| !word.is_empty()) {
            lengths[word[0] as usize] |= length_bit(word);
        }
        Self { sorted, lengths }
    }

    /// The list of an index without `STOPWORDS`.
    pub(crate) fn standard() -> Self {
        Self::new(&STOP_WORDS.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    /// Whether a folded word is on the list.
    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        word.first().is_some_and(|&first| self.lengths[first as usize] & length_bit(word) != 0)
            && self.sorted.binary_search_by(|it| it.as_slice().cmp(word)).is_ok()
    }
}

fn length_bit(word: &[u8]) -> u32 {
    1 << (word.len() % 32)
}

/// Whether a byte may be part of a word. Beyond ASCII, only [`separator_bytes`] can tell.
pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Returns the length of the separator with which `text` begins, or 0 if there is none. A backslash
/// is no separator: it joins the next byte to a word.
#[inline]
pub(crate) fn separator_bytes(text: &[u8]) -> usize {
    match text {
        [] | [b'\\', ..] => 0,
        [byte, ..] if byte.is_ascii() => usize::from(!is_word_byte(*byte)),
        _ => {
            let head = &text[..text.len().min(char::MAX.len_utf8())];
            let first = head.utf8_chunks().next().and_then(|chunk| chunk.valid().chars().next());
            first.filter(|&first| is_unicode_separator(first)).map_or(0, char::len_utf8)
        }
    }
}

/// Whether a character beyond ASCII is white space or common punctuation. The list is fixed, so
/// that a new version of Unicode can't change how a text is split.
fn is_unicode_separator(character: char) -> bool {
    matches!(
        character,
        // Spaces, line breaks, the zero-width space and the byte order mark.
        '\u{85}' | '\u{a0}' | '\u{1680}' | '\u{2000}'..='\u{200b}' | '\u{2028}' | '\u{2029}'
        | '\u{202f}' | '\u{205f}' | '\u{3000}' | '\u{feff}'
        // Quotes, dashes, bullets and the ellipsis.
        | '¡' | '«' | '»' | '¿' | '\u{2010}'..='\u{2027}' | '\u{2030}'..='\u{203e}'
        | '\u{2041}'..='\u{2053}' | '\u{2055}'..='\u{205e}'
        // The marks of Greek, Armenian, Arabic and Devanagari sentences.
        | '\u{37e}' | '\u{387}' | '\u{589}' | '\u{60c}' | '\u{61b}' | '\u{61f}' | '\u{6d4}'
        | '\u{964}' | '\u{965}'
        // The marks and brackets of Chinese and Japanese, and the wide forms of ASCII's.
        | '\u{3001}'..='\u{3003}' | '\u{3008}'..='\u{3011}' | '\u{3014}'..='\u{301f}' | '\u{30fb}'
        | '\u{ff01}'..='\u{ff0f}' | '\u{ff1a}'..='\u{ff20}' | '\u{ff3b}'..='\u{ff3e}' | '\u{ff40}'
        | '\u{ff5b}'..='\u{ff65}'
    )
}

/// Returns the text in small letters. Each character folds alone, so a prefix stays a prefix.
pub(crate) fn folded(text: &[u8]) -> Vec<u8> {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for small in chunk.valid().chars().flat_map(char::to_lowercase) {
            // Greek has another sigma at the end of a word, but only one capital for both.
            let small = if small == 'ς' { 'σ' } else { small };
            folded.extend(small.encode_utf8(&mut [0; 4]).bytes());
        }
        folded.extend_from_slice(chunk.invalid());
    }
    folded
}

/// Returns the text under Unicode's full case folding, in which `Straße` equals `STRASSE`. Sort
/// values use this folding.
pub(crate) fn fully_folded(text: &[u8]) -> Vec<u8> {
    let small = folded(text);
    let Ok(small) = str::from_utf8(&small) else { return small };
    if small.is_ascii() {
        return small.into();
    }
    // Capitals spell out `ß` and ligatures. Only the dotless `ı` must not pass through its capital.
    let capitals: Vec<String> = small.split('ı').map(str::to_uppercase).collect();
    folded(capitals.join("ı").as_bytes())
}

/// Returns a folded text without the dots that [`folded`] leaves of `İ`, or `None` if it has none.
/// Unicode folds `İ` to `i` and a combining dot, which nobody types.
pub(crate) fn dotless(folded: &[u8]) -> Option<Vec<u8>> {
    const DOTTED_I: &[u8] = "i\u{307}".as_bytes();
    if folded.is_ascii() {
        return None;
    }
    let mut plain = Vec::with_capacity(folded.len());
    for &byte in folded {
        plain.push(byte);
        if plain.ends_with(DOTTED_I) {
            plain.truncate(plain.len() - DOTTED_I.len() + 1);
        }
    }
    (plain.len() < folded.len()).then_some(plain)
}

/// Removes the backslashes that escape a byte. A backslash at the end stays.
pub(crate) fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        plain.push(if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte });
    }
    plain
}

/// The value of a parameter without the backslashes that escape punctuation or white space.
/// Other backslashes stay, as in `C:\dir`.
pub(crate) fn unescaped_parameter(value: &[u8]) -> Vec<u8> {
    let is_escapable = |byte: &u8| byte.is_ascii_punctuation() || byte.is_ascii_whitespace();
    let mut plain = Vec::with_capacity(value.len());
    let mut bytes = value.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        let escaped = if byte == b'\\' { bytes.next_if(is_escapable) } else { None };
        plain.push(escaped.unwrap_or(byte));
    }
    plain
}

/// Splits a query's word at the separators beyond ASCII, which the query's grammar does not know.
/// The pieces keep their backslashes. An empty word gives one empty piece, and no other piece is
/// empty.
pub(crate) fn pieces(word: &[u8]) -> Vec<&[u8]> {
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut at = 0;
    while let Some(&byte) = word.get(at) {
        let separator = if byte.is_ascii() { 0 } else { separator_bytes(&word[at..]) };
        if separator == 0 {
            at += if byte == b'\\' { 2 } else { 1 };
            continue;
        }
        pieces.push(&word[start..at]);
        at += separator;
        start = at;
    }
    pieces.push(&word[start..]);
    pieces.retain(|piece| !piece.is_empty() || word.is_empty());
    pieces
}

/// Visits the folded words of `text`, without stop words. An empty text has one empty word, which
/// the query `""` finds.
pub(crate) fn split(text: &[u8], stop_words: &StopWords, visit: &mut dyn FnMut(&[u8])) {
    tokenize(text, stop_words, |word, _| visit(word));
}

/// Like [`split`], but also passes the range of each word's bytes in `text`.
pub(crate) fn tokenize(
    text: &[u8],
    stop_words: &StopWords,
    mut visit: impl FnMut(&[u8], Range<usize>),
) {
    if text.is_empty() {
        visit(text, 0..0);
    }
    let mut word = Vec::new();
    let mut start = 0;
    while start < text.len() {
        let end = start + read_word(&text[start..], &mut word);
        if !word.is_empty() && !stop_words.contains(&word) {
            visit(&word, start..end);
        }
        start = end + separator_bytes(&text[end..]);
    }
}

/// Replaces `word` by the folded word with which `text` begins, which is empty at a separator.
/// Returns the bytes that the word takes in `text`.
fn read_word(text: &[u8], word: &mut Vec<u8>) -> usize {
    word.clear();
    let mut rest = text;
    while separator_bytes(rest) == 0 {
        // Takes the byte after a backslash, or else the next byte.
        let ([b'\\', byte, after @ ..] | [byte, after @ ..]) = rest else { break };
        // A backslash at the end of the text escapes nothing, and is dropped.
        if rest != b"\\" {
            word.push(byte.to_ascii_lowercase());
        }
        rest = after;
    }
    if !word.is_ascii() {
        *word = folded(word);
    }
    text.len() - rest.len()
}

/// The limits of `SLOP` and `INORDER` on the positions of a query's words.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Proximity {
    /// The number of other words that may stand between the first and the last.
    pub(crate) slop: usize,
    /// Whether the words must stand in the order of the query.
    pub(crate) in_order: bool,
}

impl Proximity {
    /// No limit.
    pub(crate) const ANY: Self = Self { slop: usize::MAX, in_order: false };
    /// The limits of a phrase in quotes.
    pub(crate) const PHRASE: Self = Self { slop: 0, in_order: true };

    /// Whether one window of a text has all words of the query. `positions` has a list for each of
    /// those words: its ascending positions in the text.
    pub(crate) fn holds(self, positions: &[Vec<usize>]) -> bool {
        positions.iter().flatten().any(|&start| self.holds_from(start, positions))
    }

    /// Whether the window that begins at `start` has a position of each list. Taking the earliest
    /// position each time leaves the most room for the later words.
    fn holds_from(self, start: usize, positions: &[Vec<usize>]) -> bool {
        let end = (start + positions.len()).saturating_add(self.slop);
        let mut from = start;
        for list in positions {
            match list.get(list.partition_point(|&position| position < from)) {
                Some(&position) if position < end && self.in_order => from = position + 1,
                // Without `INORDER`, one position may serve several words. Differs: Redis needs two
                // for a word that the query has twice.
                Some(&position) if position < end => {}
                _ => return false,
            }
        }
        true
    }
}
