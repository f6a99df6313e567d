//! The shards' parts of `FT.DROPINDEX … DD`, which is one transaction over all shards (P39).
//!
//! The meta shard drops the definition. Each data shard deletes the keys that the index holds. No
//! entry may read an index, so a shard finds those keys by the definition, among all its keys.

use flotilla_resp::encode;
use flotilla_search::Definition;
use flotilla_shard::slot_of;

use super::{drop_all, refused, remove};
use crate::args::Args;
use crate::execute::{Failure, WriteCall, reserve_work};
use crate::index_catalog::{NamedIndex, UNKNOWN_DROPPED_INDEX};
use crate::internal::Internal;
use crate::live_documents::{INDEXED_DATABASE, keys_indexed_by};
use crate::state::ShardState;
use crate::values::json;

/// `FLOTILLA drop_with_keys [name number]`: without a name, the meta shard's part of a flush.
pub(crate) fn drop_with_keys(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.get(2).is_none() {
        return drop_all(call, out);
    }
    let index = numbered_index(call.state, call.args);
    remove(call, &index.ok_or(Failure::Text(UNKNOWN_DROPPED_INDEX.as_bytes()))?, out)
}

/// `FLOTILLA delete_documents word…`
pub(crate) fn delete_documents(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words: Vec<&[u8]> = call.args.iter().skip(2).collect();
    let definition = Definition::parse(&words).map_err(refused)?;
    let now_ms = call.scope.now_ms;
    let keyspace = &mut call.state.keyspace;
    // The search for the keys parses each document.
    reserve_work(keyspace.len() as usize + keyspace.bytes() as usize / json::ELEMENT_BYTES)?;
    for key in keys_indexed_by(&definition, keyspace, now_ms) {
        let at = keyspace.table(slot_of(&key), INDEXED_DATABASE);
        keyspace.feed_removal(at, &key);
        keyspace.remove(at, &key, now_ms);
        keyspace.emit_event(at, &key, "del");
    }
    encode::ok(out);
    Ok(())
}

/// Whether a command drops an index that has changed since the client's node has looked. The data
/// shards must then delete nothing, so the meta shard refuses the prepare.
pub(crate) fn is_outdated_drop(state: &ShardState, args: Args<'_>) -> bool {
    let names_index = Internal::DropWithKeys.matches_exactly(args) && args.get(2).is_some();
    names_index && numbered_index(state, args).is_none()
}

fn numbered_index(state: &ShardState, args: Args<'_>) -> Option<NamedIndex> {
    let index = state.metadata.as_ref()?.index(args.get(2)?)?;
    (args.get(3)? == index.id.0.to_string().as_bytes()).then_some(index)
}
