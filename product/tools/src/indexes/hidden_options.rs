//! Finds the options of an index that Redis's `FT.INFO` does not show.
//!
//! | option | sign |
//! |---|---|
//! | `PHONETIC` | `FT.EXPLAIN` accepts `$phonetic` only for such a field |
//! | `TEMPORARY` | such an index has no garbage collector |
//!
//! The other hidden options change no result of a copy. A server that restarts forgets
//! `SKIPINITIALSCAN` too, and the options of vectors only tune an approximation.

use flotilla_resp::Value;

use super::entry;

/// A part of the error for a field without `PHONETIC`.
const NOT_PHONETIC: &str = "does not support phonetics";

/// Adds the flag `PHONETIC` to each field of a reply to `FT.INFO` that has this option. `explain`
/// sends a query to `FT.EXPLAIN`. Returns the error that has left a field in doubt, or else a null.
pub(super) fn add_phonetics(
    info: &mut Value,
    mut explain: impl FnMut(&[u8]) -> anyhow::Result<Value>,
) -> anyhow::Result<Value> {
    for attribute in attributes_in(info) {
        let Value::Array(words) = attribute else { continue };
        let Some(query) = phonetic_query(words) else { continue };
        let plan = explain(&query)?;
        match plan.as_error() {
            None => words.push(Value::Bulk("PHONETIC".into())),
            Some(error) if error.contains(NOT_PHONETIC) => {}
            Some(_) => return Ok(plan),
        }
    }
    Ok(Value::Null)
}

/// Whether a reply to `FT.INFO` has the statistics of Redis, but none of a garbage collector.
pub(super) fn is_temporary(info: &Value) -> bool {
    entry(info, "cursor_stats").is_some() && entry(info, "gc_stats").is_none()
}

/// The fields in a reply to `FT.INFO`.
fn attributes_in(info: &mut Value) -> &mut [Value] {
    let Value::Array(pairs) = info else { return &mut [] };
    let is_named = |pair: &&mut [Value]| pair[0].as_bytes() == Some("attributes".as_bytes());
    match pairs.chunks_mut(2).find(is_named) {
        Some([_, Value::Array(attributes)]) => attributes,
        _ => &mut [],
    }
}

/// A query that needs `PHONETIC` in this field. `None` if the field is no searchable text, or shows
/// the option.
fn phonetic_query(attribute: &[Value]) -> Option<Vec<u8>> {
    let words: Vec<&[u8]> = attribute.iter().map(|it| it.as_bytes().unwrap_or_default()).collect();
    let [_, _, _, name, _, b"TEXT", options @ ..] = &words[..] else { return None };
    if options.iter().any(|option| matches!(*option, b"NOINDEX" | b"PHONETIC")) {
        return None;
    }
    let mut query = b"@".to_vec();
    for &byte in *name {
        if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() {
            query.push(b'\\');
        }
        query.push(byte);
    }
    // A stop word would pass in any field, and no list has this word.
    query.extend(b":(flotillaprobe)=>{$phonetic:true}");
    Some(query)
}
