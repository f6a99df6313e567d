//! The definitions of search indexes on their way between servers, backups and clusters.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use flotilla_cli::client::Client;
use flotilla_cli::progress::Progress;
use flotilla_kv::index_catalog::Catalog;
use flotilla_resp::Value;
use flotilla_search::Definition;

use crate::print::for_people;
use crate::restore::Pipe;

/// The definitions of a server's indexes, by name.
pub(crate) type Definitions = BTreeMap<Vec<u8>, Definition>;

/// Asks a server for its indexes, and warns of each one that a cluster can't have. Returns `None`
/// after a warning, if the server refuses to list its indexes.
pub(crate) fn read(
    server: &mut Client,
    progress: &mut Progress,
) -> anyhow::Result<Option<Definitions>> {
    let list = server.command(&[b"FT._LIST"])?;
    if let Some(error) = refusal_in(&list) {
        progress.say(&format!("warning: no indexes are copied, since FT._LIST fails: {error}"));
        return Ok(None);
    }
    let mut definitions = Definitions::new();
    for name in names_in(&list) {
        match definition_in(&server.command(&[b"FT.INFO", &name])?) {
            Ok(definition) => _ = definitions.insert(name, definition),
            Err(error) => {
                let name = name.escape_ascii();
                progress.say(&format!("warning: the index '{name}' is left out: {error}"));
            }
        }
    }
    Ok(Some(definitions))
}

/// Creates a source's indexes. The keys matter more, so a refusal is only a warning.
pub(crate) fn import(definitions: &Definitions, pipe: &mut Pipe, progress: &mut Progress) {
    for (name, definition) in definitions {
        let info = pipe.ask(&[b"FT.INFO", name]);
        if info.is_ok_and(|info| Definition::from_info(&info).as_ref() == Ok(definition)) {
            continue;
        }
        progress.say(&match replace(name, definition, pipe) {
            Ok(()) => format!("created the index '{}', without aliases", name.escape_ascii()),
            Err(error) => format!("warning: {error:#}"),
        });
    }
}

/// Drops the cluster's indexes that a source lacks.
pub(crate) fn drop_others(definitions: &Definitions, pipe: &mut Pipe) -> anyhow::Result<()> {
    for name in names_in(&pipe.ask(&[b"FT._LIST"])?) {
        if !definitions.contains_key(&name) {
            drop_index(&name, pipe)?;
        }
    }
    Ok(())
}

/// Creates the indexes and aliases of a backup, in place of those of the same names.
pub(crate) fn restore(catalog: &Catalog, pipe: &mut Pipe) -> anyhow::Result<()> {
    for index in catalog.indexes() {
        replace(&index.name, &index.definition, pipe)?;
    }
    for (alias, name) in catalog.aliases() {
        if let Some(error) = pipe.ask(&[b"FT.ALIASUPDATE", alias, name])?.as_error() {
            bail!("the alias '{}' can't be restored: {error}", alias.escape_ascii());
        }
    }
    Ok(())
}

/// The commands that create a catalog's indexes and aliases, as lines for `redis-cli`.
pub(crate) fn command_lines(catalog: &Catalog) -> Vec<String> {
    let creations = catalog.indexes().map(|index| creation(&index.name, &index.definition));
    let aliases = catalog.aliases().map(|(alias, name)| [b"FT.ALIASADD", alias, name]);
    let commands = creations.chain(aliases.map(|words| words.map(<[u8]>::to_vec).to_vec()));
    commands.map(|words| words.into_iter().map(quoted).collect::<Vec<_>>().join(" ")).collect()
}

fn replace(name: &[u8], definition: &Definition, pipe: &mut Pipe) -> anyhow::Result<()> {
    if names_in(&pipe.ask(&[b"FT._LIST"])?).iter().any(|known| known == name) {
        drop_index(name, pipe)?;
    }
    order(&creation(name, definition), "Index already exists", pipe)
        .with_context(|| format!("the index '{}' can't be created", name.escape_ascii()))
}

fn drop_index(name: &[u8], pipe: &mut Pipe) -> anyhow::Result<()> {
    order(&[b"FT.DROPINDEX".to_vec(), name.to_vec()], "Unknown Index name", pipe)
        .with_context(|| format!("the index '{}' can't be dropped", name.escape_ascii()))
}

/// Sends a change. The pipe repeats a command whose reply is lost, and then gets `if_repeated`.
fn order(words: &[Vec<u8>], if_repeated: &str, pipe: &mut Pipe) -> anyhow::Result<()> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    match pipe.ask(&words)?.as_error() {
        Some(error) if error != if_repeated => bail!("{error}"),
        _ => Ok(()),
    }
}

fn creation(name: &[u8], definition: &Definition) -> Vec<Vec<u8>> {
    [vec![b"FT.CREATE".to_vec(), name.to_vec()], definition.words()].concat()
}

/// The error in a reply to `FT._LIST`, unless the error means that the server has no search.
fn refusal_in(list: &Value) -> Option<&str> {
    let error = list.as_error()?;
    let lacks_search = error.contains("unknown command") || error.contains("feature level");
    (!lacks_search).then_some(error)
}

/// The definition in a reply to `FT.INFO`.
fn definition_in(info: &Value) -> Result<Definition, String> {
    if let Some(error) = info.as_error() {
        return Err(format!("FT.INFO fails: {error}"));
    }
    Definition::from_info(info).map_err(|error| error.to_string())
}

/// The names in a reply to `FT._LIST`. A server without search has none.
fn names_in(reply: &Value) -> Vec<Vec<u8>> {
    let Value::Array(names) = reply else { return Vec::new() };
    names.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect()
}

/// A word as `redis-cli` reads it, in quotes only if necessary.
fn quoted(word: Vec<u8>) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
    if !word.is_empty() && word.iter().all(is_plain) {
        return word.escape_ascii().to_string();
    }
    for_people(&Value::Bulk(word)).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_of_a_source_differs_from_a_source_without_search() {
        let refusal = Value::Error("NOPERM no right".into());
        assert_eq!(refusal_in(&refusal), Some("NOPERM no right"));
        assert_eq!(definition_in(&refusal), Err("FT.INFO fails: NOPERM no right".to_owned()));
        assert_eq!(refusal_in(&Value::Error("ERR unknown command 'FT._LIST'".into())), None);
    }
}
