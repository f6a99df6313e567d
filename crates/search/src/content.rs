//! The searchable content of a document under a schema.
//!
//! One value of the wrong type fails the whole document, as in Redis. The index and the matcher
//! both begin here, so they leave out the same documents.

use std::borrow::Cow;

use flotilla_json::Kind as JsonKind;
use foldhash::fast::FixedState;
use hashbrown::HashSet;

use crate::definition::{Field, Kind, Schema};
use crate::document::{Document, Item};
use crate::error::{Error, Result, shown};
use crate::geo::GeoPoint;
use crate::pattern::Pattern;
use crate::query::{Filter, Probe, Query};
use crate::shape::{SHAPE_BYTES, Shape};
use crate::text::{self, StopWords, fully_folded};
use crate::value::Value;
use crate::vector::{Space, Vector};
use crate::work::{BYTE, INDEXED_BYTE, INSERTION, LOOKUP, NEW_WORD, STEP, Work};

/// The most memory of a word or a tag that is new to its index, beyond its text.
const NEW_WORD_BYTES: usize = 220;
/// The memory of a number or a geo point in an index.
const NUMBER_BYTES: usize = 48;

/// The values of a document in all fields of a schema.
#[derive(Debug)]
pub(crate) struct Content<'a> {
    /// The values of each field of the schema.
    pub(crate) fields: Vec<Values<'a>>,
    /// The factor of the document's score.
    pub(crate) score: f64,
}

/// The values of one field. Only the list of the field's type has elements.
#[derive(Debug, Default)]
pub(crate) struct Values<'a> {
    /// Whether the document lacks the field.
    pub(crate) is_missing: bool,
    pub(crate) texts: Vec<Cow<'a, [u8]>>,
    pub(crate) tags: Vec<Vec<u8>>,
    pub(crate) numbers: Vec<f64>,
    pub(crate) points: Vec<GeoPoint>,
    pub(crate) shape: Option<Shape>,
    pub(crate) vectors: Vec<Vector>,
    /// The value to sort by, if the field is `SORTABLE` or a number.
    pub(crate) rank: Option<Value>,
}

impl<'a> Content<'a> {
    /// Also counts the work of indexing the content. Fails with
    /// [`Error::DocumentTooLarge`] if the work might pass its limit. No result depends on `seed`.
    pub(crate) fn of(
        schema: &Schema,
        document: Document<'a>,
        seed: u64,
        work: &mut Work,
    ) -> Result<Self> {
        match Self::read(schema, document, work) {
            Ok(content) if content.has_room_for_words(&schema.stop_words, seed, work) => {
                Ok(content)
            }
            Err(error) if !error.is_out_of_work() => Err(error),
            _ => Err(Error::DocumentTooLarge),
        }
    }

    fn read(schema: &Schema, document: Document<'a>, work: &mut Work) -> Result<Self> {
        let mut fields = Vec::with_capacity(schema.fields.len());
        for (position, field) in schema.fields.iter().enumerate() {
            let named = |cause| Error::InField {
                field: shown(&field.name),
                position,
                cause: Box::new(cause),
            };
            fields.push(Values::of(field, document, work).map_err(named)?);
        }
        let mut score = schema.score;
        if let Some(source) = &schema.score_field {
            let own = source.select(document, work)?.first().and_then(|item| item.number());
            score = own.filter(|own| own.is_finite() && *own >= 0.0).unwrap_or(score);
        }
        Ok(Self { fields, score })
    }

    /// Whether the work that is left suffices even if the index knows none of the words.
    ///
    /// The words that an index does know depend on its shard, so those must not decide.
    fn has_room_for_words(&self, stop_words: &StopWords, seed: u64, work: &mut Work) -> bool {
        let bytes = self.text_bytes();
        // A word with its separator has two bytes or more, so most documents need no count.
        if bytes as u64 / 2 * NEW_WORD <= work.left() {
            return true;
        }
        if work.spend(bytes, 2 * STEP).is_err() {
            return false;
        }
        self.has_words_at_most(work.left() / NEW_WORD, stop_words, seed)
    }

    /// Whether this much memory suffices even if the index knows none of the words and tags.
    pub(crate) fn fits(&self, bytes_max: usize, stop_words: &StopWords, seed: u64) -> bool {
        // A word has two bytes of text or more, and at most four bytes in its cell.
        let text_bytes = self.text_bytes();
        let bytes = 2 * text_bytes + self.fields.iter().map(Values::other_bytes).sum::<usize>();
        let Some(left) = bytes_max.checked_sub(bytes) else { return false };
        let words_max = left / NEW_WORD_BYTES;
        text_bytes / 2 <= words_max || self.has_words_at_most(words_max as u64, stop_words, seed)
    }

    /// The size of all texts, each with a separator.
    fn text_bytes(&self) -> usize {
        self.fields.iter().flat_map(|values| &values.texts).map(|text| text.len() + 1).sum()
    }

