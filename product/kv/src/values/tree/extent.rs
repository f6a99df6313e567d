//! The search among a node's sort words, by interpolation.
//!
//! Hashes are spread evenly, so the separators around a node tell roughly where a word lies in it.
//! A search then loads two or three cache lines of words instead of all. If the guess is wrong, as
//! it often is for scores and times, the search examines the whole node.

use std::ops::Range;

use super::{CACHE_LINE, Inner};

pub(super) const WORDS_PER_LINE: usize = CACHE_LINE / size_of::<u64>();

/// The facts about a node that its parent has.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    /// The number of entries under the node.
    pub(super) len: usize,
    /// The sort words of the separators before and behind the node.
    low: u64,
    high: u64,
}

impl Extent {
    /// The extent of a root.
    pub(super) fn whole(len: usize) -> Self {
        Self { len, low: 0, high: u64::MAX }
    }

    /// The extent of a child of this node.
    #[inline]
    pub(super) fn of_child<const WIDTH: usize>(self, inner: &Inner<WIDTH>, number: usize) -> Self {
        Self {
            len: inner.lens[number],
            // The separator of a first child is never used.
            low: if number == 0 { self.low } else { inner.words[number] },
            high: inner.words.get(number + 1).copied().unwrap_or(self.high),
        }
    }

    /// The indexes at which `word` most likely lies among the node's `count` words.
    #[inline]
    pub(super) fn near(self, count: usize, word: u64) -> Range<usize> {
        let share = word.wrapping_sub(self.low) as f32 / self.high.wrapping_sub(self.low) as f32;
        let guess = count.min((share * count as f32) as usize);
        guess.saturating_sub(WORDS_PER_LINE)..count.min(guess + WORDS_PER_LINE)
    }

    /// The number of the node's sorted `words` below `word`.
    #[inline]
    pub(super) fn count_below(self, words: &[u64], word: u64) -> usize {
        let near = self.near(words.len(), word);
        let is_behind_start = near.start == 0 || words[near.start] < word;
        let is_before_end = near.end == words.len() || words[near.end - 1] >= word;
        let range = if is_behind_start && is_before_end { near } else { 0..words.len() };
        range.start + count_by_lines(&words[range], word)
    }
}

/// The number of sorted `words` below `word`. The loads of the first pass are independent, so the
/// processor overlaps their cache misses; a binary search would wait for each in turn.
fn count_by_lines(words: &[u64], word: u64) -> usize {
    let lines = words.as_chunks::<WORDS_PER_LINE>().0;
    let passed_lines = lines.iter().filter(|line| line[WORDS_PER_LINE - 1] < word).count();
    let passed = WORDS_PER_LINE * passed_lines;
    passed + words[passed..].iter().take(WORDS_PER_LINE).filter(|other| **other < word).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn count_is_right_whatever_the_guess(
            mut words in prop::collection::vec(0..200_u64, 0..130),
            word in 0..200_u64,
            low in 0..200_u64,
            high in 0..200_u64,
        ) {
            words.sort_unstable();
            let count = Extent { len: 0, low, high }.count_below(&words, word);
            prop_assert_eq!(count, words.partition_point(|other| *other < word));
        }
    }

    #[test]
    fn guess_covers_evenly_spread_words() {
        let step = u64::MAX / 128;
        for index in 0..128 {
            assert!(Extent::whole(128).near(128, index as u64 * step).contains(&index));
        }
    }
}
