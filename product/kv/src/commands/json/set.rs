//! The JSON writes that set, merge, clear or delete values of any type.
//!
//! Every replica runs them from its log. A write builds its new documents before it stores the
//! first, so an error changes nothing. Matches of a path may contain each other; only the outermost
//! ones are changed and counted.
//!
//! [`written`] has the rules of `JSON.SET`, `JSON.MSET` and `JSON.MERGE`:
//!
//! | the key | the path | result |
//! |---|---|---|
//! | is missing | is the root | a new document |
//! | is missing | is any other | an error |
//! | exists | has matches | each match is replaced or merged |
//! | exists | has no match | a new member, if the path is *singular* (only names and positions) and its parent is an object |

use std::collections::BTreeMap;

use flotilla_json::{Edit, Edited, Json, Kind, Stored, outermost};
use flotilla_resp::encode;

use super::editing::{edit_matches, record_sets};
use super::work::Work;
use super::{PathArgument, check_argument_count};
use crate::execute::options::Keyword;
use crate::execute::{Failure, Lookup, WriteCall};
use crate::limits::JSON_MSET_BYTES_MAX;

const NOT_AT_ROOT: Failure = Failure::Text(b"ERR new objects must be created at the root");
const NOT_SINGULAR: Failure = Failure::Text(
    b"ERR wrong static path: to add a member, use a path of single names and positions",
);
const OUT_OF_RANGE: Failure = Failure::Text(b"ERR array index out of range");
const TOO_MANY_BYTES: Failure =
    Failure::Text(b"ERR JSON.MSET would write more than 256 MiB of documents: name fewer keys");

/// The way in which a value is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Always,
    /// `NX`
    IfAbsent,
    /// `XX`
    IfPresent,
    /// Like `Always`, but the value is a merge patch for each match.
    Merge,
}

/// `JSON.SET key path value [NX | XX]`
pub(super) fn set(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_argument_count(call.args, 5)?;
    let mode = match call.args.get(4).map(Keyword::of).as_ref().map(Keyword::as_slice) {
        None => Mode::Always,
        Some(b"nx") => Mode::IfAbsent,
        Some(b"xx") => Mode::IfPresent,
        Some(_) => return Err(Failure::Syntax),
    };
    set_one(call, mode, out)
}

/// `JSON.MERGE key path value`
pub(super) fn merge(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    set_one(call, Mode::Merge, out)
}

/// `JSON.MSET key path value [key path value ...]`: stores nothing until all triples have passed.
pub(super) fn mset(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words: Vec<&[u8]> = call.args.iter().skip(1).collect();
    let mut work = Work::default();
    let mut staged = BTreeMap::<&[u8], Edited>::new();
    let mut staged_bytes = 0;
    let mut applied = Vec::new();
    for &triple in words.as_chunks::<3>().0 {
        let [key, path, value] = triple;
        // No key may be refused once the first document is stored.
        call.check_writable(key)?;
        // A later triple sees the result of an earlier one for the same key.
        let old = staged.get(key).map(Edited::as_stored).or(call.json(key)?);
        let path = PathArgument::parse(path, call.level())?;
        let Some(new) = written(old, path, value, Mode::Always, &mut work)? else { continue };
        applied.push(triple);
        staged_bytes += new.as_stored().new_bytes();
        // A replaced flat text is freed. A long document is stored in pieces, and its next version
        // keeps the new pieces of the earlier one, so those still count.
        if let Some(Edited::Flat(earlier)) = staged.insert(key, new) {
            staged_bytes -= earlier.text().len();
        }
        if staged_bytes > JSON_MSET_BYTES_MAX {
            return Err(TOO_MANY_BYTES);
        }
    }
    for (key, document) in staged {
        call.set_json(key, document.as_stored());
    }
    record_sets(call, &applied);
    encode::ok(out);
    Ok(())
}

