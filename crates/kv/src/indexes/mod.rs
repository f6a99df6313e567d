//! A replica's search indexes: a local cache of its keys (P39).
//!
//! No entry reads an index, and no snapshot holds one. An entry only marks the keys that it
//! changes. Between entries the host calls [`Machine::update_indexes`], which reads the present
//! values of those keys, and builds new indexes by a walk over all keys. Each call does bounded
//! work, in units of about a nanosecond.
//!
//! Invariant: an index without a build holds the live value of each key that it covers, except for
//! the dirty keys and those that have expired since `expired_until_ms`. A search first removes both
//! exceptions. An index with a build answers nothing, except that `FT.INFO` shows the progress of a
//! build before which no client can have seen the index complete.

mod audit;
mod live_documents;
mod query;
mod searching;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use flotilla_search::{Definition, Index};

use self::live_documents::LiveDocuments;
use crate::index_catalog::{Catalog, IndexId};
use crate::keyspace::{BuildCursor, DirtyKeys, Keyspace};
use crate::machine::Machine;
use crate::rare::is_simulated;

pub use query::{NotReady, Query, Round};
pub use searching::Searched;

/// The work that equals one element of a collection.
pub const WORK_PER_ELEMENT: u64 = 100;
/// Entries wait for a job, so its builds get only this part of the work for dirty keys.
const BUILD_PART_OF_JOB: u64 = 4;
/// A dropped index with more memory is freed in steps.
const FREED_AT_ONCE_BYTES: usize = 1 << 20;

/// The work that one call of [`Machine::update_indexes`] may do.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// The call reads no further dirty key after this much work.
    pub for_dirty_keys: u64,
    /// The same for building and freeing indexes. With one sum for both, steady writes would
    /// starve a build, and one shard's build would send another shard's dirty keys to a job.
    pub for_builds: u64,
    /// The call stops before a document that would take more work.
    pub per_document: u64,
}

/// The work that is left after a call of [`Machine::update_indexes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upkeep {
    /// No work is left, except for builds that lack memory.
    Done,
    /// Indexes are being built or freed; entries need not wait for that.
    Background,
    /// Dirty keys or a large document need a larger allowance.
    Behind,
}

/// An index that a replica has yet to complete.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BuildProgress {
    /// The index.
    pub index: IndexId,
    /// The share of the keys that the index has read, from 0 to 1.
    pub done: f64,
    /// Whether the build waits for memory.
    pub is_paused: bool,
}

/// The indexes of one replica.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    catalog_version: u64,
    all: BTreeMap<IndexId, LocalIndex>,
    /// The dropped indexes, each with the place up to which it is freed.
    dropped: Vec<(Index, u32)>,
    /// Whether an index has panicked. The replica then has no index until the catalog changes.
    has_failed: bool,
    /// Whether the node has memory for builds.
    may_build: bool,
    /// The replica has led its shard since the catalog had this version.
    led_since: Option<u64>,
    /// The keys that have expired up to this time are dirty, or were read since.
    expired_until_ms: u64,
    /// The next expiry of each hash that was read with expired fields. The keyspace knows only a
    /// hash's first expiry, and those fields wait to be purged.
    hidden_expiries: BTreeMap<Vec<u8>, u64>,
}

#[derive(Debug)]
struct LocalIndex {
    index: Index,
    /// `None` once the index has read all keys.
    build: Option<Build>,
}

/// The progress of a walk over all keys. A key that changes behind the cursor is dirty.
#[derive(Debug, Default)]
struct Build {
    cursor: BuildCursor,
    /// The unread keys of the last table before the cursor.
    unread: Vec<Vec<u8>>,
    /// Whether this replica has had no earlier index of that name.
    is_first: bool,
}

