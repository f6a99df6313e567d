//! The internal commands that change the cluster's [metadata](crate::metadata): users, functions,
//! loaded scripts and settings.
//!
//! Every replica of the meta shard runs these functions from its log; only `EXPIRY` and `PAUSEKEYS`
//! go to the data shards. The rows are in `flotilla.rs` and `internal.rs`.
//!
//! Each kind of records has a version, which rises with every change. A node computes a change from
//! its own copy of the records, which may lag. So `DOCUMENTS` and `store_sharding` are
//! compare-and-swap operations: they name the version on which they are based, and change nothing
//! if that version is stale.

use flotilla_resp::encode;

use crate::args::Args;
use crate::cache_settings::{POLICY, Policy, QUOTA, database_in, number_in};
use crate::execute::{Failure, WriteCall};
use crate::following::{IMPORTED, IMPORTER, PAUSED};
use crate::metadata::{MetadataChange, MetadataKind, SHARDING_BYTES_MAX};
use crate::moves::SHARDING;
use crate::selection::Selection;

/// The index of the argument after `FLOTILLA DOCUMENTS kind version`.
const FIRST_CHANGE_AT: usize = 4;

const NO_DATABASE: Failure = Failure::Text(b"ERR DB index is out of range");
const NO_SELECTION: Failure =
    Failure::Text(b"ERR name a database or *, and at most 64 patterns of at most 1 KiB");

/// `FLOTILLA DOCUMENTS kind version|* [SET name value | DELETE name | CLEAR ...]`: applies all
/// changes or none, and replies with the new version. `*` matches any version.
pub(crate) fn change(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const WRONG: Failure = Failure::Text(b"ERR these are no changes of documents");
    let args = call.args();
    let kind = args.get(2).and_then(MetadataKind::of_word).ok_or(WRONG)?;
    let base = args.get(3).unwrap_or_default();
    let changes = changes_in(args, FIRST_CHANGE_AT).ok_or(WRONG)?;
    let metadata = call.state.metadata.get_or_insert_default();
    let version = metadata.version(kind);
    if base != b"*" && base != version.to_string().as_bytes() {
        encode::error(out, format!("STALE the documents have version {version}"));
    } else if let Err(text) = metadata.change(kind, &changes) {
        encode::error(out, text);
    } else {
        encode::integer(out, metadata.version(kind) as i64);
    }
    Ok(())
}

/// `FLOTILLA CACHE POLICY name | DATABASE number bytes`; with 0 bytes the database is no cache.
pub(crate) fn change_cache(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const NO_BUDGET: Failure = Failure::Text(b"ERR the budget is a number of bytes, or 0 for none");
    let words: Vec<&[u8]> = call.args().iter().skip(2).collect();
    let (name, value) = match words[..] {
        [keyword, name] if keyword.eq_ignore_ascii_case(POLICY) => {
            let refusal = |text| Failure::Rejected(format!("ERR {text}").into_bytes());
            (POLICY.to_vec(), Some(Policy::parse(name).map_err(refusal)?.name().to_owned()))
        }
        [keyword, database, bytes] if keyword.eq_ignore_ascii_case(b"database") => {
            let database = database_in(database).ok_or(NO_DATABASE)?;
            let bytes = number_in(bytes).ok_or(NO_BUDGET)?;
            (database.to_string().into_bytes(), (bytes > 0).then(|| bytes.to_string()))
        }
        _ => return Err(Failure::Syntax),
    };
    change_setting(call, &name, value.as_ref().map(String::as_bytes), out)
}

/// `FLOTILLA QUOTA database bytes`; with 0 bytes the database has no quota.
pub(crate) fn change_quota(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const NO_QUOTA: Failure = Failure::Text(b"ERR the quota is a number of bytes, or 0 for none");
    let database = database_in(call.arg(2)).ok_or(NO_DATABASE)?;
    let bytes = number_in(call.arg(3)).ok_or(NO_QUOTA)?;
    let name = [QUOTA, database.to_string().as_bytes()].concat();
    change_setting(call, &name, (bytes > 0).then_some(bytes.to_string().as_bytes()), out)
}

