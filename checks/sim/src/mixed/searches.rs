//! The searches of sessions (P39), and their specification.
//!
//! The searcher creates the indexes. A search reads all keys at one moment, like `KEYS`. Its rows
//! must be those of a search without an index in the model. So a search must wait for locks, expiry
//! and moves like any other read.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_resp::Value;
use flotilla_search::{Definition, Document, Request, Verb, reply_without_index};

use super::model::Model;
use super::replies::canonical;
use super::{ALL_KEYS, KeySet, Step, members};
use crate::random::Random;

/// The name and the definition of each index on the keys of the sessions. `hashes` and `texts`
/// leave out the keys whose fields have other types.
pub(crate) const INDEXES: [(&str, &str); 3] = [
    ("tags", "PREFIX 1 mix: SCHEMA a TAG c TAG 1 AS one TAG"),
    ("hashes", "PREFIX 2 mix: h SCHEMA a TAG c TAG d TEXT 1 AS one TAG 2 AS two NUMERIC"),
    ("texts", "ON JSON PREFIX 1 mix: SCHEMA $.n AS n NUMERIC $.s AS s TAG"),
];

/// Queries, in which `+` stands for a space within a word. Each returns fields, so that a row shows
/// the state of its key.
const OF_HASHES: [&str; 5] = [
    "tags * RETURN 5 1 2 a c d",
    "tags * RETURN 5 1 2 a c d",
    "tags -@a:{1|2|a}|@one:{c|d} RETURN 5 1 2 a c d",
    "tags @a:{1|2|a|c|d}|@c:{1|2|a|c|d} RETURN 2 a c",
    "hashes -@two:[0+1] RETURN 3 a d two",
];
const OF_JSON: [&str; 2] = ["texts * RETURN 1 $", "texts @n:[1+1]|@s:{a|c} RETURN 2 n s"];
/// The page holds the rows of all generations.
const OPTIONS: &str = "LIMIT 0 5000 DIALECT 2";

/// The rows of a reply: the fields by key.
type Rows<'a> = BTreeMap<&'a [u8], &'a Value>;
/// The key and the fields of one row.
type Row<'a> = (&'a [u8], &'a Value);

/// Whether a theme with this type of values has searches.
pub(super) fn is_indexed(group: &str) -> bool {
    matches!(group, "hash" | "json")
}

/// Draws a search for keys of this type.
pub(super) fn draw(group: &str, random: &mut Random) -> Step {
    let query = random.pick(if group == "json" { &OF_JSON[..] } else { &OF_HASHES });
    let words = words_of(&format!("FT.SEARCH {query} {OPTIONS}"));
    Step { keys: ALL_KEYS, ..Step::new(&slices(&words)) }
}

/// Splits a command at its spaces, and turns each `+` into a space.
pub(crate) fn words_of(line: &str) -> Vec<String> {
    line.split(' ').map(|word| word.replace('+', " ")).collect()
}

pub(crate) fn slices(words: &[String]) -> Vec<&[u8]> {
    words.iter().map(String::as_bytes).collect()
}

impl Model {
    /// Checks the rows that a search has of the keys in `view`.
    ///
    /// # Errors
    /// The model's reply, if the two do not match.
    pub(super) fn check_search(
        &mut self,
        step: &Step,
        reply: &Value,
        view: KeySet,
    ) -> Result<(), Value> {
        let expected = self.search(step, view);
        let is_in_view = |key: &[u8]| members(view).any(|at| self.keys.names[at] == key);
        let mut rows = rows_of(reply);
        if let Some(rows) = &mut rows {
            rows.retain(|key, _| is_in_view(key));
        }
        if rows.is_some() && rows == rows_of(&expected) { Ok(()) } else { Err(expected) }
    }

    /// Searches the keys in `view` without an index.
    fn search(&mut self, step: &Step, view: KeySet) -> Value {
        let words = step.words();
        let index = INDEXES.iter().find(|(name, _)| name.as_bytes() == words[1]);
        let (_, definition) = index.expect("sessions search the known indexes");
        let definition = Definition::parse(&slices(&words_of(definition)));
        let definition = definition.expect("the definition is valid");
        let request = Request::parse(Verb::Search, &definition, &words[1..]);
        let request = request.expect("the query is valid");

        let mut values = Vec::new();
        for at in members(view) {
            let key = self.keys.names[at].clone();
            let fields = self.ask(0, &[b"HGETALL", &key]);
            let text = self.ask(0, &[b"JSON.GET", &key]);
            values.push((key, fields, text));
        }
        let hashes: Vec<_> = values.iter().map(|(_, fields, _)| pairs_of(fields)).collect();
        let mut documents = Vec::new();
        for ((key, _, text), fields) in values.iter().zip(&hashes) {
            if let Value::Bulk(text) = text {
                documents.push((&key[..], Document::Json(text)));
            } else if !fields.is_empty() {
                documents.push((&key[..], Document::Hash(fields)));
            }
        }
        let mut reply = Vec::new();
        reply_without_index(&request, &documents, false, &mut reply).expect("the search is small");
        canonical(&reply)
    }
}