impl Machine {
    /// Creates and drops indexes until the replica has those of the catalog. Builds pause unless
    /// the node `has_room`.
    #[doc(hidden)]
    pub fn follow_catalog(&mut self, catalog: &Catalog, has_room: bool) {
        let indexes = self.indexes.get_or_insert_default();
        indexes.may_build = has_room;
        if indexes.catalog_version != catalog.version() {
            indexes.follow(catalog, &mut self.state.keyspace);
        }
    }

    /// Tells the reads that follow since which version of the catalog this replica has led its
    /// shard. No other replica has answered from an index of a later version.
    #[doc(hidden)]
    #[inline]
    pub fn set_led_since(&mut self, catalog_version: Option<u64>) {
        if let Some(indexes) = &mut self.indexes {
            indexes.led_since = catalog_version;
        }
    }

    /// Reads dirty keys, frees dropped indexes and builds new ones, in this order.
    #[doc(hidden)]
    pub fn update_indexes(&mut self, allowance: &mut Allowance) -> Upkeep {
        self.contain_panic(|machine| machine.do_upkeep(allowance)).unwrap_or(Upkeep::Done)
    }

    /// Runs work on the indexes, and gives up all of them after a panic. Otherwise one document
    /// could end every replica's process, at each start (P13). The keys are unharmed.
    fn contain_panic<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(|| work(self))).ok();
        if result.is_none() {
            assert!(!is_simulated(), "no index panics");
            let indexes = self.indexes.get_or_insert_default();
            let catalog_version = indexes.catalog_version;
            **indexes = Indexes { catalog_version, has_failed: true, ..Indexes::default() };
            self.state.keyspace.mark_keys_under(Vec::new());
        }
        result
    }

    fn do_upkeep(&mut self, allowance: &mut Allowance) -> Upkeep {
        let Some(indexes) = &mut self.indexes else { return Upkeep::Done };
        let keyspace = &mut self.state.keyspace;
        let is_clean = indexes.read_dirty_keys(keyspace, self.clock_ms, allowance);
        let freeing_work = if indexes.dropped.is_empty() { 0 } else { allowance.for_builds / 2 };
        allowance.spend_on_builds(freeing_work);
        let is_freed = indexes.free(freeing_work);
        let upkeep = indexes.build(&LiveDocuments::new(keyspace, self.clock_ms), allowance);
        if !is_clean {
            return Upkeep::Behind;
        }
        if upkeep == Upkeep::Done && !is_freed {
            return Upkeep::Background;
        }
        self.indexes.take_if(|indexes| indexes.all.is_empty() && !indexes.has_failed);
        upkeep
    }

    /// Whether the indexes lag behind the catalog or the keys, or have memory to free.
    #[doc(hidden)]
    pub fn needs_upkeep(&self, catalog: &Catalog) -> bool {
        let Some(indexes) = &self.indexes else { return !catalog.is_empty() };
        indexes.catalog_version != catalog.version()
            || has_dirty_keys(&self.state.keyspace)
            || !indexes.dropped.is_empty()
            || indexes.all.values().any(|local| local.build.is_some())
    }

    /// Whether so many keys are dirty that the next entry should wait for the indexes.
    #[doc(hidden)]
    pub fn has_index_backlog(&self) -> bool {
        self.state.keyspace.dirty_keys().is_some_and(DirtyKeys::has_backlog)
    }

    /// The unfinished builds.
    #[doc(hidden)]
    pub fn index_builds(&self) -> Vec<BuildProgress> {
        let Some(indexes) = &self.indexes else { return Vec::new() };
        let progress = |(id, local): (&IndexId, &LocalIndex)| {
            let build = local.build.as_ref()?;
            Some(BuildProgress {
                index: *id,
                done: f64::from(build.cursor.slot) / f64::from(flotilla_shard::SLOTS + 1),
                is_paused: !indexes.may_build && !build.unread.is_empty(),
            })
        };
        indexes.all.iter().filter_map(progress).collect()
    }

    /// The memory of the indexes, bytes.
    #[doc(hidden)]
    pub fn index_bytes(&self) -> u64 {
        let Some(indexes) = &self.indexes else { return 0 };
        let present = indexes.all.values().map(|local| &local.index);
        let dropped = indexes.dropped.iter().map(|(index, _)| index);
        present.chain(dropped).map(|index| index.bytes() as u64).sum()
    }
}

