//! A histogram with a choice of bucket bounds, for the latencies of nodes and the load generator.
//!
//! Values have no unit here. Recording is cheap and loses precision: the histogram keeps only a
//! count for each bucket, and reports a value as the largest of its bucket. So a reported value is
//! never below the true one. `bounds.rs` has the choices of buckets.

#![forbid(unsafe_code)]

mod bounds;

use std::marker::PhantomData;

pub use bounds::{Bounds, Decimal, LogLinear};

/// Counts of values in the buckets that `B` defines, and the exact sum of the values.
///
/// A bucket stands for its largest value. Memory use grows with the highest bucket in use.
#[derive(Clone, Debug, Default)]
pub struct Histogram<B> {
    /// The count of each bucket, up to the highest one in use.
    counts: Vec<u64>,
    /// The sum of `counts`.
    count: u64,
    sum: u64,
    bounds: PhantomData<B>,
}

impl<B: Bounds> Histogram<B> {
    /// Records `value` the given number of times.
    pub fn record(&mut self, value: u64, times: u64) {
        self.add_to_bucket(B::bucket_of(value), times);
        self.sum = self.sum.saturating_add(value.saturating_mul(times));
    }

    /// Adds the counts of another histogram.
    pub fn merge(&mut self, other: &Self) {
        for (bucket, &times) in other.counts.iter().enumerate() {
            self.add_to_bucket(bucket, times);
        }
        self.sum = self.sum.saturating_add(other.sum);
    }

    fn add_to_bucket(&mut self, bucket: usize, times: u64) {
        if bucket >= self.counts.len() {
            self.counts.resize(bucket + 1, 0);
        }
        self.counts[bucket] += times;
        self.count += times;
    }

    /// The number of recorded values.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The sum of the recorded values, at most `u64::MAX`.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// The largest value and the count of every bucket, in ascending order. The last bucket ends at
    /// `u64::MAX`.
    pub fn all_buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        let count = |bucket| self.counts.get(bucket).copied().unwrap_or(0);
        (0..=B::bucket_of(u64::MAX)).map(move |bucket| (B::largest_in(bucket), count(bucket)))
    }

    /// Like [`Self::all_buckets`], without the empty buckets.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        self.all_buckets().take(self.counts.len()).filter(|&(_, times)| times > 0)
    }

    /// Like [`Self::buckets`], but each count includes those of all lower buckets.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        self.buckets().scan(0, |seen, (value, times)| {
            *seen += times;
            Some((value, *seen))
        })
    }

    /// The value at a rank in ascending order, from 1, rounded up to the end of its bucket. `None`
    /// if fewer values were recorded.
    pub fn value_at(&self, rank: u64) -> Option<u64> {
        self.cumulative().find(|&(_, seen)| seen >= rank).map(|(value, _)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_part_of_its_bucket() {
        let (mut low, mut all) = (Histogram::<Decimal>::default(), Histogram::default());
        for (value, times) in [(0, 1), (50, 2), (51, 4)] {
            low.record(value, times);
        }
        assert_eq!(low.all_buckets().count(), 18, "the buckets above the values are listed too");
        all.record(10_000_000, 8);
        all.record(10_000_001, 16);
        all.merge(&low);
        let filled: Vec<_> = all.buckets().collect();
        assert_eq!(filled, [(50, 3), (100, 4), (10_000_000, 8), (u64::MAX, 16)]);
        assert_eq!((all.count(), all.sum()), (31, 240_000_320));
    }
}
