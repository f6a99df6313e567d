//! Dictionaries that complete a prefix: the values of `FT.SUGADD` and `FT.SUGGET`.
//!
//! A dictionary is a sorted list of *suggestions*, each a text with a score and a payload. The
//! order ignores case (`letters.rs`), so the completions of a prefix are neighbours. Each piece is
//! a *block* of a few suggestions (`block.rs`). The crate knows neither keys nor commands.
//!
//! | Redis's item | contents |
//! |---|---|
//! | an unsigned | the number of suggestions; the following items repeat for each, in any order |
//! | a string, a double | the text with one more byte; the score |
//! | a string, from version 1 on | the payload with one more byte |
//! | an unsigned, from version 2 on | a number that only Redis's indexes use |
//!
//! # Invariants
//! - No block is empty, and no two suggestions have the same text.
//! - No score is NaN, whose bits differ between platforms.

mod block;
mod letters;
mod search;

use flotilla_module::{
    HeaderReader, HeaderWriter, Invalid, ItemReader, ItemWriter, Loaded, ModuleType, ModuleValue,
    Piece, Pieces,
};

pub use block::Suggestion;
pub use search::{Completions, Query};

/// The newest version of the items that we read. We write version 1, which Redis 7 reads too.
const LOADED_VERSION_MAX: u16 = 2;

/// A dictionary of suggestions.
#[derive(Clone, Debug, Default)]
pub struct Dictionary {
    len: usize,
    blocks: Pieces,
}

/// The effect of an addition on the score of a suggestion that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scoring {
    /// The new score replaces the old one.
    Replace,
    /// The scores add up.
    Increment,
}

/// The place of a text in a dictionary, until the next change.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    block: usize,
    /// The number of bytes that a change at this place copies.
    pub block_bytes: usize,
}

impl Dictionary {
    /// The description of this type.
    pub const TYPE: ModuleType = ModuleType { name: "trietype0", version: 1, load, read_header };

    /// Adds or updates a suggestion at the place of its text. An empty payload keeps the old one.
    pub fn add(&mut self, place: Place, mut new: Suggestion<'_>, scoring: Scoring) {
        let mut suggestions: Vec<_> = self.block(place.block).collect();
        let position = suggestions.binary_search_by(|it| letters::order(it.text, new.text));
        match position {
            Ok(position) => {
                let old = &mut suggestions[position];
                if scoring == Scoring::Increment {
                    new.score = number_or_zero(old.score + new.score);
                }
                old.score = new.score;
                if !new.payload.is_empty() {
                    old.payload = new.payload;
                }
            }
            Err(position) => suggestions.insert(position, new),
        }
        let blocks = block::cut(&suggestions);
        self.len += usize::from(position.is_err());
        self.replace_block(place.block, blocks);
    }

    /// Removes the suggestion with this text from its place. Returns whether there was one.
    pub fn remove(&mut self, place: Place, text: &[u8]) -> bool {
        if !self.block(place.block).any(|it| it.text == text) {
            return false;
        }
        let rest: Vec<_> = self.block(place.block).filter(|it| it.text != text).collect();
        let blocks = block::cut(&rest);
        self.len -= 1;
        self.replace_block(place.block, blocks);
        true
    }

    fn replace_block(&mut self, position: usize, mut new: Vec<Piece>) {
        let old = position..self.blocks.len().min(position + 1);
        if old.len() == 1 && new.len() == 1 {
            self.blocks.replace(position, new.remove(0));
        } else {
            self.blocks.splice(old, new);
        }
    }

    /// The number of suggestions.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no suggestion.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The place that has a text, or would have it.
    pub fn place_of(&self, text: &[u8]) -> Place {
        let block = self.last_block_where(&|first| letters::order(first, text).is_le());
        let block_bytes = if self.is_empty() { 0 } else { self.blocks.at(block).bytes().len() };
        Place { block, block_bytes }
    }

    /// The position of the last block for whose first text `is_before` holds, or else 0.
    fn last_block_where(&self, is_before: &dyn Fn(&[u8]) -> bool) -> usize {
        self.blocks.partition_point(|block| is_before(block::first_text(block))).saturating_sub(1)
    }

