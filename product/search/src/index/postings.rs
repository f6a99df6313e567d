//! The posting list of one word or tag: the ids of its documents, with the term frequency in each.
//!
//! The list holds no positions: phrases are tested on the forward index (`proximity.rs`).
//!
//! Frequencies are bit-sliced. Slice `b` holds the documents in which bit `b` of the number of
//! *repetitions*, the frequency minus one, is set. Most words occur once in a document, which then
//! is in no slice. The *tiers* are the set of all documents, and then the slices. The frequency is
//! the sum over the tiers that have the document:
//!
//! | tier | 0 | 1 | 2 | 3 | … |
//! |---|---|---|---|---|---|
//! | adds | 1 | 1 | 2 | 4 | … |
//!
//! So a word that occurs 6 times is in the tiers 0, 1 and 3. The highest tiers name the few
//! documents that can score highest (`top_scores.rs`). The maxima of blocks do that in block-max
//! WAND, but tiers stay exact when documents come and go.

use super::id_set::IdSet;

/// Invariants: each slice is a subset of `ids`, and the last slice is not empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Postings {
    ids: IdSet,
    slices: Box<[IdSet]>,
}

impl Postings {
    /// Adds a document that has the word `frequency` times, at least once. Returns the number of
    /// tiers that store the id, for the estimate of memory.
    pub(super) fn insert(&mut self, id: u32, frequency: usize) -> usize {
        assert!(frequency > 0, "a document has each of its words");
        assert!(self.ids.insert(id), "a document enters the postings of a word once");
        let repetitions = frequency - 1;
        let bits = repetitions.bit_width() as usize;
        if self.slices.len() < bits {
            self.resize(bits);
        }
        for bit in (0..bits).filter(|bit| repetitions >> bit & 1 == 1) {
            self.slices[bit].insert(id);
        }
        1 + repetitions.count_ones() as usize
    }

    /// Undoes [`Self::insert`], and needs the same `frequency`. Returns the same number.
    pub(super) fn remove(&mut self, id: u32, frequency: usize) -> usize {
        assert!(self.ids.remove(id), "the postings have each word of a cell");
        let repetitions = frequency - 1;
        if repetitions == 0 {
            return 1;
        }
        for (bit, slice) in self.slices.iter_mut().enumerate() {
            if repetitions >> bit & 1 == 1 {
                assert!(slice.remove(id), "the postings have the frequencies of a cell");
            }
        }
        // An empty slice at the end would loosen the bound on frequencies.
        let bits = self.slices.iter().rposition(|slice| slice.len() > 0).map_or(0, |bit| bit + 1);
        if bits < self.slices.len() {
            self.resize(bits);
        }
        1 + repetitions.count_ones() as usize
    }

    fn resize(&mut self, bits: usize) {
        let mut slices = std::mem::take(&mut self.slices).into_vec();
        slices.resize_with(bits, IdSet::default);
        self.slices = slices.into();
    }

    /// The documents that have the word.
    pub(super) fn ids(&self) -> &IdSet {
        &self.ids
    }

    /// The number of tiers.
    pub(super) fn tiers(&self) -> usize {
        1 + self.slices.len()
    }

    /// The documents of a tier, if the word has that tier.
    pub(super) fn tier(&self, tier: usize) -> Option<&IdSet> {
        if tier == 0 { Some(&self.ids) } else { self.slices.get(tier - 1) }
    }

    /// Each tier, with the occurrences that it adds to the frequency of its documents.
    pub(super) fn summands(&self) -> impl Iterator<Item = (&IdSet, f64)> {
        let slices = self.slices.iter().zip((0..).map(|bit| (1_u64 << bit) as f64));
        [(&self.ids, 1.0)].into_iter().chain(slices)
    }

    /// The highest frequency of a document that is only in tiers below `end`.
    pub(super) fn frequency_max_below(&self, end: usize) -> f64 {
        self.summands().take(end).map(|(_, occurrences)| occurrences).sum()
    }
}
