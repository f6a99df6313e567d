//! Finds the index of a command, and checks that the client may use all keys of that index.
//!
//! An index covers all keys under its *prefixes*, and a search names no key, so the usual check of
//! a command's keys says nothing. `indexes.rs` therefore calls this file before each command of
//! search starts. The *catalog* is this node's copy of the definitions and aliases, which the meta
//! shard stores.
//!
//! The node never filters rows by permissions, since totals and scores would still betray the
//! hidden keys. Each function fails with the client's reply.
//!
//! A name may come to mean another index before the command acts. So a search names its index by
//! number, and a change carries its user's permissions, which the meta shard checks again.

use flotilla_access::Reason;
use flotilla_kv::command::{IndexChange, KeyUse, Spec};
use flotilla_kv::index_catalog::{
    Catalog, NamedIndex, UNKNOWN_ALIAS, UNKNOWN_ALIASED_INDEX, UNKNOWN_DROPPED_INDEX, UNKNOWN_INDEX,
};
use flotilla_kv::indexes::guarded;
use flotilla_kv::{Args, ArgsBuf, internal};
use flotilla_node_base::facts::Facts;
use flotilla_resp::parse_i64;
use flotilla_search::{Definition, Verb};

use super::{CursorRef, Member, error_reply, refusal};
use crate::connection::Client;

/// An error repeats at most this many bytes of a name or of prefixes.
const SHOWN_BYTES_MAX: usize = 512;

const READS: KeyUse = KeyUse { reads: true, writes: false };

/// Admits a client's command that reads an index.
pub(crate) fn admit_search(
    facts: &Facts,
    catalog: &Catalog,
    client: &mut Client,
    spec: &Spec,
    verb: Verb,
    command: Args<'_>,
) -> Result<Member, Vec<u8>> {
    let name = command.get(1).unwrap_or_default();
    // Libraries know these two texts.
    let index = catalog.find(name).ok_or_else(|| match verb {
        Verb::Search | Verb::Aggregate | Verb::Hybrid => {
            error_reply(format!("ERR {}: no such index", shown(name)))
        }
        Verb::Info | Verb::TagValues => error_reply(UNKNOWN_INDEX),
    })?;
    check_permissions(client, spec, command, &index.definition, READS)?;
    let options: Vec<&[u8]> = command.iter().skip(2).collect();
    Member::parse(facts, index, verb, &options).map_err(refusal)
}

/// Admits the client's `FT.CURSOR` command. Returns the cursor with the command's `COUNT`, or
/// `None` if the index is unknown, and so has no cursors.
pub(crate) fn admit_cursor(
    catalog: &Catalog,
    client: &mut Client,
    spec: &Spec,
) -> Result<Option<(CursorRef, Option<usize>)>, Vec<u8>> {
    let command = ArgsBuf::from(client.args());
    let command = command.as_args();
    let id = command.get(3).and_then(parse_i64).ok_or_else(|| error_reply("Bad cursor ID"))?;
    let count = match (command.get(4), command.get(5)) {
        (Some(option), Some(count)) if option.eq_ignore_ascii_case(b"COUNT") => {
            let count = parse_i64(count).ok_or_else(|| error_reply("Bad value for COUNT"))?;
            // As in Redis, 0 keeps the cursor's count, and a negative count asks for all rows.
            Some(usize::try_from(count).unwrap_or(usize::MAX)).filter(|count| *count > 0)
        }
        _ => None,
    };
    let Some(index) = catalog.find(command.get(2).unwrap_or_default()) else { return Ok(None) };
    // The user may have lost permissions since the aggregation began.
    check_permissions(client, spec, command, &index.definition, READS)?;
    Ok(Some((CursorRef { id: id as u64, index: index.clone() }, count)))
}

/// Admits the client's command, which changes an index or an alias. Returns the index whose keys
/// the command deletes, if any.
pub(crate) fn admit_change(
    catalog: &Catalog,
    client: &mut Client,
    spec: &Spec,
    change: IndexChange,
) -> Result<Option<NamedIndex>, Vec<u8>> {
    let command = ArgsBuf::from(client.args());
    let name = command.as_args().get(1).unwrap_or_default();
    let options: Vec<&[u8]> = command.as_args().iter().skip(2).collect();
    let mut check = |definition: &Definition, writes| {
        check_permissions(
            client,
            spec,
            command.as_args(),
            definition,
            KeyUse { reads: true, writes },
        )
    };
    // The node itself rejects an unknown index: the meta shard may have a new one, with unchecked
    // keys.
    let find = |name, error: &str| catalog.find(name).ok_or_else(|| error_reply(error));
    match change {
        IndexChange::Create => {
            // `guarded` turns a panic of the parser into an error.
            let definition = guarded(|| Definition::parse(&options)).flatten();
            check(&definition.map_err(refusal)?, false)?;
        }
        IndexChange::Alter => check(&find(name, UNKNOWN_INDEX)?.definition, false)?,
        // The command needs the permission for the index that has the alias, and for the one that
        // gets it. Only a deletion names no new index.
        IndexChange::Alias => {
            match catalog.find_by_alias(name) {
                Some(old) => check(&old.definition, false)?,
                None if options.is_empty() => return Err(error_reply(UNKNOWN_ALIAS)),
                None => {}
            }
            if let Some(new) = options.first() {
                check(&find(new, UNKNOWN_ALIASED_INDEX)?.definition, false)?;
            }
        }
        IndexChange::Drop { deletes_by_default } => {
            // `FT.DROPINDEX` deletes the keys with `DD`, and `FT.DROP` unless it has `KEEPDOCS`.
            let has_option = options.iter().any(|option| !option.is_empty());
            let deletes_keys = deletes_by_default != has_option;
            let index = find(name, UNKNOWN_DROPPED_INDEX)?;
            check(&index.definition, deletes_keys)?;
            if deletes_keys {
                return Ok(Some(index.clone()));
            }
        }
    }
    Ok(None)
}

/// The request for the meta shard that carries out the client's admitted change. A user without
/// encoded permissions has no restrictions, and needs no second check.
pub(crate) fn request_for_change(client: &Client, change: IndexChange) -> ArgsBuf {
    let command = client.args();
    match client.user().encoded_permissions() {
        // A new index has the prefixes that were checked, whatever else has changed.
        Some(_) if change == IndexChange::Create => command.into(),
        Some(permissions) => internal::change_index(&permissions, command),
        None => command.into(),
    }
}

/// Checks that the client's user may run the command on all keys under the index's prefixes.
/// Records a denial for the ACL log.
fn check_permissions(
    client: &mut Client,
    spec: &Spec,
    command: Args<'_>,
    definition: &Definition,
    wanted: KeyUse,
) -> Result<(), Vec<u8>> {
    let prefixes = definition.prefixes();
    if client.user().may_use_prefixes(spec, command, prefixes, wanted) {
        return Ok(());
    }
    let patterns = shown(&prefixes.join(&b"* "[..])) + "*";
    let verb = if wanted.writes { "read and write" } else { "read" };
    let text = format!("NOPERM the index needs the right to {verb} all keys that match {patterns}");
    client.note_denials(client.denial_context(), vec![(Reason::Key, patterns.into_bytes())]);
    Err(error_reply(text))
}

/// A client's text, truncated for an error.
fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(text.get(..SHOWN_BYTES_MAX).unwrap_or(text)).into_owned()
}
