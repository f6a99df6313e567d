//! A replica's search indexes: a local cache of its keys (P39).
//!
//! The *catalog* has the definitions of all indexes, and comes from the meta shard. No entry reads
//! an index, and no snapshot holds one. An entry only marks the keys that it changes as dirty.
//! Between entries the host, the replica's node, calls [`Machine::update_indexes`]. That call reads
//! the present values of the dirty keys, and fills each new index by a build. Each call does
//! bounded work, in units of about a nanosecond; the host gives a larger allowance on a job thread.
//!
//! Invariant: an index without a build holds the live value of each key that it covers, except for
//! the dirty keys and those that have expired since `expired_until_ms`. A search first removes both
//! exceptions. An index with a build answers nothing, except that `FT.INFO` shows the progress of a
//! build before which no client can have seen the index complete. After `FT.ALTER`, the invariant
//! also holds for the build's *predecessor*, the index of the old definition, which answers in the
//! new one's place.

mod audit;
mod local_index;
mod query;
mod searching;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::panic::{AssertUnwindSafe, catch_unwind};

use flotilla_search::{Definition, Excess, Index, Rules};

use self::local_index::{Build, LocalIndex, Reading};
use crate::execute::charge;
use crate::index_catalog::{Catalog, IndexId};
use crate::keyspace::{DirtyKeys, Keyspace};
use crate::live_documents::LiveDocuments;
use crate::machine::Machine;
use crate::rare::is_simulated;

pub use query::{Batch, NotReady, Query, QueryResult};
pub use searching::{Searched, guarded};

/// The work that equals one element of a collection.
pub const WORK_PER_ELEMENT: u64 = 100;
/// Entries wait for a job, so its builds get only this part of the work for dirty keys.
const BUILD_PART_OF_JOB: u64 = 4;
/// A dropped index with more memory is freed in steps.
const FREED_AT_ONCE_BYTES: usize = 1 << 20;
/// The work of freeing a byte of an index at once.
const FREEING_WORK_PER_BYTE: u64 = 1;
/// The most work of finding the fields in a byte of a value.
const DECODING_WORK_PER_BYTE: u64 = 15;
/// A build gets only this part of [`Allowance::per_document`]: no client waits for that document.
const BUILD_PART_OF_DOCUMENT: u64 = 3;

/// The work that one call of [`Machine::update_indexes`] may do.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// The call reads no further dirty key after this much work.
    pub for_dirty_keys: u64,
    /// The same for building and freeing indexes. With one sum for both, steady writes would
    /// starve a build, and one shard's build would send another shard's dirty keys to a job.
    pub for_builds: u64,
    /// The call stops before a document that might take more work in all its indexes.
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

/// The work that indexes have spent on changed documents.
#[derive(Clone, Copy, Debug, Default)]
pub struct IndexingCost {
    /// The work in all indexes.
    pub work: u64,
    /// The size of the documents with their keys.
    pub bytes: u64,
}

/// The memory that the node leaves to a replica's indexes.
#[derive(Clone, Copy, Debug)]
struct Room {
    /// Whether the node has memory for builds.
    may_build: bool,
    /// The most by which the indexes may grow.
    bytes: u64,
}

impl Default for Room {
    fn default() -> Self {
        Self { may_build: false, bytes: u64::MAX }
    }
}

/// The indexes of one replica.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    /// The version of the catalog whose indexes these are.
    catalog_version: u64,
    /// The rules of all indexes.
    rules: Rules,
    all: BTreeMap<IndexId, LocalIndex>,
    /// The dropped indexes, which are freed in steps. Each has its cursor for `Index::free`,
    /// which begins at 0.
    dropped: Vec<(Index, u32)>,
    /// Whether an index has panicked. The replica then has no index until the catalog changes.
    has_failed: bool,
    room: Room,
    /// Whether the builds restore the indexes from before a start or a snapshot.
    is_recovering: bool,
    /// The cost since the host has last asked.
    cost: IndexingCost,
    /// The replica has led its shard since the catalog had this version.
    led_since: Option<u64>,
    /// The keys that have expired up to this time are dirty, or were read since.
    expired_until_ms: u64,
    /// The next expiry of each hash that was read with expired fields. The keyspace knows only a
    /// hash's first expiry, and those fields wait to be purged.
    hidden_expiries: BTreeMap<Vec<u8>, u64>,
}

