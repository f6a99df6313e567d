//! The internal commands that change the cluster's [metadata](crate::metadata): users, functions,
//! loaded scripts and settings.
//!
//! Every replica of the meta shard runs these functions from its log; only `EXPIRY` goes to the
//! data shards. The rows are in `flotilla.rs` and `internal.rs`.
//!
//! Each kind of records has a version, which rises with every change. A node computes a change from
//! its own copy of the records, which may lag. So `DOCUMENTS` and `store_sharding` are
//! compare-and-swap operations: they name the version on which they are based, and change nothing
//! if that version is stale.

use flotilla_resp::encode;

use crate::args::Args;
use crate::cache_settings::{POLICY, Policy, database_in, number_in};
use crate::execute::{Failure, WriteCall};
use crate::following::{IMPORTER, PAUSED};
use crate::metadata::{Kind, MetadataChange, MetadataKind, SHARDING_BYTES_MAX};
use crate::moves::SHARDING;

/// The index of the argument after `FLOTILLA DOCUMENTS kind version`.
const FIRST_CHANGE_AT: usize = 4;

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
    const NO_DATABASE: Failure = Failure::Text(b"ERR DB index is out of range");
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

/// `FLOTILLA RESERVE token`: lets only the connections of the importer with this token write. The
/// token 0 ends the reservation.
pub(crate) fn reserve(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let token = number_in(call.arg(2)).ok_or(Failure::Syntax)?;
    change_setting(call, IMPORTER, (token > 0).then_some(token.to_string().as_bytes()), out)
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
    // All names are short. The only long value is the placement of keys, which `store_sharding`
    // limits to half of the room for settings.
    let changed = call.state.metadata.get_or_insert_default().change(Kind::SETTINGS, &[change]);
    changed.expect("all settings together are within the limits");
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
