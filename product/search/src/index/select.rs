//! Evaluates the filter of a query on one shard's index, to a set of document ids.
//!
//! A [`QueryEvaluation`] is the state of one search. This file has the filter, and other files add
//! the later steps as methods: vectors, ranking, scoring and loading.
//!
//! Each clause is evaluated within the candidates that are left, and an intersection begins with
//! its most selective operand. A clause then either reads its posting lists, or tests each
//! candidate, whichever is less work. So the cost follows the most selective operand, not the size
//! of the index.
//!
//! # Invariants
//!
//! - Candidates are always live: indexed, and not failed. Each result is a subset of its
//!   candidates.
//! - The order of operands and the choice of a method change only the work. The result is that of
//!   the reference search in `matcher.rs`.

use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use super::cell::Cell;
pub(super) use super::id_set::set_of;
use super::id_set::{ID_WORK, IdSet, set_work, union};
use super::nearest::Probing;
use super::postings::Postings;
use super::{Index, KEY_WORK};
use crate::error::Result;
use crate::pattern::Pattern;
use crate::query::{Filter, Query};
use crate::work::{LOOKUP, STEP, Work};

/// A range with this many values counts as unselective, since a B-tree can only count a range by
/// walking it.
const COUNTED_MAX: usize = 256;
/// The work of finding a document's cell.
pub(super) const CELL_WORK: u64 = 3 * LOOKUP;
/// The candidates whose cells are fetched together.
const BATCH_CELLS: usize = 32;

/// The *expansion* of a term in one field: the dictionary's numbers of the words that the term
/// matches. There is at least one, and they ascend.
pub(super) struct Expansion {
    pub(super) field: usize,
    pub(super) words: Vec<u32>,
}

impl Expansion {
    /// Whether the term matches this word.
    pub(super) fn contains(&self, word: u32) -> bool {
        self.words.binary_search(&word).is_ok()
    }

    /// The work of [`Self::contains`].
    pub(super) fn lookup_work(&self) -> u64 {
        const HALVING: u64 = 2;
        HALVING * u64::from(self.words.len().ilog2() + 1)
    }
}

/// The evaluation of one query on one index.
pub(super) struct QueryEvaluation<'a> {
    pub(super) index: &'a Index,
    pub(super) query: &'a Query,
    pub(super) work: &'a mut Work,
    /// The expansions of each term, in the order of their fields.
    pub(super) terms: Vec<Vec<Expansion>>,
    /// The distances that are known so far.
    pub(super) probing: Probing<'a>,
    /// The number of live documents with each term, if the filter has happened to count them.
    /// Scoring counts the others.
    pub(super) doc_freqs: Vec<Option<u64>>,
    /// `Some` while the filter runs as a *plan*, which finds the vectors to scan outside the shard
    /// (`scan.rs`). Each vector clause then notes its probe's position and its candidates here, and
    /// passes all candidates. So a plan's matches are a superset of the search's, and cost no
    /// distance.
    pub(super) planned: Option<Vec<(usize, RoaringBitmap)>>,
}

impl<'a> QueryEvaluation<'a> {
    /// Expands the query's terms to the words of the index.
    pub(super) fn new(index: &'a Index, query: &'a Query, work: &'a mut Work) -> Result<Self> {
        let mut terms = Vec::new();
        for term in &query.terms {
            let mut expansions = Vec::new();
            for &field in term.fields.iter() {
                let dictionary = index.columns[field].dictionary();
                let words = dictionary.expand_term(term, work)?;
                if !words.is_empty() {
                    expansions.push(Expansion { field, words });
                }
            }
            terms.push(expansions);
        }
        Ok(Self {
            index,
            query,
            work,
            terms,
            probing: Probing::default(),
            doc_freqs: vec![None; query.terms.len()],
            planned: None,
        })
    }

    /// The documents that pass the query's filter.
    pub(super) fn filtered(&mut self) -> Result<RoaringBitmap> {
        self.query.parse_shapes(self.work)?;
        self.select(&self.query.filter, &self.index.live)
    }

