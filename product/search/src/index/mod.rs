//! The search index of one definition on one replica of a shard: its structures, and how a write
//! changes them.
//!
//! The index is local state, and only in memory. Between log entries, the replica passes each
//! changed key to [`Index::put_within`] or [`Index::remove`] (`kv/indexes/local_index.rs`). A
//! search only reads the index, and begins in `search.rs`. The caller keeps each step short by a
//! limit on work (`work.rs`).
//!
//! | structure | one for each | leads |
//! |---|---|---|
//! | *entry* | covered key, under a small *id* | from the id to the key and its cells |
//! | column, the inverted index | field | from a value to the ids with that value |
//! | cell, the forward index | entry and field | from the id to its values |
//! | sort values | numeric or `SORTABLE` field | from the id to its first value |
//!
//! With the cells, a removal needs no old document and leaves no garbage, and a search can test a
//! few candidates directly.
//!
//! # Invariants
//!
//! - An entry is *live* unless its document can't be indexed (`content.rs`), and then has a
//!   *failure*. Only live ids are in the columns, the sort values, `missing` and `lengths`.
//! - A column has a word, a tag or a number for an id exactly if that id's cell has it.
//! - Ids are reused, and so depend on history. No reply may depend on an id.

mod aggregate;
mod by_hash;
mod by_id;
mod cell;
mod column;
mod column_groups;
mod dictionary;
mod failures;
mod id_set;
mod late;
mod lengths;
mod nearest;
mod postings;
mod proximity;
mod rank;
mod scan;
mod scoring;
mod search;
mod select;
mod shapes;
mod slab;
mod sort_values;
mod summary;
mod top_scores;
mod vectors;

use std::array;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use cell::{Cell, CellWriter, Cells};
use column::Column;
use failures::Failures;
use lengths::Lengths;
use roaring::RoaringBitmap;
pub use scan::{Distances, Estimate, Scan};
pub use search::Inputs;
use slab::Slab;
use sort_values::SortValues;
use summary::EntrySums;

use crate::compat::Rules;
use crate::content::Content;
use crate::definition::Definition;
use crate::document::Document;
use crate::error::Error;
use crate::limits::WORK_MAX;
use crate::work::{INSERTION, LOOKUP, NEW_WORD, STEP, Work};

/// The bytes of a shared key in a B-tree, beyond its text: its counts and its slot in a node.
const TREE_KEY_BYTES: usize = 64;
/// The most bytes of an id in a bitmap.
const BITMAP_ID_BYTES: usize = 2;
/// The work of finding a key in a large B-tree.
const KEY_WORK: u64 = 5 * LOOKUP;

/// The index of one shard's keys under one definition.
#[derive(Clone, Debug)]
pub struct Index {
    definition: Definition,
    rules: Rules,
    /// The seed of the hash tables.
    seed: u64,
    /// The length of the start that all covered keys share.
    shared_key_bytes: usize,
    /// The id of each entry, live or failed, in the order of the keys.
    ids: BTreeMap<Arc<[u8]>, u32>,
    entries: Slab<Entry>,
    /// The ids of the entries that did not fail.
    live: RoaringBitmap,
    failures: Failures,
    entry_sums: EntrySums,
    /// The column of each field of the schema.
    columns: Vec<Column>,
    /// The sort values of each field of the schema. Those of most fields stay empty.
    sort_values: Vec<SortValues>,
    /// For each field with `INDEXMISSING`, the documents without that field.
    missing: BTreeMap<usize, RoaringBitmap>,
    /// The number of words in all documents.
    words: u64,
    /// The live documents by their number of words.
    lengths: Lengths,
    /// No document has a higher factor of its scores. Removals don't tighten this bound, which only
    /// decides how many documents a search skips.
    score_max: f64,
    /// The estimate of [`Self::bytes`], which each change keeps current.
    bytes: usize,
}

/// The limit that a document might exceed in [`Index::put_within`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    /// The limit of work.
    Work,
    /// The limit of memory.
    Memory,
}

/// A covered key. An entry that failed has no cells.
#[derive(Clone, Debug, Default)]
struct Entry {
    key: Arc<[u8]>,
    /// The first 16 bytes after the start that all covered keys share, big-endian and padded with
    /// zeros. A lower head means an earlier key, so most comparisons need no cache miss for the key
    /// itself.
    key_head: u128,
    cells: Cells,
    /// The document's length: the number of words in all its text fields.
    words: u32,
    /// The size of the document, for estimates.
    document_bytes: u32,
    /// The factor of the document's scores.
    score: f64,
}