/// `JSON.DEL key [path]`: deleting the root deletes the key.
pub(super) fn del(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_argument_count(call.args, 3)?;
    let path = PathArgument::after_key(call.args, call.level())?;
    let key = call.arg(1);
    let count = match call.json(key)? {
        None => 0,
        Some(_) if path.is_root() => usize::from(call.remove(key)),
        // A filter may select a scalar root, which has no parent to be removed from.
        Some(old) if !old.root().is_container() && !path.is_malformed() => 0,
        Some(_) => edit_matches(call, &path, Work::default(), |edit, matches| {
            let removed = outermost(matches);
            for &value in &removed {
                edit.remove(value);
            }
            Ok(removed.len())
        })?,
    };
    encode::integer(out, count as i64);
    Ok(())
}

/// `JSON.CLEAR key [path]`: empties arrays and objects, and sets numbers to 0.
pub(super) fn clear(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_argument_count(call.args, 3)?;
    let path = PathArgument::after_key(call.args, call.level())?;
    let count = edit_matches(call, &path, Work::default(), |edit, matches| {
        let mut count = 0;
        for value in outermost(matches) {
            let cleared: &[u8] = match value.kind() {
                Kind::Array if value.text_len() > b"[]".len() => b"[]",
                Kind::Object if value.text_len() > b"{}".len() => b"{}",
                Kind::Number if value.as_flat().and_then(Json::as_f64) != Some(0.0) => b"0",
                // Only a value that changes is counted.
                _ => continue,
            };
            edit.replace(value, Json::new(cleared))?;
            count += 1;
        }
        Ok(count)
    })?;
    encode::integer(out, count);
    Ok(())
}

/// Writes one value for the arguments `key path value`; replies null if nothing was written.
fn set_one(call: &mut WriteCall<'_>, mode: Mode, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let old = call.json(key)?;
    let path = PathArgument::parse(call.arg(2), call.level())?;
    match written(old, path, call.arg(3), mode, &mut Work::default())? {
        Some(document) => {
            call.set_json(key, document.as_stored());
            encode::ok(out);
        }
        None => encode::null(out),
    }
    Ok(())
}

/// The document after a write; `None` if the mode or a missing parent prevents the write.
fn written(
    old: Option<Stored<'_>>,
    path: PathArgument<'_>,
    value: &[u8],
    mode: Mode,
    work: &mut Work,
) -> Result<Option<Edited>, Failure> {
    let value = work.parse(value)?;
    let is_root = path.is_root();
    let document = match (old, mode) {
        (None, Mode::IfPresent) => return Ok(None),
        (None, _) | (_, Mode::Always | Mode::IfPresent) if is_root => {
            return Ok(Some(Edited::Flat(value)));
        }
        (None, _) => return Err(NOT_AT_ROOT),
        (Some(document), _) => document,
    };
    let value = value.root();
    let matches = outermost(work.select(&path, document)?);
    let ((), new) = work.edit(document, |edit, work| match mode {
        Mode::IfPresent if matches.is_empty() => Ok(()),
        _ if matches.is_empty() => add_member(edit, document, path, value, work),
        Mode::IfAbsent if path.checked()?.is_singular() => Ok(()),
        Mode::IfAbsent => Err(NOT_SINGULAR),
        Mode::Merge => work.within(document.text_len() + value.text().len(), |budget| {
            matches.iter().try_for_each(|&old| edit.merge(old, value, budget))
        }),
        _ => Ok(matches.iter().try_for_each(|&old| edit.replace(old, value))?),
    })?;
    Ok(new)
}

/// Adds the member that a path without matches names. Does nothing unless its parent exists, and is
/// an object.
fn add_member<'a>(
    edit: &mut Edit<'a>,
    document: Stored<'a>,
    path: PathArgument<'_>,
    value: Json<'_>,
    work: &mut Work,
) -> Result<(), Failure> {
    let mut steps = path.path?;
    if !steps.is_singular() {
        return Err(NOT_SINGULAR);
    }
    // The last step is a position, and a write adds no element to an array.
    let name = steps.pop_name().ok_or(OUT_OF_RANGE)?;
    let to_parent = PathArgument { path: Ok(steps), text: path.text };
    match work.select(&to_parent, document)?[..] {
        [parent] if parent.kind() == Kind::Object => {
            Ok(edit.add(parent, Json::new(&name), value)?)
        }
        _ => Ok(()),
    }
}
