//! The commands that create, change, drop and list the definitions of search indexes.
//!
//! The meta shard stores definitions, aliases and synonyms as records of metadata
//! ([`crate::index_catalog`]), and each of its replicas runs these writes from the log. Only
//! `deletion.rs` touches keys. Every node reads the records, and builds the indexes of its own
//! shards. Searches are in `node-clients/search` and [`crate::indexes`].
//!
//! The errors without a code are those of Redis's module: libraries compare their whole texts.
//!
//! # Invariants
//! - No name is both an index and an alias, and every alias names an existing index.
//! - Each stored definition gets a new id, so no replica takes an index for an earlier namesake.
//! - A command makes all its changes in one step, or none.

mod deletion;
pub(super) mod table;

use flotilla_resp::encode;
use flotilla_search::limits::INDEXES_MAX;
use flotilla_search::{Definition, Grammar};

use crate::args::Args;
use crate::command::{IndexChange, KeyUse, Role, Run, resolve};
use crate::execute::{Failure, ReadCall, WriteCall, charge};
use crate::index_catalog::{
    IndexId, NamedIndex, UNKNOWN_ALIAS, UNKNOWN_ALIASED_INDEX, UNKNOWN_DROPPED_INDEX,
    UNKNOWN_INDEX, encode_synonyms, record_of_alias, record_of_index, record_of_synonyms,
};
use crate::level::Gate;
use crate::limits::INDEX_NAME_BYTES_MAX;
use crate::metadata::{Kind, Metadata, MetadataChange};
use crate::permissions::Permissions;

pub(crate) use deletion::is_outdated_drop;
pub(super) use deletion::{delete_documents, drop_with_keys};

/// The work of reading, copying and storing one word of a synonym group, in about nanoseconds.
const SYNONYM_WORK: u64 = 2_000;

/// `FT.CREATE index … SCHEMA …`
fn create(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let args = call.args();
    if args.database() != 0 {
        return Err(Failure::Text(b"Cannot create index on db != 0"));
    }
    let name = new_name(args)?;
    if let Some(metadata) = &call.state.metadata {
        if metadata.index(name).is_some() {
            return Err(Failure::Text(b"Index already exists"));
        }
        if metadata.alias(name).is_some() {
            return Err(Failure::Text(b"ERR an alias has this name: delete the alias first"));
        }
        if metadata.indexes().count() >= INDEXES_MAX {
            let text = format!("ERR a cluster has at most {INDEXES_MAX} indexes: drop one first");
            return Err(rejected(text));
        }
    }
    let definition = Definition::parse_in(grammar(call), &options_of(args)).map_err(refused)?;
    store(call, name, definition, out)
}

/// `FT.ALTER index SCHEMA ADD …`
fn alter(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let index = named_index(call).ok_or(Failure::Text(UNKNOWN_INDEX.as_bytes()))?;
    let definition =
        index.definition.alter(grammar(call), &options_of(call.args())).map_err(refused)?;
    store(call, &index.name, definition, out)
}

/// `FT.SYNUPDATE index group [SKIPINITIALSCAN] word…`
fn update_synonyms(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let index = named_index(call).ok_or(Failure::Text(UNKNOWN_INDEX.as_bytes()))?;
    let options = options_of(call.args());
    let memberships = index.definition.synonyms().memberships().count() + options.len();
    charge(memberships as u64 * SYNONYM_WORK);
    let definition = index.definition.update_synonyms(&options).map_err(refused)?;
    // Nothing has changed, so the index keeps its id.
    if definition == index.definition {
        encode::ok(out);
        return Ok(());
    }
    store(call, &index.name, definition, out)
}

/// `FT.SYNDUMP index`
fn dump_synonyms(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let index = call.metadata.and_then(|metadata| metadata.find_index(call.arg(1)));
    let index = index.ok_or(Failure::Text(UNKNOWN_INDEX.as_bytes()))?;
    let synonyms = index.definition.synonyms();
    charge(synonyms.memberships().count() as u64 * SYNONYM_WORK);
    synonyms.dump(out);
    Ok(())
}

/// `FT.DROPINDEX index` and `FT.DROP index KEEPDOCS`. `deletion.rs` has the forms that delete keys.
fn drop_index(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let index = named_index(call).ok_or(Failure::Text(UNKNOWN_DROPPED_INDEX.as_bytes()))?;
    remove(call, &index, out)
}

/// `FLOTILLA drop_index name prefix…`: below level 6, drops an index after the client's node has
/// deleted the keys under these prefixes. An index of this name with other prefixes was created
/// meanwhile, and stays.
pub(super) fn drop_with_prefixes(
    call: &mut WriteCall<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let index = call.state.metadata.as_ref().and_then(|metadata| metadata.index(call.arg(2)));
    match index {
        Some(index) if call.args().iter().skip(3).eq(index.definition.prefixes()) => {
            remove(call, &index, out)
        }
        _ => Err(Failure::Text(UNKNOWN_DROPPED_INDEX.as_bytes())),
    }
}