/// The fields and values in a reply of `HGETALL`.
fn pairs_of(reply: &Value) -> Vec<(&[u8], &[u8])> {
    let Value::Array(words) = reply else { return Vec::new() };
    words.chunks(2).filter_map(|pair| pair[0].as_bytes().zip(pair[1].as_bytes())).collect()
}

/// The first key that the reply of a search has in two rows.
pub(crate) fn repeated_key(reply: &Value) -> Option<&[u8]> {
    let (_, rows) = total_and_rows(reply)?;
    let mut seen = BTreeSet::new();
    rows.into_iter().map(|(key, _)| key).find(|key| !seen.insert(*key))
}

/// The rows of a reply by key. `None` unless the total counts each row once.
fn rows_of(reply: &Value) -> Option<Rows<'_>> {
    let (total, rows) = total_and_rows(reply)?;
    let count = rows.len();
    let rows: Rows<'_> = rows.into_iter().collect();
    (rows.len() == count && *total == Value::Integer(count as i64)).then_some(rows)
}

/// The total and the rows of a reply in either protocol. `None` if the reply is malformed.
fn total_and_rows(reply: &Value) -> Option<(&Value, Vec<Row<'_>>)> {
    let (total, rows): (&Value, Vec<_>) = match reply {
        Value::Array(parts) if matches!(parts.first(), Some(Value::Integer(_))) => {
            (&parts[0], parts[1..].chunks(2).map(|row| (row.first(), row.get(1))).collect())
        }
        _ => {
            let Value::Array(results) = field_of(reply, "results")? else { return None };
            let row = |it| (field_of(it, "id"), field_of(it, "extra_attributes"));
            (field_of(reply, "total_results")?, results.iter().map(row).collect())
        }
    };
    let rows = rows.into_iter().map(|(key, fields)| key?.as_bytes().zip(fields));
    let rows: Vec<Row<'_>> = rows.collect::<Option<_>>()?;
    Some((total, rows))
}

/// A field of a map that was downgraded to an array.
fn field_of<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Array(parts) = map else { return None };
    parts.chunks(2).find(|pair| pair[0].as_bytes() == Some(name.as_bytes()))?.get(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mixed::Keys;

    #[test]
    fn a_missing_stale_or_repeated_row_is_rejected() {
        let mut model = Model::new(Keys::new(0, false));
        model.ask(0, &[b"HSET", b"mix:0:a", b"a", b"new"]);
        let step = Step::new(&[b"FT.SEARCH", b"tags", b"*", b"RETURN", b"1", b"a"]);
        let mut accepts = |rows: &[(&str, &str)]| {
            let mut reply = vec![Value::Integer(rows.len() as i64)];
            for (key, text) in rows {
                let fields = ["a", text].map(|word| Value::Bulk(word.into()));
                reply.extend([Value::Bulk((*key).into()), Value::Array(fields.into())]);
            }
            model.check_search(&step, &Value::Array(reply), ALL_KEYS).is_ok()
        };
        assert!(accepts(&[("mix:0:a", "new"), ("mix:1:a", "other")]));
        assert!(!accepts(&[]));
        assert!(!accepts(&[("mix:0:a", "old")]));
        assert!(!accepts(&[("mix:0:a", "new"), ("mix:0:a", "new")]));
        assert!(!accepts(&[("mix:0:a", "new"), ("mix:0:b", "gone")]));
    }

    #[test]
    fn repeated_key_is_named() {
        let reply_with = |keys: &[&str]| {
            let mut reply = vec![Value::Integer(keys.len() as i64)];
            for key in keys {
                reply.extend([Value::Bulk((*key).into()), Value::Array(Vec::new())]);
            }
            Value::Array(reply)
        };
        assert_eq!(repeated_key(&reply_with(&["a", "b"])), None);
        assert_eq!(repeated_key(&reply_with(&["a", "b", "c", "b"])), Some("b".as_bytes()));
    }
}
