//! Extracts a document's searchable *content*: its values in each field of a schema, parsed by
//! type.
//!
//! The index (`index/mod.rs`) calls this for each changed key, on each replica. The matcher
//! (`matcher.rs`) begins here too. So both leave out the same documents. Highlights and
//! `matched_terms` read content again during a search.
//!
//! A document *fails*, and matches no search, if one of its values has the wrong type, as in Redis.
//! No document fails for its cost: the caller's limits on work and memory (`work.rs`) only tell
//! that caller to try again with more. The estimates assume the worst case, in which every word is
//! new to the index.

use std::borrow::Cow;

use flotilla_json::Kind as JsonKind;
use foldhash::fast::FixedState;
use hashbrown::HashSet;

use crate::definition::{Field, Kind, Schema};
use crate::document::{Document, Item};
use crate::error::{Error, Result, shown};
use crate::geo::GeoPoint;
use crate::pattern::Pattern;
use crate::query::{Filter, Query, QueryVector};
use crate::shape::{SHAPE_BYTES, Shape, Surface};
use crate::text::{self, StopWords, fully_folded};
use crate::value::Value;
use crate::vector::{Space, Vector};
use crate::work::{BYTE, INDEXED_BYTE, INSERTION, LOOKUP, NEW_WORD, STEP, Work};

/// The most memory of a word or a tag that is new to its index, beyond its text.
const NEW_WORD_BYTES: usize = 220;
/// The memory of a number or a geo point in an index.
const NUMBER_BYTES: usize = 48;
/// The most bytes in the forward index (`index/cell.rs`) for a byte of a text, and for any other
/// value.
const CELL_BYTES_PER_TEXT_BYTE: usize = 3;
const CELL_BYTES_PER_VALUE: usize = 16;

/// The values of a document in all fields of a schema.
#[derive(Debug)]
pub(crate) struct Content<'a> {
    /// The values of each field of the schema.
    pub(crate) fields: Vec<Values<'a>>,
    /// The factor of the document's scores, from `SCORE_FIELD` or `SCORE`. Finite, and at least 0.
    pub(crate) score: f64,
    /// The error of the first skipped value: an invalid shape, or a vector that is not finite. It
    /// counts as a failure, but as in Redis the rest of the document is indexed.
    pub(crate) skipped: Option<Error>,
}

/// The values of one field. Only the list of the field's type has elements, and under `NOINDEX`
/// none.
#[derive(Debug, Default)]
pub(crate) struct Values<'a> {
    /// Whether the document lacks the field. A JSON null is not missing, but gives no value.
    pub(crate) is_missing: bool,
    /// The texts, not yet split into words.
    pub(crate) texts: Vec<Cow<'a, [u8]>>,
    /// The tags, split at the separator and normalized.
    pub(crate) tags: Vec<Vec<u8>>,
    pub(crate) numbers: Vec<f64>,
    pub(crate) points: Vec<GeoPoint>,
    pub(crate) shape: Option<Shape>,
    /// See [`Content::skipped`].
    skipped: Option<Error>,
    pub(crate) vectors: Vec<Vector>,
    /// The sort value, if the field is `SORTABLE` or numeric. Never null.
    pub(crate) rank: Option<Value>,
}

impl<'a> Content<'a> {
    /// Reads the content of a document, and counts the work of indexing that content.
    ///
    /// Fails if the work or the memory might pass its limit, and at the first wrong value. `seed`
    /// seeds a hash table, and no result depends on it.
    pub(crate) fn of(
        schema: &Schema,
        document: Document<'a>,
        seed: u64,
        work: &mut Work,
    ) -> Result<Self> {
        let content = Self::read(schema, document, work)?;
        if !content.has_room_for_words(&schema.stop_words, seed, work) {
            return Err(Error::OutOfWork(work.done()));
        }
        // The forward index addresses a document's values with 32 bits.
        if u32::try_from(content.cell_bytes_max()).is_err() {
            return Err(Error::DocumentTooLarge);
        }
        if !work.bytes_left().is_some_and(|left| content.words_fit(left, &schema.stop_words, seed))
        {
            return Err(Error::OutOfMemory);
        }
        Ok(content)
    }