/// `FLOTILLA RESERVE token`: lets only the connections of the importer with this token write the
/// keys of the present reservation, or else all keys. The token 0 ends the reservation.
pub(crate) fn reserve(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let token = number_in(call.arg(2)).ok_or(Failure::Syntax)?;
    if token > 0 {
        return change_setting(call, IMPORTER, Some(token.to_string().as_bytes()), out);
    }
    let end = [IMPORTER, IMPORTED].map(MetadataChange::Delete);
    call.state.metadata.get_or_insert_default().change_settings(&end);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA RESERVEKEYS token database|* [pattern …]`: like `RESERVE`, for these keys. Fails
/// while other keys are reserved, since their importer would lose them unnoticed.
pub(crate) fn reserve_keys(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const TAKEN: Failure = Failure::Text(
        b"ERR the cluster follows a server for other keys: run `flotilla import --cut-over` first",
    );
    let token = number_in(call.arg(2)).filter(|token| *token > 0).ok_or(Failure::Syntax)?;
    let selection = Selection::from_words(call.args.iter().skip(3)).ok_or(NO_SELECTION)?;
    let metadata = call.state.metadata.get_or_insert_default();
    let is_same = metadata.imported().map_or(selection.is_all(), |it| **it == selection);
    if metadata.importer() > 0 && !is_same {
        return Err(TAKEN);
    }
    metadata.set_for(&selection, IMPORTER, token.to_string().as_bytes());
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA PAUSEKEYS database|* [pattern …]`: like `EXPIRY PAUSE`, for these keys.
pub(crate) fn pause_keys(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let selection = Selection::from_words(call.args.iter().skip(2)).ok_or(NO_SELECTION)?;
    call.state.metadata.get_or_insert_default().set_for(&selection, PAUSED, b"");
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA store_sharding version sharding`: replaces the placement of keys, if the stored one
/// still has this version.
pub(crate) fn store_sharding(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // The placement is one of the settings, and has their version.
    let version = call.state.metadata.as_ref().map_or(0, |it| it.sharding().0);
    if number_in(call.arg(2)) != Some(version) {
        return Err(Failure::Text(b"ERR the settings have changed meanwhile"));
    } else if call.arg(3).len() > SHARDING_BYTES_MAX {
        return Err(Failure::Text(b"ERR the placement of keys is too long: remove some groups"));
    }
    change_setting(call, SHARDING, Some(call.arg(3)), out)
}

/// `FLOTILLA store_control name command`: stores a command that controls the clients of all nodes.
pub(crate) fn store_control(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let name = call.arg(2);
    let command = call.arg(3);
    match call.state.metadata.get_or_insert_default().add_control(name, command) {
        Ok(()) => encode::ok(out),
        Err(text) => encode::error(out, text),
    }
    Ok(())
}

/// `FLOTILLA EXPIRY PAUSE|RESUME`, in each data shard. While the cluster follows a Redis, only that
/// server may decide that a key has expired ([`crate::following`]).
pub(crate) fn switch_expiry(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    match &call.arg(2).to_ascii_lowercase()[..] {
        b"pause" => return change_setting(call, PAUSED, Some(b""), out),
        // A data shard has no other metadata, and its writes are quicker without any.
        b"resume" => call.state.metadata.take_if(|it| it.pauses_expiry()),
        _ => return Err(Failure::Syntax),
    };
    encode::ok(out);
    Ok(())
}

/// Sets a setting, or deletes it if `value` is `None`, and replies `OK`.
fn change_setting(
    call: &mut WriteCall<'_>,
    name: &[u8],
    value: Option<&[u8]>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let change = value.map_or(MetadataChange::Delete(name), |it| MetadataChange::Set(name, it));
    call.state.metadata.get_or_insert_default().change_settings(&[change]);
    encode::ok(out);
    Ok(())
}

/// Parses the changes, from the argument `at` on; `None` if they are malformed.
fn changes_in(args: Args<'_>, at: usize) -> Option<Vec<MetadataChange<'_>>> {
    let mut words = args.iter().skip(at);
    let mut changes = Vec::new();
    while let Some(word) = words.next() {
        changes.push(match word {
            b"SET" => MetadataChange::Set(words.next()?, words.next()?),
            b"DELETE" => MetadataChange::Delete(words.next()?),
            b"CLEAR" => MetadataChange::Clear,
            _ => return None,
        });
    }
    Some(changes)
}
