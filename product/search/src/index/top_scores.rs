//! Finds a shard's highest scores without scoring every match: MaxScore, over tiers of term
//! frequencies.
//!
//! `rank.rs` calls this for a search in the order of BM25 or TF-IDF. The search uses the tiers of
//! each word's [posting list](super::postings).
//!
//! The search goes in rounds. The smallest tiers hold the rare words and the high frequencies, so
//! their matches are scored first. A match that is left lacks all these tiers, which bounds its
//! term frequencies, and so its score. Once that bound is below the score of the last wanted hit,
//! the rest is skipped.
//!
//! A large round is scored by [length](super::lengths), the shortest documents first. The same
//! bound then skips the longer ones.
//!
//! Invariant: the hits are those that scoring all matches would give.
//!
//! - The bound needs a score that never falls with a term frequency, and never rises with the
//!   length (`score.rs`).
//! - Each score that is computed is exact, and the filter has already counted the total.
//! - Only a *strictly* lower bound skips, since ties go by key.

use std::mem;

use roaring::RoaringBitmap;

use super::id_set::{IdSet, set_work, union};
use super::postings::Postings;
use super::rank::{Best, Hit};
use super::scoring::Formula;
use super::select::QueryEvaluation;
use crate::error::Result;
use crate::score::TermScorer;
use crate::work::{LOOKUP, STEP};

/// The first round takes tiers with about this many documents for each row that is wanted.
const FIRST_ROUND_IDS_PER_ROW: u64 = 8;
/// Each round may be this many times as large as the one before, so there are few rounds.
const ROUND_GROWTH: u64 = 4;
/// Covers the rounding of a score's sums, which is below 1e-12 for the longest query.
const ROUNDING_FACTOR: f64 = 1.0 + 1e-9;

/// A term of the query, with the indexed words that it matches. Only a term that scores is listed.
struct Tiers<'a> {
    scorer: TermScorer,
    words: Vec<Word<'a>>,
}

/// A word that a term matches in one field.
struct Word<'a> {
    postings: &'a Postings,
    /// The weight of the field.
    weight: f64,
    /// The matches in this tier and in all higher ones are scored. At first this is the number of
    /// tiers.
    scored_from: usize,
}

/// One tier of one word.
struct Step {
    /// The sum of the sizes of this tier and of the word's higher ones. So the value never falls
    /// from a word's higher tier to a lower one, and sorting by it keeps their order.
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
    /// The highest factor of a document's score, with a margin for rounding.
    factor: f64,
}

impl Bound {
    /// Whether no such match with at least so many words can be among the best. False while `best`
    /// has too few hits.
    fn excludes(&self, words: u32, best: &mut Best<'_>) -> bool {
        let scores = self.terms.iter().map(|(scorer, term_freq)| scorer.score(*term_freq, words));
        let score_max = scores.sum::<f64>() * self.factor;
        best.last_score().is_some_and(|last| score_max < last)
    }
}

impl<'a> QueryEvaluation<'a> {
    /// Offers `best` each of the matches `rest` whose score may be among the highest.
    pub(super) fn offer_top_scores(
        &mut self,
        mut rest: RoaringBitmap,
        formula: &Formula,
        best: &mut Best<'a>,
    ) -> Result<()> {
        let mut round_ids = FIRST_ROUND_IDS_PER_ROW * best.wanted as u64;
        let mut terms = match formula {
            Formula::Sum(terms) if rest.len() > round_ids => self.tiers(terms)?,
            // DisMax has no bound, and a few matches need none.
            _ => return self.offer_all(&rest, formula, best),
        };
        let mut steps = steps_of(&terms).into_iter().peekable();
        let mut bound = self.bound(&terms)?;
        while rest.len() > round_ids
            && let Some(first) = steps.next()
        {
            // A round takes the next tier, and further ones while they fit into `round_ids`.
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
            // The round's own matches have its tiers, so only the bound from before the round holds
            // for them.
            self.offer_by_length(&round, round_ids, &bound, formula, best)?;
            rest -= round;
            // Only the matches that are left lack the tiers of this round.
            bound = self.bound(&terms)?;
            // The least length leaves out the documents without words. Those score 0, so a bound
            // that is below the last score excludes them too.
            if bound.excludes(self.index.lengths.words_min(), best) {
                return Ok(());
            }
            round_ids *= ROUND_GROWTH;
        }
        self.offer_by_length(&rest, round_ids, &bound, formula, best)
    }

    /// Offers the matches `ids` in growing chunks, the shortest documents first, until `bound`
    /// excludes the others. `bound` must hold for all of `ids`.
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

    /// Scores all of `ids`, and offers those that are not below the last wanted hit so far.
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

    /// Collects the posting lists of each term that scores.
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

    /// Computes the bound for the matches that are in none of the scored tiers. At worst, such a
    /// match has each word of each term in all its other tiers.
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

/// Lists all tiers, the smallest first. The tiers of one word come from the highest to the lowest,
/// which `scored_from` relies on.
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
