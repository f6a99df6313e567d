//! The *inputs* of an aggregation: the values that each row takes from its match.
//!
//! `resolve.rs` decides which inputs a pipeline has, and gives each a slot of the row. A shard
//! fills the slots (`index/aggregate.rs`). Reading a document is slow, so the shard prefers the
//! index's sort values.
//!
//! Sort values lack the spelling of a value (`value.rs`).
//!
//! Invariant: where [`Input::field_in_index`] lets a sort value stand in, the reply is the same as
//! with [`Stored::read`], which defines each value.

use std::sync::Arc;

use flotilla_json::Kind as JsonKind;

use super::matched_terms::matched_terms;
use super::{Pipeline, Row, Slots};
use crate::definition::{Field, KeyType, Kind, Schema};
use crate::document::{self, Document, Item};
use crate::error::Result;
use crate::query::Query;
use crate::value::{Value, is_printed_in_full};
use crate::work::{BYTE, LOOKUP, Work};

/// A value that each row takes from its match.
#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) slot: usize,
    pub(crate) source: Source,
    /// Whether the value may reach the reply, so that its spelling matters.
    pub(crate) is_shown: bool,
    /// The section of the pipeline that first reads the value.
    pub(crate) need: Need,
}

/// The first reader of an input. A later reader sees fewer rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// A step that sees every match, on its shard.
    Collector,
    /// A step that sees only the top rows of each shard, at the node of the client.
    Tail,
    /// Only the reply.
    Reply,
}

/// The place from which an input comes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Source {
    Key,
    Score,
    /// The distance from the query's vector at this position.
    Distance(usize),
    Stored(Stored),
    /// A score of `FT.HYBRID` with this name, which `Pipeline::give` sets.
    Given(Vec<u8>),
    /// A name that no document can have.
    Nothing,
}

/// A value of the document. A `field` is a position in the schema. With `as_array`, as from dialect
/// 3 on, a reply shows the JSON array of a path's matches.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stored {
    /// The value by which a field sorts.
    SortValue { field: usize, as_array: bool },
    /// The value of a field.
    Field { field: usize, as_array: bool },
    /// A numeric field of a hash, which a reply shows as the hash spells it.
    Digits(usize),
    /// A value that the schema does not name.
    Path { path: Arc<document::Source>, as_array: bool },
    /// A list of the hash's names and values in turn.
    Hash,
    /// The text of the JSON document.
    Json { as_array: bool },
    /// A list of the query's terms that the document has, or null.
    MatchedTerms,
}

/// The facts that a search has found about a document.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Match<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) score: f64,
    /// The distance from each of the query's vectors, if the document has one.
    pub(crate) distances: &'a [Option<f64>],
}

impl Pipeline {
    /// Reads all inputs of a row from its document, without an index.
    pub(crate) fn row_of_document(
        &self,
        schema: &Schema,
        query: &Query,
        found: Match<'_>,
        document: Document<'_>,
        work: &mut Work,
    ) -> Result<Row> {
        let mut slots = Slots::default();
        for input in &self.inputs {
            let value = match &input.source {
                Source::Stored(stored) => stored.read(schema, query, document, work)?,
                Source::Key => Some(Value::Text(found.key.to_vec())),
                Source::Score => Some(Value::Number(found.score)),
                Source::Distance(probe) => found.distances[*probe].map(Value::Number),
                Source::Given(_) | Source::Nothing => None,
            };
            slots.set(input.slot, value);
        }
        Ok(Row { key: Some(found.key.to_vec()), source: None, slots })
    }
}

impl Input {
    /// Whether the value can wait until the node of the client has chosen the rows of the reply.
    pub(crate) fn is_late(&self) -> bool {
        self.need == Need::Reply && matches!(self.source, Source::Stored(_))
    }

    /// Whether the reply may show this sort value, and only the document has all its digits.
    #[inline]
    pub(crate) fn needs_spelling_of(&self, value: &Value) -> bool {
        self.is_shown && matches!(value, Value::Number(number) if !is_printed_in_full(*number))
    }

    /// Returns the field whose sort value can stand in for the input. The caller must still read
    /// the document if [`Self::needs_spelling_of`] holds for that sort value.
    #[inline]
    pub(crate) fn field_in_index(&self, schema: &Schema) -> Option<usize> {
        let Source::Stored(stored) = &self.source else { return None };
        // Whether the reply's text differs from the printed sort value, or may differ: a JSON
        // array, or the digits as the document has them.
        let has_own_spelling = match stored {
            Stored::SortValue { as_array, .. } => *as_array,
            Stored::Field { .. } => schema.key_type == KeyType::Json,
            _ => true,
        };
        if self.is_shown && has_own_spelling { None } else { stored.field_in_index(schema) }
    }
}

