//! A *column*: the inverted index of one field, which leads from values to the ids of documents.
//!
//! [`Column`] picks the structure for the field's type. An insertion also writes the document's
//! [`Cell`], its share of the forward index, which leads from the id back to the values. A removal
//! gets that cell, and needs no old document. Shapes and vectors have no values in cells: their
//! columns find a document by its id.
//!
//! Invariant: a column holds a word, a tag or a number for a document exactly if that document's
//! cell has the value. Each removal asserts that the column has all values of the cell.
//!
//! The accessors for one type panic for a column of another type. The query parser checks the type
//! of each field, and the index refuses a query that was parsed under another definition.

use std::collections::BTreeSet;
use std::iter;
use std::ops::RangeInclusive;

use super::cell::{Cell, CellWriter, Format};
use super::dictionary::Dictionary;
use super::shapes::Shapes;
use super::vectors::Vectors;
use crate::analyzer::Analyzer;
use crate::content::Values;
use crate::definition::{Kind, Schema};
use crate::text::StopWords;
use crate::work::{INSERTION, LOOKUP, NEW_WORD};

/// The bytes of a number in a B-tree that is two thirds full.
const NUMBER_BYTES: usize = 28;

/// The structure for a field's type.
#[derive(Clone, Debug)]
pub(super) enum Column {
    Text(Dictionary),
    Tags(Dictionary),
    /// The [`sort_key`] of each number, or of each geo point's latitude, with its document.
    Sorted(BTreeSet<(i64, u32)>),
    Shapes(Shapes),
    Vectors(Vectors),
}

impl Column {
    /// The empty column of the field at this position.
    pub(super) fn new(schema: &Schema, field: usize, seed: u64) -> Self {
        match schema.fields[field].kind {
            Kind::Text { .. } => Self::Text(Dictionary::new(schema.analyzer(field), seed)),
            Kind::Tag { .. } => Self::Tags(Dictionary::new(Analyzer::default(), seed)),
            Kind::Numeric | Kind::Geo => Self::Sorted(BTreeSet::new()),
            Kind::Shape { .. } => Self::Shapes(Shapes::default()),
            Kind::Vector { space, .. } => Self::Vectors(Vectors::new(space)),
        }
    }

    /// Adds the values of a new document, and writes its cell. Returns the format of that cell.
    pub(super) fn insert(
        &mut self,
        id: u32,
        values: &Values<'_>,
        stop_words: &StopWords,
        cell: &mut CellWriter,
    ) -> Format {
        match self {
            Self::Text(dictionary) => {
                let mut words = Vec::new();
                for text in &values.texts {
                    let start = words.len();
                    dictionary.intern_words(text, stop_words, &mut words);
                    cell.push_words(&words[start..]);
                    cell.end_text();
                }
                dictionary.insert(id, words);
                Format::Texts
            }
            Self::Tags(dictionary) => {
                let tags: Vec<u32> = values.tags.iter().map(|tag| dictionary.intern(tag)).collect();
                cell.push_words(&tags);
                dictionary.insert(id, tags);
                Format::Tags
            }
            Self::Sorted(sorted) => {
                for &number in &values.numbers {
                    cell.push_number(number);
                    sorted.insert((sort_key(number), id));
                }
                for &point in &values.points {
                    cell.push_point(point);
                    sorted.insert((sort_key(point.latitude), id));
                }
                if values.points.is_empty() { Format::Numbers } else { Format::Points }
            }
            Self::Shapes(shapes) => {
                if let Some(shape) = &values.shape {
                    shapes.insert(id, shape);
                }
                Format::Empty
            }
            Self::Vectors(vectors) => {
                for vector in &values.vectors {
                    vectors.insert(id, vector);
                }
                Format::Empty
            }
        }
    }