impl Machine {
    /// Creates and drops indexes until the replica has those of the catalog, under these rules.
    /// Builds pause unless the node `has_room`.
    pub fn follow_catalog(&mut self, catalog: &Catalog, rules: Rules, has_room: bool) {
        let indexes = self.indexes.get_or_insert_default();
        indexes.room.may_build = has_room;
        if indexes.rules != rules {
            indexes.set_rules(rules, &mut self.state.keyspace);
        }
        if indexes.catalog_version != catalog.version() {
            indexes.follow(catalog, &mut self.state.keyspace);
        }
    }

    /// Lets the indexes grow by at most `bytes`. A replica that `is_recovering` builds its oldest
    /// index first, so that a new index which never fitted takes no room from the older ones.
    pub fn limit_indexes(&mut self, bytes: u64, is_recovering: bool) {
        if let Some(indexes) = &mut self.indexes {
            indexes.room.bytes = bytes;
            indexes.is_recovering = is_recovering;
        }
    }

    /// The cost of the dirty keys that were read since the last call.
    pub fn take_indexing_cost(&mut self) -> IndexingCost {
        self.indexes.as_mut().map_or_default(|it| std::mem::take(&mut it.cost))
    }

    /// Tells the reads that follow since which version of the catalog this replica has led its
    /// shard. No other replica has answered from an index of a later version.
    #[inline]
    pub fn set_led_since(&mut self, catalog_version: Option<u64>) {
        if let Some(indexes) = &mut self.indexes {
            indexes.led_since = catalog_version;
        }
    }

    /// Reads dirty keys, frees dropped indexes and builds new ones, in this order.
    pub fn update_indexes(&mut self, allowance: &mut Allowance) -> Upkeep {
        self.contain_panic(|machine| machine.do_upkeep(allowance)).unwrap_or(Upkeep::Done)
    }

    /// Runs work on the indexes, and gives up all of them after a panic. Otherwise one document
    /// could end every replica's process, at each start (P13). The keys are unharmed.
    fn contain_panic<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(|| work(self))).ok();
        if result.is_none() {
            // The simulator must report the bug, not survive it.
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
        // Freeing gets half of the allowance, so that neither it nor a build starves.
        if !indexes.dropped.is_empty() && allowance.for_builds > 0 {
            let freeing_work = allowance.for_builds.div_ceil(2);
            allowance.spend_on_builds(freeing_work);
            indexes.free(freeing_work);
        }
        let upkeep = indexes.build(&LiveDocuments::new(keyspace, self.clock_ms), allowance);
        if !is_clean {
            return Upkeep::Behind;
        }
        if upkeep == Upkeep::Done && !indexes.dropped.is_empty() {
            return Upkeep::Background;
        }
        // A replica without indexes keeps no state for them. A failure must be remembered.
        self.indexes.take_if(|indexes| indexes.all.is_empty() && !indexes.has_failed);
        upkeep
    }

    /// Whether the replica has the indexes of this catalog, built or not.
    pub fn has_catalog(&self, catalog: &Catalog) -> bool {
        self.indexes.as_ref().is_some_and(|it| it.catalog_version == catalog.version())
    }

    /// Whether the replica has indexes under other rules than these.
    pub fn has_other_index_rules(&self, rules: Rules) -> bool {
        self.indexes.as_ref().is_some_and(|it| it.rules != rules)
    }

    /// Whether the indexes lag behind the catalog or the keys, or have memory to free.
    pub fn needs_upkeep(&self, catalog: &Catalog) -> bool {
        let Some(indexes) = &self.indexes else { return !catalog.is_empty() };
        indexes.catalog_version != catalog.version()
            || has_dirty_keys(&self.state.keyspace)
            || !indexes.dropped.is_empty()
            || indexes.all.values().any(|local| local.build.is_some())
    }

    /// Whether so many keys are dirty that the next entry should wait for the indexes.
    pub fn has_index_backlog(&self) -> bool {
        self.state.keyspace.dirty_keys().is_some_and(DirtyKeys::has_backlog)
    }

    /// The unfinished builds.
    pub fn index_builds(&self) -> Vec<BuildProgress> {
        let Some(indexes) = &self.indexes else { return Vec::new() };
        let progress = |(id, local): (&IndexId, &LocalIndex)| {
            let build = local.build.as_ref()?;
            let is_paused = build.is_paused(indexes.room);
            Some(BuildProgress { index: *id, done: build.done(), is_paused })
        };
        indexes.all.iter().filter_map(progress).collect()
    }

    /// The memory of one index, bytes.
    pub fn bytes_of_index(&self, id: IndexId) -> u64 {
        let index = self.indexes.as_ref().and_then(|indexes| indexes.all.get(&id));
        index.map_or(0, LocalIndex::bytes) as u64
    }

    /// The memory of the indexes, bytes.
    pub fn index_bytes(&self) -> u64 {
        let Some(indexes) = &self.indexes else { return 0 };
        let present = indexes.all.values().map(LocalIndex::bytes);
        let dropped = indexes.dropped.iter().map(|(index, _)| index.bytes());
        present.chain(dropped).sum::<usize>() as u64
    }
}