    /// Counts the distinct words of each field.
    fn has_words_at_most(&self, words_max: u64, stop_words: &StopWords, seed: u64) -> bool {
        let mut words = 0;
        for values in &self.fields {
            let mut seen: HashSet<Vec<u8>, _> = HashSet::with_hasher(FixedState::with_seed(seed));
            for text in &values.texts {
                text::split(text, stop_words, &mut |word| {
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
    pub(crate) fn of(field: &Field, document: Document<'a>, work: &mut Work) -> Result<Self> {
        let items = field.source.select(document, work)?;
        let mut values = Self { is_missing: items.is_empty(), ..Self::default() };
        if field.keeps_rank() {
            // Folding a text or parsing a number is slower than a copy.
            work.spend(items.iter().map(|item| item.bytes().len()).sum(), 2 * STEP)?;
            let rank = field.rank(&items);
            work.spend(1, rank.work())?;
            values.rank = Some(rank).filter(|rank| !rank.is_null());
        }
        if field.flags.no_index {
            return Ok(values);
        }
        // As in Redis, a path's only match may be an array of vectors.
        let is_nested = matches!(items[..], [only] if only.is_array_of_arrays());
        for item in items.into_iter().filter(|item| !item.is(JsonKind::Null)) {
            if matches!(field.kind, Kind::Vector { .. }) && !is_nested {
                values.add(field, item, work)?;
            } else {
                item.scalars().try_for_each(|scalar| values.add(field, scalar, work))?;
            }
        }
        Ok(values)
    }

    /// Whether these values pass a clause whose [field](Filter::value_field) is theirs.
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

    /// The distance of the nearest vector, unless that lies beyond the probe's radius.
    pub(crate) fn distance(&self, probe: &Probe) -> Option<f64> {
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

    /// The most memory of the indexed values that are no texts.
    fn other_bytes(&self) -> usize {
        let tags: usize = self.tags.iter().map(|tag| NEW_WORD_BYTES + tag.len()).sum();
        let vectors: usize = self.vectors.iter().map(|it| it.space.indexed_bytes()).sum();
        let shape = self.shape.as_ref().map_or(0, |shape| SHAPE_BYTES + shape.bytes());
        tags + vectors + shape + (self.numbers.len() + self.points.len()) * NUMBER_BYTES
    }

    /// Adds one value, or fails if its type is wrong.
    fn add(&mut self, field: &Field, item: Item<'a>, work: &mut Work) -> Result<()> {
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
                    self.texts.push(text);
                }
            }
            Kind::Tag { .. } if item.is(JsonKind::Boolean) => self.tags.push(item.bytes().to_vec()),
            Kind::Tag { separator } => {
                for tag in item.text().ok_or_else(invalid)?.split(|&byte| Some(byte) == separator) {
                    work.spend(1, INSERTION)?;
                    let tag = if separator.is_some() { tag.trim_ascii() } else { tag };
                    if is_indexed(tag) {
                        self.tags.push(field.normalized(tag));
                    }
                }
            }
            Kind::Numeric => self.numbers.push(item.number().ok_or_else(invalid)?),
            Kind::Geo => self.points.push(GeoPoint::parse(&item.text().ok_or_else(invalid)?)?),
            Kind::Shape { .. } if self.shape.is_some() => {
                return Err(Error::InvalidShape("a field holds only one shape"));
            }
            Kind::Shape { surface } => {
                self.shape = Some(Shape::parse(&item.text().ok_or_else(invalid)?, surface, work)?);
            }
            Kind::Vector { space, .. } => self.vectors.push(vector(space, item)?),
        }
        Ok(())
    }
}

impl Field {
    /// Whether the index keeps the value to sort by. Otherwise `SORTBY` reads the documents.
    pub(crate) fn keeps_rank(&self) -> bool {
        self.flags.sortable || self.kind == Kind::Numeric
    }

    /// The value by which a document with these matches sorts: its first.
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

fn vector(space: Space, item: Item<'_>) -> Result<Vector> {
    let Item::Json(array) = item else { return space.vector(item.bytes()) };
    let invalid = || Error::VectorArray(space.dimensions);
    let mut bytes = Vec::with_capacity(space.vector_bytes());
    for element in array.elements().take(space.dimensions + 1) {
        space.element.append(element.as_f64().ok_or_else(invalid)?, &mut bytes)?;
    }
    if bytes.len() == space.vector_bytes() { space.vector(&bytes) } else { Err(invalid()) }
}

#[cfg(test)]
mod tests {
    use super::{Content, Document, Error, NEW_WORD, Work};
    use crate::Definition;

    #[test]
    fn limit_counts_distinct_words() {
        let definition = Definition::parse(&[b"SCHEMA", b"t", b"TEXT"]).expect("valid");
        let index = |text: &[u8]| {
            let work = &mut Work::up_to(4 * NEW_WORD);
            Content::of(&definition.schema, Document::Hash(&[(b"t", text)]), 0, work).map(drop)
        };
        assert_eq!(index(b"1 2 1 2 1 2"), Ok(()));
        assert!(index(b"1 2 3 4 5 6").is_err_and(|error| error == Error::DocumentTooLarge));
    }
}
