//! The definitions, aliases and synonyms of the cluster's search indexes (P39).
//!
//! The meta shard stores them as one kind of [metadata](crate::metadata). Each node parses its
//! copy into a [`Catalog`], by which its replicas build their indexes. The records are:
//!
//! | record | name | bytes |
//! |---|---|---|
//! | index | `i`, the index's name | its number in 8 bytes, little-endian; the definition's words |
//! | alias | `a`, the alias | the index's name |
//! | synonyms, from level 5 on | `s`, the index's name | words in pairs: a synonym, and one of its groups |
//!
//! An index's number is the kind's version after its `FT.CREATE`, `FT.ALTER` or `FT.SYNUPDATE`. So
//! no number is used twice, and a replica never takes an index for its namesake.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_search::{Definition, Synonyms};

use crate::args::{Args, ArgsBuf};
use crate::internal::Internal;
use crate::metadata::{Kind, Metadata, MetadataChange};

/// The kind's name, which also begins its item in the stream of changes.
pub const KIND_NAME: &str = "indexes";

const INDEX: &[u8] = b"i";
const ALIAS: &[u8] = b"a";
const SYNONYMS: &[u8] = b"s";

/// The error for an unknown index. Libraries compare the whole text, so it has no code.
pub const UNKNOWN_INDEX: &str = "Unknown index name";
/// The same for a drop.
pub const UNKNOWN_DROPPED_INDEX: &str = "Unknown Index name";
/// The same for the target of an alias.
pub const UNKNOWN_ALIASED_INDEX: &str = "Unknown index name (or name is an alias itself)";
/// The same for an alias that is to be deleted.
pub const UNKNOWN_ALIAS: &str = "Alias does not exist";
/// The meta shard's refusal to prepare the drop of an index that has changed. The client's node
/// then plans the command again.
pub const OUTDATED_DROP: &[u8] = b"-CLUSTERDOWN the index has changed\r\n";

/// The number of one definition of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexId(pub u64);

/// An index of the cluster.
#[derive(Clone, Debug)]
pub struct NamedIndex {
    /// The name in `FT.CREATE`.
    pub name: Vec<u8>,
    /// The number of the definition.
    pub id: IndexId,
    /// The keys and fields.
    pub definition: Definition,
}

/// The parsed indexes and aliases of one version.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    version: u64,
    indexes: BTreeMap<Vec<u8>, NamedIndex>,
    /// The name of each alias's index.
    aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The indexes that have taken the place of a namesake in this copy of the catalog.
    successors: BTreeSet<IndexId>,
}

impl Catalog {
    /// Takes over the indexes of this metadata if it is newer, and then returns true.
    pub fn update(&mut self, metadata: &Metadata) -> bool {
        let version = metadata.indexes_version();
        if version <= self.version {
            return false;
        }
        let mut earlier = std::mem::take(&mut self.indexes);
        for (name, bytes) in metadata.indexes() {
            let mut known = earlier.remove(name);
            // The same number means the same definition, which need not be parsed again.
            if let Some(former) = known.take_if(|index| Some(index.id) != id_in(bytes)) {
                self.successors.remove(&former.id);
                self.successors.extend(id_in(bytes));
            }
            if let Some(index) = known.or_else(|| metadata.index(name)) {
                self.indexes.insert(name.to_vec(), index);
            }
        }
        for dropped in earlier.values() {
            self.successors.remove(&dropped.id);
        }
        self.update_aliases(metadata);
        self.version = version;
        true
    }

    fn update_aliases(&mut self, metadata: &Metadata) {
        // If the replica no longer knows which records have changed, all aliases are read again.
        let Some(changed) = metadata.changed_of(Kind::INDEXES, self.version) else {
            let aliases = metadata.aliases();
            self.aliases = aliases.map(|(alias, name)| (alias.to_vec(), name.to_vec())).collect();
            return;
        };
        for alias in changed.filter_map(|name| name.strip_prefix(ALIAS)) {
            match metadata.alias(alias) {
                Some(name) => self.aliases.insert(alias.to_vec(), name.to_vec()),
                None => self.aliases.remove(alias),
            };
        }
    }

    /// The number of changes to indexes and aliases so far.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Whether the cluster has no index.
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// The index with this name, or else with this alias.
    pub fn find(&self, name: &[u8]) -> Option<&NamedIndex> {
        self.indexes.get(name).or_else(|| self.find_by_alias(name))
    }

    /// The index with this alias.
    pub fn find_by_alias(&self, alias: &[u8]) -> Option<&NamedIndex> {
        self.indexes.get(self.aliases.get(alias)?)
    }

    /// Whether an index has replaced another one of its name, as after `FT.ALTER`.
    pub(crate) fn is_successor(&self, id: IndexId) -> bool {
        self.successors.contains(&id)
    }

    /// The indexes, by name.
    pub fn indexes(&self) -> impl Iterator<Item = &NamedIndex> {
        self.indexes.values()
    }

    /// Each alias, with the name of its index.
    pub fn aliases(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.aliases.iter().map(|(alias, name)| (&alias[..], &name[..]))
    }
}