    /// The suggestions of a block; none beyond the last block.
    fn block(&self, position: usize) -> impl Iterator<Item = Suggestion<'_>> {
        let has_block = position < self.blocks.len();
        block::suggestions(if has_block { self.blocks.at(position).bytes() } else { &[] })
    }

    /// All suggestions from a block on.
    fn suggestions_from(&self, block: usize) -> impl Iterator<Item = Suggestion<'_>> {
        (block..self.blocks.len()).flat_map(|position| self.block(position))
    }
}

impl ModuleValue for Dictionary {
    fn module_type(&self) -> &'static ModuleType {
        &Self::TYPE
    }

    fn write_header(&self, header: &mut HeaderWriter<'_>) {
        header.number(self.len as u64);
    }

    fn pieces(&self) -> &Pieces {
        &self.blocks
    }

    fn pieces_mut(&mut self) -> &mut Pieces {
        &mut self.blocks
    }

    fn saved_parts(&self) -> usize {
        self.blocks.len().max(1)
    }

    fn save(&self, part: usize, _key: &[u8], items: &mut dyn ItemWriter) {
        if part == 0 {
            items.unsigned(self.len as u64);
        }
        for suggestion in self.block(part) {
            save_string(suggestion.text, items);
            items.double(suggestion.score.into());
            save_string(suggestion.payload, items);
        }
    }

    fn emit_commands(&self, key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) -> bool {
        // `FT.SUGADD` ignores the score 0, which only an increment can reach.
        if self.suggestions_from(0).any(|suggestion| suggestion.score == 0.0) {
            return false;
        }
        for Suggestion { text, score, payload, .. } in self.suggestions_from(0) {
            let score = format!("{:e}", f64::from(score));
            let words: [&[u8]; 6] =
                [b"FT.SUGADD", key, text, score.as_bytes(), b"PAYLOAD", payload];
            emit(if payload.is_empty() { &words[..4] } else { &words });
        }
        true
    }

    fn contents_digest(&self) -> u64 {
        let mut contents = HeaderWriter::hashing();
        for suggestion in self.suggestions_from(0) {
            contents.string(suggestion.text);
            contents.double(suggestion.score.into());
            contents.string(suggestion.payload);
        }
        contents.digest()
    }
}

fn load(version: u16, items: &mut dyn ItemReader) -> Loaded {
    if version > LOADED_VERSION_MAX {
        return Err(Invalid);
    }
    let mut loaded = Vec::new();
    for _ in 0..items.unsigned()? {
        let text = load_string(items)?;
        let score = number_or_zero(items.double()? as f32);
        let payload = if version >= 1 { load_string(items)? } else { Vec::new() };
        if version >= 2 {
            items.unsigned()?;
        }
        loaded.push((text, score, payload));
    }
    loaded.sort_unstable_by(|one, other| letters::order(&one.0, &other.0));
    if loaded.array_windows().any(|[one, other]| one.0 == other.0) {
        return Err(Invalid);
    }
    let suggestions = loaded.iter().map(|it| Suggestion::new(&it.0, it.1, &it.2).ok_or(Invalid));
    let suggestions = suggestions.collect::<Result<Vec<_>, _>>()?;
    let mut blocks = Pieces::default();
    blocks.splice(0..0, block::cut(&suggestions));
    Ok(Box::new(Dictionary { len: suggestions.len(), blocks }))
}

fn read_header(header: &mut HeaderReader<'_>) -> Loaded {
    Ok(Box::new(Dictionary { len: header.number()? as usize, blocks: Pieces::default() }))
}

fn save_string(string: &[u8], items: &mut dyn ItemWriter) {
    items.begin_string(string.len() + 1);
    items.string_bytes(string);
    items.string_bytes(&[0]);
}

fn load_string(items: &mut dyn ItemReader) -> Result<Vec<u8>, Invalid> {
    let (_end, string) = items.string()?.split_last().ok_or(Invalid)?;
    Ok(string.to_vec())
}

/// Replaces NaN and -0 with 0.
fn number_or_zero(score: f32) -> f32 {
    if score.is_nan() || score == 0.0 { 0.0 } else { score }
}
