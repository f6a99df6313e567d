//! Search indexes and their aliases on the way between servers, backups and clusters.
//!
//! [`source`] asks a running server for them, and [`target`] gives them to a cluster.
//!
//! Only definitions travel, never an index's contents: a cluster builds each index from its keys.
//! Indexes and aliases share one namespace, and every alias in [`Indexes`] names one of its
//! definitions.

mod hidden_options;
pub(crate) mod source;
pub(crate) mod target;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::Metadata;
use flotilla_kv::index_catalog::Catalog;
use flotilla_rdb::shown;
use flotilla_resp::Value;
use flotilla_search::Definition;

use crate::print::for_people;
use crate::selection::Selection;

/// Names of indexes or aliases.
pub(crate) type Names = BTreeSet<Vec<u8>>;

/// Search indexes with their aliases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Indexes {
    /// The definition of each index, with its synonyms.
    pub(crate) definitions: BTreeMap<Vec<u8>, Definition>,
    /// The name of each alias's index, which is among the definitions.
    pub(crate) aliases: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Indexes {
    /// The indexes in the metadata of the meta shard.
    pub(crate) fn of(metadata: &Metadata) -> Self {
        let mut catalog = Catalog::default();
        catalog.update(metadata);
        let definitions = catalog.indexes().map(|it| (it.name.clone(), it.definition.clone()));
        let aliases = catalog.aliases().map(|(alias, name)| (alias.to_vec(), name.to_vec()));
        Self { definitions: definitions.collect(), aliases: aliases.collect() }
    }

    /// Adds indexes and aliases, in place of any index or alias of the same name.
    pub(crate) fn extend(&mut self, later: Self) {
        // A name may have changed from an index to an alias, or the other way round.
        self.split_off(|name| later.aliases.contains_key(name));
        self.aliases.retain(|alias, _| !later.definitions.contains_key(alias));
        self.definitions.extend(later.definitions);
        self.aliases.extend(later.aliases);
    }

    /// Takes out the indexes with some names, and their aliases.
    pub(crate) fn split_off(&mut self, is_taken: impl Fn(&[u8]) -> bool) -> Self {
        Self {
            definitions: self.definitions.extract_if(.., |name, _| is_taken(name)).collect(),
            aliases: self.aliases.extract_if(.., |_, name| is_taken(name)).collect(),
        }
    }

    /// Takes out the indexes that cover only selected keys, and their aliases.
    pub(crate) fn split_off_within(&mut self, selection: &Selection) -> Self {
        let within = self.definitions.iter().filter(|(_, it)| is_within(it, selection));
        let within: Names = within.map(|(name, _)| name.clone()).collect();
        self.split_off(|name| within.contains(name))
    }

    /// Keeps the indexes that cover only selected keys. Returns a warning for each other one that
    /// may cover some.
    pub(crate) fn select(&mut self, selection: &Selection) -> Vec<String> {
        let within = self.split_off_within(selection);
        let mut others = std::mem::replace(self, within).definitions;
        others.retain(|_, definition| {
            let mut prefixes = definition.prefixes().iter();
            selection.has_database(0) && prefixes.any(|prefix| selection.may_have_under(prefix))
        });
        let warning = |name: Vec<u8>| {
            format!(
                "the index {} is left out, since it may also cover keys that are not selected: \
                 create it with FT.CREATE",
                shown(&name)
            )
        };
        others.into_keys().map(warning).collect()
    }

    /// Takes out the indexes and aliases whose names are `taken`, and returns a sentence on each.
    pub(crate) fn yield_to(&mut self, taken: &Names) -> Vec<String> {
        let indexes = self.split_off(|name| taken.contains(name)).definitions;
        let aliases = self.aliases.extract_if(.., |alias, _| taken.contains(alias));
        let loss = |name: Vec<u8>| {
            format!("the cluster has an index or alias {} for other keys", shown(&name))
        };
        indexes.into_keys().chain(aliases.map(|(alias, _)| alias)).map(loss).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.definitions.is_empty()
    }

    /// The commands that create the indexes, synonyms and aliases, as lines for `redis-cli`.
    pub(crate) fn command_lines(&self) -> Vec<String> {
        let mut commands = Vec::new();
        for (name, definition) in &self.definitions {
            commands.push(creation(name, definition));
            commands.extend(synonym_updates(name, definition));
        }
        for (alias, name) in &self.aliases {
            commands.push(vec![b"FT.ALIASADD".to_vec(), alias.clone(), name.clone()]);
        }
        let line =
            |words: Vec<Vec<u8>>| words.into_iter().map(quoted).collect::<Vec<_>>().join(" ");
        commands.into_iter().map(line).collect()
    }
}

/// Whether all keys that an index may cover are selected. Indexes cover only database 0.
fn is_within(definition: &Definition, selection: &Selection) -> bool {
    selection.has_database(0)
        && definition.prefixes().iter().all(|prefix| selection.has_all_under(prefix))
}

/// The `FT.CREATE` for a definition.
fn creation(name: &[u8], definition: &Definition) -> Vec<Vec<u8>> {
    [vec![b"FT.CREATE".to_vec(), name.to_vec()], definition.words()].concat()
}

/// The commands that give an index the synonyms of its definition.
fn synonym_updates(name: &[u8], definition: &Definition) -> Vec<Vec<Vec<u8>>> {
    let command = |arguments| [vec![b"FT.SYNUPDATE".to_vec(), name.to_vec()], arguments].concat();
    definition.synonyms().updates().into_iter().map(command).collect()
}

/// The names in a reply to `FT._LIST` or `FT.ALIASLIST`. An error has none.
fn names_in(reply: &Value) -> Names {
    let Value::Array(names) = reply else { return Names::new() };
    names.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect()
}

/// An entry of a reply to `FT.INFO`.
fn entry<'a>(info: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Array(pairs) = info else { return None };
    pairs.chunks(2).find(|pair| pair[0].as_bytes() == Some(name.as_bytes()))?.get(1)
}

/// The index's own name in a reply to `FT.INFO`, which also takes an alias.
fn index_name_in(info: &Value) -> Option<&[u8]> {
    entry(info, "index_name")?.as_bytes()
}

/// A word as `redis-cli` reads it, in quotes only if necessary.
fn quoted(word: Vec<u8>) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
    if !word.is_empty() && word.iter().all(is_plain) {
        return word.escape_ascii().to_string();
    }
    for_people(&Value::Bulk(word)).trim_end().to_owned()
}
