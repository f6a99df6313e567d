//! Finds the index of a command, and checks that the client may use all keys of that index.
//!
//! The node never filters rows by rights, since totals and scores would still betray the hidden
//! keys. Each function fails with the client's reply.
//!
//! A name may come to mean another index before the command acts. So a search names its index by
//! number, and a change carries its user's permissions, which shard 0 checks again.

use flotilla_access::{Place, Reason};
use flotilla_kv::command::{IndexChange, KeyUse, Spec};
use flotilla_kv::index_catalog::{
    Catalog, UNKNOWN_ALIAS, UNKNOWN_ALIASED_INDEX, UNKNOWN_DROPPED_INDEX, UNKNOWN_INDEX,
};
use flotilla_kv::{ArgsBuf, internal};
use flotilla_search::{Definition, Verb};
use flotilla_shard::Gate;

use super::{Search, compat, error_reply, refusal};
use crate::clients::connection::{Client, Protocol};
use crate::context::Context;

/// An error repeats at most this many bytes of a name or of prefixes.
const SHOWN_BYTES_MAX: usize = 512;

/// Admits the client's command, which reads an index.
pub(crate) fn admit_search(
    catalog: &Catalog,
    client: &mut Client,
    spec: &Spec,
    verb: Verb,
) -> Result<Search, Vec<u8>> {
    let name = client.args().get(1).unwrap_or_default();
    // Libraries know these two texts.
    let index = catalog.find(name).ok_or_else(|| match verb {
        Verb::Search | Verb::Aggregate => {
            error_reply(format!("ERR {}: no such index", shown(name)))
        }
        Verb::Info | Verb::TagValues => error_reply(UNKNOWN_INDEX),
    })?;
    check_rights(client, spec, &index.definition, KeyUse { reads: true, writes: false })?;
    let options: Vec<&[u8]> = client.args().iter().skip(2).collect();
    let is_resp3 = client.protocol() == Protocol::Resp3;
    Search::for_reply(index, verb, &options, is_resp3).map_err(refusal)
}

/// Admits the client's command, which changes an index or an alias. Returns the search for the keys
/// that must be deleted first, if any.
pub(crate) fn admit_change(
    catalog: &Catalog,
    client: &mut Client,
    spec: &Spec,
    change: IndexChange,
) -> Result<Option<Search>, Vec<u8>> {
    let command = ArgsBuf::from(client.args());
    let name = command.as_args().get(1).unwrap_or_default();
    let options: Vec<&[u8]> = command.as_args().iter().skip(2).collect();
    let mut check = |definition: &Definition, writes| {
        check_rights(client, spec, definition, KeyUse { reads: true, writes })
    };
    // The node itself rejects an unknown index: shard 0 may have a new one, with unchecked keys.
    let find = |name, error: &str| catalog.find(name).ok_or_else(|| error_reply(error));
    match change {
        IndexChange::Create => check(&Definition::parse(&options).map_err(refusal)?, false)?,
        IndexChange::Alter => check(&find(name, UNKNOWN_INDEX)?.definition, false)?,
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
            let has_option = options.iter().any(|option| !option.is_empty());
            let deletes_keys = deletes_by_default != has_option;
            let index = find(name, UNKNOWN_DROPPED_INDEX)?;
            check(&index.definition, deletes_keys)?;
            if deletes_keys {
                return Search::for_deletion(index).map(Some).map_err(refusal);
            }
        }
    }
    Ok(None)
}

/// The request for shard 0 that carries out the client's admitted change.
pub(crate) fn request_for_change(
    cx: &Context,
    catalog: &Catalog,
    client: &Client,
    change: IndexChange,
) -> ArgsBuf {
    let command = client.args();
    match client.user().encoded_permissions() {
        // A new index has the prefixes that were checked, whatever else has changed.
        Some(_) if change == IndexChange::Create => command.into(),
        Some(permissions) if cx.has(Gate::CheckedIndexChanges) => {
            internal::change_index(&permissions, command)
        }
        Some(_) => compat::without_alias(catalog, command, change),
        None => command.into(),
    }
}

fn check_rights(
    client: &mut Client,
    spec: &Spec,
    definition: &Definition,
    wanted: KeyUse,
) -> Result<(), Vec<u8>> {
    let prefixes = definition.prefixes();
    if client.user().may_use_prefixes(spec, client.args(), prefixes, wanted) {
        return Ok(());
    }
    let patterns = shown(&prefixes.join(&b"* "[..])) + "*";
    let verb = if wanted.writes { "read and write" } else { "read" };
    let text = format!("NOPERM the index needs the right to {verb} all keys that match {patterns}");
    client.note_denials(Place::TopLevel, vec![(Reason::Key, patterns.into_bytes())]);
    Err(error_reply(text))
}

fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(text.get(..SHOWN_BYTES_MAX).unwrap_or(text)).into_owned()
}
