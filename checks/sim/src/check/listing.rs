//! Commands on all keys: `KEYS` lists exactly the existing keys through every node, and none after
//! `FLUSHALL`.

use flotilla_resp::Value;

use std::collections::BTreeSet;

use crate::mixed::PREFIX;

/// Checks that a reply to `KEYS *` lists exactly the expected keys.
pub(crate) fn check(expected: &BTreeSet<Vec<u8>>, reply: &Value) -> Result<(), String> {
    let Value::Array(keys) = reply else { return Err(format!("{reply:?} lists nothing")) };
    let listed: Option<BTreeSet<&[u8]>> = keys.iter().map(Value::as_bytes).collect();
    let there: BTreeSet<&[u8]> = expected.iter().map(Vec::as_slice).collect();
    let listed = listed.filter(|listed| listed.len() == keys.len());
    let mut listed = listed
        .ok_or_else(|| format!("{reply:?} lists a key twice, or a value that is not a key"))?;
    // The model checks the keys of sessions.
    listed.retain(|key| !key.starts_with(PREFIX.as_bytes()));
    match listed.symmetric_difference(&there).next() {
        None => Ok(()),
        Some(key) => {
            let name = key.escape_ascii();
            let is = if listed.contains(key) { "listed, and not there" } else { "not listed" };
            Err(format!("key {name} is {is}"))
        }
    }
}
