//! The cluster's metadata: function libraries, loaded scripts, users, settings and the definitions
//! of search indexes. Each is one metadata record.
//!
//! The meta shard stores the records as replicated state, and has a replica on every node. So each
//! node reads them locally, and detects changes by a version number.
//!
//! A record has a kind, a name within the kind, and bytes that only nodes interpret. Changes use
//! compare-and-swap: a node names the version of the kind on which its change is based. If the
//! version has advanced, nothing changes and the node retries. This enforces rules that span
//! several records, such as unique function names across libraries. `commands/metadata.rs`
//! compares the versions.
//!
//! # Invariants
//! - A list of changes applies as a whole or not at all, and raises its kind's version by one.
//! - A kind's `bytes`, `digest` and `by_number` agree with its records.

pub mod client_control;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use crate::args::{Args, ArgsBuf, Malformed};
use crate::following::IMPORTED;
use crate::hashing::{chain, hash_words};
use crate::internal::Internal;
pub use crate::limits::NAME_BYTES_MAX;
use crate::limits::{
    FUNCTIONS_BYTES_MAX, INDEX_DEFINITIONS_BYTES_MAX, SCRIPTS_BYTES_MAX, USERS_BYTES_MAX,
};
use crate::selection::Selection;

/// A kind of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum MetadataKind {
    /// Libraries of functions, by name: their code.
    Functions = 1,
    /// Scripts, by SHA-1: their texts.
    Scripts = 2,
    /// Users of access control, by name.
    Users = 3,
}

/// A kind of records by its number: a [`MetadataKind`], or one of the constants below. The public
/// type is exhaustive, and can't get another variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind(pub(crate) u8);

/// The most bytes of the record that places keys in shards. That is far more than the record needs
/// with the highest number of groups, the pins and slots that stay in one shard.
pub(crate) const SHARDING_BYTES_MAX: usize = 16 << 20;

/// A replica remembers the names of this many changed records of each kind.
const JOURNAL_NAMES_MAX: usize = 1_024;

/// The kinds from 1 on, each with its name and the byte limit for its records, names included.
const KINDS: [(&str, usize); 6] = [
    ("functions", FUNCTIONS_BYTES_MAX),
    ("scripts", SCRIPTS_BYTES_MAX),
    ("users", USERS_BYTES_MAX),
    ("settings", 2 * SHARDING_BYTES_MAX),
    (crate::index_catalog::KIND_NAME, INDEX_DEFINITIONS_BYTES_MAX),
    ("controls", client_control::CONTROLS_BYTES_MAX),
];

impl Kind {
    /// The settings of [caches](crate::cache_settings) and of [an import](crate::following), and
    /// the [placement of keys](crate::moves).
    pub(crate) const SETTINGS: Self = Self(4);
    /// The [definitions and aliases](crate::index_catalog) of search indexes.
    pub(crate) const INDEXES: Self = Self(5);
    /// The [commands that control clients](client_control).
    pub(crate) const CONTROLS: Self = Self(6);

    /// All kinds, ascending.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (1..).map_while(Self::of_number)
    }

    fn of_number(number: u8) -> Option<Self> {
        (1..=KINDS.len()).contains(&number.into()).then_some(Self(number))
    }

    fn row(self) -> (&'static str, usize) {
        KINDS[usize::from(self.0) - 1]
    }
}

impl From<MetadataKind> for Kind {
    fn from(kind: MetadataKind) -> Self {
        Self(kind as u8)
    }
}

impl MetadataKind {
    pub(crate) fn of_word(word: &[u8]) -> Option<Self> {
        let kinds = [Self::Functions, Self::Scripts, Self::Users];
        kinds.into_iter().find(|kind| word.eq_ignore_ascii_case(kind.name().as_bytes()))
    }

    /// Returns the kind's name in the command that [`change_metadata`] builds.
    pub fn name(self) -> &'static str {
        Kind::from(self).row().0
    }

    /// The limit on the total bytes of this kind's records, names included.
    pub fn bytes_max(self) -> usize {
        Kind::from(self).row().1
    }
}

/// The metadata that a machine stores.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    kinds: BTreeMap<Kind, KindStore>,
    /// The compiled form of the record [`IMPORTED`].
    pub(crate) imported: Option<Arc<Selection>>,
}