    /// The documents `within` that pass a filter.
    pub(super) fn select(
        &mut self,
        filter: &Filter,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let index = self.index;
        let selected = match filter {
            _ if within.is_empty() => RoaringBitmap::new(),
            Filter::Nothing => RoaringBitmap::new(),
            // An optional clause only adds to scores.
            Filter::All | Filter::Optional(_) => within.clone(),
            Filter::And(children) => self.intersection(children, within)?,
            Filter::Or(children) => {
                let mut union = RoaringBitmap::new();
                for child in children {
                    union |= self.select(child, within)?;
                    self.work.spend(1, set_work(&union))?;
                }
                union
            }
            Filter::Not(child) => self.complement(child, within)?,
            Filter::Boost { operand, .. } => self.select(operand, within)?,
            Filter::Term(term) => self.with_term(*term, within)?,
            Filter::Near { groups, proximity } => self.near(groups, *proximity, within)?,
            Filter::Tags { field, patterns } => {
                let postings = self.tag_postings(*field, patterns)?;
                union(&postings, within, self.work)?
            }
            Filter::Numbers { field, range } => self.in_range(*field, range, within)?,
            Filter::Circle { field, circle } => {
                // The column has only latitudes. So the band narrows the candidates, if that is
                // cheap, and their cells decide.
                let band = self.between(*field, circle.latitudes(), within, CELL_WORK)?;
                index.with_cell(
                    *field,
                    band.as_ref().unwrap_or(within),
                    self.work,
                    |cell, work| {
                        work.spend(cell.points().len(), LOOKUP)?;
                        Ok(cell.points().any(|point| circle.contains(point)))
                    },
                )?
            }
            Filter::Shapes { field, filter } => {
                index.columns[*field].shapes().select(filter, within, self.work)?
            }
            Filter::VectorRange(probe) => self.in_radius(*probe, within)?,
            Filter::Missing { field } => within & &index.missing[field],
            Filter::Keys(keys) => {
                self.work.spend(keys.len(), KEY_WORK)?;
                let ids = keys.iter().filter_map(|key| index.ids.get(key.as_slice()));
                set_of(ids.copied().collect(), within)
            }
        };
        self.work.spend(1, set_work(&selected))?;
        Ok(selected)
    }

    /// Applies the operands in the order of their sizes, each to the survivors of those before.
    fn intersection(
        &mut self,
        children: &[Filter],
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let mut by_size = Vec::new();
        for (position, child) in children.iter().enumerate() {
            by_size.push((self.size(child)?, position));
        }
        by_size.sort_unstable();
        let mut left = None;
        for (_, position) in by_size {
            left = Some(self.select(&children[position], left.as_ref().unwrap_or(within))?);
        }
        Ok(left.expect("an intersection has operands"))
    }

    /// Returns the documents `within` that fail a filter.
    fn complement(&mut self, child: &Filter, within: &RoaringBitmap) -> Result<RoaringBitmap> {
        let scans_before = self.planned.as_ref().map(Vec::len);
        let excluded = self.select(child, within)?;
        // In a plan, an operand with a vector clause gives a superset of its matches. Its
        // complement could lack real matches, so all candidates stay.
        let is_unknown = scans_before != self.planned.as_ref().map(Vec::len);
        Ok(if is_unknown { within.clone() } else { within - excluded })
    }

    /// Guesses the number of matches, which orders the operands of an intersection. A clause that
    /// tests every candidate gets the highest number, and so comes last.
    fn size(&mut self, filter: &Filter) -> Result<u64> {
        self.work.spend(1, LOOKUP)?;
        let all = self.index.len() as u64;
        Ok(match filter {
            Filter::Nothing => 0,
            Filter::All | Filter::Optional(_) | Filter::Shapes { .. } => all,
            Filter::Boost { operand, .. } => self.size(operand)?,
            // A negation keeps most candidates. If its operand tests every candidate, so does the
            // negation.
            Filter::Not(child) => self.size(child)?.max(all),
            Filter::And(children) => self.sizes(children)?.into_iter().fold(u64::MAX, u64::min),
            Filter::Or(children) => self.sizes(children)?.into_iter().fold(0, u64::saturating_add),
            Filter::Term(term) => self.postings_size(&self.term_ids(*term))?,
            Filter::Tags { field, patterns } => {
                let postings = self.tag_postings(*field, patterns)?;
                self.postings_size(&postings)?
            }
            Filter::Numbers { field, range } => self.range_size(*field, range.clone())?,
            Filter::Circle { field, circle } => self.range_size(*field, circle.latitudes())?,
            Filter::Missing { field } => self.index.missing[field].len(),
            Filter::Keys(keys) => keys.len() as u64,
            Filter::Near { .. } | Filter::VectorRange(_) => u64::MAX,
        })
    }

    fn sizes(&mut self, filters: &[Filter]) -> Result<Vec<u64>> {
        filters.iter().map(|filter| self.size(filter)).collect()
    }

    /// The sum of the lists' lengths, which is at least the size of their union.
    fn postings_size(&mut self, postings: &[&IdSet]) -> Result<u64> {
        self.work.spend(postings.len(), LOOKUP)?;
        Ok(postings.iter().map(|ids| ids.len()).sum())
    }

    /// Counts the values in a narrow range, and takes a wide range for the whole index.
    fn range_size(&mut self, field: usize, range: RangeInclusive<f64>) -> Result<u64> {
        let count = self.index.columns[field].between(range).take(COUNTED_MAX).count();
        self.work.spend(count, STEP)?;
        Ok(if count < COUNTED_MAX { count } else { self.index.len() } as u64)
    }