impl Indexes {
    /// Keeps the indexes that the catalog still has, and begins to build its other ones.
    pub(crate) fn follow(&mut self, catalog: &Catalog, keyspace: &mut Keyspace) {
        let mut earlier = std::mem::take(&mut self.all);
        let mut prefixes = Vec::new();
        for named in catalog.indexes() {
            let build = || Build { is_first: !catalog.is_successor(named.id), ..Build::default() };
            let new = || LocalIndex::new(&named.definition, keyspace, build());
            self.all.insert(named.id, earlier.remove(&named.id).unwrap_or_else(new));
            prefixes.extend_from_slice(named.definition.prefixes());
        }
        for local in earlier.into_values() {
            self.drop_index(local.index);
        }
        keyspace.mark_keys_under(prefixes);
        self.has_failed = false;
        self.catalog_version = catalog.version();
    }

    /// Frees a part of the dropped indexes. Returns whether all are freed.
    pub(crate) fn free(&mut self, work: u64) -> bool {
        if let Some((mut index, cursor)) = self.dropped.pop()
            && let Some(next) = index.retain(cursor, work, &mut |_| false)
        {
            self.dropped.push((index, next));
        }
        self.dropped.is_empty()
    }

    fn drop_index(&mut self, index: Index) {
        if index.bytes() > FREED_AT_ONCE_BYTES {
            self.dropped.push((index, 0));
        }
    }

    /// Replaces each index by an empty one, and begins its build.
    fn start_over(&mut self, keyspace: &Keyspace) {
        for (id, old) in std::mem::take(&mut self.all) {
            self.all
                .insert(id, LocalIndex::new(old.index.definition(), keyspace, Build::default()));
            self.drop_index(old.index);
        }
        self.hidden_expiries.clear();
    }

    /// Marks the keys that have expired or lost a field by `now_ms`, since purging lags.
    fn mark_expired(&mut self, keyspace: &mut Keyspace, now_ms: u64) {
        keyspace.mark_expiring(self.expired_until_ms, now_ms);
        self.expired_until_ms = now_ms;
        let Some(dirty) = keyspace.dirty_keys_mut() else { return };
        for (key, _) in self.hidden_expiries.extract_if(.., |_, due_ms| *due_ms <= now_ms) {
            dirty.mark(&key);
        }
    }

    /// Reads dirty keys into the indexes. Returns whether no dirty key is left.
    fn read_dirty_keys(
        &mut self,
        keyspace: &mut Keyspace,
        now_ms: u64,
        allowance: &mut Allowance,
    ) -> bool {
        if keyspace.dirty_keys_mut().is_some_and(DirtyKeys::take_all_dirty) {
            self.start_over(keyspace);
        }
        while let Some(key) = keyspace.dirty_keys().and_then(DirtyKeys::first) {
            let value = LiveDocuments::new(keyspace, now_ms).value_of(key);
            let covering = self.all.values().filter(|it| it.index.definition().covers(key));
            let work = value.indexing_work() * covering.count() as u64;
            if allowance.for_dirty_keys == 0 || work > allowance.per_document {
                return false;
            }
            self.hidden_expiries.remove(key);
            let indexes = self.all.values_mut().map(|local| &mut local.index);
            allowance.spend_on_dirty_keys(value.put_into(indexes, &mut self.hidden_expiries));
            if let Some(dirty) = keyspace.dirty_keys_mut() {
                dirty.remove_first();
            }
        }
        true
    }