/// The records of a kind.
#[derive(Clone, Debug, Default)]
struct KindStore {
    /// The number of changes so far.
    version: u64,
    /// By name. Each value holds name and bytes in one buffer, as snapshots write them.
    records: BTreeMap<Vec<u8>, Arc<[u8]>>,
    /// The names by [`number_of`] their records.
    by_number: BTreeSet<(u64, Vec<u8>)>,
    bytes: usize,
    /// The sum of the records' hashes.
    digest: u64,
    journal: Journal,
}

/// The latest changes of a kind, so that a node need not read all records after each change.
/// Not replicated state.
#[derive(Clone, Debug, Default)]
struct Journal {
    /// The journal has all changes after this version.
    begins_after: u64,
    /// Pairs of a version and the name of a record that this version has changed, oldest first.
    names: VecDeque<(u64, Vec<u8>)>,
}

/// A change of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetadataChange<'a> {
    /// Creates or replaces the record with this name and these bytes.
    Set(&'a [u8], &'a [u8]),
    /// Deletes the record with this name.
    Delete(&'a [u8]),
    /// Deletes all records of the kind; later changes in the list still apply.
    Clear,
}

/// Builds the command that atomically changes records of one kind in the meta shard. `version` is
/// the version on which the changes are based; `None` makes them unconditional.
///
/// The reply is the new version; an error that begins with `STALE` if the version has advanced; or
/// an error for the client if a size limit is exceeded.
pub fn change_metadata(
    kind: MetadataKind,
    version: Option<u64>,
    changes: &[MetadataChange<'_>],
) -> ArgsBuf {
    let version = version.map_or_else(|| "*".to_owned(), |version| version.to_string());
    let mut words: Vec<&[u8]> = vec![kind.name().as_bytes(), version.as_bytes()];
    for change in changes {
        match *change {
            MetadataChange::Set(name, value) => words.extend([b"SET", name, value]),
            MetadataChange::Delete(name) => words.extend([b"DELETE".as_slice(), name]),
            MetadataChange::Clear => words.push(b"CLEAR"),
        }
    }
    Internal::Documents.encode(words)
}

impl Metadata {
    /// The number of changes to this kind; a node rereads the records when the number changes.
    pub fn version(&self, kind: MetadataKind) -> u64 {
        self.version_of(kind.into())
    }

    pub(crate) fn version_of(&self, kind: Kind) -> u64 {
        self.kinds.get(&kind).map_or(0, |store| store.version)
    }

    /// The number of changes to all kinds.
    pub fn total_version(&self) -> u64 {
        self.kinds.values().map(|store| store.version).sum()
    }

    /// The bytes of a record.
    pub fn get(&self, kind: MetadataKind, name: &[u8]) -> Option<&[u8]> {
        self.bytes_of(kind.into(), name)
    }

    pub(crate) fn bytes_of(&self, kind: Kind, name: &[u8]) -> Option<&[u8]> {
        self.kinds.get(&kind)?.records.get(name).map(|whole| &whole[name.len()..])
    }

    /// The shared buffer that ends with a record's bytes.
    pub fn buffer(&self, kind: MetadataKind, name: &[u8]) -> Option<&Arc<[u8]>> {
        self.kinds.get(&kind.into())?.records.get(name)
    }

    /// The records of a kind, by ascending names.
    pub fn iter(&self, kind: MetadataKind) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.iter_of(kind.into())
    }

    /// The names of the records that were set or deleted after a version, some perhaps twice.
    /// `None` if this replica does not remember all those changes.
    pub fn changed_since(
        &self,
        kind: MetadataKind,
        version: u64,
    ) -> Option<impl Iterator<Item = &[u8]>> {
        self.changed_of(kind.into(), version)
    }

    pub(crate) fn changed_of(&self, kind: Kind, since: u64) -> Option<impl Iterator<Item = &[u8]>> {
        let Journal { begins_after, names } = &self.kinds.get(&kind)?.journal;
        if since < *begins_after {
            return None;
        }
        let first = names.partition_point(|(version, _)| *version <= since);
        Some(names.range(first..).map(|(_, name)| &name[..]))
    }

    /// The names of the records of scripts, oldest first.
    pub(crate) fn scripts_by_age(&self) -> impl Iterator<Item = &[u8]> {
        let store = self.kinds.get(&MetadataKind::Scripts.into());
        store.into_iter().flat_map(|store| &store.by_number).map(|(_, name)| &name[..])
    }

    pub(crate) fn iter_of(&self, kind: Kind) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.iter_from(kind, b"")
    }

    /// The records of a kind from a name on.
    pub(crate) fn iter_from(
        &self,
        kind: Kind,
        first: &'static [u8],
    ) -> impl Iterator<Item = (&[u8], &[u8])> {
        let stores = self.kinds.get(&kind).into_iter();
        let names = (Included(first), Unbounded);
        let records = stores.flat_map(move |store| store.records.range::<[u8], _>(names));
        records.map(|(name, whole)| (name.as_slice(), &whole[name.len()..]))
    }

    /// Applies changes atomically. Fails with a text for the client if a size limit is exceeded.
    pub(crate) fn change(
        &mut self,
        kind: impl Into<Kind>,
        changes: &[MetadataChange<'_>],
    ) -> Result<(), String> {
        let kind = kind.into();
        let (name, bytes_max) = kind.row();
        for change in changes {
            if matches!(change, MetadataChange::Set(name, _) if name.len() > NAME_BYTES_MAX) {
                return Err(format!(
                    "ERR names of {name} have at most {NAME_BYTES_MAX} bytes: nothing was changed"
                ));
            }
        }
        if self.kinds.get(&kind).unwrap_or(&KindStore::default()).bytes_after(changes) > bytes_max {
            let most = bytes_max >> 20;
            return Err(format!(
                "ERR all {name} of a cluster have at most {most} MiB: nothing was changed"
            ));
        }
        let store = self.kinds.entry(kind).or_default();
        store.version += 1;
        for change in changes {
            store.apply(*change);
            store.journal.record(*change, store.version);
        }
        let may_select = |change: &MetadataChange<'_>| match *change {
            MetadataChange::Set(name, _) | MetadataChange::Delete(name) => name == IMPORTED,
            MetadataChange::Clear => true,
        };
        if changes.iter().any(may_select) {
            self.compile_selection();
        }
        Ok(())
    }

    fn compile_selection(&mut self) {
        self.imported = self.setting(IMPORTED).and_then(Selection::from_bytes).map(Arc::new);
    }

    /// The name of a kind, followed by the name and the bytes of each of its records.
    pub(crate) fn words_of(&self, kind: Kind) -> Vec<&[u8]> {
        let records = self.iter_of(kind).flat_map(<[&[u8]; 2]>::from);
        [kind.row().0.as_bytes()].into_iter().chain(records).collect()
    }

    /// Replaces all records of a kind with those of an item of the stream of changes.
    pub fn replace(&mut self, item: Args<'_>) -> Result<(), String> {
        let position = KINDS.iter().position(|(name, _)| item.name() == Some(name.as_bytes()));
        let kind = Kind(position.ok_or("unknown kind of documents")? as u8 + 1);
        let words: Vec<&[u8]> = item.iter().skip(1).collect();
        let mut changes = vec![MetadataChange::Clear];
        changes.extend(
            words.as_chunks::<2>().0.iter().map(|pair| MetadataChange::Set(pair[0], pair[1])),
        );
        self.change(kind, &changes)
    }

    /// A hash of all records.
    pub(crate) fn digest(&self) -> u64 {
        self.kinds.iter().fold(0, |sum, (kind, store)| {
            hash_words(sum, store.version << 8 | u64::from(kind.0), store.digest)
        })
    }

    /// The versions, for a snapshot.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (Kind, u64)> {
        self.kinds.iter().map(|(kind, store)| (*kind, store.version))
    }

    /// The records, for a snapshot: the kind, the length of the name, and both name and bytes.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Kind, usize, &Arc<[u8]>)> {
        let stores = self.kinds.iter();
        stores.flat_map(|(kind, store)| {
            store.records.iter().map(|(name, whole)| (*kind, name.len(), whole))
        })
    }

    /// Restores a kind's version from a snapshot.
    pub(crate) fn restore_version(&mut self, kind: u8, version: u64) -> Result<(), Malformed> {
        let kind = Kind::of_number(kind).ok_or(Malformed::new("kind of documents"))?;
        let store = self.kinds.entry(kind).or_default();
        store.version = version;
        store.journal.begins_after = version;
        Ok(())
    }

    /// Restores a record from a snapshot, after the version of its kind.
    pub(crate) fn restore(&mut self, kind: u8, name: &[u8], bytes: &[u8]) -> Result<(), Malformed> {
        let kind = Kind::of_number(kind);
        let store = kind.and_then(|kind| self.kinds.get_mut(&kind));
        store.ok_or(Malformed::new("kind of a document"))?.set(name, bytes);
        if name == IMPORTED {
            self.compile_selection();
        }
        Ok(())
    }
}

