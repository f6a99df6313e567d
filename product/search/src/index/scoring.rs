//! Computes the exact scores of given documents from the posting lists, by the formulas of
//! `score.rs`.
//!
//! The filter has already chosen the documents (`select.rs`), and `top_scores.rs` decides which of
//! them need a score.
//!
//! Scoring goes term at a time through a batch of documents, so a term costs nothing for a document
//! without that term.
//!
//! Invariant: a score has the same bits as in the reference search (`matcher.rs`), in whichever
//! batch its document lies. Floating-point sums depend on their order, so terms are added in the
//! order of the query, and fields in the order of the schema.

use roaring::RoaringBitmap;

use super::id_set::{ID_WORK, IdSet, set_work};
use super::select::QueryEvaluation;
use crate::error::Result;
use crate::query::Filter;
use crate::score::{Scorer, Statistics, TermScorer};
use crate::work::{LOOKUP, STEP, Work};

/// The documents of a batch. Its sums fit a processor's L2 cache.
const BATCH_IDS: usize = 1 << 14;
/// The work for a document of a batch: reading its entry, and keeping its sums.
pub(super) const SCORED_WORK: u64 = LOOKUP;
/// The work of finding an id of a posting list in a batch, and of adding to its sum.
const POSTING_WORK: u64 = 4 * STEP;

/// A scorer that is ready for one query.
pub(super) enum Formula {
    /// BM25 or TF-IDF: the position in the query of each term that scores, with its scorer.
    Sum(Vec<(usize, TermScorer)>),
    /// DisMax, which follows the tree of the query.
    DisMax,
}

