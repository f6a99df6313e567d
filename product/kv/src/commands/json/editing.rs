//! The steps that the JSON writes inside a document share: select, edit, reply, store.
//!
//! An `Edit` only collects changes to the old document, so all matches stay valid meanwhile. The
//! new document is stored last, after the reply has passed its limit. So a write that fails has
//! changed nothing. The key is the command's first argument, and must exist.

use flotilla_json::{Edit, Kind, Node};
use flotilla_resp::encode;

use super::work::Work;
use super::{NO_KEY, PathArgument, check_reply_len};
use crate::execute::{Failure, Lookup, WriteCall};
use crate::feed::Tag;

/// Lets `change` edit the matches of a path, and returns its result. Stores the new document,
/// unless `change` has failed or has made no edit.
pub(super) fn edit_matches<T>(
    call: &mut WriteCall<'_>,
    path: &PathArgument<'_>,
    mut work: Work,
    change: impl for<'a> FnOnce(&mut Edit<'a>, Vec<Node<'a>>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let key = call.arg(1);
    let old = call.json(key)?.ok_or(NO_KEY)?;
    let matches = work.select(path, old)?;
    let (result, new) = work.edit(old, |edit, _| change(edit, matches))?;
    if let Some(document) = new {
        call.set_json(key, document.as_stored());
    }
    Ok(result)
}

/// Lets `change` edit each match of one type and write its result, and replies with those results.
///
/// A `$` path replies with an array, in which a match of another type is null. A legacy path, one
/// without `$`, skips such matches, and fails if none is left.
pub(super) fn edit_each(
    call: &mut WriteCall<'_>,
    path: &PathArgument<'_>,
    work: Work,
    kind: Kind,
    out: &mut Vec<u8>,
    change: impl for<'a> Fn(&mut Edit<'a>, Node<'a>, &mut Vec<u8>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    edit_matches(call, path, work, |edit, mut matches| {
        let start = out.len();
        if path.is_legacy() {
            matches.retain(|value| value.kind() == kind);
            if matches.is_empty() {
                return Err(path.lacks(kind));
            }
        } else {
            encode::array_header(out, matches.len());
        }
        for value in matches {
            // A legacy path replies only with its last result.
            if path.is_legacy() {
                out.truncate(start);
            }
            if value.kind() == kind {
                change(edit, value, out)?;
            } else {
                encode::null(out);
            }
            check_reply_len(out.len() - start)?;
        }
        Ok(())
    })
}

/// Records one `JSON.SET` for each triple of key, path and value as the command's only effects, if
/// the readers of changes await them. The command must have stored its documents.
pub(super) fn record_sets(call: &mut WriteCall<'_>, triples: &[[&[u8]; 3]]) {
    let database = call.args.database();
    let Some(feeds) = call.state.keyspace.feeds_mut() else { return };
    if !std::mem::take(&mut feeds.awaits_json_sets) {
        return;
    }
    for &[key, path, value] in triples {
        let at = call.table_of(key);
        // A key that another shard has lent gets its effects in that shard.
        if let Some(feeds) = call.state.keyspace.feeds_mut()
            && feeds.owns(at, key)
        {
            feeds.push(Tag::Command, database, &[b"JSON.SET", key, path, value]);
        }
    }
}