impl KindStore {
    /// The size that the records would have after these changes.
    fn bytes_after(&self, changes: &[MetadataChange<'_>]) -> usize {
        // Only the last change of each name counts.
        let mut sizes = BTreeMap::new();
        for change in changes.iter().rev() {
            match *change {
                MetadataChange::Set(name, bytes) => {
                    sizes.entry(name).or_insert(name.len() + bytes.len())
                }
                MetadataChange::Delete(name) => sizes.entry(name).or_insert(0),
                MetadataChange::Clear => return sizes.values().sum(),
            };
        }
        let replaced = sizes.keys().filter_map(|name| Some(self.records.get(*name)?.len()));
        self.bytes - replaced.sum::<usize>() + sizes.values().sum::<usize>()
    }

    fn apply(&mut self, change: MetadataChange<'_>) {
        match change {
            MetadataChange::Set(name, bytes) => self.set(name, bytes),
            MetadataChange::Delete(name) => self.delete(name),
            MetadataChange::Clear => *self = Self { version: self.version, ..Self::default() },
        }
    }

    fn set(&mut self, name: &[u8], bytes: &[u8]) {
        self.delete(name);
        let whole: Arc<[u8]> = [name, bytes].concat().into();
        self.bytes += whole.len();
        self.digest = self.digest.wrapping_add(digest_of(name.len(), &whole));
        self.by_number.insert((number_of(bytes), name.to_vec()));
        self.records.insert(name.to_vec(), whole);
    }

    fn delete(&mut self, name: &[u8]) {
        if let Some(whole) = self.records.remove(name) {
            self.by_number.remove(&(number_of(&whole[name.len()..]), name.to_vec()));
            self.bytes -= whole.len();
            self.digest = self.digest.wrapping_sub(digest_of(name.len(), &whole));
        }
    }
}

impl Journal {
    /// Records a change that has made this version.
    fn record(&mut self, change: MetadataChange<'_>, version: u64) {
        let (MetadataChange::Set(name, _) | MetadataChange::Delete(name)) = change else {
            // No list of names can describe a `Clear`, so a node must read all records again.
            self.begins_after = version;
            return;
        };
        // Only a deletion may have a longer name, and no record has that name.
        if name.len() > NAME_BYTES_MAX {
            return;
        }
        if self.names.len() == JOURNAL_NAMES_MAX
            && let Some((forgotten, _)) = self.names.pop_front()
        {
            self.begins_after = self.begins_after.max(forgotten);
        }
        self.names.push_back((version, name.to_vec()));
    }
}

/// The number in a record's first 8 bytes. For a loaded script, that is its place in the order of
/// loads; for other kinds it means nothing.
fn number_of(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |number| u64::from_le_bytes(*number))
}

