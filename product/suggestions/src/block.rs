//! A block: a piece with consecutive suggestions. Its tag has the bits of its highest score, so a
//! search can pass the block without reading it.
//!
//! | bytes | field of a suggestion; numbers are little-endian |
//! |---|---|
//! | 4 | the score |
//! | 4 | the length of the payload |
//! | 2 | the length of the text |
//! | 1 | the number of letters in the text |
//! | … | the text, and the payload |

use flotilla_module::Piece;

use crate::letters::letters;

const HEAD_BYTES: usize = 11;

/// The longest block with several suggestions. A change copies and hashes one block.
const BLOCK_BYTES_MAX: usize = 512;

/// Redis's limit on a text.
const TEXT_BYTES_MAX: usize = 512;

/// An entry of a dictionary.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Suggestion<'a> {
    pub(crate) text: &'a [u8],
    pub(crate) score: f32,
    pub(crate) payload: &'a [u8],
    pub(crate) letters: u8,
}

impl<'a> Suggestion<'a> {
    /// Returns `None` for a text that is empty, or has over 255 letters or 512 bytes.
    pub fn new(text: &'a [u8], score: f32, payload: &'a [u8]) -> Option<Self> {
        assert!(!score.is_nan(), "a score is a number");
        if !(1..=TEXT_BYTES_MAX).contains(&text.len()) {
            return None;
        }
        let letters = u8::try_from(letters(text).count()).ok()?;
        Some(Self { text, score, payload, letters })
    }

    /// The text, in its original case.
    pub fn text(&self) -> &'a [u8] {
        self.text
    }

    /// The payload; empty if there is none.
    pub fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// The bytes that the suggestion takes in a block.
    pub fn stored_bytes(&self) -> usize {
        HEAD_BYTES + self.text.len() + self.payload.len()
    }

    fn write_to(&self, block: &mut Vec<u8>) {
        block.extend_from_slice(&self.score.to_le_bytes());
        block.extend_from_slice(&(self.payload.len() as u32).to_le_bytes());
        block.extend_from_slice(&(self.text.len() as u16).to_le_bytes());
        block.push(self.letters);
        block.extend_from_slice(self.text);
        block.extend_from_slice(self.payload);
    }
}

/// Makes blocks of sorted suggestions. Halving leaves room for later additions.
pub(crate) fn cut(suggestions: &[Suggestion<'_>]) -> Vec<Piece> {
    let mut blocks = Vec::new();
    push_blocks(suggestions, &mut blocks);
    blocks
}

fn push_blocks(suggestions: &[Suggestion<'_>], blocks: &mut Vec<Piece>) {
    let Some(highest) = suggestions.iter().map(|it| it.score).max_by(f32::total_cmp) else {
        return;
    };
    let bytes = suggestions.iter().map(Suggestion::stored_bytes).sum();
    if bytes > BLOCK_BYTES_MAX && suggestions.len() > 1 {
        let (lower, upper) = suggestions.split_at(suggestions.len() / 2);
        push_blocks(lower, blocks);
        push_blocks(upper, blocks);
        return;
    }
    let mut block = Vec::with_capacity(bytes);
    for suggestion in suggestions {
        suggestion.write_to(&mut block);
    }
    blocks.push(Piece::new(highest.to_bits().into(), &block));
}

/// The suggestions in the bytes of a block.
pub(crate) fn suggestions(mut block: &[u8]) -> impl Iterator<Item = Suggestion<'_>> {
    std::iter::from_fn(move || {
        let score = f32::from_le_bytes(take(&mut block)?);
        let payload_len = u32::from_le_bytes(take(&mut block)?);
        let text_len = u16::from_le_bytes(take(&mut block)?);
        let [letters] = take(&mut block)?;
        let text = block.split_off(..usize::from(text_len))?;
        let payload = block.split_off(..payload_len as usize)?;
        Some(Suggestion { text, score, payload, letters })
    })
}

pub(crate) fn first_text(block: &Piece) -> &[u8] {
    suggestions(block.bytes()).next().expect("no block is empty").text
}

pub(crate) fn highest_score(block: &Piece) -> f32 {
    f32::from_bits(block.tag() as u32)
}

fn take<const LEN: usize>(bytes: &mut &[u8]) -> Option<[u8; LEN]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*taken)
}
