//! The two directions of a field: a column from values to documents, a cell from one document to
//! its values.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use smallvec::SmallVec;

use super::dictionary::Dictionary;
use super::vectors::Vectors;
use crate::content::Values;
use crate::definition::{Field, Kind, Schema};
use crate::geo::Place;
use crate::text::StopWords;
use crate::work::{INSERTION, LOOKUP, NEW_WORD};

/// Ends each text in a cell, so that no phrase spans two elements of an array.
const END_OF_TEXT: u32 = u32::MAX;
/// The bytes of a number in a half-full B-tree.
const NUMBER_BYTES: usize = 32;

#[derive(Clone, Debug)]
pub(super) enum Column {
    Text(Dictionary),
    Tags(Dictionary),
    /// Numbers, or the latitudes of places, each with its document.
    Sorted(BTreeSet<(i64, u32)>),
    Vectors(Vectors),
}

#[derive(Clone, Debug)]
pub(super) enum Cell {
    Empty,
    /// All words in their order, which gives positions and frequencies.
    Text(Box<[u32]>),
    Tags(SmallVec<[u32; 4]>),
    Numbers(SmallVec<[f64; 2]>),
    Places(Box<[Place]>),
}

impl Column {
    pub(super) fn new(field: &Field, schema: &Schema, seed: u64) -> Self {
        match field.kind {
            Kind::Text { .. } if field.flags.no_stem => Self::Text(Dictionary::new(None, seed)),
            Kind::Text { .. } => Self::Text(Dictionary::new(Some(schema.language), seed)),
            Kind::Tag { .. } => Self::Tags(Dictionary::new(None, seed)),
            Kind::Numeric | Kind::Geo => Self::Sorted(BTreeSet::new()),
            Kind::Vector { space, .. } => Self::Vectors(Vectors::new(space)),
        }
    }

    pub(super) fn insert(&mut self, id: u32, values: &Values<'_>, stop_words: &StopWords) -> Cell {
        match self {
            Self::Text(dictionary) => {
                let mut words = Vec::new();
                for text in &values.texts {
                    dictionary.insert_words(text, stop_words, id, &mut words);
                    words.push(END_OF_TEXT);
                }
                Cell::Text(words.as_slice().into())
            }
            Self::Tags(dictionary) => {
                Cell::Tags(values.tags.iter().map(|tag| dictionary.insert(tag, id)).collect())
            }
            Self::Sorted(sorted) => {
                let cell = match values.places.as_slice() {
                    [] => Cell::Numbers(values.numbers.as_slice().into()),
                    places => Cell::Places(places.into()),
                };
                sorted.extend(cell.sort_keys().map(|key| (key, id)));
                cell
            }
            Self::Vectors(vectors) => {
                for vector in &values.vectors {
                    vectors.insert(id, vector);
                }
                Cell::Empty
            }
        }
    }

    pub(super) fn remove(&mut self, id: u32, cell: &Cell) {
        match self {
            Self::Text(dictionary) | Self::Tags(dictionary) => {
                for &word in cell.texts().flatten().chain(cell.tags()) {
                    dictionary.remove(word, id);
                }
            }
            Self::Sorted(sorted) => {
                for key in cell.sort_keys() {
                    sorted.remove(&(key, id));
                }
            }
            Self::Vectors(vectors) => vectors.remove(id),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Text(dictionary) | Self::Tags(dictionary) => dictionary.bytes(),
            Self::Sorted(sorted) => sorted.len() * NUMBER_BYTES,
            Self::Vectors(vectors) => vectors.bytes(),
        }
    }

    /// The number of pairs of a value and a document that has it.
    pub(super) fn records(&self) -> u64 {
        match self {
            Self::Text(dictionary) | Self::Tags(dictionary) => dictionary.records(),
            Self::Sorted(sorted) => sorted.len() as u64,
            Self::Vectors(vectors) => vectors.count() as u64,
        }
    }

    /// The work of adding or removing all distinct values. A write costs the change of this sum.
    pub(super) fn values_work(&self) -> u64 {
        match self {
            Self::Text(dictionary) => dictionary.len() as u64 * NEW_WORD,
            Self::Tags(dictionary) => dictionary.len() as u64 * INSERTION,
            Self::Sorted(sorted) => sorted.len() as u64 * LOOKUP,
            Self::Vectors(vectors) => vectors.count() as u64 * LOOKUP,
        }
    }

    pub(super) fn dictionary(&self) -> &Dictionary {
        match self {
            Self::Text(dictionary) | Self::Tags(dictionary) => dictionary,
            _ => unreachable!("the parser checked the field's type"),
        }
    }

    pub(super) fn vectors(&self) -> &Vectors {
        let Self::Vectors(vectors) = self else {
            unreachable!("the parser checked the field's type")
        };
        vectors
    }

    /// The document of each number or latitude in `range`.
    pub(super) fn between(&self, range: RangeInclusive<f64>) -> impl Iterator<Item = u32> {
        let Self::Sorted(sorted) = self else {
            unreachable!("the parser checked the field's type")
        };
        let end = sort_key(*range.end());
        let from_start = sorted.range((sort_key(*range.start()), 0)..);
        from_start.take_while(move |(key, _)| *key <= end).map(|(_, id)| *id)
    }
}

impl Cell {
    /// The words of all texts, with marks between the texts that equal no word.
    pub(super) fn words(&self) -> &[u32] {
        if let Self::Text(words) = self { words } else { &[] }
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &[u32]> {
        self.words().split(|&word| word == END_OF_TEXT).filter(|text| !text.is_empty())
    }

    pub(super) fn tags(&self) -> &[u32] {
        if let Self::Tags(tags) = self { tags } else { &[] }
    }

    pub(super) fn numbers(&self) -> &[f64] {
        if let Self::Numbers(numbers) = self { numbers } else { &[] }
    }

    pub(super) fn places(&self) -> &[Place] {
        if let Self::Places(places) = self { places } else { &[] }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<(usize, Self)>()
            + size_of_val(self.words())
            + size_of_val(self.tags())
            + size_of_val(self.numbers())
            + size_of_val(self.places())
    }

    fn sort_keys(&self) -> impl Iterator<Item = i64> {
        let latitudes = self.places().iter().map(|place| place.latitude);
        self.numbers().iter().copied().chain(latitudes).map(sort_key)
    }
}

/// An integer with the order of `number`. Both zeros give 0.
fn sort_key(number: f64) -> i64 {
    let magnitude = number.abs().to_bits() as i64;
    if number < 0.0 { -magnitude } else { magnitude }
}
