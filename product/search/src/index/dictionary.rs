//! The term dictionary of one text or tag field: its distinct words, each with a posting list.
//!
//! Each word has a small number, by which the forward index (`cell.rs`) stores a document's words.
//! A query's term *expands* to the numbers of the words that it matches. A word is analyzed once,
//! when it first appears. So posting lists exist only for words, and a query's stem or phonetic
//! code expands to words, as a prefix does.
//!
//! A write first *interns* the document's words, which gives each a number, and then calls
//! [`Dictionary::insert`] with these numbers.
//!
//! # Invariants
//!
//! - Between two writes, a word exists exactly while a document has that word. So expansions depend
//!   only on the live documents.
//! - The numbers of removed words are reused, and depend on history. No reply may depend on them.
//! - [`Dictionary::expand_term`] finds exactly the words that [`Term::matches`] accepts.

use std::array;
use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::ops::{Bound, Range};
use std::sync::Arc;

use smallvec::SmallVec;

use super::TREE_KEY_BYTES;
use super::by_hash::{ByHash, HASHED_BYTES};
use super::id_set::IdSet;
use super::postings::Postings;
use super::slab::Slab;
use crate::analyzer::{Analyzer, PhoneticCode};
use crate::error::Result;
use crate::pattern::Pattern;
use crate::query::Term;
use crate::text::{self, StopWords};
use crate::work::{INSERTION, LOOKUP, Work};

/// The bytes of a word that lie inline. Most words are no longer than this.
const HEAD_BYTES: usize = 16;
/// The words that are looked up together. Their memory fits a processor's L1 cache.
const BATCH_WORDS: usize = 64;
/// The words whose memory fits a processor's L2 cache.
const PREFETCHED_WORDS_MAX: usize = 1024;
/// The average bytes of an id in a posting list, with spare capacity.
const POSTING_BYTES: usize = 4;
/// The bytes of a stem or another spelling in its B-tree, beyond its text.
const STEM_BYTES: usize = 48;
/// The bytes of a phonetic code in its B-tree.
const PHONETIC_CODE_BYTES: usize = 16;

/// The words of one field, and the ways to find them.
#[derive(Clone, Debug)]
pub(super) struct Dictionary {
    /// The words by their numbers.
    words: Slab<Word>,
    /// Finds an exact word.
    by_hash: ByHash,
    /// The words in their order, for prefixes and other patterns.
    by_text: BTreeMap<Arc<[u8]>, u32>,
    /// Each stem that differs from its word, with that word.
    by_stem: BTreeSet<(Box<[u8]>, u32)>,
    by_phonetic_code: BTreeSet<(PhoneticCode, u32)>,
    /// The words with `İ`, by their spelling without its dot, and by the stem of that spelling.
    by_dotless_text: BTreeSet<(Box<[u8]>, u32)>,
    by_dotless_stem: BTreeSet<(Box<[u8]>, u32)>,
    analyzer: Analyzer,
    /// The number of pairs of a word and a document.
    records: u64,
    /// The estimate of [`Self::bytes`].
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
        Self { text, head, postings: Postings::default() }
    }

    /// Whether this is the word `text`. A short word is compared by its head alone.
    fn is(&self, text: &[u8]) -> bool {
        self.head.get(..self.text.len()).unwrap_or(&self.text) == text
    }
}

/// Words that wait for their lookup.
#[derive(Default)]
struct Batch {
    bytes: SmallVec<u8, { BATCH_WORDS * HEAD_BYTES }>,
    /// The place in `bytes` and the hash of each word.
    words: SmallVec<(Range<usize>, u32), BATCH_WORDS>,
}

impl Dictionary {
    /// An empty dictionary. `seed` seeds its hash table.
    pub(super) fn new(analyzer: Analyzer, seed: u64) -> Self {
        Self {
            words: Slab::default(),
            by_hash: ByHash::new(seed),
            by_text: BTreeMap::new(),
            by_stem: BTreeSet::new(),
            by_phonetic_code: BTreeSet::new(),
            by_dotless_text: BTreeSet::new(),
            by_dotless_stem: BTreeSet::new(),
            analyzer,
            records: 0,
            bytes: 0,
        }
    }

    /// Returns the number of a word, and adds the word if it is new. A new word has an empty
    /// posting list, so [`Self::insert`] must follow.
    pub(super) fn intern(&mut self, text: &[u8]) -> u32 {
        self.find(text).unwrap_or_else(|| self.add_word(text))
    }