/// `FLOTILLA change_index permissions command`: runs a change of an index if the user may read the
/// keys of each index concerned. The client's node has checked that too, but an earlier entry may
/// have given the command's names to other indexes.
pub(super) fn change_as_user(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const MALFORMED: Failure = Failure::Text(b"ERR this is no change of a search index");
    const FORBIDDEN: Failure = Failure::Text(
        b"NOPERM the name now belongs to an index with keys that this user may not read",
    );
    let permissions = Permissions::decode(call.arg(2));
    let command = Args::parse(call.arg(3)).map_err(|_| MALFORMED)?;
    let spec = resolve(command).map_err(|_| MALFORMED)?;
    let (Role::Index(change), Run::Write(run)) = (spec.role, spec.run) else {
        return Err(MALFORMED);
    };
    // From here on, the functions see the client's command in place of its wrapper.
    call.args = command;
    let reading = KeyUse { reads: true, writes: false };
    for index in concerned_indexes(call, change) {
        if !permissions.allows_with_prefixes(spec, command, index.definition.prefixes(), reading) {
            return Err(FORBIDDEN);
        }
    }
    run(call, out)
}

/// The existing indexes that a change alters or drops, or that gain or lose an alias.
fn concerned_indexes(call: &WriteCall<'_>, change: IndexChange) -> Vec<NamedIndex> {
    let Some(metadata) = &call.state.metadata else { return Vec::new() };
    match change {
        IndexChange::Create => Vec::new(),
        IndexChange::Alter | IndexChange::Drop { .. } => named_index(call).into_iter().collect(),
        IndexChange::Alias => {
            let names = [metadata.alias(call.arg(1)), call.args().get(2)];
            names.into_iter().flatten().filter_map(|name| metadata.index(name)).collect()
        }
    }
}

/// Deletes an index with its aliases and synonyms.
fn remove(call: &mut WriteCall<'_>, index: &NamedIndex, out: &mut Vec<u8>) -> Result<(), Failure> {
    let aliases = call.state.metadata.iter().flat_map(|metadata| metadata.aliases());
    let own = aliases.filter(|(_, name)| *name == index.name);
    let mut names: Vec<Vec<u8>> = own.map(|(alias, _)| record_of_alias(alias)).collect();
    names.push(record_of_index(&index.name));
    if index.definition.synonyms().memberships().next().is_some() {
        names.push(record_of_synonyms(&index.name));
    }
    let changes: Vec<_> = names.iter().map(|name| MetadataChange::Delete(name)).collect();
    change(call, &changes, out)
}

/// `FLOTILLA drop_indexes`: deletes all definitions, as Redis does at a flush of database 0.
pub(super) fn drop_all(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    change(call, &[MetadataChange::Clear], out)
}

/// `FT.ALIASADD alias index`
fn add_alias(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // As in Redis, the error of an unknown index comes first. The state hash covers replies, so an
    // older entry keeps its error.
    // `reports_index` leaves the error to `update_alias`, which finds the index unknown.
    let reports_index = Gate::AliasErrors.is_open(call.level()) && !is_index(call, call.arg(2));
    if names_alias(call) && !reports_index {
        return Err(Failure::Text(b"Alias already exists"));
    }
    update_alias(call, out)
}

/// `FT.ALIASUPDATE alias index`
fn update_alias(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let alias = new_name(call.args())?;
    let name = call.arg(2);
    if !is_index(call, name) {
        return Err(Failure::Text(UNKNOWN_ALIASED_INDEX.as_bytes()));
    }
    if is_index(call, alias) {
        return Err(Failure::Text(b"Alias conflicts with an existing index name"));
    }
    change(call, &[MetadataChange::Set(&record_of_alias(alias), name)], out)
}

fn is_index(call: &WriteCall<'_>, name: &[u8]) -> bool {
    call.state.metadata.as_ref().is_some_and(|metadata| metadata.index(name).is_some())
}

/// `FT.ALIASDEL alias`
fn delete_alias(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if !names_alias(call) {
        return Err(Failure::Text(UNKNOWN_ALIAS.as_bytes()));
    }
    let record = record_of_alias(call.arg(1));
    change(call, &[MetadataChange::Delete(&record)], out)
}

/// `FT._LIST`
fn list(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let indexes = || call.metadata.into_iter().flat_map(Metadata::indexes);
    encode::set_header(out, indexes().count());
    for (name, _) in indexes() {
        encode::bulk(out, name);
    }
    Ok(())
}