    /// Reads the content of an indexed document for a search. The search indexes no word, and so
    /// needs no spare work for that.
    pub(crate) fn for_search(
        schema: &Schema,
        document: Document<'a>,
        work: &mut Work,
    ) -> Result<Self> {
        Self::read(schema, document, work).map_err(|error| match error {
            // The limit is that of the whole search, so no field is at fault.
            Error::InField { cause, .. } if cause.is_out_of_work() => *cause,
            other => other,
        })
    }

    fn read(schema: &Schema, document: Document<'a>, work: &mut Work) -> Result<Self> {
        let mut fields = Vec::with_capacity(schema.fields.len());
        let mut skipped = None;
        for (position, field) in schema.fields.iter().enumerate() {
            let named = |cause| Error::InField {
                field: shown(&field.name),
                position,
                cause: Box::new(cause),
            };
            let mut values = Values::of(field, document, work).map_err(named)?;
            skipped = skipped.or(values.skipped.take().map(named));
            fields.push(values);
        }
        let mut score = schema.score;
        if let Some(source) = &schema.score_field {
            let own = source.select(document, work)?.first().and_then(|item| item.number());
            // A wrong score fails no document: the index's default applies.
            score = own.filter(|own| own.is_finite() && *own >= 0.0).unwrap_or(score);
        }
        Ok(Self { fields, score, skipped })
    }

    /// Whether the work that is left suffices even if the index knows none of the words.
    fn has_room_for_words(&self, stop_words: &StopWords, seed: u64, work: &mut Work) -> bool {
        let bytes = self.text_bytes();
        // A word with its separator has two bytes or more, so there are at most `bytes / 2` words.
        // If the work suffices for that many, the words need not be counted.
        if bytes as u64 / 2 * NEW_WORD <= work.left() {
            return true;
        }
        // The count of distinct words is work too.
        if work.spend(bytes, 2 * STEP).is_err() {
            return false;
        }
        self.has_words_at_most(work.left() / NEW_WORD, stop_words, seed)
    }

    /// Whether `bytes_max` of memory suffices even if the index knows none of the words.
    fn words_fit(&self, bytes_max: usize, stop_words: &StopWords, seed: u64) -> bool {
        let words_max = bytes_max / NEW_WORD_BYTES;
        self.text_bytes() / 2 <= words_max
            || self.has_words_at_most(words_max as u64, stop_words, seed)
    }

    fn cell_bytes_max(&self) -> usize {
        let values =
            self.fields.iter().map(|it| it.tags.len() + it.numbers.len() + it.points.len());
        self.text_bytes() * CELL_BYTES_PER_TEXT_BYTE + values.sum::<usize>() * CELL_BYTES_PER_VALUE
    }

    /// The size of all texts, each with a separator.
    fn text_bytes(&self) -> usize {
        self.fields.iter().flat_map(|values| &values.texts).map(|text| text.len() + 1).sum()
    }

    /// Whether the distinct words of all fields are at most `words_max`. Each field has its own
    /// dictionary, so a word counts once in each of its fields.
    fn has_words_at_most(&self, words_max: u64, stop_words: &StopWords, seed: u64) -> bool {
        let mut words = 0;
        for values in &self.fields {
            let mut seen: HashSet<Vec<u8>, _> = HashSet::with_hasher(FixedState::with_seed(seed));
            for text in &values.texts {
                text::split(text, stop_words, &mut |word| {
                    // Beyond the limit the answer is known, and the set must not grow further.
                    if words <= words_max && !seen.contains(word) {
                        seen.insert(word.to_vec());
                        words += 1;
                    }
                });
            }
        }
        words <= words_max
    }
}

