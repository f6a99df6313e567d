//! The distinct words or tags of one field, each with its postings: the ids of its documents.
//!
//! A word exists as long as a document has that word. A word is stemmed once, when it first
//! appears; a query's stem then expands to words, as a prefix does.

use std::array;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::hint::black_box;
use std::ops::{Bound, Range};
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::TREE_KEY_BYTES;
use super::postings::Postings;
use super::slab::Slab;
use crate::error::Result;
use crate::pattern::Pattern;
use crate::text::{self, Language, StopWords};
use crate::work::{LOOKUP, Work};

/// The table gives back memory when it has room for this many times its words.
const SHRINK_FACTOR: usize = 4;
/// Most words are no longer than this.
const HEAD_BYTES: usize = 16;
/// The words that are looked up together. Their memory fits the first cache of a processor.
const BATCH_WORDS: usize = 64;
/// The average bytes of an id in postings, with spare capacity.
const POSTING_BYTES: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Dictionary {
    words: Slab<Word>,
    by_hash: HashTable<Hashed>,
    hasher: FixedState,
    by_text: BTreeMap<Arc<[u8]>, u32>,
    /// The stems that differ from their words.
    by_stem: BTreeSet<(Box<[u8]>, u32)>,
    /// `None` for tags and under `NOSTEM`.
    language: Option<Language>,
    /// The sum of the lengths of all postings.
    records: u64,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct Word {
    text: Arc<[u8]>,
    /// The start of `text`, which saves a cache miss for a short word.
    head: [u8; HEAD_BYTES],
    postings: Postings,
}

impl Word {
    fn new(text: Arc<[u8]>) -> Self {
        let head = array::from_fn(|position| text.get(position).copied().unwrap_or(0));
        Self { text, head, postings: Postings::new() }
    }

    fn is(&self, text: &[u8]) -> bool {
        self.head.get(..self.text.len()).unwrap_or(&self.text) == text
    }
}

/// A word with its hash, so that the table grows without reading any text.
#[derive(Clone, Copy, Debug)]
struct Hashed {
    word: u32,
    hash: u32,
}

/// Words that wait for their insertion.
#[derive(Default)]
struct Batch {
    bytes: SmallVec<[u8; BATCH_WORDS * HEAD_BYTES]>,
    /// The place in `bytes` and the hash of each word.
    words: SmallVec<[(Range<usize>, u32); BATCH_WORDS]>,
}

impl Dictionary {
    pub(super) fn new(language: Option<Language>, seed: u64) -> Self {
        Self {
            words: Slab::default(),
            by_hash: HashTable::new(),
            hasher: FixedState::with_seed(seed),
            by_text: BTreeMap::new(),
            by_stem: BTreeSet::new(),
            language,
            records: 0,
            bytes: 0,
        }
    }

    /// Records that the document `id` has `text`, and returns the number of that word.
    pub(super) fn insert(&mut self, text: &[u8], id: u32) -> u32 {
        self.insert_hashed(text, self.hash(text), id)
    }

    /// Inserts each word of `text`, and appends the numbers of these words.
    pub(super) fn insert_words(
        &mut self,
        text: &[u8],
        stop_words: &StopWords,
        id: u32,
        numbers: &mut Vec<u32>,
    ) {
        let mut batch = Batch::default();
        text::split(text, stop_words, &mut |word| {
            let start = batch.bytes.len();
            batch.bytes.extend_from_slice(word);
            batch.words.push((start..batch.bytes.len(), self.hash(word)));
            if batch.words.len() == BATCH_WORDS {
                self.insert_batch(&mut batch, id, numbers);
            }
        });
        self.insert_batch(&mut batch, id, numbers);
    }

    fn insert_batch(&mut self, batch: &mut Batch, id: u32, numbers: &mut Vec<u32>) {
        self.prefetch(batch);
        for (place, hash) in batch.words.drain(..) {
            numbers.push(self.insert_hashed(&batch.bytes[place], hash, id));
        }
        batch.bytes.clear();
    }

    /// Reads the memory that insertions will need. In these short loops the cache misses overlap.
    fn prefetch(&self, batch: &Batch) {
        let mut known = SmallVec::<[u32; BATCH_WORDS]>::new();
        for &(_, hash) in &batch.words {
            if let Some(found) = self.by_hash.find(widened(hash), |it| it.hash == hash) {
                known.push(found.word);
            }
        }
        for &word in &known {
            black_box(self.words[word].head);
        }
        for &word in &known {
            if let Postings::Few { ids, .. } = self.postings(word) {
                black_box(ids.last().copied());
            }
        }
    }

    fn insert_hashed(&mut self, text: &[u8], hash: u32, id: u32) -> u32 {
        let word = self.find_hashed(text, hash).unwrap_or_else(|| self.add_word(text));
        if self.words[word].postings.insert(id) {
            self.records += 1;
            self.bytes += POSTING_BYTES;
        }
        word
    }

    /// Undoes [`Self::insert`]. A repetition has no effect.
    pub(super) fn remove(&mut self, word: u32, id: u32) {
        if self.words.get(word).is_none() || !self.words[word].postings.remove(id) {
            return;
        }
        self.records -= 1;
        self.bytes -= POSTING_BYTES;
        if self.words[word].postings.len() == 0 {
            self.remove_word(word);
        }
    }

    fn add_word(&mut self, text: &[u8]) -> u32 {
        let shared: Arc<[u8]> = text.into();
        let word = self.words.insert(Word::new(shared.clone()));
        let hash = self.hash(text);
        self.by_hash.insert_unique(widened(hash), Hashed { word, hash }, |it| widened(it.hash));
        self.by_text.insert(shared, word);
        if let Some(stem) = self.other_stem(text) {
            self.bytes += TREE_KEY_BYTES + stem.len();
            self.by_stem.insert((stem, word));
        }
        self.bytes += word_bytes(text);
        word
    }

    fn remove_word(&mut self, word: u32) {
        let text = self.words.remove(word).text;
        let hashed = self.by_hash.find_entry(widened(self.hash(&text)), |it| it.word == word);
        hashed.expect("every word is in the table").remove();
        if self.by_hash.len() * SHRINK_FACTOR < self.by_hash.capacity() {
            self.by_hash.shrink_to_fit(|it| widened(it.hash));
        }
        self.by_text.remove(&text);
        if let Some(stem) = self.other_stem(&text) {
            self.bytes -= TREE_KEY_BYTES + stem.len();
            self.by_stem.remove(&(stem, word));
        }
        self.bytes -= word_bytes(&text);
    }

    /// All words that match `pattern` or have `stem`, in ascending order.
    pub(super) fn expand(
        &self,
        pattern: &Pattern,
        stem: Option<&[u8]>,
        work: &mut Work,
    ) -> Result<Vec<u32>> {
        let prefix = pattern.prefix();
        work.spend(1, 2 * LOOKUP + prefix.len() as u64)?;
        let mut words = Vec::new();
        if let Pattern::Exact(text) = pattern {
            words.extend(self.find(text));
        } else {
            let from = (Bound::Included(prefix.as_slice()), Bound::Unbounded);
            let candidates = self.by_text.range::<[u8], _>(from);
            for (text, &word) in candidates.take_while(|(text, _)| text.starts_with(&prefix)) {
                work.spend(1, LOOKUP)?;
                if pattern.matches(text, work)? {
                    words.push(word);
                }
            }
        }
        if let (Some(stem), Some(_)) = (stem, self.language) {
            work.spend(10, LOOKUP)?;
            let forms = self.by_stem.range((stem.into(), 0)..=(stem.into(), u32::MAX));
            words.extend(forms.map(|(_, word)| word));
            if self.other_stem(stem).is_none() {
                words.extend(self.find(stem));
            }
        }
        work.spend(words.len(), LOOKUP)?;
        words.sort_unstable();
        words.dedup();
        Ok(words)
    }

    pub(super) fn postings(&self, word: u32) -> &Postings {
        &self.words[word].postings
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &[u8]> {
        self.by_text.keys().map(|text| &**text)
    }

    pub(super) fn len(&self) -> usize {
        self.by_text.len()
    }

    /// The number of pairs of a word and a document that has it.
    pub(super) fn records(&self) -> u64 {
        self.records
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn find(&self, text: &[u8]) -> Option<u32> {
        self.find_hashed(text, self.hash(text))
    }

    fn find_hashed(&self, text: &[u8], hash: u32) -> Option<u32> {
        let is_it = |it: &Hashed| it.hash == hash && self.words[it.word].is(text);
        self.by_hash.find(widened(hash), is_it).map(|it| it.word)
    }

    fn hash(&self, text: &[u8]) -> u32 {
        self.hasher.hash_one(text) as u32
    }

    fn other_stem(&self, text: &[u8]) -> Option<Box<[u8]>> {
        let stem = self.language?.stem(text);
        (stem != text).then(|| stem.into())
    }
}

/// The table uses both the highest and the lowest bits of a hash.
fn widened(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

fn word_bytes(text: &[u8]) -> usize {
    size_of::<Word>() + 2 * size_of::<Hashed>() + TREE_KEY_BYTES + text.len()
}