    /// Undoes [`Self::insert`].
    pub(super) fn remove(&mut self, id: u32, cell: Cell<'_>) {
        match self {
            Self::Text(dictionary) => dictionary.remove(id, cell.texts().flatten().collect()),
            Self::Tags(dictionary) => dictionary.remove(id, cell.tags().collect()),
            Self::Sorted(sorted) => {
                let latitudes = cell.points().map(|point| point.latitude);
                // A document may have a number twice, and the column has that pair once.
                let keys: BTreeSet<i64> = cell.numbers().chain(latitudes).map(sort_key).collect();
                for key in keys {
                    assert!(sorted.remove(&(key, id)), "the column has each number of a cell");
                }
            }
            Self::Shapes(shapes) => shapes.remove(id),
            Self::Vectors(vectors) => vectors.remove(id),
        }
    }

    /// Frees up to `count` of the values that cells name. Returns whether all are freed.
    pub(super) fn free(&mut self, count: usize) -> bool {
        match self {
            Self::Text(dictionary) | Self::Tags(dictionary) => dictionary.free(count),
            Self::Sorted(sorted) => {
                iter::from_fn(|| sorted.pop_first()).take(count).for_each(drop);
                sorted.is_empty()
            }
            Self::Shapes(_) | Self::Vectors(_) => true,
        }
    }

    /// An estimate of the memory in use.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Text(dictionary) | Self::Tags(dictionary) => dictionary.bytes(),
            Self::Sorted(sorted) => sorted.len() * NUMBER_BYTES,
            Self::Shapes(shapes) => shapes.bytes(),
            Self::Vectors(vectors) => vectors.bytes(),
        }
    }

    /// The number of pairs of a value and a document that has it.
    pub(super) fn records(&self) -> u64 {
        match self {
            Self::Text(dictionary) | Self::Tags(dictionary) => dictionary.records(),
            Self::Sorted(sorted) => sorted.len() as u64,
            Self::Shapes(shapes) => shapes.len() as u64,
            Self::Vectors(vectors) => vectors.count() as u64,
        }
    }

    /// The work of adding or removing all distinct values, in the units of `work.rs`. The caller
    /// takes the change of this sum as the work of a write.
    pub(super) fn values_work(&self) -> u64 {
        match self {
            Self::Text(dictionary) => dictionary.len() as u64 * NEW_WORD,
            Self::Tags(dictionary) => dictionary.len() as u64 * INSERTION,
            Self::Sorted(sorted) => sorted.len() as u64 * LOOKUP,
            Self::Shapes(shapes) => shapes.len() as u64 * 4 * INSERTION,
            Self::Vectors(vectors) => vectors.count() as u64 * LOOKUP,
        }
    }

    /// The column of a text or tag field.
    pub(super) fn dictionary(&self) -> &Dictionary {
        match self {
            Self::Text(dictionary) | Self::Tags(dictionary) => dictionary,
            _ => unreachable!("the parser checked the field's type"),
        }
    }

    /// The column of a shape field.
    pub(super) fn shapes(&self) -> &Shapes {
        let Self::Shapes(shapes) = self else {
            unreachable!("the parser checked the field's type")
        };
        shapes
    }

    /// The column of a vector field.
    pub(super) fn vectors(&self) -> &Vectors {
        let Self::Vectors(vectors) = self else {
            unreachable!("the parser checked the field's type")
        };
        vectors
    }

    /// Lists the document of each number or latitude in `range`, by ascending value. A document
    /// with several such values comes several times.
    pub(super) fn between(&self, range: RangeInclusive<f64>) -> impl Iterator<Item = u32> {
        let Self::Sorted(sorted) = self else {
            unreachable!("the parser checked the field's type")
        };
        let end = sort_key(*range.end());
        // A client's range may end before its start, and `BTreeSet::range` would panic on such a
        // range.
        let from_start = sorted.range((sort_key(*range.start()), 0)..);
        from_start.take_while(move |(key, _)| *key <= end).map(|(_, id)| *id)
    }
}

/// Returns an integer with the order of `number`, which must not be NaN. Both zeros give 0.
pub(super) fn sort_key(number: f64) -> i64 {
    // The bits of floats without a sign have the order of those floats.
    let magnitude = number.abs().to_bits() as i64;
    if number < 0.0 { -magnitude } else { magnitude }
}