impl<'a> Values<'a> {
    /// Reads the values of one field, or fails if one of them has the wrong type.
    pub(crate) fn of(field: &Field, document: Document<'a>, work: &mut Work) -> Result<Self> {
        let items = field.source.select(document, work)?;
        let mut values = Self { is_missing: items.is_empty(), ..Self::default() };
        if field.keeps_sort_values() {
            // Folding a text or parsing a number is slower than a copy.
            work.spend(items.iter().map(|item| item.bytes().len()).sum(), 2 * STEP)?;
            let rank = field.rank(&items);
            work.spend(1, rank.work())?;
            values.rank = Some(rank).filter(|rank| !rank.is_null());
        }
        // A `NOINDEX` field may hold any value. Differs: Redis checks the type.
        if field.flags.no_index {
            return Ok(values);
        }
        // As in Redis, a path's only match may be an array of vectors.
        let is_nested = matches!(items[..], [only] if only.is_array_of_arrays());
        for item in items.into_iter().filter(|item| !item.is(JsonKind::Null)) {
            // An array is one vector. In any other field, each element is a value of its own.
            if matches!(field.kind, Kind::Vector { .. }) && !is_nested {
                values.add(field, item, work)?;
            } else {
                item.scalars().try_for_each(|scalar| values.add(field, scalar, work))?;
            }
        }
        Ok(values)
    }

    /// Whether any of these values passes a clause. The clause must test this field: see
    /// [`Filter::value_field`].
    pub(crate) fn pass(&self, clause: &Filter, query: &Query, work: &mut Work) -> Result<bool> {
        work.spend(self.numbers.len() + self.points.len(), LOOKUP)?;
        Ok(match clause {
            Filter::Tags { patterns, .. } => self.has_tag(patterns, work)?,
            Filter::Numbers { range, .. } => self.numbers.iter().any(|it| range.contains(it)),
            Filter::Circle { circle, .. } => self.points.iter().any(|it| circle.contains(*it)),
            Filter::Shapes { filter, .. } => match &self.shape {
                Some(shape) => filter.passes(shape, work)?,
                None => false,
            },
            Filter::VectorRange(probe) => {
                let probe = &query.probes[*probe];
                work.spend(self.vectors.len(), probe.vector.space.distance_work())?;
                self.distance(probe).is_some()
            }
            Filter::Missing { .. } => self.is_missing,
            _ => unreachable!("only clauses on values have a field"),
        })
    }

    /// Returns the distance from the query's vector to the nearest of these vectors. `None` if no
    /// vector lies within the probe's radius.
    pub(crate) fn distance(&self, probe: &QueryVector) -> Option<f64> {
        let vectors = self.vectors.iter();
        let distances = vectors.map(|it| probe.vector.distance(&it.bytes, it.squared_norm));
        distances.filter(|distance| *distance <= probe.radius).min_by(f64::total_cmp)
    }

