//! The commands that change the cluster-wide [documents](crate::documents).

use flotilla_resp::encode;

use crate::args::Args;
use crate::cache_settings::{POLICY, Policy, database_in, number_in};
use crate::documents::{DocumentChange, DocumentKind, Kind, SHARDING_BYTES_MAX};
use crate::execute::{Failure, WriteCall};
use crate::following::{IMPORTER, PAUSED};
use crate::moves::SHARDING;

/// `FLOTILLA DOCUMENTS kind version|* [SET name value | DELETE name | CLEAR ...]`
pub(crate) fn change(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const WRONG: Failure = Failure::Text(b"ERR these are no changes of documents");
    let args = call.args();
    let kind = args.get(2).and_then(DocumentKind::of_word).ok_or(WRONG)?;
    let base = args.get(3).unwrap_or_default();
    let changes = changes_in(args, 4).ok_or(WRONG)?;
    let documents = call.state.documents.get_or_insert_default();
    let version = documents.version(kind);
    if base != b"*" && base != version.to_string().as_bytes() {
        encode::error(out, format!("STALE the documents have version {version}"));
    } else if let Err(text) = documents.change(kind, &changes) {
        encode::error(out, text);
    } else {
        encode::integer(out, documents.version(kind) as i64);
    }
    Ok(())
}

/// `FLOTILLA CACHE POLICY name | DATABASE number bytes`; with 0 bytes the database is no cache.
pub(crate) fn change_cache(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const NO_DATABASE: Failure = Failure::Text(b"ERR DB index is out of range");
    const NO_BUDGET: Failure = Failure::Text(b"ERR the budget is a number of bytes, or 0 for none");
    let words: Vec<&[u8]> = call.args().iter().skip(2).collect();
    let (name, value) = match words[..] {
        [what, name] if what.eq_ignore_ascii_case(POLICY) => {
            let refusal = |text| Failure::Rejected(format!("ERR {text}").into_bytes());
            (POLICY.to_vec(), Some(Policy::parse(name).map_err(refusal)?.name().to_owned()))
        }
        [what, database, bytes] if what.eq_ignore_ascii_case(b"database") => {
            let database = database_in(database).ok_or(NO_DATABASE)?;
            let bytes = number_in(bytes).ok_or(NO_BUDGET)?;
            (database.to_string().into_bytes(), (bytes > 0).then(|| bytes.to_string()))
        }
        _ => return Err(Failure::Syntax),
    };
    change_setting(call, &name, value.as_ref().map(String::as_bytes), out)
}

/// `FLOTILLA RESERVE token`
pub(crate) fn reserve(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let token = number_in(call.arg(2)).ok_or(Failure::Syntax)?;
    change_setting(call, IMPORTER, (token > 0).then_some(token.to_string().as_bytes()), out)
}

/// `FLOTILLA store_sharding version sharding`
pub(crate) fn store_sharding(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let version = call.state.documents.as_ref().map_or(0, |it| it.sharding().0);
    if number_in(call.arg(2)) != Some(version) {
        return Err(Failure::Text(b"ERR the settings have changed meanwhile"));
    } else if call.arg(3).len() > SHARDING_BYTES_MAX {
        return Err(Failure::Text(b"ERR the placement of keys is too long: remove some groups"));
    }
    change_setting(call, SHARDING, Some(call.arg(3)), out)
}

/// `FLOTILLA EXPIRY PAUSE|RESUME`
pub(crate) fn switch_expiry(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    match &call.arg(2).to_ascii_lowercase()[..] {
        b"pause" => return change_setting(call, PAUSED, Some(b""), out),
        // A data shard has no other documents, and its writes are quicker without any.
        b"resume" => call.state.documents.take_if(|it| it.pauses_expiry()),
        _ => return Err(Failure::Syntax),
    };
    encode::ok(out);
    Ok(())
}

/// Sets or deletes a setting.
fn change_setting(
    call: &mut WriteCall<'_>,
    name: &[u8],
    value: Option<&[u8]>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let change = value.map_or(DocumentChange::Delete(name), |it| DocumentChange::Set(name, it));
    let changed = call.state.documents.get_or_insert_default().change(Kind::SETTINGS, &[change]);
    changed.expect("all settings together are within the limits");
    encode::ok(out);
    Ok(())
}

/// Parses the changes, from the argument `at` on.
fn changes_in(args: Args<'_>, at: usize) -> Option<Vec<DocumentChange<'_>>> {
    let mut words = args.iter().skip(at);
    let mut changes = Vec::new();
    while let Some(word) = words.next() {
        changes.push(match word {
            b"SET" => DocumentChange::Set(words.next()?, words.next()?),
            b"DELETE" => DocumentChange::Delete(words.next()?),
            b"CLEAR" => DocumentChange::Clear,
            _ => return None,
        });
    }
    Some(changes)
}
