//! The index from labels to the time series that may have them.
//!
//! The index only proposes names, and a query checks each in its own database. So removals,
//! flushes, swaps and rollbacks need no code here. Each new entry sweeps a few older ones instead,
//! and drops those without a series. The index is no replicated state.
//!
//! Invariant: each stored series has an entry with its name and its present labels. A series enters
//! a table only through `Keyspace::set_large`, or with the index of another keyspace.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_series::{Filter, Series};
use flotilla_shard::slot_of;

use super::{BEFORE_ANY_EXPIRY_MS, Keyspace, TableId};
use crate::hashing::hash_words;
use crate::values::module_of;

/// Each new entry checks so many others, so about half of all entries at most are stale.
const SWEPT_PER_ENTRY: usize = 2;

/// The entries by their ids. An id is a hash of a name and its labels.
#[derive(Debug, Default)]
pub(super) struct LabelIndex {
    entries: BTreeMap<u64, IndexEntry>,
    /// The hash of each label of each entry, with the entry's id.
    postings: BTreeSet<(u64, u64)>,
    /// The id at which the sweep goes on.
    cursor: u64,
}

#[derive(Debug)]
struct IndexEntry {
    name: Box<[u8]>,
    labels: Box<[u64]>,
}

impl LabelIndex {
    /// Adds the entries of another index.
    pub(super) fn absorb(&mut self, other: Self) {
        self.entries.extend(other.entries);
        self.postings.extend(other.postings);
    }
}

impl Keyspace {
    /// The series at a key of any slot; `None` if the key has no series at this time.
    pub(crate) fn series(&self, database: u8, key: &[u8], now_ms: u64) -> Option<&Series> {
        module_of(self.find(self.table(slot_of(key), database), key, now_ms)?.value)?.downcast()
    }

    /// Notes the labels of a series that is stored at `key`, or is about to be.
    pub(crate) fn index_labels(&mut self, key: &[u8], series: &Series) {
        let id = self.id_of(key, series);
        if series.labels().next().is_none() || self.label_index.entries.contains_key(&id) {
            return;
        }
        self.sweep_labels(SWEPT_PER_ENTRY);
        let labels: Box<[u64]> =
            series.labels().map(|(name, value)| self.label_hash(name, value)).collect();
        self.label_index.postings.extend(labels.iter().map(|label| (*label, id)));
        self.label_index.entries.insert(id, IndexEntry { name: key.into(), labels });
    }

    /// Sweeps a few entries if there are more of them than keys, as after a flush.
    #[inline]
    pub(super) fn shrink_label_index(&mut self, steps: usize) {
        let surplus = self.label_index.entries.len().saturating_sub(self.len() as usize);
        if surplus > 0 {
            self.sweep_labels(steps.min(surplus));
        }
    }

    fn sweep_labels(&mut self, count: usize) {
        for _ in 0..count {
            let LabelIndex { entries, cursor, .. } = &self.label_index;
            let Some((&id, entry)) = entries.range(cursor..).chain(entries).next() else { return };
            let slot = slot_of(&entry.name).0;
            let mut tables =
                (0..self.slots.databases()).map(|database| TableId::new(slot, database));
            let is_used =
                tables.any(|at| self.indexed(at, id, &entry.name, BEFORE_ANY_EXPIRY_MS).is_some());
            let index = &mut self.label_index;
            index.cursor = id.wrapping_add(1);
            if !is_used && let Some(entry) = index.entries.remove(&id) {
                for label in entry.labels {
                    index.postings.remove(&(label, id));
                }
            }
        }
    }

    /// The ids of the series that may pass a filter, ascending: those of its rarest condition.
    /// Returns `None` if there are more than `len_max`.
    pub(crate) fn candidates(&self, filter: &Filter<'_>, len_max: usize) -> Option<Vec<u64>> {
        let postings = |name, value| {
            let label = self.label_hash(name, value);
            self.label_index.postings.range((label, 0)..=(label, u64::MAX)).map(|(_, id)| *id)
        };
        let lists = filter.wanted().map(|(name, values)| {
            (values.iter().flat_map(move |value| postings(name, value)), Vec::new())
        });
        // The lists advance together, so a common label costs no more than the rarest.
        let mut lists: Vec<_> = lists.collect();
        for _ in 0..=len_max / lists.len() {
            for (rest, ids) in &mut lists {
                let Some(id) = rest.next() else {
                    ids.sort_unstable();
                    ids.dedup();
                    return Some(std::mem::take(ids));
                };
                ids.push(id);
            }
        }
        None
    }

    /// The name and the series of a candidate, if the database has that series.
    pub(crate) fn candidate(&self, id: u64, database: u8, now_ms: u64) -> Option<(&[u8], &Series)> {
        let name = &self.label_index.entries.get(&id)?.name;
        Some((name, self.indexed(self.table(slot_of(name), database), id, name, now_ms)?))
    }

    /// The series at a key, if that has the labels of the entry `id`.
    fn indexed(&self, at: TableId, id: u64, key: &[u8], now_ms: u64) -> Option<&Series> {
        let series = module_of(self.find(at, key, now_ms)?.value)?.downcast();
        series.filter(|series| self.id_of(key, series) == id)
    }

    fn id_of(&self, key: &[u8], series: &Series) -> u64 {
        hash_words(self.hasher.hash(key), self.hasher.hash(series.labels().as_bytes()), 0)
    }

    fn label_hash(&self, name: &[u8], value: &[u8]) -> u64 {
        hash_words(self.hasher.hash(name), self.hasher.hash(value), 0)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_series::Settings;

    use super::*;
    use crate::values::{Large, Module};

    fn store(keyspace: &mut Keyspace, key: &[u8], labels: &[&str]) {
        let series = Box::new(Series::new(Settings::default(), labels));
        keyspace.set_large(slot_of(key).into(), key, Large::Module(Module::new(series)), None);
    }

    #[test]
    fn rarest_condition_gives_the_candidates() {
        let mut keyspace = Keyspace::new(1);
        for number in 0..100 {
            let name = number.to_string();
            store(&mut keyspace, name.as_bytes(), &["all", "yes", "own", &name]);
        }
        let filter = Filter::parse(&[b"all=yes", b"own=(7,8)"]).expect("the filter is valid");
        assert_eq!(keyspace.candidates(&filter, 6).map(|ids| ids.len()), Some(2));
        assert_eq!(keyspace.candidates(&filter, 2), None);
    }

    #[test]
    fn entries_of_replaced_and_flushed_series_are_dropped() {
        let mut keyspace = Keyspace::new(1);
        for number in 0..1_000 {
            store(&mut keyspace, &[number as u8 % 10], &["version", &number.to_string()]);
        }
        assert!(keyspace.label_index.entries.len() <= 40);
        keyspace.clear_all();
        keyspace.free(usize::MAX);
        assert_eq!(
            (keyspace.label_index.entries.len(), keyspace.label_index.postings.len()),
            (0, 0)
        );
    }
}
