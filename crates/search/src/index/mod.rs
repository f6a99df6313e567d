//! One index on one shard.
//!
//! Each covered key has an *entry* under a small local id. Each field has a *column*, which leads
//! from values to ids. An entry has a *cell* for each of its fields, which leads back. So a removal
//! needs no old document and leaves no garbage, and a search can test few candidates directly.
//!
//! Ids are reused, and so depend on history. No reply may depend on an id.

mod column;
mod dictionary;
mod failures;
mod nearest;
mod postings;
mod rank;
mod scan;
mod search;
mod select;
mod slab;
mod summary;
mod vectors;

use std::collections::BTreeMap;
use std::sync::Arc;

use column::{Cell, Column};
use failures::Failures;
use roaring::RoaringBitmap;
pub use scan::{Distances, Estimate, Scan};
pub use search::Inputs;
use slab::Slab;
use summary::EntrySums;

use crate::content::Content;
use crate::definition::Definition;
use crate::document::Document;
use crate::limits::WORK_MAX;
use crate::value::Value;
use crate::work::{INDEXED_BYTE, LOOKUP, NEW_WORD, STEP, Work};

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
    seed: u64,
    ids: BTreeMap<Arc<[u8]>, u32>,
    entries: Slab<Entry>,
    /// The ids of the entries that did not fail.
    live: RoaringBitmap,
    failures: Failures,
    entry_sums: EntrySums,
    columns: Vec<Column>,
    /// For each field with `INDEXMISSING`, the documents without that field.
    missing: BTreeMap<usize, RoaringBitmap>,
    /// The number of words in all documents.
    words: u64,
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

#[derive(Clone, Debug, Default)]
struct Entry {
    key: Arc<[u8]>,
    /// The cells of the fields that have values, in the order of the schema.
    cells: Box<[(usize, Cell)]>,
    /// The values to sort by, except those that are the first number of a cell.
    ranks: Box<[(usize, Value)]>,
    words: u32,
    document_bytes: u32,
    score: f64,
}

impl Index {
    /// An empty index. `seed` seeds its hash tables, and no reply depends on that seed.
    pub fn new(definition: Definition, seed: u64) -> Self {
        let schema = &definition.schema;
        let columns: Vec<_> =
            schema.fields.iter().map(|it| Column::new(it, schema, seed)).collect();
        let tracked = (0..columns.len()).filter(|&field| schema.fields[field].flags.index_missing);
        Self {
            ids: BTreeMap::new(),
            entries: Slab::default(),
            live: RoaringBitmap::new(),
            failures: Failures::default(),
            entry_sums: EntrySums::default(),
            missing: tracked.map(|field| (field, RoaringBitmap::new())).collect(),
            words: 0,
            bytes: size_of::<Self>() + size_of_val(columns.as_slice()),
            columns,
            definition,
            seed,
        }
    }

