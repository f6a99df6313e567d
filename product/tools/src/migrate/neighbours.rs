//! Keeps an import of a selection apart from the workloads that the cluster serves already.
//!
//! The cluster itself refuses an importer's writes of other keys (P31). Function libraries and
//! search indexes belong to no key, so this file decides which of them an import may touch.

use anyhow::{Context as _, bail};
use flotilla_kv::keyspace::DATABASES;
use flotilla_rdb::{Payload, shown};
use flotilla_resp::Value;

use super::live::array;
use crate::restore::{Pipe, key_count};
use crate::selection::Selection;

/// The keys that one `SCAN` examines.
const PAGE_KEYS: &[u8] = b"10000";

/// Says which selected keys the cluster has, if any.
pub(super) fn present_keys(
    selection: &Selection,
    pipe: &mut Pipe,
) -> anyhow::Result<Option<String>> {
    if selection.is_all() {
        let keys = key_count(pipe)?;
        return Ok((keys > 0).then(|| format!("the cluster holds {keys} keys")));
    }
    let mut patterns: Vec<_> = selection.patterns().collect();
    if patterns.is_empty() {
        patterns.push(b"*");
    }
    for database in (0..DATABASES).filter(|database| selection.has_database(*database)) {
        for pattern in &patterns {
            if let Some(key) = first_match(database, pattern, pipe)? {
                let key = shown(&key);
                return Ok(Some(format!(
                    "the cluster holds selected keys, such as {key} in database {database}"
                )));
            }
        }
    }
    Ok(None)
}

/// Some key of a database that matches a pattern.
fn first_match(database: u8, pattern: &[u8], pipe: &mut Pipe) -> anyhow::Result<Option<Vec<u8>>> {
    let mut cursor = b"0".to_vec();
    loop {
        let page =
            pipe.ask_in(database, &[b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", PAGE_KEYS])?;
        let page = array(page).context("can't list the cluster's keys")?;
        let [Value::Bulk(next), Value::Array(keys)] = &page[..] else {
            bail!("the cluster's reply to SCAN is invalid")
        };
        if !keys.is_empty() || next == b"0" {
            return Ok(keys.first().and_then(Value::as_bytes).map(<[u8]>::to_vec));
        }
        cursor.clone_from(next);
    }
}

/// The code of the libraries in a reply to `FUNCTION DUMP`.
pub(super) fn libraries_in(reply: &Value) -> anyhow::Result<Vec<Vec<u8>>> {
    match reply {
        Value::Bulk(dump) => {
            let payload = Payload::open(dump).context("the dump of the functions is damaged")?;
            // The code may be compressed, so it may take 256 times the dump's size.
            Ok(payload.functions(dump.len() << 8)?)
        }
        // Functions came with Redis 7.0.
        Value::Error(error) if error.contains("unknown command") => Ok(Vec::new()),
        other => bail!("FUNCTION DUMP fails: {}", other.as_error().unwrap_or_default()),
    }
}

/// Whether one of the `present` libraries has the name of this one, but other code.
pub(super) fn is_name_taken(code: &[u8], present: &[Vec<u8>]) -> bool {
    present.iter().any(|other| other != code && library_name(other) == library_name(code))
}

/// The name in a library's first line, `#!lua name=…`.
fn library_name(code: &[u8]) -> Option<&[u8]> {
    let mut words = code.split(|byte| *byte == b'\n').next()?.split(u8::is_ascii_whitespace);
    words
        .find_map(|word| word.split_at_checked(5).filter(|it| it.0.eq_ignore_ascii_case(b"name=")))
        .map(|(_, name)| name)
}