impl Indexes {
    /// Keeps the indexes that the catalog still has, and begins to build its other ones.
    pub(crate) fn follow(&mut self, catalog: &Catalog, keyspace: &mut Keyspace) {
        let is_kept = |id: &IndexId, local: &LocalIndex| {
            catalog.find(&local.name).is_some_and(|named| named.id == *id)
        };
        let outdated = self.all.extract_if(.., |id, local| !is_kept(id, local));
        let mut earlier: BTreeMap<_, _> = outdated.map(|(_, it)| (it.name.clone(), it)).collect();
        let mut prefixes = Vec::new();
        for named in catalog.indexes() {
            prefixes.extend_from_slice(named.definition.prefixes());
            if self.all.contains_key(&named.id) {
                continue;
            }
            // New synonyms need no build. That holds also if the namesake was dropped in between,
            // since equal words index the same content.
            if let Entry::Occupied(namesake) = earlier.entry(named.name.clone())
                && namesake.get().lacks_only_synonyms_of(&named.definition)
            {
                self.all.insert(named.id, namesake.remove().redefined(&named.definition));
                continue;
            }
            // A *namesake* is an outdated index with the same name. An index's number is the
            // catalog's version that has made it. If this replica has skipped a version, the
            // namesake may have been dropped instead of altered, and must not answer for the new
            // index.
            let is_next_change = named.id.0 == self.catalog_version + 1;
            let namesake = is_next_change.then(|| earlier.remove(&named.name)).flatten();
            let predecessor = namesake.and_then(|it| self.retire(it, &named.definition));
            // `FT.INFO` may show the progress only of a first build. A successor's build is none,
            // since a client may have seen the earlier index complete.
            let build = Build::new(!catalog.is_successor(named.id), predecessor);
            let name = named.name.clone();
            let local = LocalIndex::new(name, &named.definition, self.rules, keyspace, build);
            self.all.insert(named.id, local);
        }
        self.drop_indexes(earlier.into_values().flat_map(LocalIndex::into_indexes));
        keyspace.mark_keys_under(prefixes);
        self.has_failed = false;
        self.catalog_version = catalog.version();
    }