    fn has_tag(&self, patterns: &[Pattern], work: &mut Work) -> Result<bool> {
        for tag in &self.tags {
            work.spend(patterns.len(), 4 * STEP)?;
            for pattern in patterns {
                if pattern.matches(tag, work)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Adds one value and reserves its memory, or fails if its type is wrong.
    fn add(&mut self, field: &Field, item: Item<'a>, work: &mut Work) -> Result<()> {
        // A binary vector is only copied, which is far cheaper than parsing.
        let is_blob = matches!((field.kind, item), (Kind::Vector { .. }, Item::Bytes(_)));
        work.spend(item.bytes().len(), if is_blob { BYTE } else { INDEXED_BYTE })?;
        work.spend(1, INSERTION)?;
        let invalid =
            || Error::InvalidValue { kind: field.kind.name(), value: shown(item.bytes()) };
        let is_indexed = |text: &[u8]| field.flags.index_empty || !text.is_empty();
        match field.kind {
            Kind::Text { .. } => {
                let text = item.text().ok_or_else(invalid)?;
                if is_indexed(&text) {
                    // A word has two bytes of text or more, and seldom more than four bytes in the
                    // forward index.
                    work.reserve(1, size_of_val(&text) + 2 * (text.len() + 1))?;
                    self.texts.push(text);
                }
            }
            Kind::Tag { .. } if item.is(JsonKind::Boolean) => {
                self.add_tag(item.bytes().to_vec(), work)?;
            }
            Kind::Tag { separator } => {
                for tag in item.text().ok_or_else(invalid)?.split(|&byte| Some(byte) == separator) {
                    work.spend(1, INSERTION)?;
                    let tag = if separator.is_some() { tag.trim_ascii() } else { tag };
                    if is_indexed(tag) {
                        self.add_tag(field.normalized(tag), work)?;
                    }
                }
            }
            Kind::Numeric => {
                self.numbers.push(item.number().ok_or_else(invalid)?);
                work.reserve(1, NUMBER_BYTES)?;
            }
            Kind::Geo => {
                self.points.push(GeoPoint::parse(&item.text().ok_or_else(invalid)?)?);
                work.reserve(1, NUMBER_BYTES)?;
            }
            Kind::Shape { surface } => {
                self.add_shape(&item.text().ok_or_else(invalid)?, surface, work)?;
            }
            Kind::Vector { space, .. } => {
                match vector(space, item) {
                    Err(error @ Error::VectorNotFinite) if !work.is_at_level_5() => {
                        self.skipped = Some(error);
                    }
                    vector => self.vectors.push(vector?),
                }
                work.reserve(1, space.indexed_bytes())?;
            }
        }
        Ok(())
    }

    fn add_tag(&mut self, tag: Vec<u8>, work: &mut Work) -> Result<()> {
        work.reserve(1, NEW_WORD_BYTES + tag.len())?;
        self.tags.push(tag);
        Ok(())
    }

    fn add_shape(&mut self, text: &[u8], surface: Surface, work: &mut Work) -> Result<()> {
        if self.shape.is_some() || self.skipped.is_some() {
            return Err(Error::InvalidShape("a field holds only one shape"));
        }
        match Shape::parse(text, surface, work) {
            Err(error @ Error::InvalidShape(_)) if !work.is_at_level_5() => {
                self.skipped = Some(error);
            }
            shape => self.shape = Some(shape?),
        }
        work.reserve(1, SHAPE_BYTES)
    }
}

impl Field {
    /// Whether the index keeps the field's sort values. Otherwise `SORTBY` reads the documents.
    pub(crate) fn keeps_sort_values(&self) -> bool {
        self.flags.sortable || self.kind == Kind::Numeric
    }

    /// Returns the sort value of a document in which the field selects `items`: the first value
    /// that is not null. A `SORTABLE` text is case-folded, unless the field is `UNF`.
    pub(crate) fn rank(&self, items: &[Item<'_>]) -> Value {
        let Some(first) = items.iter().find_map(|item| item.scalars().next()) else {
            return Value::Null;
        };
        if self.kind == Kind::Numeric {
            return first.number().map_or(Value::Null, Value::Number);
        }
        let text = first.text().unwrap_or(first.bytes().into());
        let folds = self.flags.sortable && !self.flags.unnormalized;
        Value::Text(if folds { fully_folded(&text) } else { text.into_owned() })
    }
}

/// Parses a vector: little-endian bytes in a hash, or a JSON array of numbers.
fn vector(space: Space, item: Item<'_>) -> Result<Vector> {
    let Item::Json(array) = item else { return space.vector(item.bytes()) };
    let invalid = || Error::VectorArray(space.dimensions);
    let mut bytes = Vec::with_capacity(space.vector_bytes());
    // One element too many proves the wrong length, so a huge array is not read to its end.
    for element in array.elements().take(space.dimensions + 1) {
        space.element.append(element.as_f64().ok_or_else(invalid)?, &mut bytes)?;
    }
    if bytes.len() == space.vector_bytes() { space.vector(&bytes) } else { Err(invalid()) }
}

#[cfg(test)]
mod tests {
    use super::{Content, Document, NEW_WORD, Work};
    use crate::Definition;

    #[test]
    fn limit_counts_distinct_words() {
        let definition = Definition::parse(&[b"SCHEMA", b"t", b"TEXT"]).expect("valid");
        let index = |text: &[u8]| {
            let work = &mut Work::up_to(4 * NEW_WORD);
            Content::of(&definition.schema, Document::Hash(&[(b"t", text)]), 0, work).map(drop)
        };
        assert_eq!(index(b"1 2 1 2 1 2"), Ok(()));
        assert!(index(b"1 2 3 4 5 6").is_err_and(|error| error.is_out_of_work()));
    }
}
