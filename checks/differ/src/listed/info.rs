//! The listed differences of the commands that describe indexes and settings.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::Command;
use crate::reply::{entry, entry_mut, number, text, visit};

/// The entries of `FT.INFO` that measure a server's own structures.
const SIZES: &str = "max_doc_id num_terms num_records inverted_sz_mb vector_index_sz_mb \
    total_inverted_index_blocks offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb \
    key_table_size_mb tag_overhead_sz_mb text_overhead_sz_mb total_index_memory_sz_mb \
    geoshapes_sz_mb records_per_doc_avg bytes_per_record_avg offsets_per_term_avg \
    offset_bits_per_record_avg";

/// The entries of `FT.INFO` that count past events on one server.
const COUNTERS: &str =
    "total_indexing_time number_of_uses cleaning gc_stats cursor_stats dialect_stats";

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "order of names",
        "`FT._LIST`, `FT.TAGVALS` and `FT.SYNDUMP` sort their replies. Redis has the order of its \
         own structures.",
        order_of_names,
    ),
    Rule::adjusting(
        "`PHONETIC`",
        "`FT.INFO` shows this option of a field, so that a copy of the index has it too.",
        phonetic_flags,
    ),
    Rule::adjusting(
        "sizes of an index",
        "The sizes in `FT.INFO` are those of Flotilla's structures, summed over the shards. \
         `num_terms` counts the words of each field and shard, without their stems. `max_doc_id` \
         equals `num_docs`, since ids are reused. Blocks and overheads are zero.",
        |exchange| blank_entries(exchange, SIZES),
    ),
    Rule::adjusting(
        "counters of an index",
        "An index has no garbage collector, clock or counters of use. So `total_indexing_time`, \
         `number_of_uses`, `cleaning`, `gc_stats` and `dialect_stats` are zero. `cursor_stats` \
         counts the cursors of the answering node, and has Flotilla's limit.",
        |exchange| blank_entries(exchange, COUNTERS),
    ),
    Rule::adjusting(
        "indexing failures",
        "`FT.INFO` counts the keys that fail now, and explains the least of them. Redis counts all \
         failures since its start, and explains the latest.",
        indexing_failures,
    ),
    Rule::adjusting(
        "failures of fields",
        "A JSON value of the wrong type counts as a failure of its field too. Redis counts it only \
         for the index.",
        failures_of_fields,
    ),
    Rule::adjusting(
        "settings",
        "`FT.CONFIG` has only the settings that have a meaning here, with their own values and \
         descriptions.",
        settings,
    ),
];

fn order_of_names(exchange: &mut Exchange<'_>) {
    if exchange.command.is("FT.SYNDUMP") {
        match &mut exchange.theirs {
            Value::Map(groups) => groups.sort_by_key(|(word, _)| text(word).to_owned()),
            Value::Array(items) => {
                items.as_chunks_mut().0.sort_by_key(|[word, _]| text(word).to_owned());
            }
            _ => {}
        }
    }
    if !exchange.command.is("FT._LIST") && !exchange.command.is("FT.TAGVALS") {
        return;
    }
    if let Value::Array(names) | Value::Set(names) = &mut exchange.theirs {
        names.sort_by(|left, right| left.as_bytes().cmp(&right.as_bytes()));
    }
}

fn phonetic_flags(exchange: &mut Exchange<'_>) {
    let Some(fields) = entry_mut(&mut exchange.ours, "attributes") else { return };
    visit(fields, &mut |value| {
        if let Value::Array(flags) = value {
            flags.retain(|flag| text(flag) != "PHONETIC");
        }
    });
}

/// Replaces each number in these entries of `FT.INFO` by a zero of the same type.
fn blank_entries(exchange: &mut Exchange<'_>, names: &str) {
    if !exchange.command.is("FT.INFO") {
        return;
    }
    for info in exchange.both() {
        for name in names.split_ascii_whitespace() {
            if let Some(value) = entry_mut(info, name) {
                visit(value, &mut blank_number);
            }
        }
    }
}

fn blank_number(value: &mut Value) {
    match value {
        Value::Integer(integer) => *integer = 0,
        // The judge has turned NaN into a big number.
        Value::Double(_) | Value::BigNumber(_) => *value = Value::Double(0.0),
        _ if number(value).is_some() => *value = Value::Bulk(b"0".to_vec()),
        _ => {}
    }
}

fn indexing_failures(exchange: &mut Exchange<'_>) {
    let failures = |info| entry(info, "hash_indexing_failures").and_then(number);
    let Some(ours) = failures(&exchange.ours) else { return };
    let Some(theirs) = failures(&exchange.theirs) else { return };
    let mut blanked = vec!["last indexing error"];
    if theirs > 1.0 || ours < theirs || exchange.earlier.iter().any(|it| it.is("RENAME")) {
        blanked.push("last indexing error key");
    }
    // Only a later write can end a failure.
    if ours < theirs && has_second_write(exchange.earlier) {
        blanked.extend(["indexing failures", "hash_indexing_failures"]);
    }
    for info in exchange.both() {
        remove_details(info, &blanked);
    }
}

fn failures_of_fields(exchange: &mut Exchange<'_>) {
    if !exchange.earlier.iter().any(|command| command.is("JSON.SET")) {
        return;
    }
    for info in exchange.both() {
        if let Some(fields) = entry_mut(info, "field statistics") {
            remove_details(fields, &["indexing failures", "last indexing error key"]);
        }
    }
}

/// Sets the entries with these names to null, at any depth.
fn remove_details(info: &mut Value, names: &[&str]) {
    visit(info, &mut |value| {
        for name in names {
            if let Some(detail) = entry_mut(value, name) {
                *detail = Value::Null;
            }
        }
    });
}

/// Whether two writes name the same key.
fn has_second_write(commands: &[Command]) -> bool {
    let is_data_write = |it: &&Command| it.is_write() && !it.name().starts_with("FT.");
    let mut keys: Vec<&str> = commands.iter().filter(is_data_write).map(|it| it.text(1)).collect();
    keys.sort_unstable();
    keys.windows(2).any(|pair| pair[0] == pair[1])
}

/// Keeps the settings that both servers have, and of those only the names and the shape.
fn settings(exchange: &mut Exchange<'_>) {
    if !exchange.command.is("FT.CONFIG") {
        return;
    }
    let names = [&exchange.ours, &exchange.theirs].map(setting_names);
    let is_common =
        |name: &Value| names.iter().all(|names| names.iter().any(|it| it == text(name)));
    let mut blank = |value: &mut Value| {
        if value.as_bytes().is_some() && !["Description", "Value"].contains(&text(value)) {
            *value = Value::Bulk(Vec::new());
        }
    };
    for reply in exchange.both() {
        match reply {
            Value::Map(settings) => settings.retain(|(name, _)| is_common(name)),
            Value::Array(settings) => settings.retain(|it| first(it).is_none_or(is_common)),
            _ => continue,
        }
        visit(reply, &mut blank);
    }
}

fn setting_names(reply: &Value) -> Vec<String> {
    let owned = |name: &Value| text(name).to_owned();
    match reply {
        Value::Map(settings) => settings.iter().map(|(name, _)| owned(name)).collect(),
        Value::Array(settings) => settings.iter().filter_map(first).map(owned).collect(),
        _ => Vec::new(),
    }
}

fn first(array: &Value) -> Option<&Value> {
    if let Value::Array(items) = array { items.first() } else { None }
}
