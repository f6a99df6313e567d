//! The random choices of commands such as `SPOP` and `HRANDFIELD`.
//!
//! The seed of a logged command depends only on the cluster, the entry's index and the earlier
//! draws in that entry, so all replicas choose the same. Old entries must replay as they ran:
//! neither the generator nor the order of its draws may change.

use std::collections::BTreeSet;

use super::{Failure, work_max};
use crate::hashing::hash_words;

/// A deterministic generator of random numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Random {
    seed: u64,
    drawn: u64,
}

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, drawn: 0 }
    }

    /// A uniformly distributed number below `end`, which must not be 0.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        let end = end as u64;
        // Reject draws above the last multiple of `end`, to avoid modulo bias.
        let last = u64::MAX - u64::MAX % end;
        loop {
            self.drawn += 1;
            let word = hash_words(self.seed, self.drawn, 0);
            if word < last {
                return (word % end) as usize;
            }
        }
    }

    /// Random positions below `len`: distinct ones for a positive count, and exactly `-count`
    /// positions, with repetition, for a negative count.
    pub(crate) fn positions(&mut self, len: usize, count: i64) -> Result<Vec<usize>, Failure> {
        if len == 0 || count == 0 {
            return Ok(Vec::new());
        }
        if count > 0 {
            return self.reserve_distinct(len, count as usize);
        }
        let count = count.unsigned_abs();
        super::check_lowered_limit(usize::try_from(count).unwrap_or(usize::MAX))?;
        // No reply has room for more elements.
        if count > work_max().min(super::MAX_REPLY_BYTES / ELEMENT_REPLY_BYTES_MIN) as u64 {
            return Err(Failure::OutOfRange);
        }
        super::reserve(count as usize * size_of::<usize>())?;
        Ok((0..count).map(|_| self.below(len)).collect())
    }

    /// Like `distinct_below`, if the numbers fit into the memory.
    pub(crate) fn reserve_distinct(
        &mut self,
        end: usize,
        count: usize,
    ) -> Result<Vec<usize>, Failure> {
        // The flags of all numbers, or the tree of the chosen ones, take at most this much each.
        let chosen = count.min(end);
        super::reserve(end.min(chosen * NUMBERS_PER_CHOSEN) + 2 * chosen * size_of::<usize>())?;
        Ok(self.distinct_below(end, count))
    }

    /// `count` distinct numbers below `end`, ascending; all of them if there are fewer [Floyd].
    fn distinct_below(&mut self, end: usize, count: usize) -> Vec<usize> {
        if count >= end {
            return (0..end).collect();
        }
        // Both ways draw the same numbers, and differ only in their cost.
        if count < end / NUMBERS_PER_CHOSEN {
            let mut chosen = BTreeSet::new();
            self.choose(end, count, |number| chosen.insert(number));
            return chosen.into_iter().collect();
        }
        let mut chosen = vec![false; end];
        self.choose(end, count, |number| !std::mem::replace(&mut chosen[number], true));
        chosen.iter().enumerate().filter(|(_, is_chosen)| **is_chosen).map(|(at, _)| at).collect()
    }

    /// Passes `count` distinct numbers below `end` to `insert`, which returns whether a number was
    /// new. This is Floyd's algorithm: `last` is above all earlier choices, and so always new.
    fn choose(&mut self, end: usize, count: usize, mut insert: impl FnMut(usize) -> bool) {
        for last in end - count..end {
            if !insert(self.below(last + 1)) {
                insert(last);
            }
        }
    }
}

/// The length of an empty bulk string, the shortest element of a reply.
const ELEMENT_REPLY_BYTES_MIN: usize = 6;

/// The ratio of all numbers to chosen numbers below which a flag per number is cheaper than a tree.
const NUMBERS_PER_CHOSEN: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_numbers_are_equally_likely() {
        let (mut single, mut distinct) = ([0; 7], [0; 7]);
        for seed in 0..70_000 {
            let mut random = Random::new(seed);
            single[random.below(7)] += 1;
            let chosen = random.distinct_below(7, 3);
            assert_eq!(chosen.len(), 3);
            for number in chosen {
                distinct[number] += 1;
            }
        }
        // Both methods choose the same numbers.
        for seed in 0..100 {
            let few = Random::new(seed).distinct_below(1_000, 10);
            let mut model = BTreeSet::new();
            Random::new(seed).choose(1_000, 10, |number| model.insert(number));
            assert!(few.into_iter().eq(model));
        }
        assert!(single.iter().all(|times| (9_500..10_500).contains(times)), "{single:?}");
        assert!(distinct.iter().all(|times| (29_000..31_000).contains(times)), "{distinct:?}");
        assert_eq!(Random::new(1).distinct_below(3, 9).len(), 3);
    }
}
