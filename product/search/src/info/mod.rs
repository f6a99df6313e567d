//! The reply to `FT.INFO`, which the node of the client makes from the schema and the summed
//! figures of all shards (`summary.rs`).
//!
//! Libraries such as node-redis 4 read the reply by position. So the reply has all entries of
//! RediSearch 2.10, in that order. An entry about a structure or a counter that Flotilla lacks is
//! zero.
//!
//! `definition/import.rs` recovers a definition from this reply, so each option of an index that
//! changes a result must appear here.

mod summary;

use flotilla_resp::{Value, encode};
pub(crate) use summary::{FailedField, Failure, Sizes, Summary};

use crate::analyzer::Language;
use crate::definition::{Field, KeyType, Kind, Schema};
use crate::request::CursorCounts;
use crate::text::StopWords;

/// An index frees the memory of a document at once, so it has no garbage collector.
const GC_STATS: [&str; 7] = [
    "bytes_collected",
    "total_ms_run",
    "total_cycles",
    "average_cycle_time_ms",
    "last_run_time_ms",
    "gc_numeric_trees_missed",
    "gc_blocks_denied",
];

/// A search is a read, so it changes no counter of the index.
const DIALECT_STATS: [&str; 4] = ["dialect_1", "dialect_2", "dialect_3", "dialect_4"];

impl Summary<'_> {
    /// Appends the reply for the index `name`.
    pub(crate) fn reply(
        &self,
        name: &[u8],
        schema: &Schema,
        cursors: CursorCounts,
        resp3: bool,
        out: &mut Vec<u8>,
    ) {
        let attributes = schema.fields.iter().map(|field| attribute(field, resp3));
        let mut entries = vec![
            ("index_name", bulk(name)),
            ("index_options", Value::Array(schema.hints.iter().map(|it| simple(it)).collect())),
            ("index_definition", definition(schema)),
            ("attributes", Value::Array(attributes.collect())),
        ];
        entries.extend(self.size_entries());
        entries.extend([
            ("hash_indexing_failures", integer(self.failures)),
            ("total_indexing_time", Value::Double(0.0)),
            ("indexing", Value::Integer((self.unread > 0.0).into())),
            ("percent_indexed", Value::Double(1.0 - self.unread)),
            ("number_of_uses", integer(0)),
            ("cleaning", integer(0)),
            ("gc_stats", map(GC_STATS.map(|name| (name, Value::Double(0.0))).into())),
            ("cursor_stats", cursor_stats(cursors)),
        ]);
        if schema.stop_words != StopWords::standard() {
            entries.push(("stopwords_list", bulks(&schema.stop_words.sorted)));
        }
        entries.extend([
            ("dialect_stats", map(DIALECT_STATS.map(|name| (name, integer(0))).into())),
            ("Index Errors", errors(self.failures, self.failure)),
            ("field statistics", self.field_statistics(schema)),
        ]);
        // The reply is built in RESP3. In RESP2, each map becomes a flat array.
        let mut reply = Vec::new();
        encode::value(&mut reply, &map(entries));
        if resp3 {
            out.extend(reply);
        } else {
            flotilla_resp::downgrade(&reply, out).expect("the encoder writes whole replies");
        }
    }

    /// The entries from `num_docs` to the averages.
    fn size_entries(&self) -> [(&'static str, Value); 19] {
        let sizes = &self.sizes;
        [
            ("num_docs", integer(self.documents)),
            // An index reuses the ids of removed documents.
            ("max_doc_id", integer(self.documents)),
            ("num_terms", integer(sizes.terms)),
            ("num_records", integer(sizes.records)),
            ("inverted_sz_mb", mebibytes(sizes.inverted_bytes)),
            ("vector_index_sz_mb", mebibytes(self.vector_bytes)),
            // Posting lists have no blocks.
            ("total_inverted_index_blocks", integer(0)),
            ("offset_vectors_sz_mb", mebibytes(sizes.position_bytes)),
            ("doc_table_size_mb", mebibytes(sizes.entry_bytes)),
            ("sortable_values_size_mb", mebibytes(sizes.sortable_bytes)),
            ("key_table_size_mb", mebibytes(sizes.key_bytes)),
            // These two are the tries beside Redis's posting lists. Here a dictionary holds both.
            ("tag_overhead_sz_mb", mebibytes(0)),
            ("text_overhead_sz_mb", mebibytes(0)),
            ("total_index_memory_sz_mb", mebibytes(self.bytes)),
            ("geoshapes_sz_mb", mebibytes(sizes.shape_bytes)),
            ("records_per_doc_avg", average(sizes.records, self.documents)),
            ("bytes_per_record_avg", average(sizes.inverted_bytes, sizes.records)),
            ("offsets_per_term_avg", average(sizes.positions, sizes.records)),
            (
                "offset_bits_per_record_avg",
                average(sizes.position_bytes.saturating_mul(8), sizes.positions),
            ),
        ]
    }

    /// The indexing failures of each field.
    fn field_statistics(&self, schema: &Schema) -> Value {
        let statistics = schema.fields.iter().zip(0..).map(|(field, position)| {
            let failed = self.failed_fields.get(&position);
            let count = failed.map_or(0, |failed| failed.count);
            map(vec![
                ("identifier", bulk(&field.source.identifier)),
                ("attribute", bulk(&field.name)),
                ("Index Errors", errors(count, failed.map(|failed| failed.least))),
            ])
        });
        Value::Array(statistics.collect())
    }
}

/// The failures of an index or of one field. Differs: the "last" failure is that of the least key.
fn errors(count: u64, failure: Option<Failure<'_>>) -> Value {
    let Failure { key, error } = failure.unwrap_or(Failure { key: b"N/A", error: b"N/A" });
    map(vec![
        ("indexing failures", integer(count)),
        ("last indexing error", bulk(error)),
        ("last indexing error key", bulk(key)),
    ])
}

/// The options of the index, outside its `SCHEMA`.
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

/// A field with its options. RESP2 has the flags at the end of the same array.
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
        Kind::Shape { surface } => entries.push(("coord_system", simple(surface.name()))),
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

/// Counts the cursors of this node. The node that holds a cursor does not track who is reading it,
/// so all count as idle.
fn cursor_stats(cursors: CursorCounts) -> Value {
    let counts = [
        ("global_idle", cursors.on_node),
        ("global_total", cursors.on_node),
        ("index_capacity", cursors.capacity),
        ("index_total", cursors.of_index),
    ];
    map(counts.map(|(name, count)| (name, integer(count as u64))).into())
}

fn integer(count: u64) -> Value {
    Value::Integer(count as i64)
}

fn mebibytes(bytes: u64) -> Value {
    Value::Double(bytes as f64 / f64::from(1 << 20))
}

/// The average of nothing is NaN, as in Redis.
fn average(sum: u64, count: u64) -> Value {
    Value::Double(if count == 0 { f64::NAN } else { sum as f64 / count as f64 })
}
