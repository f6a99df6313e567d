//! Scores: BM25 with Lucene's constants, which Redis calls `BM25STD`, and TF-IDF.
//!
//! A document's score is the sum over the query's terms that are not negated. A word with its
//! stem, or a pattern with all its expansions, is one term. The statistics are integers, so their
//! sum over any partition into shards gives the same scores.

use crate::error::{Error, Result};
use crate::part::{Reader, Writer};

/// BM25's saturation: with a higher value, repetitions of a term add more to the score.
const K1: f64 = 1.2;
/// BM25's length normalization, from 0 (none) to 1 (full).
const B: f64 = 0.75;

/// The formula for the score of one term.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Scorer {
    #[default]
    Bm25,
    /// The term's share of the document's words, times log2(1 + documents / those with the term).
    TfIdf,
}

#[derive(Debug)]
pub(crate) struct Statistics {
    pub(crate) documents: u64,
    pub(crate) words: u64,
    /// For each term of the query, the number of documents that have the term.
    pub(crate) frequencies: Vec<u64>,
}

impl Statistics {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = Reader(bytes);
        let documents = reader.count()?;
        let words = reader.count()?;
        let mut frequencies = Vec::new();
        while !reader.is_empty() {
            frequencies.push(reader.count()?);
        }
        Ok(Self { documents, words, frequencies })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        for &count in [self.documents, self.words].iter().chain(&self.frequencies) {
            writer.count(count);
        }
        writer.0
    }

    /// The score of a term with these weighted `occurrences` among a document's `words`.
    pub(crate) fn score(&self, scorer: Scorer, term: usize, occurrences: f64, words: usize) -> f64 {
        let having = self.frequencies[term];
        if scorer == Scorer::TfIdf {
            let rarity = libm::log2(1.0 + self.documents as f64 / having.max(1) as f64);
            return rarity * occurrences / words.max(1) as f64;
        }
        let lacking = self.documents.saturating_sub(having);
        let rarity = libm::log(1.0 + (lacking as f64 + 0.5) / (having as f64 + 0.5));
        // The statistics may be older than the first document.
        let average_words = self.words.max(1) as f64 / self.documents.max(1) as f64;
        let damping = K1 * (1.0 - B + B * words as f64 / average_words);
        rarity * (K1 + 1.0) / (1.0 + damping / occurrences)
    }
}

/// Adds up the results of [`crate::Index::statistics`] on all shards.
pub fn merge_statistics(parts: &[&[u8]]) -> Result<Vec<u8>> {
    let (first, others) = parts.split_first().ok_or(Error::MalformedPart)?;
    let mut sum = Statistics::decode(first)?;
    for part in others {
        if part.len() != first.len() {
            return Err(Error::MalformedPart);
        }
        let part = Statistics::decode(part)?;
        sum.documents = sum.documents.saturating_add(part.documents);
        sum.words = sum.words.saturating_add(part.words);
        for (sum, frequency) in sum.frequencies.iter_mut().zip(part.frequencies) {
            *sum = sum.saturating_add(frequency);
        }
    }
    Ok(sum.encode())
}
