//! A log-linear histogram, for the latencies of nodes and of the load generator.

#![forbid(unsafe_code)]

/// Counts of values, in `2^BITS` buckets between two powers of two.
///
/// A bucket stands for its largest value, which exceeds a recorded value by at most a share of
/// `2^-BITS`. Memory use grows with the logarithm of the largest recorded value.
#[derive(Clone, Debug, Default)]
pub struct LogLinear<const BITS: u32> {
    counts: Vec<u64>,
    count: u64,
}

impl<const BITS: u32> LogLinear<BITS> {
    const PER_POWER: u64 = 1 << BITS;

    /// Records `value` the given number of times.
    pub fn record(&mut self, value: u64, times: u64) {
        self.add_to_bucket(Self::bucket_of(value), times);
    }

    /// Adds the counts of another histogram.
    pub fn merge(&mut self, other: &Self) {
        for (bucket, &times) in other.counts.iter().enumerate() {
            self.add_to_bucket(bucket, times);
        }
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

    /// The largest value and the count of each non-empty bucket, in ascending order.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        let filled = self.counts.iter().enumerate().filter(|&(_, &times)| times > 0);
        filled.map(|(bucket, &times)| (Self::largest_in(bucket), times))
    }

    /// Like [`Self::buckets`], but each count includes those of all lower buckets.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        self.buckets().scan(0, |seen, (value, times)| {
            *seen += times;
            Some((value, *seen))
        })
    }

    /// The value at a rank in ascending order, from 1. `None` if fewer values were recorded.
    pub fn value_at(&self, rank: u64) -> Option<u64> {
        self.cumulative().find(|&(_, seen)| seen >= rank).map(|(value, _)| value)
    }

    fn bucket_of(value: u64) -> usize {
        if value < Self::PER_POWER {
            return value as usize;
        }
        let shift = value.ilog2() - BITS;
        // The highest bit selects the power of two, and the next bits select the bucket within it.
        (u64::from(shift) * Self::PER_POWER + (value >> shift)) as usize
    }

    fn largest_in(bucket: usize) -> u64 {
        let bucket = bucket as u64;
        let shift = (bucket / Self::PER_POWER).saturating_sub(1);
        ((bucket - shift * Self::PER_POWER) << shift) | ((1 << shift) - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_buckets<const BITS: u32>() {
        let around = (0..64).flat_map(|power| {
            let number = 1_u64 << power;
            [number - 1, number, number + 1, number + number / 3, number + (number - 1)]
        });
        for number in around.chain(0..5_000) {
            let at = LogLinear::<BITS>::bucket_of(number);
            let end = LogLinear::<BITS>::largest_in(at);
            assert!(end >= number && end - number <= number >> BITS, "{number} {end}");
            assert!(at == 0 || LogLinear::<BITS>::largest_in(at - 1) < number, "{number}");
        }
    }

    #[test]
    fn every_number_lies_in_its_bucket_and_near_its_end() {
        check_buckets::<4>();
        check_buckets::<7>();
    }
}