    /// Changes the rules of all indexes, which then read their failed documents again.
    fn set_rules(&mut self, rules: Rules, keyspace: &mut Keyspace) {
        self.rules = rules;
        // A keyspace has dirty keys if it has an index.
        let Some(dirty) = keyspace.dirty_keys_mut() else { return };
        for local in self.all.values_mut() {
            local.set_rules(rules, dirty);
        }
    }

    /// Drops an index that `altered` replaces, but returns the part that can answer meanwhile.
    fn retire(&mut self, local: LocalIndex, altered: &Definition) -> Option<Index> {
        let mut complete = match local.build {
            Some(build) => {
                self.drop_indexes([local.index]);
                build.predecessor
            }
            None => Some(local.index),
        };
        self.drop_indexes(complete.take_if(|index| !altered.extends(index.definition())));
        complete
    }

    /// Frees a part of the dropped indexes. Returns whether all are freed.
    pub(crate) fn free(&mut self, mut work: u64) -> bool {
        while work > 0
            && let Some((mut index, cursor)) = self.dropped.pop()
        {
            if index.bytes() > FREED_AT_ONCE_BYTES {
                let next = index.free(cursor, work);
                self.dropped.extend(next.map(|next| (index, next)));
                break;
            }
            work = work.saturating_sub(index.bytes() as u64 * FREEING_WORK_PER_BYTE);
        }
        self.dropped.is_empty()
    }

    fn drop_indexes(&mut self, indexes: impl IntoIterator<Item = Index>) {
        self.dropped.extend(indexes.into_iter().map(|index| (index, 0)));
    }