    /// Goes on with the builds, the newest index first: a client is likely to wait for that one.
    fn build(&mut self, documents: &LiveDocuments<'_>, allowance: &mut Allowance) -> Upkeep {
        for local in self.all.values_mut().rev() {
            while let Some(build) = &mut local.build {
                if !build.unread.is_empty() && !self.may_build {
                    break;
                }
                if allowance.for_builds == 0 {
                    return Upkeep::Background;
                }
                let Some(key) = build.unread.last() else {
                    allowance.spend_on_builds(local.list_next_keys(documents.keyspace));
                    continue;
                };
                let value = documents.value_of(key);
                if value.indexing_work() > allowance.per_document {
                    return Upkeep::Behind;
                }
                let work = value.put_into([&mut local.index], &mut self.hidden_expiries);
                allowance.spend_on_builds(work);
                build.unread.pop();
            }
        }
        Upkeep::Done
    }

    /// Whether no replica of the shard has ever answered from this index or its predecessor. The
    /// counts of any other build would tell a client that documents are gone.
    fn may_show_progress(&self, id: IndexId, build: &Build) -> bool {
        build.is_first && self.led_since.is_some_and(|version| version < id.0)
    }

    /// Whether the indexes without a build hold exactly the values that are live at `now_ms`.
    fn are_current(&self, keyspace: &Keyspace, now_ms: u64) -> bool {
        !has_dirty_keys(keyspace)
            && !keyspace.expires_between(self.expired_until_ms, now_ms)
            && self.hidden_expiries.values().all(|due_ms| now_ms < *due_ms)
    }
}

impl LocalIndex {
    fn new(definition: &Definition, keyspace: &Keyspace, build: Build) -> Self {
        let index = Index::new(definition.clone(), keyspace.hash_seed());
        Self { index, build: Some(build) }
    }

    /// Lists the covered keys of the next table, or ends the build. Returns the work.
    fn list_next_keys(&mut self, keyspace: &Keyspace) -> u64 {
        let Some(build) = &mut self.build else { return 0 };
        let mut work = WORK_PER_ELEMENT;
        let next = keyspace.visit_next_table(build.cursor, &mut |key| {
            work += WORK_PER_ELEMENT;
            if self.index.definition().covers(key) {
                build.unread.push(key.to_vec());
            }
        });
        // The order within a table differs between processes, and a simulation must repeat.
        build.unread.sort_unstable();
        match next {
            Some(cursor) => build.cursor = cursor,
            None => self.build = None,
        }
        work
    }
}

impl Allowance {
    /// About this much work on dirty keys and a part of that on builds, for documents of any size.
    pub fn of_job(work: u64) -> Self {
        let for_builds = work.div_ceil(BUILD_PART_OF_JOB);
        Self { for_dirty_keys: work, for_builds, per_document: u64::MAX }
    }

    fn spend_on_dirty_keys(&mut self, work: u64) {
        self.for_dirty_keys = self.for_dirty_keys.saturating_sub(work);
    }

    fn spend_on_builds(&mut self, work: u64) {
        self.for_builds = self.for_builds.saturating_sub(work);
    }
}

fn has_dirty_keys(keyspace: &Keyspace) -> bool {
    keyspace.dirty_keys().is_some_and(|dirty| !dirty.is_empty())
}

#[cfg(test)]
mod tests {
    use flotilla_search::Verb;

    use super::*;

    #[test]
    fn panic_of_an_index_fails_only_searches() {
        let mut machine = Machine::new(1, &[]);
        assert_eq!(machine.contain_panic::<()>(|_| panic!("a bug")), None);
        assert_eq!(machine.update_indexes(&mut Allowance::of_job(1)), Upkeep::Done);
        let round = Round::Part(None);
        let query = Query { index: IndexId(1), verb: Verb::Info, round, words: vec![b"i"] };
        let reply = machine.try_search(query.encode().as_args(), 1).expect("no job is needed");
        assert!(reply.starts_with(b"-ERR the indexes of a shard have failed"));
    }
}