impl Index {
    /// An empty index. `seed` seeds its hash tables, and no reply depends on that seed.
    pub fn new(definition: Definition, seed: u64) -> Self {
        let schema = &definition.schema;
        let columns: Vec<_> =
            (0..schema.fields.len()).map(|field| Column::new(schema, field, seed)).collect();
        let sort_values: Vec<_> =
            schema.fields.iter().map(|field| SortValues::new(field.kind, seed)).collect();
        let fields_bytes = size_of_val(columns.as_slice()) + size_of_val(sort_values.as_slice());
        let tracked = (0..columns.len()).filter(|&field| schema.fields[field].flags.index_missing);
        Self {
            shared_key_bytes: shared_bytes(definition.prefixes()),
            ids: BTreeMap::new(),
            entries: Slab::default(),
            live: RoaringBitmap::new(),
            failures: Failures::default(),
            entry_sums: EntrySums::default(),
            missing: tracked.map(|field| (field, RoaringBitmap::new())).collect(),
            words: 0,
            lengths: Lengths::default(),
            score_max: 0.0,
            bytes: size_of::<Self>() + fields_bytes,
            columns,
            sort_values,
            definition,
            rules: Rules::Current,
            seed,
        }
    }

    /// Chooses the rules for later writes. The caller must then put the
    /// [failed keys](Self::failed_keys) again.
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    /// Replaces the entry of `key`, and returns the work done, in units of about a nanosecond.
    ///
    /// A key that the definition does not cover, by its prefix or its type, loses its entry. A
    /// document that has a value of the wrong type matches no search, and counts as a failure until
    /// its key changes.
    pub fn put(&mut self, key: &[u8], document: Document<'_>) -> u64 {
        self.put_within(key, document, u64::MAX, usize::MAX).expect("there is no limit")
    }

    /// Like [`Self::put`], but changes nothing if the new entry might take more than `work_max`
    /// or `bytes_max`. The removal of the old entry comes on top: see [`Self::removal_work_max`].
    pub fn put_within(
        &mut self,
        key: &[u8],
        document: Document<'_>,
        work_max: u64,
        bytes_max: usize,
    ) -> Result<u64, Excess> {
        if !self.definition.covers(key) || document.key_type() != self.definition.key_type() {
            return Ok(self.remove(key));
        }
        let has_level_5_limit = self.rules == Rules::Level5 && work_max >= WORK_MAX;
        let work_max = if has_level_5_limit { WORK_MAX } else { work_max };
        let mut work = Work::of_indexing(self.rules, work_max, bytes_max);
        let content = match Content::of(&self.definition.schema, document, self.seed, &mut work) {
            Err(error) => Err(match error.cause() {
                Error::OutOfWork(_) if has_level_5_limit => Error::DocumentTooLarge,
                Error::OutOfWork(_) => return Err(Excess::Work),
                Error::OutOfMemory => return Err(Excess::Memory),
                _ => error,
            }),
            content => content,
        };
        // Nothing has changed so far, and nothing is refused from here on.
        let removal = self.remove(key);
        let key: Arc<[u8]> = key.into();
        let document_bytes = document.bytes().try_into().unwrap_or(u32::MAX);
        let key_head = head(&key[self.shared_key_bytes..]);
        let entry = Entry { key: key.clone(), key_head, document_bytes, ..Entry::default() };
        let id = self.entries.insert(entry);
        self.ids.insert(key.clone(), id);
        if let Some(error) = content.as_ref().map_or_else(Some, |it| it.skipped.as_ref()) {
            self.bytes += self.failures.insert(key, error, self.rules);
        }
        let filling = content.map_or(0, |content| self.fill(id, content));
        self.bytes += self.entries[id].bytes();
        self.entry_sums.add(&self.entries[id]);
        // A document that was too large may have counted far more work than was done.
        Ok(removal + KEY_WORK + work.done().min(work_max) + filling)
    }

    /// Adds the content of a new entry to all structures, and makes that entry live. Returns the
    /// work for the values that are new to their columns, which the content could not count.
    fn fill(&mut self, id: u32, content: Content<'_>) -> u64 {
        let mut work = 0;
        let mut cells = CellWriter::default();
        for (field, values) in content.fields.into_iter().enumerate() {
            if values.is_missing {
                if let Some(missing) = self.missing.get_mut(&field) {
                    missing.insert(id);
                    self.bytes += BITMAP_ID_BYTES;
                }
                continue;
            }
            let column = &mut self.columns[field];
            let sort_values = &mut self.sort_values[field];
            let work_before = column.values_work();
            // The field's structures leave the estimate here, and return below with their new
            // sizes.
            self.bytes -= column.bytes() + sort_values.bytes();
            let format = column.insert(id, &values, &self.definition.schema.stop_words, &mut cells);
            cells.end_cell(field, format);
            sort_values.insert(id, values);
            self.bytes += column.bytes() + sort_values.bytes();
            work += column.values_work() - work_before;
        }
        let entry = &mut self.entries[id];
        entry.cells = cells.finish();
        // The length counts only the words of texts, not tags or numbers.
        let texts = entry.cells.iter().filter(|(_, cell)| !cell.text_bytes().is_empty());
        entry.words = texts.map(|(_, cell)| cell.len() as u32).sum();
        entry.score = content.score;
        self.words += u64::from(entry.words);
        self.lengths.insert(id, entry.words);
        self.score_max = self.score_max.max(entry.score);
        assert!(self.live.insert(id), "a new entry has an unused id");
        work
    }