/// `FT.ALIASLIST index`
fn list_aliases(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let name = call.arg(1);
    let metadata = call.metadata.filter(|metadata| metadata.index(name).is_some());
    let metadata = metadata.ok_or(Failure::Text(UNKNOWN_INDEX.as_bytes()))?;
    let aliases = || metadata.aliases().filter(|(_, index)| *index == name);
    encode::set_header(out, aliases().count());
    for (alias, _) in aliases() {
        encode::bulk(out, alias);
    }
    Ok(())
}

/// Stores a definition, and its synonyms if it has any, under a new id: the version that the
/// records have after this change.
fn store(
    call: &mut WriteCall<'_>,
    name: &[u8],
    definition: Definition,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let version = call.state.metadata.as_ref().map_or(0, |it| it.indexes_version());
    let index = NamedIndex { name: name.to_vec(), id: IndexId(version + 1), definition };
    let mut records = vec![(record_of_index(name), index.encode())];
    if let Some(synonyms) = encode_synonyms(index.definition.synonyms()) {
        records.push((record_of_synonyms(name), synonyms));
    }
    let changes: Vec<_> =
        records.iter().map(|(name, bytes)| MetadataChange::Set(name, bytes)).collect();
    change(call, &changes, out)
}

/// The options that a definition may have at the entry's feature level. An old entry must be
/// refused on replay if it was refused at first.
fn grammar(call: &WriteCall<'_>) -> Grammar {
    if Gate::ShapesAndPhonetics.is_open(call.level()) { Grammar::Current } else { Grammar::Level4 }
}

/// Applies changes of the records, all or none, and replies `OK`. Fails at the limit on their size.
fn change(
    call: &mut WriteCall<'_>,
    changes: &[MetadataChange<'_>],
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let metadata = call.state.metadata.get_or_insert_default();
    metadata.change(Kind::INDEXES, changes).map_err(rejected)?;
    encode::ok(out);
    Ok(())
}

/// The index whose name or alias is the first argument.
fn named_index(call: &WriteCall<'_>) -> Option<NamedIndex> {
    call.state.metadata.as_ref()?.find_index(call.arg(1))
}

/// Whether the first argument is an alias.
fn names_alias(call: &WriteCall<'_>) -> bool {
    call.state.metadata.as_ref().is_some_and(|it| it.alias(call.arg(1)).is_some())
}

/// The first argument, as the name of a new index or alias.
fn new_name(args: Args<'_>) -> Result<&[u8], Failure> {
    let name = args.get(1).unwrap_or_default();
    if name.len() > INDEX_NAME_BYTES_MAX {
        let most = INDEX_NAME_BYTES_MAX;
        return Err(rejected(format!("ERR the name of an index has at most {most} bytes")));
    }
    Ok(name)
}

/// The arguments after the index's name.
fn options_of(args: Args<'_>) -> Vec<&[u8]> {
    args.iter().skip(2).collect()
}

/// The error for any option of a drop other than `option`. redis-py sends an empty word for no
/// option.
fn unknown_option(args: Args<'_>, option: &str) -> Option<Vec<u8>> {
    match options_of(args)[..] {
        [] | [b""] => None,
        [word] if word.eq_ignore_ascii_case(option.as_bytes()) => None,
        _ => Some(format!("ERR syntax error: the only option is {option}").into_bytes()),
    }
}

fn rejected(error: impl std::fmt::Display) -> Failure {
    Failure::Rejected(error.to_string().into_bytes())
}

fn refused(error: flotilla_search::Error) -> Failure {
    rejected(error.reply_text())
}

#[cfg(test)]
mod tests {
    use crate::{ArgsBuf, Scope, ShardState, SlotSet};

    /// Creates the index `i` with the alias `a`, and returns the reply to one more command.
    fn reply_at(level: u8, command: &str) -> String {
        let mut state = ShardState::new(1);
        state.set_level(level);
        let scope = Scope { slot: None, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
        let mut out = Vec::new();
        for command in ["FT.CREATE i SCHEMA t TEXT", "FT.ALIASADD a i", command] {
            let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            out.clear();
            state.write(&scope, ArgsBuf::from_slices(&words).as_args(), &mut out);
        }
        String::from_utf8_lossy(&out).trim_end().to_owned()
    }

    /// The client's node refuses most such commands itself, but an index may change before the
    /// entry is applied. The state hash covers the reply.
    #[test]
    fn existing_alias_is_the_first_error_at_level_4() {
        assert_eq!(reply_at(4, "FT.ALIASADD a none"), "-Alias already exists");
        assert!(reply_at(5, "FT.ALIASADD a none").starts_with("-Unknown index name"));
    }

    #[test]
    fn unknown_field_type_has_the_released_error_at_level_4() {
        let error = "-ERR Invalid field type for field `x`: use TEXT, TAG, NUMERIC, GEO or VECTOR";
        assert_eq!(reply_at(4, "FT.CREATE j SCHEMA x BLOB"), error);
        assert_eq!(reply_at(4, "FT.ALTER i SCHEMA ADD x BLOB"), error);
    }
}