impl NamedIndex {
    /// Builds the meta shard's part of `FT.DROPINDEX … DD`.
    pub fn drop_with_keys(&self) -> ArgsBuf {
        Internal::DropWithKeys.encode_with_numbers(&[&self.name], &[self.id.0])
    }

    /// Builds a data shard's part of `FT.DROPINDEX … DD`.
    pub fn delete_documents(&self) -> ArgsBuf {
        Internal::DeleteDocuments.encode(self.definition.words().iter().map(Vec::as_slice))
    }

    fn decode(name: &[u8], bytes: &[u8]) -> Option<Self> {
        let id = id_in(bytes)?;
        let words: Vec<&[u8]> = Args::parse(&bytes[size_of::<u64>()..]).ok()?.iter().collect();
        Some(Self { name: name.to_vec(), id, definition: Definition::parse(&words).ok()? })
    }

    /// The bytes of the index's record.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut words = ArgsBuf::new();
        for word in self.definition.words() {
            words.push(&word);
        }
        [&self.id.0.to_le_bytes(), words.as_args().bytes()].concat()
    }
}

impl Metadata {
    /// The number of changes to indexes and aliases so far.
    pub fn indexes_version(&self) -> u64 {
        self.version_of(Kind::INDEXES)
    }

    /// All records of indexes, encoded as for [`Metadata::replace`]; `None` without an index.
    pub fn encoded_indexes(&self) -> Option<Vec<u8>> {
        self.indexes().next()?;
        Some(ArgsBuf::from_slices(&self.words_of(Kind::INDEXES)).as_args().bytes().to_vec())
    }

    /// Like [`Metadata::encoded_indexes`], for the indexes with some names.
    pub fn encoded_indexes_where(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        let others = self.indexes().filter(|(name, _)| !is_wanted(name));
        let others = others.flat_map(|(name, _)| [record_of_index(name), record_of_synonyms(name)]);
        let aliases = self.aliases().filter(|(_, name)| !is_wanted(name));
        let records: Vec<_> = others.chain(aliases.map(|(it, _)| record_of_alias(it))).collect();
        let deletions: Vec<_> = records.iter().map(|it| MetadataChange::Delete(it)).collect();
        let mut wanted = self.clone();
        wanted.change(Kind::INDEXES, &deletions).expect("deletions exceed no limit");
        wanted.encoded_indexes()
    }

    /// The name and the stored bytes of each index.
    pub fn indexes(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.tagged(INDEX)
    }

    /// Each alias, with the name of its index.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.tagged(ALIAS)
    }

    /// The index with this name.
    pub(crate) fn index(&self, name: &[u8]) -> Option<NamedIndex> {
        let bytes = self.bytes_of(Kind::INDEXES, &record_of_index(name))?;
        let mut index = NamedIndex::decode(name, bytes)?;
        if let Some(bytes) = self.bytes_of(Kind::INDEXES, &record_of_synonyms(name)) {
            index.definition = index.definition.with_synonyms(decode_synonyms(bytes)?);
        }
        Some(index)
    }

    /// The index with this name, or else with this alias.
    pub(crate) fn find_index(&self, name: &[u8]) -> Option<NamedIndex> {
        self.index(name).or_else(|| self.index(self.alias(name)?))
    }

    /// The name of an alias's index.
    pub(crate) fn alias(&self, alias: &[u8]) -> Option<&[u8]> {
        self.bytes_of(Kind::INDEXES, &record_of_alias(alias))
    }

    /// The records whose names begin with `tag`, each under the rest of its name.
    fn tagged(&self, tag: &'static [u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
        let from_tag = self.iter_from(Kind::INDEXES, tag);
        from_tag.map_while(move |(name, bytes)| Some((name.strip_prefix(tag)?, bytes)))
    }
}

/// The name of an index's record.
pub(crate) fn record_of_index(name: &[u8]) -> Vec<u8> {
    [INDEX, name].concat()
}

/// The name of an alias's record.
pub(crate) fn record_of_alias(alias: &[u8]) -> Vec<u8> {
    [ALIAS, alias].concat()
}

/// The name of the record with an index's synonyms.
pub(crate) fn record_of_synonyms(name: &[u8]) -> Vec<u8> {
    [SYNONYMS, name].concat()
}

/// The bytes of that record, which an index without synonyms lacks.
pub(crate) fn encode_synonyms(synonyms: &Synonyms) -> Option<Vec<u8>> {
    let words: Vec<&[u8]> = synonyms.memberships().flat_map(<[&[u8]; 2]>::from).collect();
    if words.is_empty() {
        return None;
    }
    Some(ArgsBuf::from_slices(&words).as_args().bytes().to_vec())
}

fn decode_synonyms(bytes: &[u8]) -> Option<Synonyms> {
    let words: Vec<&[u8]> = Args::parse(bytes).ok()?.iter().collect();
    let mut synonyms = Synonyms::default();
    for [word, group] in words.as_chunks().0 {
        synonyms.add(word, group).ok()?;
    }
    Some(synonyms)
}

fn id_in(bytes: &[u8]) -> Option<IndexId> {
    Some(IndexId(u64::from_le_bytes(*bytes.first_chunk()?)))
}