impl QueryEvaluation<'_> {
    /// Counts the collection statistics of this shard alone.
    pub(super) fn statistics(&mut self) -> Result<Statistics> {
        let mut doc_freqs = Vec::new();
        for (position, term) in self.query.terms.iter().enumerate() {
            doc_freqs.push(match self.doc_freqs[position] {
                // The term adds nothing to any score, so its document frequency does not matter.
                _ if term.weight == 0.0 => 0,
                Some(known) => known,
                // A document may have several words of the term, and counts once.
                None => match self.term_ids(position)[..] {
                    [only] => only.len(),
                    _ => self.with_term(position, &self.index.live)?.len(),
                },
            });
        }
        Ok(Statistics { documents: self.index.live.len(), words: self.index.words, doc_freqs })
    }

    /// Prepares the scorer of each term that has a weight, and a word on this shard.
    pub(super) fn formula(&self, scorer: Scorer, statistics: &Statistics) -> Formula {
        if scorer == Scorer::DisMax {
            return Formula::DisMax;
        }
        let scores =
            |&term: &usize| self.query.terms[term].weight > 0.0 && !self.terms[term].is_empty();
        let with_scorer = |term| (term, statistics.term_scorer(scorer, self.query, term));
        Formula::Sum((0..self.terms.len()).filter(scores).map(with_scorer).collect())
    }

    /// Visits matching documents with their scores, in the order of their ids.
    pub(super) fn visit_scores(
        &mut self,
        ids: &RoaringBitmap,
        formula: &Formula,
        mut visit: impl FnMut(u32, f64),
    ) -> Result<()> {
        let mut rest = ids.iter();
        while let Some(batch) = Batch::new(rest.by_ref().take(BATCH_IDS).collect(), ids) {
            self.work.spend(batch.ids.len(), SCORED_WORK)?;
            let scores = match formula {
                Formula::Sum(terms) => self.sum_of_terms(terms, &batch)?,
                Formula::DisMax => self.dis_max(&self.query.filter, &batch)?,
            };
            for (&id, score) in batch.ids.iter().zip(scores) {
                visit(id, score);
            }
        }
        Ok(())
    }

    /// Returns the BM25 or TF-IDF score of each document of a batch.
    fn sum_of_terms(&mut self, terms: &[(usize, TermScorer)], batch: &Batch) -> Result<Vec<f64>> {
        let entries: Vec<_> = batch.ids.iter().map(|&id| &self.index.entries[id]).collect();
        let mut scores = vec![0.0; entries.len()];
        let mut term_freqs = TermFreqs::new(batch);
        for (term, scorer) in terms {
            self.add_term_freqs(*term, batch, &mut term_freqs)?;
            term_freqs.of_term.drain(|slot, term_freq| {
                scores[slot] += scorer.score(term_freq, entries[slot].words);
            });
        }
        for (score, entry) in scores.iter_mut().zip(entries) {
            *score *= entry.score;
        }
        Ok(scores)
    }

    /// Returns the DisMax scores of a clause, for a batch of documents that all pass that clause.
    fn dis_max(&mut self, filter: &Filter, batch: &Batch) -> Result<Vec<f64>> {
        self.work.spend(batch.ids.len(), STEP)?;
        let mut scores = vec![0.0; batch.ids.len()];
        match filter {
            Filter::And(children) => {
                for child in children {
                    for (sum, score) in scores.iter_mut().zip(self.dis_max(child, batch)?) {
                        *sum += score;
                    }
                }
            }
            Filter::Or(children) => {
                for child in children {
                    self.raise_to_dis_max(child, batch, &mut scores)?;
                }
            }
            Filter::Optional(operand) => self.raise_to_dis_max(operand, batch, &mut scores)?,
            Filter::Boost { weight, operand } => {
                scores = self.dis_max(operand, batch)?.iter().map(|score| weight * score).collect();
            }
            Filter::Term(term) => {
                let mut term_freqs = TermFreqs::new(batch);
                self.add_term_freqs(*term, batch, &mut term_freqs)?;
                scores = term_freqs.of_term.values;
            }
            leaf => scores.fill(leaf.constant_score()),
        }
        Ok(scores)
    }

    /// Raises the scores of those documents that pass a clause to their scores in that clause.
    fn raise_to_dis_max(
        &mut self,
        filter: &Filter,
        batch: &Batch,
        scores: &mut [f64],
    ) -> Result<()> {
        let passed = self.select(filter, &batch.set)?;
        let Some(part) = Batch::new(passed.iter().collect(), &passed) else { return Ok(()) };
        self.work.spend(part.ids.len(), ID_WORK)?;
        for (&id, score) in part.ids.iter().zip(self.dis_max(filter, &part)?) {
            let slot = batch.slot(id).expect("a selection stays within its candidates");
            scores[slot] = scores[slot].max(score);
        }
        Ok(())
    }

    /// Adds the frequency of a term in each document to `term_freqs.of_term`.
    fn add_term_freqs(
        &mut self,
        term: usize,
        batch: &Batch,
        term_freqs: &mut TermFreqs,
    ) -> Result<()> {
        let TermFreqs { in_field, of_term } = term_freqs;
        // Each tier of a posting list adds a fixed count to the frequency of its documents.
        for expansion in &self.terms[term] {
            for postings in self.postings(expansion) {
                for (ids, occurrences) in postings.summands() {
                    batch.visit_slots(ids, self.work, |slot| in_field.add(slot, occurrences))?;
                }
            }
            // The counts are integers, and so exact. The order of the words, which depends on
            // history, therefore changes no bit.
            let weight = self.index.definition.schema.fields[expansion.field].weight();
            in_field.drain(|slot, occurrences| of_term.add(slot, occurrences * weight));
        }
        Ok(())
    }
}

/// Documents that are scored together: at least one. A document's position in the batch is its
/// slot.
struct Batch {
    /// Ascending ids.
    ids: Vec<u32>,
    /// The same ids.
    set: RoaringBitmap,
    /// The first slot of each bucket of `1 << shift` ids, from the batch's first id on, and then
    /// the number of slots. A bucket has about one document on average, so a slot is usually found
    /// in constant time.
    buckets: Vec<u32>,
    /// The base-2 logarithm of a bucket's width in ids.
    shift: u32,
}