    /// Interns each word of `text`, and appends the numbers of these words.
    pub(super) fn intern_words(
        &mut self,
        text: &[u8],
        stop_words: &StopWords,
        numbers: &mut Vec<u32>,
    ) {
        let mut batch = Batch::default();
        text::tokenize(text, stop_words, |word, _| {
            let start = batch.bytes.len();
            batch.bytes.extend(word);
            batch.words.push((start..batch.bytes.len(), self.by_hash.hash(word)));
            if batch.words.len() == BATCH_WORDS {
                self.intern_batch(&mut batch, numbers);
            }
        });
        self.intern_batch(&mut batch, numbers);
    }

    /// Interns the words of a batch in their order, and empties the batch.
    fn intern_batch(&mut self, batch: &mut Batch, numbers: &mut Vec<u32>) {
        // This first pass only warms the cache, so it need not compare the texts.
        let hashes = batch.words.iter().map(|(_, hash)| *hash);
        let known: SmallVec<u32, BATCH_WORDS> =
            hashes.filter_map(|hash| self.by_hash.find(hash, |_| true)).collect();
        self.prefetch(&known);
        for (place, hash) in batch.words.drain(..) {
            let text = &batch.bytes[place];
            numbers.push(self.find_hashed(text, hash).unwrap_or_else(|| self.add_word(text)));
        }
        batch.bytes.clear();
    }

    /// Reads the memory that a change of these words' posting lists needs. In such short loops, the
    /// cache misses overlap.
    fn prefetch(&self, words: &[u32]) {
        for &word in words {
            black_box(self.words[word].head);
        }
        for &word in words {
            if let IdSet::Few(ids) = self.postings(word).ids() {
                black_box(ids.last().copied());
            }
        }
    }

    /// Records that the document `id` has these words, each as often as it is listed.
    ///
    /// `words` has numbers from interning. Each document may be inserted only once.
    pub(super) fn insert(&mut self, id: u32, mut words: Vec<u32>) {
        words.sort_unstable();
        for run in words.chunk_by(u32::eq) {
            self.bytes += POSTING_BYTES * self.words[run[0]].postings.insert(id, run.len());
            self.records += 1;
        }
    }

    /// Undoes [`Self::insert`], and drops the words that no other document has. `words` must have
    /// the same numbers equally often, in any order. The document's cell in the forward index has
    /// those.
    pub(super) fn remove(&mut self, id: u32, mut words: Vec<u32>) {
        words.sort_unstable();
        // The words of a longer text would leave the cache before their turn.
        self.prefetch(&words[..words.len().min(PREFETCHED_WORDS_MAX)]);
        for run in words.chunk_by(u32::eq) {
            let postings = &mut self.words[run[0]].postings;
            self.bytes -= POSTING_BYTES * postings.remove(id, run.len());
            self.records -= 1;
            if postings.ids().len() == 0 {
                assert_eq!(postings.tiers(), 1, "no frequency outlives its document");
                self.remove_word(run[0]);
            }
        }
    }

    /// Adds a new word with its stem and its phonetic code, and returns its number.
    fn add_word(&mut self, text: &[u8]) -> u32 {
        let shared: Arc<[u8]> = text.into();
        let word = self.words.insert(Word::new(shared.clone()));
        self.by_hash.insert(self.by_hash.hash(text), word);
        self.by_text.insert(shared, word);
        let forms = self.analyzer.analyze(text);
        for (form, set) in [
            (forms.stem, &mut self.by_stem),
            (text::dotless(text), &mut self.by_dotless_text),
            (forms.dotless_stem, &mut self.by_dotless_stem),
        ] {
            let Some(form) = form else { continue };
            self.bytes += STEM_BYTES + form.len();
            set.insert((form.into(), word));
        }
        if let Some(code) = forms.phonetic_code {
            self.bytes += PHONETIC_CODE_BYTES;
            self.by_phonetic_code.insert((code, word));
        }
        self.bytes += word_bytes(text);
        word
    }

    /// Undoes [`Self::add_word`]. The forms of the word are not stored with it, but computed again.
    fn remove_word(&mut self, word: u32) {
        let text = self.words.remove(word).text;
        self.by_hash.remove(self.by_hash.hash(&text), word);
        self.by_text.remove(&text);
        let forms = self.analyzer.analyze(&text);
        for (form, set) in [
            (forms.stem, &mut self.by_stem),
            (text::dotless(&text), &mut self.by_dotless_text),
            (forms.dotless_stem, &mut self.by_dotless_stem),
        ] {
            let Some(form) = form else { continue };
            self.bytes -= STEM_BYTES + form.len();
            assert!(set.remove(&(form.into(), word)), "a word keeps its forms");
        }
        if let Some(code) = forms.phonetic_code {
            self.bytes -= PHONETIC_CODE_BYTES;
            assert!(self.by_phonetic_code.remove(&(code, word)), "a word keeps its code");
        }
        self.bytes -= word_bytes(&text);
    }

