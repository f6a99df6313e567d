//! `FT.INFO`. Libraries read the definition by position, so its entries keep Redis's order.
//! The counters of Redis's own data structures are left out.

use flotilla_resp::{Value, encode};

use crate::definition::{Field, KeyType, Kind, Schema};
use crate::error::Result;
use crate::part::{Reader, Writer};
use crate::text::{Language, StopWords};

/// The state of an index, on one shard or on all.
#[derive(Debug, Default)]
pub(crate) struct Summary<'a> {
    pub(crate) documents: u64,
    pub(crate) failures: u64,
    pub(crate) bytes: u64,
    pub(crate) vector_bytes: u64,
    /// The share of the keys that a build has yet to read.
    pub(crate) unread: f64,
    /// The least key that failed, and its error. Unlike the latest, that key needs no history.
    pub(crate) failure: Option<(&'a [u8], &'a [u8])>,
}

impl<'a> Summary<'a> {
    pub(crate) fn merge(parts: &[&'a [u8]]) -> Result<Self> {
        let mut sum = Self::default();
        for part in parts {
            let mut reader = Reader(part);
            let Self { documents, failures, bytes, vector_bytes, .. } = &mut sum;
            for count in [documents, failures, bytes, vector_bytes] {
                *count = count.saturating_add(reader.count()?);
            }
            sum.unread += reader.number()? / parts.len() as f64;
            if !reader.is_empty() {
                let failure = (reader.text()?, reader.text()?);
                sum.failure = Some(sum.failure.map_or(failure, |least| least.min(failure)));
            }
        }
        Ok(sum)
    }

    pub(crate) fn write(&self, writer: &mut Writer) {
        for count in [self.documents, self.failures, self.bytes, self.vector_bytes] {
            writer.count(count);
        }
        writer.number(self.unread);
        if let Some((key, error)) = self.failure {
            writer.text(key);
            writer.text(error);
        }
    }

    pub(crate) fn reply(&self, name: &[u8], schema: &Schema, resp3: bool, out: &mut Vec<u8>) {
        let mebibytes = |bytes: u64| Value::Double(bytes as f64 / f64::from(1 << 20));
        let attributes = schema.fields.iter().map(|field| attribute(field, resp3));
        let mut entries = vec![
            ("index_name", bulk(name)),
            ("index_options", Value::Array(schema.hints.iter().map(|it| simple(it)).collect())),
            ("index_definition", definition(schema)),
            ("attributes", Value::Array(attributes.collect())),
            ("num_docs", Value::Integer(self.documents as i64)),
            ("vector_index_sz_mb", mebibytes(self.vector_bytes)),
            ("total_index_memory_sz_mb", mebibytes(self.bytes)),
            ("hash_indexing_failures", Value::Integer(self.failures as i64)),
            ("indexing", Value::Integer((self.unread > 0.0).into())),
            ("percent_indexed", Value::Double(1.0 - self.unread)),
        ];
        if schema.stop_words != StopWords::standard() {
            entries.push(("stopwords_list", bulks(&schema.stop_words.sorted)));
        }
        let (key, error) = self.failure.unwrap_or((b"N/A", b"N/A"));
        let errors = vec![
            ("indexing failures", Value::Integer(self.failures as i64)),
            ("last indexing error", bulk(error)),
            ("last indexing error key", bulk(key)),
        ];
        entries.push(("Index Errors", map(errors)));
        let mut reply = Vec::new();
        encode::value(&mut reply, &map(entries));
        if resp3 {
            out.extend(reply);
        } else {
            flotilla_resp::downgrade(&reply, out).expect("the encoder writes whole replies");
        }
    }
}

fn definition(schema: &Schema) -> Value {
    let key_type = if schema.key_type == KeyType::Hash { "HASH" } else { "JSON" };
    let mut entries = vec![("key_type", simple(key_type)), ("prefixes", bulks(&schema.prefixes))];
    if schema.language != Language::ENGLISH {
        entries.push(("default_language", simple(schema.language.name)));
    }
    entries.push(("default_score", Value::Double(schema.score)));
    if let Some(source) = &schema.score_field {
        entries.push(("score_field", bulk(&source.identifier)));
    }
    map(entries)
}

fn attribute(field: &Field, resp3: bool) -> Value {
    let mut entries = vec![
        ("identifier", bulk(&field.source.identifier)),
        ("attribute", bulk(&field.name)),
        ("type", simple(field.kind.name())),
    ];
    match field.kind {
        Kind::Text { weight } => entries.push(("WEIGHT", Value::Double(weight))),
        Kind::Tag { separator } => entries.push(("SEPARATOR", bulk(separator.as_slice()))),
        Kind::Numeric | Kind::Geo => {}
        Kind::Vector { space, graph } => {
            entries.push(("algorithm", simple(if graph.is_some() { "HNSW" } else { "FLAT" })));
            entries.push(("data_type", simple(space.element.name())));
            entries.push(("dim", Value::Integer(space.dimensions as i64)));
            entries.push(("distance_metric", simple(space.metric.name())));
            if let Some(graph) = graph {
                entries.push(("M", Value::Integer(graph.m as i64)));
                entries.push(("ef_construction", Value::Integer(graph.ef_construction as i64)));
            }
        }
    }
    let flags = field.flags.names().into_iter().map(simple);
    if resp3 {
        entries.push(("flags", Value::Array(flags.collect())));
        return map(entries);
    }
    let pairs = entries.into_iter().flat_map(|(name, value)| [simple(name), value]);
    Value::Array(pairs.chain(flags).collect())
}

fn map(entries: Vec<(&str, Value)>) -> Value {
    Value::Map(entries.into_iter().map(|(name, value)| (simple(name), value)).collect())
}

fn simple(text: &str) -> Value {
    Value::Simple(text.to_owned())
}

fn bulk(bytes: &[u8]) -> Value {
    Value::Bulk(bytes.to_vec())
}

fn bulks(list: &[Vec<u8>]) -> Value {
    Value::Array(list.iter().map(|bytes| bulk(bytes)).collect())
}
