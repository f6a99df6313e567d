//! Loads the row of a match: the named values that `FT.SEARCH` returns, by `RETURN` or as the whole
//! document.
//!
//! A shard loads each row that it sends (`index/search.rs`), and the reference search
//! (`matcher.rs`) uses the same code. Values come from the document, not from the index, so they
//! have the client's own case and digits. A property that the document lacks is left out.

use super::Search;
use crate::definition::{KeyType, Kind, Schema};
use crate::document::{Document, Source};
use crate::error::{Error, Result};
use crate::limits::FIELDS_MAX;
use crate::part::Row;
use crate::query::Query;
use crate::value::{Properties, Value};
use crate::words::Words;
use crate::work::{BYTE, LOOKUP, STEP, Work};

/// The properties of each row, in the order of the reply.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    /// The name and the source of each property.
    pub(crate) named: Vec<(Vec<u8>, Load)>,
    /// The whole document follows the named properties.
    pub(crate) all: bool,
    /// From dialect 3 on, a path gives the JSON array of its matches.
    as_arrays: bool,
}

/// The source of one property.
#[derive(Debug)]
pub(crate) enum Load {
    Key,
    /// The distance from the query's vector at this position.
    Distance(usize),
    /// The field at this position in the schema.
    Field(usize),
    /// A value that the schema does not name.
    Source(Source),
}

/// The facts that a search has found about a matching document.
#[derive(Debug)]
pub(crate) struct Found<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) score: f64,
    /// The sort value.
    pub(crate) rank: Value,
    /// The distance from each of the query's vectors, if the document has one.
    pub(crate) distances: Vec<Option<f64>>,
}

impl Loads {
    /// No named properties yet, and with `all` the whole document.
    pub(crate) fn new(schema: &Schema, dialect: usize, all: bool) -> Self {
        Self { named: Vec::new(), all, as_arrays: dialect >= 3 && schema.key_type == KeyType::Json }
    }

    /// Adds each distance that the query names.
    pub(crate) fn add_distances(&mut self, query: &Query) {
        for (position, probe) in query.probes.iter().enumerate() {
            if let Some(name) = &probe.name {
                self.named.push((name.clone(), Load::Distance(position)));
            }
        }
    }

    /// Adds a list of identifiers, each with an optional `AS name`.
    pub(crate) fn add_list(
        &mut self,
        schema: &Schema,
        query: &Query,
        list: &[&[u8]],
    ) -> Result<()> {
        let mut words = Words(list);
        // The loop allows `FIELDS_MAX` entries. Its last pass only finds the end of the list, and a
        // further entry leads to the error below.
        for _ in 0..=FIELDS_MAX {
            let Some(identifier) = words.next() else { return Ok(()) };
            let name = if words.take("AS") { words.value("AS")? } else { identifier };
            let load = if let Some(probe) = query.probe_named(identifier) {
                Load::Distance(probe)
            } else if let Some(field) = schema.position(identifier) {
                Load::Field(field)
            } else if identifier == b"__key" {
                Load::Key
            } else if schema.key_type == KeyType::Hash || identifier.starts_with(b"$") {
                Load::Source(Source::parse(identifier, schema.key_type)?)
            } else {
                // Libraries ask for names such as `id` that no document has.
                continue;
            };
            self.named.push((name.to_vec(), load));
        }
        Err(Error::too_many("fields to return", FIELDS_MAX))
    }

    /// Whether a row needs more than the index holds.
    pub(crate) fn reads_documents(&self) -> bool {
        self.all || self.named.iter().any(|(_, it)| matches!(it, Load::Field(_) | Load::Source(_)))
    }

    /// Returns the value of one property, or `None` if the match lacks it.
    fn value(
        &self,
        load: &Load,
        schema: &Schema,
        found: &Found<'_>,
        document: Document<'_>,
        work: &mut Work,
    ) -> Result<Option<Value>> {
        Ok(match load {
            Load::Key => {
                work.spend(found.key.len(), BYTE)?;
                Some(Value::Text(found.key.to_vec()))
            }
            Load::Distance(probe) => found.distances[*probe].map(Value::Number),
            Load::Source(source) => source.load(document, self.as_arrays, work)?,
            Load::Field(field) => {
                let field = &schema.fields[*field];
                match field.source.load(document, self.as_arrays, work)? {
                    // A hash's digits count as their number, and an array as its first number.
                    Some(Value::Text(text)) if field.kind == Kind::Numeric => {
                        Some(field.rank(&field.source.select(document, work)?).shown_as(text))
                    }
                    value => value,
                }
            }
        })
    }

    /// Appends the whole document: a JSON text as `$`, or each field of a hash that no named
    /// property hides.
    fn append_all(
        &self,
        document: Document<'_>,
        to: &mut Properties,
        work: &mut Work,
    ) -> Result<()> {
        work.spend(document.bytes(), BYTE)?;
        match document {
            Document::Json(_) | Document::Pieces(_) => {
                to.set(b"$", document.whole_json(self.as_arrays));
            }
            Document::Hash(pairs) => {
                let named = to.0.len();
                work.spend(pairs.len(), LOOKUP + named as u64 * STEP)?;
                for (name, value) in pairs {
                    if to.0[..named].iter().all(|(known, _)| known != name) {
                        to.0.push((name.to_vec(), Value::Text(value.to_vec())));
                    }
                }
            }
        }
        Ok(())
    }
}

impl Search {
    /// Loads the properties of a match, with their highlights. Unless [`Loads::reads_documents`],
    /// the caller may pass an empty `document`.
    pub(crate) fn row(
        &self,
        schema: &Schema,
        found: &Found<'_>,
        document: Document<'_>,
        work: &mut Work,
    ) -> Result<Row> {
        let mut properties = Properties::default();
        work.spend(1, found.rank.work() + found.key.len() as u64 * BYTE)?;
        for (name, load) in &self.loads.named {
            work.spend(properties.0.len() + name.len(), STEP)?;
            if let Some(value) = self.loads.value(load, schema, found, document, work)? {
                properties.set(name, value);
            }
        }
        if self.loads.all {
            self.loads.append_all(document, &mut properties, work)?;
        }
        if self.loads.reads_documents() {
            let returns_all = self.loads.all;
            self.highlights.apply(
                schema,
                &self.query,
                document,
                returns_all,
                &mut properties,
                work,
            )?;
        }
        // Redis never shows the field of the score under its own name. The stages of an
        // aggregation may still read that field, and their pipeline hides it.
        if self.pipeline.is_none()
            && let Some(field) = &schema.score_field
        {
            properties.0.retain(|(name, _)| *name != field.identifier);
        }
        let distance = self.query.nearest.and_then(|nearest| found.distances[nearest.probe]);
        Ok(Row {
            key: found.key.to_vec(),
            score: found.score,
            distance: distance.unwrap_or_default(),
            rank: found.rank.clone(),
            properties,
        })
    }
}