    /// Replaces each index by an empty one, and begins its build.
    fn start_over(&mut self, keyspace: &Keyspace) {
        for (id, old) in std::mem::take(&mut self.all) {
            let definition = old.index.definition();
            let name = old.name.clone();
            let new = LocalIndex::new(name, definition, self.rules, keyspace, Build::default());
            self.all.insert(id, new);
            self.drop_indexes(old.into_indexes());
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
        // After a flush or another large change, the keyspace does not list the changed keys.
        if keyspace.dirty_keys_mut().is_some_and(DirtyKeys::take_all_dirty) {
            self.start_over(keyspace);
        }
        while let Some(key) = keyspace.dirty_keys().and_then(DirtyKeys::first) {
            if allowance.for_dirty_keys == 0 {
                return false;
            }
            let documents = LiveDocuments::new(keyspace, now_ms);
            let Ok(work) = self.read_dirty_key(&documents, key, allowance.per_document) else {
                // The attempt may have taken as long as the allowance.
                allowance.spend_on_dirty_keys(allowance.for_dirty_keys);
                return false;
            };
            allowance.spend_on_dirty_keys(work);
            if let Some(dirty) = keyspace.dirty_keys_mut() {
                dirty.remove_first();
            }
        }
        true
    }

    /// Reads a changed key into the indexes that need the key, and returns the work. Fails if that
    /// might be more than `work_max`; some indexes may have the new value by then.
    fn read_dirty_key(
        &mut self,
        documents: &LiveDocuments<'_>,
        key: &[u8],
        work_max: u64,
    ) -> Result<u64, Excess> {
        let place = documents.keyspace.place_of(key);
        let finding_work = (1 + self.all.len() as u64) * WORK_PER_ELEMENT;
        // `note_hidden_expiry` adds the key again if its new value needs that.
        self.hidden_expiries.remove(key);
        let mut due = self.all.values_mut().filter(|it| it.needs_change(key, place)).peekable();
        if due.peek().is_none() {
            return Ok(finding_work);
        }
        let value = documents.value_of(key);
        // Decoding can't stop halfway, so its worst case must fit.
        if value.bytes() * DECODING_WORK_PER_BYTE > work_max {
            return Err(Excess::Work);
        }
        value.note_hidden_expiry(&mut self.hidden_expiries);
        let work_left = value.with_document(|document| {
            let mut reading = Reading { key, document, work_left: work_max, room: &mut self.room };
            due.try_for_each(|local| local.read_change(&mut reading, place, &mut self.dropped))?;
            Ok(reading.work_left)
        })?;
        let work = finding_work + value.bytes() + (work_max - work_left);
        if value.bytes() > 0 {
            self.cost.work += work;
            self.cost.bytes += key.len() as u64 + value.bytes();
        }
        Ok(work)
    }

    /// Goes on with the builds. Except in a recovery the newest index is first: a client is likely
    /// to wait for that one.
    fn build(&mut self, documents: &LiveDocuments<'_>, allowance: &mut Allowance) -> Upkeep {
        let work_max = allowance.per_document / BUILD_PART_OF_DOCUMENT;
        let mut locals = self.all.values_mut();
        while let Some(local) = if self.is_recovering { locals.next() } else { locals.next_back() }
        {
            while let Some(build) = &local.build {
                if build.is_paused(self.room) {
                    local.make_room(&mut self.dropped);
                    break;
                }
                if allowance.for_builds == 0 {
                    return Upkeep::Background;
                }
                let Some(key) = &build.unread.last().cloned() else {
                    let work = local.list_next_keys(documents.keyspace, &mut self.dropped);
                    allowance.spend_on_builds(work);
                    continue;
                };
                let value = documents.value_of(key);
                if value.bytes() * DECODING_WORK_PER_BYTE > work_max {
                    return Upkeep::Behind;
                }
                value.note_hidden_expiry(&mut self.hidden_expiries);
                let room = &mut self.room;
                let Ok(work) = value.with_document(|document| {
                    let mut reading = Reading { key, document, work_left: work_max, room };
                    local.read(&mut reading).map(|()| work_max - reading.work_left)
                }) else {
                    // The attempt may have taken as long as the allowance.
                    allowance.spend_on_builds(allowance.for_builds);
                    return Upkeep::Behind;
                };
                allowance.spend_on_builds(WORK_PER_ELEMENT + value.bytes() + work);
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

impl Allowance {
    /// About this much work on dirty keys and a part of that on builds, for documents of any size.
    pub fn of_job(work: u64) -> Self {
        let for_builds = work.div_ceil(BUILD_PART_OF_JOB);
        Self { for_dirty_keys: work, for_builds, per_document: u64::MAX }
    }

    fn spend_on_dirty_keys(&mut self, work: u64) {
        charge(work);
        self.for_dirty_keys = self.for_dirty_keys.saturating_sub(work);
    }

    /// Counts work that the builds must do without.
    pub fn spend_on_builds(&mut self, work: u64) {
        charge(work);
        self.for_builds = self.for_builds.saturating_sub(work);
    }
}

fn has_dirty_keys(keyspace: &Keyspace) -> bool {
    keyspace.dirty_keys().is_some_and(|dirty| !dirty.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A former leader may have answered from any index up to the version `led_since`.
    #[test]
    fn progress_is_shown_only_for_an_index_that_is_newer_than_the_leadership() {
        let is_shown = |led_since| {
            let indexes = Indexes { led_since, ..Indexes::default() };
            indexes.may_show_progress(IndexId(5), &Build::new(true, None))
        };
        assert_eq!([Some(4), Some(5), Some(6), None].map(is_shown), [true, false, false, false]);
    }

    #[test]
    fn panic_of_an_index_fails_only_searches() {
        let mut machine = Machine::new(1, &[]);
        assert_eq!(machine.contain_panic::<()>(|_| panic!("a bug")), None);
        assert_eq!(machine.update_indexes(&mut Allowance::of_job(1)), Upkeep::Done);
        let query = Query {
            index: IndexId(1),
            verb: flotilla_search::Verb::Info,
            fetch: flotilla_search::Fetch::All,
            statistics: None,
            words: vec![b"i"],
        };
        let read = Batch { queries: vec![query], work_max: 1 }.encode();
        let reply = machine.try_search(read.as_args(), 1).expect("no job is needed");
        assert!(
            String::from_utf8_lossy(&reply).contains("-ERR the indexes of a shard have failed")
        );
    }
}