    /// The documents `within` that have a term.
    pub(super) fn with_term(
        &mut self,
        term: usize,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let ids = union(&self.term_ids(term), within, self.work)?;
        // The candidates are a subset of the live documents, so equally many are all of them. The
        // result is then the term's document frequency, and scoring needs no second union.
        if within.len() == self.index.live.len() {
            self.doc_freqs[term] = Some(ids.len());
        }
        Ok(ids)
    }

    /// The posting lists of the words of an expansion.
    pub(super) fn postings(&self, expansion: &Expansion) -> Vec<&'a Postings> {
        let dictionary = self.index.columns[expansion.field].dictionary();
        expansion.words.iter().map(|&word| dictionary.postings(word)).collect()
    }

    /// The documents of each word of a term.
    pub(super) fn term_ids(&self, term: usize) -> Vec<&'a IdSet> {
        let postings = self.terms[term].iter().flat_map(|expansion| self.postings(expansion));
        postings.map(Postings::ids).collect()
    }

    /// The documents of each tag that a pattern matches.
    fn tag_postings(&mut self, field: usize, patterns: &[Pattern]) -> Result<Vec<&'a IdSet>> {
        let dictionary = self.index.columns[field].dictionary();
        let mut postings = Vec::new();
        for pattern in patterns {
            let tags = dictionary.expand(pattern, self.work)?;
            postings.extend(tags.into_iter().map(|tag| dictionary.postings(tag).ids()));
        }
        Ok(postings)
    }

    /// Returns the candidates with a number in `range`: from the column if the range is narrow, or
    /// else by a test of each candidate.
    fn in_range(
        &mut self,
        field: usize,
        range: &RangeInclusive<f64>,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let index = self.index;
        let numbers = index.sort_values[field].numbers().expect("the field is numeric");
        let first_work = index.sort_value_work(within);
        // The work of testing one candidate: its first number, or its cell if documents have
        // several numbers.
        let test_work = if numbers.with_more.is_empty() { first_work } else { CELL_WORK };
        // A `NOINDEX` field has sort values, but must match nothing. Its empty column always
        // answers here.
        if let Some(ids) = self.between(field, range.clone(), within, test_work)? {
            return Ok(ids);
        }
        self.work.spend(within.len() as usize, first_work)?;
        // The sort values have the first number of each document. Only a document with further
        // numbers needs its cell.
        let passes = |&id: &u32| numbers.firsts.get(id).is_some_and(|first| range.contains(&first));
        let by_first = RoaringBitmap::from_sorted_iter(within.iter().filter(passes));
        let by_first = by_first.expect("candidates ascend");
        let undecided = (within & &numbers.with_more) - &by_first;
        let by_others = index.with_cell(field, &undecided, self.work, |cell, work| {
            work.spend(cell.numbers().len(), 1)?;
            Ok(cell.numbers().any(|number| range.contains(&number)))
        })?;
        Ok(by_first | by_others)
    }

    /// Returns the candidates with a value in `range`, from the field's column. Gives up with
    /// `None` once that has cost as much as `test_work` for each candidate would.
    fn between(
        &mut self,
        field: usize,
        range: RangeInclusive<f64>,
        within: &RoaringBitmap,
        test_work: u64,
    ) -> Result<Option<RoaringBitmap>> {
        let ids_max = (within.len() * test_work / ID_WORK) as usize;
        let mut ids = Vec::new();
        for id in self.index.columns[field].between(range) {
            if ids.len() == ids_max {
                return Ok(None);
            }
            self.work.spend(1, ID_WORK)?;
            ids.push(id);
        }
        Ok(Some(set_of(ids, within)))
    }
}

impl Index {
    /// Returns the candidates whose cell in `field` passes a test. Fetches the cells in batches, so
    /// that their cache misses overlap.
    pub(super) fn with_cell(
        &self,
        field: usize,
        within: &RoaringBitmap,
        work: &mut Work,
        mut passes: impl FnMut(Cell<'_>, &mut Work) -> Result<bool>,
    ) -> Result<RoaringBitmap> {
        let mut rest = within.iter().peekable();
        let mut batch = Vec::new();
        let mut passed = Vec::new();
        while rest.peek().is_some() {
            // Not `extend`: that asks for the iterator's size, which counts all bits that are left.
            for id in rest.by_ref().take(BATCH_CELLS) {
                batch.push((id, &self.entries[id].cells));
            }
            work.spend(batch.len(), CELL_WORK / 2)?;
            for (_, cells) in &batch {
                cells.prefetch();
            }
            for (id, cells) in batch.drain(..) {
                if passes(cells.get(field), work)? {
                    passed.push(id);
                }
            }
        }
        Ok(RoaringBitmap::from_sorted_iter(passed).expect("candidates ascend"))
    }
}