impl Stored {
    /// Returns the field whose sort value equals this value, if the index keeps that sort value.
    ///
    /// The spelling may differ. And a document without a sort value may still have a value in that
    /// field: a JSON null, or a text.
    pub(super) fn field_in_index(&self, schema: &Schema) -> Option<usize> {
        match *self {
            Self::SortValue { field, .. } | Self::Digits(field) => Some(field),
            Self::Field { field, .. } if schema.fields[field].kind == Kind::Numeric => Some(field),
            _ => None,
        }
    }

    /// Reads the value from a document. Returns `None` if the document lacks the value.
    pub(crate) fn read(
        &self,
        schema: &Schema,
        query: &Query,
        document: Document<'_>,
        work: &mut Work,
    ) -> Result<Option<Value>> {
        match *self {
            Self::SortValue { field, as_array } => {
                sort_value(&schema.fields[field], document, as_array, work)
            }
            Self::Field { field, as_array } => {
                let value = field_value(&schema.fields[field], document, as_array, work)?;
                Ok(value.map(Value::without_spelling))
            }
            Self::Digits(field) => field_value(&schema.fields[field], document, false, work),
            Self::Path { ref path, as_array } => {
                Ok(loaded(path, document, as_array, work)?.map(Value::without_spelling))
            }
            Self::Hash => whole(schema, document, false, work).map(Some),
            Self::Json { as_array } => whole(schema, document, as_array, work).map(Some),
            Self::MatchedTerms => matched_terms(schema, query, document, work).map(Some),
        }
    }
}

/// Reads the sort value of a field, with its spelling. Even with `as_array`, a reply shows a single
/// scalar as it is.
fn sort_value(
    field: &Field,
    document: Document<'_>,
    as_array: bool,
    work: &mut Work,
) -> Result<Option<Value>> {
    let items = field.source.select(document, work)?;
    let Some(first) = items.iter().find_map(|item| item.scalars().next()) else {
        return Ok(None);
    };
    work.spend(first.bytes().len(), BYTE)?;
    let value = match field.rank(&items) {
        Value::Null => return Ok(None),
        number @ Value::Number(_) => number.shown_as(first.bytes().to_vec()).without_spelling(),
        text => text,
    };
    let is_scalar = matches!(items[..], [only] if !only.is(JsonKind::Array));
    if !as_array || is_scalar {
        return Ok(Some(value));
    }
    let Some(Value::Stored { text, .. }) = field.source.load(document, true, work)? else {
        unreachable!("the path has matches")
    };
    Ok(Some(value.shown_as(text)))
}

/// Reads the value of a field. In a numeric field, the digits in a hash compute as their number,
/// and a JSON array as its first number. The stored text becomes the spelling.
fn field_value(
    field: &Field,
    document: Document<'_>,
    as_array: bool,
    work: &mut Work,
) -> Result<Option<Value>> {
    let value = loaded(&field.source, document, as_array, work)?;
    if field.kind != Kind::Numeric {
        return Ok(value);
    }
    let number = field.rank(&field.source.select(document, work)?);
    Ok(match value {
        _ if number.is_null() => value,
        Some(Value::Text(text) | Value::Stored { text, .. }) => Some(number.shown_as(text)),
        _ => Some(number),
    })
}

/// Reads the first match of a path. As in Redis, `as_array` gives no value if that match is an
/// empty array.
fn loaded(
    source: &document::Source,
    document: Document<'_>,
    as_array: bool,
    work: &mut Work,
) -> Result<Option<Value>> {
    let value = source.load(document, as_array, work)?;
    let begins_empty = |value: &Value| match value {
        Value::Stored { text, .. } => text.starts_with(b"[[]"),
        _ => false,
    };
    Ok(value.filter(|value| !begins_empty(value)))
}

/// The value of `LOAD *`.
fn whole(
    schema: &Schema,
    document: Document<'_>,
    as_array: bool,
    work: &mut Work,
) -> Result<Value> {
    work.spend(document.bytes(), BYTE)?;
    match document {
        Document::Json(_) | Document::Pieces(_) => Ok(document.whole_json(as_array)),
        Document::Hash(pairs) => {
            work.spend(pairs.len(), LOOKUP)?;
            let pairs =
                pairs.iter().map(|(name, value)| (name.to_vec(), Item::Bytes(value).value()));
            Ok(list_of_fields(schema, pairs))
        }
    }
}

/// Makes the value of [`Stored::Hash`]. As in Redis, the list leaves out the index's `SCORE_FIELD`.
pub(super) fn list_of_fields(
    schema: &Schema,
    fields: impl Iterator<Item = (Vec<u8>, Value)>,
) -> Value {
    let score_field = schema.score_field.as_ref().map(|source| &source.identifier);
    let visible = fields.filter(|(name, _)| Some(name) != score_field);
    Value::List(visible.flat_map(|(name, value)| [Value::Text(name), value]).collect())
}
