//! The scoring formulas: BM25 with Lucene's constants, which Redis calls `BM25STD`, TF-IDF and
//! DisMax.
//!
//! A query's word with its stem and synonyms, or a pattern with all its expansions, counts as one
//! term. The *term frequency* in a document is the sum of the term's occurrences, each times the
//! weight of its field. The *document frequency* is the number of documents that have the term.
//!
//! Scores must not depend on the shards. So the node of the client first collects the
//! [`Statistics`] of all shards, and sends their sum back (`request/gatherer.rs`). The statistics
//! are integers, so that sum is exact. The logarithms come from `libm`, and have the same bits on
//! all processors.
//!
//! The index (`index/scoring.rs`) and the reference search (`matcher.rs`) both apply these
//! formulas.

use crate::error::{Error, Result};
use crate::part::{Reader, Writer};
use crate::query::Query;

/// BM25's saturation: with a higher value, repetitions of a term add more to the score.
const K1: f64 = 1.2;
/// BM25's length normalization, from 0 (none) to 1 (full).
const B: f64 = 0.75;

/// The formula for the score of a document.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Scorer {
    /// The sum of BM25 over the terms that are not negated, times the document's own factor.
    #[default]
    Bm25,
    /// The same sum, but of `idf` times the term frequency, divided by the document's length.
    TfIdf,
    /// A term scores its frequency, and another clause 1. An intersection scores the sum of its
    /// operands, and a union the highest score among the operands that match.
    DisMax,
}

impl Scorer {
    /// Whether a match of the query can have a score above 0.
    pub(crate) fn can_score(self, query: &Query) -> bool {
        self == Self::DisMax || query.has_weights()
    }
}

/// Computes the summand of one term in a score of BM25 or TF-IDF.
///
/// Invariant: the score never falls with the term frequency, and never rises with the document's
/// length. `index/top_scores.rs` relies on that to skip documents.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TermScorer {
    is_bm25: bool,
    /// The term's weight in the query.
    boost: f64,
    /// The inverse document frequency: the rarer the term, the higher.
    idf: f64,
    /// The average length of a document, in words. Above 0.
    average_words: f64,
}

impl TermScorer {
    /// The score of the term with this frequency in a document of so many `words`.
    #[inline]
    pub(crate) fn score(&self, term_freq: f64, words: u32) -> f64 {
        if !self.is_bm25 {
            return self.boost * (self.idf * term_freq / f64::from(words.max(1)));
        }
        let norm = K1 * (1.0 - B + B * f64::from(words) / self.average_words);
        // The usual `tf / (tf + norm)`, divided by `tf`. In this form a frequency that huge weights
        // have made infinite has a finite score, and a frequency of 0 still scores 0.
        self.boost * (self.idf * (K1 + 1.0) / (1.0 + norm / term_freq))
    }
}

/// The collection statistics on which scores depend, of one shard or of all.
#[derive(Debug)]
pub(crate) struct Statistics {
    /// The number of indexed documents, without those that failed.
    pub(crate) documents: u64,
    /// The number of words in all documents.
    pub(crate) words: u64,
    /// The document frequency of each term, in the order of the query.
    pub(crate) doc_freqs: Vec<u64>,
}

impl Statistics {
    /// Undoes [`Self::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = Reader(bytes);
        let documents = reader.count()?;
        let words = reader.count()?;
        let mut doc_freqs = Vec::new();
        while !reader.is_empty() {
            doc_freqs.push(reader.count()?);
        }
        Ok(Self { documents, words, doc_freqs })
    }

    /// The bytes that nodes exchange.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        for &count in [self.documents, self.words].iter().chain(&self.doc_freqs) {
            writer.count(count);
        }
        writer.0
    }

    /// Makes the scorer of the query's term at `position`, for BM25 or TF-IDF. The caller has
    /// checked that the statistics have a frequency for each term.
    pub(crate) fn term_scorer(&self, scorer: Scorer, query: &Query, position: usize) -> TermScorer {
        assert_ne!(scorer, Scorer::DisMax, "DisMax is no sum over terms");
        let is_bm25 = scorer == Scorer::Bm25;
        let doc_freq = self.doc_freqs[position];
        let idf = if is_bm25 {
            let others = self.documents.saturating_sub(doc_freq);
            libm::log(1.0 + (others as f64 + 0.5) / (doc_freq as f64 + 0.5))
        } else {
            libm::log2(1.0 + self.documents as f64 / doc_freq.max(1) as f64)
        };
        // The statistics come from an earlier round, so they may be older than the first document.
        let average_words = self.words.max(1) as f64 / self.documents.max(1) as f64;
        TermScorer { is_bm25, boost: query.terms[position].weight, idf, average_words }
    }
}

/// Adds up the encoded statistics of all shards, and returns the encoded sum.
pub(crate) fn merge_statistics(parts: &[&[u8]]) -> Result<Vec<u8>> {
    let (first, others) = parts.split_first().ok_or(Error::MalformedPart)?;
    let mut sum = Statistics::decode(first)?;
    for part in others {
        // All shards must have split the query into the same number of terms.
        if part.len() != first.len() {
            return Err(Error::MalformedPart);
        }
        let part = Statistics::decode(part)?;
        sum.documents = sum.documents.saturating_add(part.documents);
        sum.words = sum.words.saturating_add(part.words);
        for (sum, doc_freq) in sum.doc_freqs.iter_mut().zip(part.doc_freqs) {
            *sum = sum.saturating_add(doc_freq);
        }
    }
    Ok(sum.encode())
}