    /// Replaces the entry of `key`, and returns the work done.
    ///
    /// A key that the definition does not cover gets no entry. A document with a value of the wrong
    /// type matches no search, and counts as a failure until its key changes.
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
        let schema = &self.definition.schema;
        let mut work = Work::up_to(work_max.min(WORK_MAX));
        let content = Content::of(schema, document, self.seed, &mut work);
        match &content {
            // Only the full limit decides whether a document fails, so that all replicas agree.
            Err(_) if work_max < WORK_MAX && work.left() == 0 => return Err(Excess::Work),
            Ok(content) if !content.fits(bytes_max, &schema.stop_words, self.seed) => {
                return Err(Excess::Memory);
            }
            _ => {}
        }
        let removal = self.remove(key);
        let key: Arc<[u8]> = key.into();
        let document_bytes = document.bytes().try_into().unwrap_or(u32::MAX);
        let entry = Entry { key: key.clone(), document_bytes, ..Entry::default() };
        let id = self.entries.insert(entry);
        self.ids.insert(key.clone(), id);
        let filling = match content {
            Ok(content) => self.fill(id, content),
            Err(error) => {
                self.bytes += self.failures.insert(key, &error);
                0
            }
        };
        self.bytes += self.entries[id].bytes();
        self.entry_sums.add(&self.entries[id]);
        Ok(removal + KEY_WORK + work.done().min(WORK_MAX) + filling)
    }

    /// Returns the work for the values that are new to their columns.
    fn fill(&mut self, id: u32, content: Content<'_>) -> u64 {
        let mut work = 0;
        let mut cells = Vec::new();
        let mut ranks = Vec::new();
        for (field, values) in content.fields.into_iter().enumerate() {
            if values.is_missing {
                if let Some(missing) = self.missing.get_mut(&field) {
                    missing.insert(id);
                    self.bytes += BITMAP_ID_BYTES;
                }
                continue;
            }
            let column = &mut self.columns[field];
            let work_before = column.values_work();
            self.bytes -= column.bytes();
            cells.push((field, column.insert(id, &values, &self.definition.schema.stop_words)));
            self.bytes += column.bytes();
            work += column.values_work() - work_before;
            if values.numbers.is_empty() {
                ranks.extend(values.rank.map(|rank| (field, rank)));
            }
        }
        let entry = &mut self.entries[id];
        let texts = cells.iter().flat_map(|(_, cell)| cell.texts());
        entry.words = texts.map(|text| text.len() as u32).sum();
        entry.cells = cells.into();
        entry.ranks = ranks.into();
        entry.score = content.score;
        self.words += u64::from(entry.words);
        self.live.insert(id);
        work
    }

    /// Removes the entry of `key`, if there is one, and returns the work done.
    pub fn remove(&mut self, key: &[u8]) -> u64 {
        let Some(id) = self.ids.remove(key) else { return KEY_WORK };
        let entry = self.entries.remove(id);
        self.bytes -= self.failures.remove(key);
        let mut work = KEY_WORK + self.missing.len() as u64 * LOOKUP;
        for (field, cell) in &entry.cells {
            let column = &mut self.columns[*field];
            let work_before = column.values_work();
            self.bytes -= column.bytes();
            column.remove(id, cell);
            self.bytes += column.bytes();
            work += work_before - column.values_work();
            work += cell.bytes() as u64 * INDEXED_BYTE;
        }
        for missing in self.missing.values_mut() {
            if missing.remove(id) {
                self.bytes -= BITMAP_ID_BYTES;
            }
        }
        self.live.remove(id);
        self.words -= u64::from(entry.words);
        self.bytes -= entry.bytes();
        self.entry_sums.subtract(&entry);
        work
    }

    /// Removes the entries whose keys `keep` rejects, from `cursor` on, for about `work_max`.
    ///
    /// The first cursor is 0. Returns the next cursor, or `None` at the end. Entries never move, so
    /// a pass visits each entry that exists throughout the pass.
    pub fn retain(
        &mut self,
        mut cursor: u32,
        work_max: u64,
        keep: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Option<u32> {
        let mut work = 0;
        while cursor < self.entries.end() {
            if work > work_max {
                return Some(cursor);
            }
            work += match self.entries.get(cursor) {
                Some(entry) if keep(&entry.key) => LOOKUP,
                Some(entry) => self.remove(&entry.key.clone()),
                None => STEP,
            };
            cursor += 1;
        }
        None
    }

    /// About the most work that the removal of `key` takes: all its words may leave the index.
    pub fn removal_work_max(&self, key: &[u8]) -> u64 {
        let Some(&id) = self.ids.get(key) else { return 0 };
        let bytes: usize = self.entries[id].cells.iter().map(|(_, cell)| cell.bytes()).sum();
        u64::from(self.entries[id].words) * NEW_WORD + bytes as u64 * INDEXED_BYTE
    }

    /// The definition of the index.
    pub fn definition(&self) -> &Definition {
        &self.definition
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
    fn cell(&self, field: usize) -> &Cell {
        match self.cells.binary_search_by_key(&field, |(field, _)| *field) {
            Ok(position) => &self.cells[position].1,
            Err(_) => &Cell::Empty,
        }
    }

    fn bytes(&self) -> usize {
        let cells: usize = self.cells.iter().map(|(_, cell)| cell.bytes()).sum();
        size_of::<Self>() + TREE_KEY_BYTES + self.key.len() + cells + self.sortable_bytes()
    }

    fn sortable_bytes(&self) -> usize {
        let texts = self.ranks.iter().filter_map(|(_, rank)| rank.text());
        size_of_val(&*self.ranks) + texts.map(|text| text.len()).sum::<usize>()
    }
}