fn digest_of(name_len: usize, whole: &[u8]) -> u64 {
    chain(name_len as u64, whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{ChunkHead, ChunkWriter, EntryWriter, Origin, WHOLE_SHARD};
    use crate::machine::{Answers, Machine};
    use crate::snapshot::{BUDGET_MIN, Restorer};

    const KIND: MetadataKind = MetadataKind::Functions;

    fn send(machine: &mut Machine, version: Option<u64>, changes: &[MetadataChange<'_>]) -> String {
        let index = machine.applied_index() + 1;
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: Some(Vec::new()) };
        let mut chunk = ChunkWriter::begin(&head);
        let args = change_metadata(KIND, version, changes);
        chunk.push(index, WHOLE_SHARD, 0, false, args.as_args());
        let mut entry = EntryWriter::new(crate::TABLE_VERSION, 1, None);
        entry.push_chunk(&chunk.finish());
        let mut answers = Answers::default();
        machine.apply(index, &entry.finish(), &mut answers).expect("no checkpoint is named");
        let reply = answers.iter().map(|answer| answers.reply(answer).to_vec());
        String::from_utf8(reply.flatten().collect()).expect("valid UTF-8").trim_end().to_owned()
    }

    fn names(machine: &Machine) -> Vec<&[u8]> {
        machine.metadata().expect("records exist").iter(KIND).map(|(name, _)| name).collect()
    }

    #[test]
    fn a_change_rests_on_a_version_or_is_not_made() {
        use MetadataChange::{Clear, Delete, Set};
        let mut machine = Machine::new(1, &[]);
        let before = machine.state_hash();
        assert_eq!(send(&mut machine, Some(0), &[Set(b"a", b"1"), Set(b"b", b"2")]), ":1");
        assert!(send(&mut machine, Some(0), &[Clear]).starts_with("-STALE "));
        assert_eq!(send(&mut machine, Some(1), &[Delete(b"a"), Set(b"c", b"")]), ":2");
        assert_eq!(names(&machine), [b"b", b"c"]);
        assert_eq!(send(&mut machine, None, &[Clear, Set(b"d", b"4")]), ":3");
        assert_eq!(names(&machine), [b"d"]);
        let metadata = machine.metadata().expect("records exist");
        assert_eq!((metadata.version(KIND), metadata.get(KIND, b"d")), (3, Some(&b"4"[..])));
        assert_eq!(metadata.version(MetadataKind::Users), 0);
        assert_ne!(machine.state_hash(), before);
    }

    #[test]
    fn a_change_over_the_size_limit_changes_nothing() {
        let mut machine = Machine::new(1, &[]);
        let large = vec![b'x'; KIND.bytes_max() - 1];
        let set = MetadataChange::Set(b"a", &large);
        assert_eq!(send(&mut machine, None, &[set]), ":1");
        let more = [MetadataChange::Delete(b"z"), MetadataChange::Set(b"b", b"")];
        let refusal = "-ERR all functions of a cluster have at most 8 MiB: nothing was changed";
        assert_eq!(send(&mut machine, None, &more), refusal);
        let name = vec![b'n'; NAME_BYTES_MAX + 1];
        let named = send(&mut machine, None, &[MetadataChange::Set(&name, b"")]);
        assert!(named.starts_with("-ERR names of functions have at most 1024 bytes"), "{named}");
        assert_eq!(names(&machine), [b"a"]);
    }

    #[test]
    fn snapshots_have_the_records() {
        let mut machine = Machine::new(1, &[]);
        let long = vec![b'y'; 3_000];
        let changes = [MetadataChange::Set(b"a", &long), MetadataChange::Set(b"b", b"")];
        send(&mut machine, None, &changes);
        machine.start_snapshot();
        let mut restorer = Restorer::new(1);
        let restored = loop {
            let mut chunk = Vec::new();
            let complete = machine.walk_snapshot(BUDGET_MIN, &mut chunk).complete;
            restorer.chunk(&chunk).expect("the chunk is valid");
            if complete {
                break restorer.finish().expect("the snapshot is complete");
            }
        };
        assert_eq!(restored.state_hash(), machine.state_hash());
        let metadata = restored.metadata().expect("records exist");
        assert!(metadata.changed_since(KIND, 0).is_none(), "a snapshot has no journal");
        assert_eq!(metadata.get(KIND, b"a"), Some(&long[..]));
        assert_eq!((metadata.get(KIND, b"b"), metadata.version(KIND)), (Some(&b""[..]), 1));
    }

    #[test]
    fn journal_names_all_changes_since_a_version_or_none() {
        use MetadataChange::{Clear, Delete, Set};
        let since = |metadata: &Metadata, version| {
            metadata.changed_since(KIND, version).map(|names| names.collect::<Vec<_>>().concat())
        };
        let mut metadata = Metadata::default();
        for changes in [&[Set(b"a", b""), Set(b"b", b"")][..], &[Delete(b"a")]] {
            metadata.change(KIND, changes).expect("the records are short");
        }
        assert_eq!(since(&metadata, 0), Some(b"aba".to_vec()));
        assert_eq!(since(&metadata, 1), Some(b"a".to_vec()));
        let changes = vec![Set(b"c", b""); JOURNAL_NAMES_MAX];
        metadata.change(KIND, &changes).expect("they are short");
        assert_eq!(since(&metadata, 1), None);
        assert_eq!(since(&metadata, 2), Some(vec![b'c'; JOURNAL_NAMES_MAX]));
        metadata.change(KIND, &[Clear, Set(b"d", b"")]).expect("the record is short");
        assert_eq!([since(&metadata, 3), since(&metadata, 4)], [None, Some(Vec::new())]);
    }
}