impl Batch {
    /// Makes the batch of `ids`, which must be consecutive members of `all`. Returns `None` if
    /// there are none.
    fn new(ids: Vec<u32>, all: &RoaringBitmap) -> Option<Self> {
        let first = *ids.first()?;
        let last = *ids.last()?;
        let mut set = RoaringBitmap::new();
        if all.len() == ids.len() as u64 {
            set.clone_from(all);
        } else {
            set.insert_range(first..=last);
            set &= all;
        }
        let shift = ((last - first) / ids.len() as u32 + 1).ilog2();
        // One entry for each bucket up to that of the last id, and one for the end.
        let mut buckets = vec![0; ((last - first) >> shift) as usize + 2];
        // Counts the documents of each bucket, and then turns the counts into prefix sums.
        for id in &ids {
            buckets[((id - first) >> shift) as usize + 1] += 1;
        }
        for bucket in 1..buckets.len() {
            buckets[bucket] += buckets[bucket - 1];
        }
        Some(Self { ids, set, buckets, shift })
    }

    /// The slot of a document, or `None` if the batch lacks that document.
    #[inline]
    fn slot(&self, id: u32) -> Option<usize> {
        let bucket = (id.checked_sub(self.ids[0])? >> self.shift) as usize;
        let end = *self.buckets.get(bucket + 1)? as usize;
        let start = self.buckets[bucket] as usize;
        Some(start + self.ids[start..end].binary_search(&id).ok()?)
    }

    /// Visits the slots of the documents that `set` has. Looks each document up in the set if that
    /// is cheaper than reading the set.
    fn visit_slots(
        &self,
        set: &IdSet,
        work: &mut Work,
        mut visit: impl FnMut(usize),
    ) -> Result<()> {
        work.spend(1, LOOKUP)?;
        match (set.probing_work(self.ids.len() as u64), set) {
            (Some(probing), _) => {
                work.spend(1, probing)?;
                (0..self.ids.len()).filter(|&slot| set.contains(self.ids[slot])).for_each(visit);
            }
            (None, IdSet::Few(ids)) => {
                let start = ids.partition_point(|id| *id < self.ids[0]);
                let end = ids.partition_point(|id| *id <= self.ids[self.ids.len() - 1]);
                work.spend(end - start, POSTING_WORK)?;
                ids[start..end].iter().filter_map(|&id| self.slot(id)).for_each(visit);
            }
            (None, IdSet::Many(ids)) => {
                let common = ids & &self.set;
                work.spend(1, set_work(&self.set) + common.len() * POSTING_WORK)?;
                for id in common {
                    visit(self.slot(id).expect("the batch has the ids of its set"));
                }
            }
        }
        Ok(())
    }
}

/// The frequencies of one term in a batch.
struct TermFreqs {
    /// The occurrences in the field at hand.
    in_field: Sums,
    /// The weighted occurrences in the fields so far.
    of_term: Sums,
}

impl TermFreqs {
    fn new(batch: &Batch) -> Self {
        let zeros = || Sums { values: vec![0.0; batch.ids.len()], touched: Vec::new() };
        Self { in_field: zeros(), of_term: zeros() }
    }
}

/// A sum for each slot. Reading the sums costs only as much as adding them did.
struct Sums {
    values: Vec<f64>,
    /// The slots whose sums are above 0.
    touched: Vec<u32>,
}

impl Sums {
    /// Adds a value that is not negative.
    #[inline]
    fn add(&mut self, slot: usize, value: f64) {
        if self.values[slot] == 0.0 && value > 0.0 {
            self.touched.push(slot as u32);
        }
        self.values[slot] += value;
    }

    /// Visits the sums above 0, and resets them.
    fn drain(&mut self, mut visit: impl FnMut(usize, f64)) {
        for slot in self.touched.drain(..) {
            visit(slot as usize, std::mem::take(&mut self.values[slot as usize]));
        }
    }
}
