//! Finds the highest scores without scoring every match: MaxScore, over tiers of frequencies.
//!
//! The [postings](super::postings) of a word have tiers: its documents, and those with ever more
//! repetitions. The smallest tiers hold the rare words and the high frequencies, so their matches
//! are scored first. A match that is left lacks all these tiers, which bounds its frequencies, and
//! so its score. Once that bound is below the page's last score, the rest is skipped.
//!
//! A large tier is scored by [length](super::lengths), the shortest documents first. The same bound
//! then skips the longer ones.
//!
//! The filter has already counted the matches, and each score that is computed is exact. Only a
//! *strictly* lower bound skips, since ties go by key.

use std::mem;

use roaring::RoaringBitmap;

use super::id_set::{IdSet, set_work, union};
use super::postings::Postings;
use super::rank::{Best, Hit};
use super::scoring::Formula;
use super::select::Selection;
use crate::error::Result;
use crate::score::TermScorer;
use crate::work::{LOOKUP, STEP};

/// The first round takes tiers with about this many documents for each row that is wanted.
const FIRST_ROUND_IDS_PER_ROW: u64 = 8;
/// Each round may be this many times as large as the one before, so there are few rounds.
const ROUND_GROWTH: u64 = 4;
/// Covers the rounding of a score's sums, which is below 1e-12 for the longest query.
const ROUNDING_FACTOR: f64 = 1.0 + 1e-9;

/// A term that scores.
struct Tiers<'a> {
    scorer: TermScorer,
    words: Vec<Word<'a>>,
}

/// A word that a term matches in one field.
struct Word<'a> {
    postings: &'a Postings,
    /// The weight of the field.
    weight: f64,
    /// The matches in this tier and in all higher ones are scored.
    scored_from: usize,
}

/// One tier of one word.
struct Step {
    /// The ids in this tier and in the higher ones.
    ids: u64,
    /// The position among the terms that score.
    term: usize,
    /// The position among the words of that term.
    word: usize,
    tier: usize,
}

/// A bound on the scores of the matches that are not yet scored.
struct Bound {
    /// Each term that scores, with its highest frequency in those matches.
    terms: Vec<(TermScorer, f64)>,
    /// The highest factor of a document's score.
    factor: f64,
}

impl Bound {
    /// Whether no such match with at least so many words can be among the best.
    fn excludes(&self, words: u32, best: &mut Best<'_>) -> bool {
        let scores = self.terms.iter().map(|(scorer, term_freq)| scorer.score(*term_freq, words));
        let score_max = scores.sum::<f64>() * self.factor;
        best.last_score().is_some_and(|last| score_max < last)
    }
}

impl<'a> Selection<'a> {
    /// Offers `best` every match whose score may be among the highest.
    pub(super) fn offer_top_scores(
        &mut self,
        mut rest: RoaringBitmap,
        formula: &Formula,
        best: &mut Best<'a>,
    ) -> Result<()> {
        let mut round_ids = FIRST_ROUND_IDS_PER_ROW * best.wanted as u64;
        let mut terms = match formula {
            Formula::Sum(terms) if rest.len() > round_ids => self.tiers(terms)?,
            _ => return self.offer_all(&rest, formula, best),
        };
        let mut steps = steps_of(&terms).into_iter().peekable();
        let mut bound = self.bound(&terms)?;
        while rest.len() > round_ids
            && let Some(first) = steps.next()
        {
            let mut sets = Vec::new();
            let mut ids = first.ids;
            let mut next = Some(first);
            while let Some(Step { term, word, tier, .. }) = next {
                let word = &mut terms[term].words[word];
                sets.extend(word.postings.tier(tier));
                word.scored_from = tier;
                next = steps.next_if(|step| ids + step.ids <= round_ids);
                ids += next.as_ref().map_or(0, |step| step.ids);
            }
            let round = union(&sets, &rest, self.work)?;
            self.offer_by_length(&round, round_ids, &bound, formula, best)?;
            rest -= round;
            // Only the matches that are left lack the tiers of this round.
            bound = self.bound(&terms)?;
            // A document without words scores 0, which no bound is below.
            if bound.excludes(self.index.lengths.words_min(), best) {
                return Ok(());
            }
            round_ids *= ROUND_GROWTH;
        }
        self.offer_by_length(&rest, round_ids, &bound, formula, best)
    }

    /// Offers matches in growing chunks, the shortest first, until `bound` excludes the others.
    fn offer_by_length(
        &mut self,
        ids: &RoaringBitmap,
        mut chunk_ids: u64,
        bound: &Bound,
        formula: &Formula,
        best: &mut Best<'a>,
    ) -> Result<()> {
        if ids.len() <= chunk_ids {
            return self.offer_all(ids, formula, best);
        }
        let index = self.index;
        let mut chunk = RoaringBitmap::new();
        for class in index.lengths.classes() {
            self.work.spend(bound.terms.len(), 2 * STEP)?;
            if bound.excludes(class.words_min, best) {
                break;
            }
            self.work.spend(1, set_work(ids))?;
            chunk |= ids & &class.ids;
            if chunk.len() >= chunk_ids {
                self.offer_all(&mem::take(&mut chunk), formula, best)?;
                chunk_ids *= ROUND_GROWTH;
            }
        }
        self.offer_all(&chunk, formula, best)
    }

    fn offer_all(
        &mut self,
        ids: &RoaringBitmap,
        formula: &Formula,
        best: &mut Best<'a>,
    ) -> Result<()> {
        let mut offered = 0;
        let last = best.last_score().unwrap_or(f64::NEG_INFINITY);
        self.visit_scores(ids, formula, |id, score| {
            if score < last {
                return;
            }
            offered += 1;
            best.offer(Hit::scored(id, score));
        })?;
        self.work.spend(offered, LOOKUP)
    }

    fn tiers(&mut self, terms: &[(usize, TermScorer)]) -> Result<Vec<Tiers<'a>>> {
        let mut all = Vec::new();
        for &(term, scorer) in terms {
            let mut words = Vec::new();
            for expansion in &self.terms[term] {
                let weight = self.index.definition.schema.fields[expansion.field].weight();
                for postings in self.postings(expansion) {
                    words.push(Word { postings, weight, scored_from: postings.tiers() });
                }
            }
            self.work.spend(words.len(), 3 * LOOKUP)?;
            all.push(Tiers { scorer, words });
        }
        Ok(all)
    }

    fn bound(&mut self, tiers: &[Tiers<'_>]) -> Result<Bound> {
        let mut terms = Vec::new();
        for Tiers { scorer, words } in tiers {
            self.work.spend(words.len(), 4 * STEP)?;
            let mut term_freq_max = 0.0;
            for Word { postings, weight, scored_from } in words {
                term_freq_max += postings.frequency_max_below(*scored_from) * weight;
            }
            terms.push((*scorer, term_freq_max));
        }
        Ok(Bound { terms, factor: self.index.score_max * ROUNDING_FACTOR })
    }
}

/// All tiers, the smallest first. The tiers of one word come from the highest to the lowest.
fn steps_of(terms: &[Tiers<'_>]) -> Vec<Step> {
    let mut steps = Vec::new();
    for (term, Tiers { words, .. }) in terms.iter().enumerate() {
        for (word, Word { postings, .. }) in words.iter().enumerate() {
            let mut ids = 0;
            for tier in (0..postings.tiers()).rev() {
                ids += postings.tier(tier).map_or(0, IdSet::len);
                steps.push(Step { ids, term, word, tier });
            }
        }
    }
    // The sort is stable, and `ids` never falls within a word.
    steps.sort_by_key(|step| step.ids);
    steps
}