    /// Removes the entry of `key`, if there is one, and returns the work done.
    pub fn remove(&mut self, key: &[u8]) -> u64 {
        let Some(id) = self.ids.remove(key) else { return KEY_WORK };
        let entry = self.entries.remove(id);
        let failure_bytes = self.failures.remove(key);
        let was_live = self.live.remove(id);
        assert!(was_live || failure_bytes > 0, "an entry is live unless it failed");
        if was_live {
            self.lengths.remove(id, entry.words);
        }
        self.bytes -= failure_bytes;
        let mut work = KEY_WORK + self.missing.len() as u64 * LOOKUP;
        for (field, cell) in entry.cells.iter() {
            let column = &mut self.columns[field];
            let sort_values = &mut self.sort_values[field];
            let work_before = column.values_work();
            self.bytes -= column.bytes() + sort_values.bytes();
            column.remove(id, cell);
            sort_values.remove(id);
            self.bytes += column.bytes() + sort_values.bytes();
            work += work_before - column.values_work();
            work += removal_work(cell);
        }
        for missing in self.missing.values_mut() {
            if missing.remove(id) {
                self.bytes -= BITMAP_ID_BYTES;
            }
        }
        self.words -= u64::from(entry.words);
        self.bytes -= entry.bytes();
        self.entry_sums.subtract(&entry);
        work
    }

    /// Frees a part of an index that is no longer used, for about `work_max`. The first cursor is
    /// 0. Returns the next cursor, or `None` at the end.
    ///
    /// One document may have millions of values. So the columns go first, value by value, and then
    /// the entries.
    pub fn free(&mut self, mut cursor: u32, work_max: u64) -> Option<u32> {
        let values_max = 1 + (work_max / INSERTION) as usize;
        let mut work = 0;
        for column in &mut self.columns {
            let work_before = column.values_work();
            self.bytes -= column.bytes();
            let is_empty = column.free(values_max);
            self.bytes += column.bytes();
            work += work_before - column.values_work();
            if !is_empty || work > work_max {
                return Some(cursor);
            }
        }
        while cursor < self.entries.end() {
            if work > work_max {
                return Some(cursor);
            }
            work += if self.entries.get(cursor).is_some() { self.free_entry(cursor) } else { STEP };
            cursor += 1;
        }
        None
    }

    /// Removes an entry whose values have left the columns, and returns the work done.
    fn free_entry(&mut self, id: u32) -> u64 {
        let entry = &mut self.entries[id];
        self.bytes -= entry.bytes();
        self.entry_sums.subtract(entry);
        entry.cells = entry.cells.emptied();
        self.bytes += entry.bytes();
        self.entry_sums.add(entry);
        let key = entry.key.clone();
        self.remove(&key)
    }

    /// Estimates the work of removing `key` in the worst case, in which all its words leave the
    /// index.
    pub fn removal_work_max(&self, key: &[u8]) -> u64 {
        let Some(&id) = self.ids.get(key) else { return 0 };
        let entry = &self.entries[id];
        let cells_work: u64 = entry.cells.iter().map(|(_, cell)| removal_work(cell)).sum();
        let values: u64 = entry.cells.iter().map(|(_, cell)| cell.len() as u64).sum();
        let words = u64::from(entry.words);
        words * NEW_WORD + (values - words) * INSERTION + cells_work
    }

    /// Takes over a definition that differs only in its synonyms. Queries expand synonyms, so the
    /// index needs no change. Panics for any other definition.
    pub fn redefine(&mut self, definition: &Definition) {
        assert!(definition.has_words_of(&self.definition), "other fields need a new index");
        self.definition = definition.clone();
    }

    /// The definition of the index.
    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    /// The keys whose documents count as failures.
    pub fn failed_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.failures.keys()
    }

    /// Whether `key` has an entry, even a failed one.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.ids.contains_key(key)
    }

    /// The number of entries, with the failed ones.
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Whether the index has no entries.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// An estimate of the memory in use. The gaps that removals leave for reuse don't count.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Entry {
    /// Compares the keys of two entries of one index.
    fn cmp_keys(&self, other: &Self) -> Ordering {
        self.key_head.cmp(&other.key_head).then_with(|| self.key.cmp(&other.key))
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + TREE_KEY_BYTES + self.key.len() + self.cells.bytes()
    }
}

/// The length of the start that all `prefixes` share. There is at least one prefix.
fn shared_bytes(prefixes: &[Vec<u8>]) -> usize {
    let first = &prefixes[0];
    let shared = |other: &Vec<u8>| first.iter().zip(other).take_while(|(a, b)| a == b).count();
    prefixes.iter().map(shared).fold(first.len(), usize::min)
}

/// The first bytes of a text, big-endian and padded with zeros.
fn head(text: &[u8]) -> u128 {
    u128::from_be_bytes(array::from_fn(|position| text.get(position).copied().unwrap_or(0)))
}

/// The work of removing a cell's values from their column, if other documents have them too: a
/// lookup for each value, and ten for the cell.
fn removal_work(cell: Cell<'_>) -> u64 {
    (10 + cell.len() as u64) * LOOKUP
}