    /// Frees up to `count` words and as many of their forms, whatever documents have them. Returns
    /// whether all are freed. The dictionary then serves no write and no search.
    pub(super) fn free(&mut self, count: usize) -> bool {
        for _ in 0..count.min(self.by_text.len()) {
            let (text, word) = self.by_text.pop_first().expect("a word is left");
            let postings = self.words.remove(word).postings;
            let ids: usize = postings.summands().map(|(ids, _)| ids.len() as usize).sum();
            self.bytes -= word_bytes(&text) + ids * POSTING_BYTES;
            // A word has at most one form of each kind, so the forms end no later than the words.
            for set in [&mut self.by_stem, &mut self.by_dotless_text, &mut self.by_dotless_stem] {
                self.bytes -= set.pop_first().map_or(0, |(form, _)| STEM_BYTES + form.len());
            }
            if self.by_phonetic_code.pop_first().is_some() {
                self.bytes -= PHONETIC_CODE_BYTES;
            }
        }
        self.by_text.is_empty()
    }

    /// Returns the numbers of the words that [match](Term::matches) a term, ascending and distinct.
    pub(super) fn expand_term(&self, term: &Term, work: &mut Work) -> Result<Vec<u32>> {
        let mut words = self.expand(&term.pattern, work)?;
        // A `NOSTEM` field has no language, and matches no stem.
        if let (Some(stem), Some(_)) = (&term.stem, self.analyzer.language) {
            work.spend(1, INSERTION + stem.len() as u64)?;
            let stem = stem.as_slice();
            let dotless = term.ignores_dots().then_some(&self.by_dotless_stem);
            for set in dotless.into_iter().chain([&self.by_stem]) {
                let forms = set.range((stem.into(), 0)..=(stem.into(), u32::MAX));
                words.extend(forms.map(|(_, word)| word));
            }
            // A word that is its own stem is not in `by_stem`.
            words.extend(self.find(stem));
        }
        if let Some(code) = term.phonetic_code {
            work.spend(1, INSERTION)?;
            let alike = self.by_phonetic_code.range((code, 0)..=(code, u32::MAX));
            words.extend(alike.map(|(_, word)| word));
        }
        for synonym in &term.synonyms {
            work.spend(1, 2 * LOOKUP + synonym.len() as u64)?;
            words.extend(self.find(synonym));
        }
        work.spend(words.len(), LOOKUP)?;
        words.sort_unstable();
        words.dedup();
        Ok(words)
    }

    /// Returns the numbers of the words that match a pattern. A pattern without a literal prefix
    /// visits all words.
    pub(super) fn expand(&self, pattern: &Pattern, work: &mut Work) -> Result<Vec<u32>> {
        let prefix = pattern.prefix();
        work.spend(1, 2 * LOOKUP + prefix.len() as u64)?;
        let mut words = Vec::new();
        if let Some(text) = pattern.exact() {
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
        if let Pattern::Dotless(inner) = pattern
            && !self.by_dotless_text.is_empty()
        {
            self.add_dotted(inner, &mut words, work)?;
        }
        Ok(words)
    }

    /// Adds the words with `İ` whose spelling without its dot matches a pattern.
    fn add_dotted(&self, pattern: &Pattern, words: &mut Vec<u32>, work: &mut Work) -> Result<()> {
        let prefix = pattern.prefix();
        let may_match = |text: &[u8]| match pattern.exact() {
            Some(exact) => text == exact,
            None => text.starts_with(&prefix),
        };
        let candidates = self.by_dotless_text.range((prefix.as_slice().into(), 0)..);
        for (text, word) in candidates.take_while(|(text, _)| may_match(text)) {
            work.spend(1, LOOKUP)?;
            if pattern.matches(text, work)? {
                words.push(*word);
            }
        }
        // A word whose dot comes after the prefix was found twice.
        words.sort_unstable();
        words.dedup();
        Ok(())
    }

    /// The posting list of the word with this number.
    pub(super) fn postings(&self, word: u32) -> &Postings {
        &self.words[word].postings
    }

    /// All words, in ascending order.
    pub(super) fn texts(&self) -> impl Iterator<Item = &[u8]> {
        self.by_text.keys().map(|text| &**text)
    }

    /// The number of pairs of a word and a document.
    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// The number of words.
    pub(super) fn len(&self) -> usize {
        self.by_text.len()
    }

    /// An estimate of the memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn find(&self, text: &[u8]) -> Option<u32> {
        self.find_hashed(text, self.by_hash.hash(text))
    }

    fn find_hashed(&self, text: &[u8], hash: u32) -> Option<u32> {
        self.by_hash.find(hash, |word| self.words[word].is(text))
    }
}

/// The memory of a word without its postings and its other forms.
fn word_bytes(text: &[u8]) -> usize {
    size_of::<Word>() + HASHED_BYTES + TREE_KEY_BYTES + text.len()
}
