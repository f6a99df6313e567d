//! Counts of durations in the fixed buckets of the Prometheus metrics.
//!
//! Dashboards name these decimal bounds. The log-linear histogram behind `LATENCY` has binary
//! bounds, so the exact counts can't be derived from that histogram.

/// The upper bounds of the buckets, microseconds. One more bucket holds longer durations.
const BOUNDS_MICROS: [u64; 17] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// The number of durations in each bucket, and their sum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    counts: [u64; BOUNDS_MICROS.len() + 1],
    sum_micros: u64,
}

impl Durations {
    /// Records `times` durations of `micros` microseconds each.
    pub fn add(&mut self, micros: u64, times: u64) {
        self.counts[BOUNDS_MICROS.partition_point(|bound| *bound < micros)] += times;
        self.sum_micros = self.sum_micros.saturating_add(micros.saturating_mul(times));
    }

    /// Each bucket's upper bound, microseconds, and its count, which is not cumulative. The last
    /// bucket has no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let bounds = BOUNDS_MICROS.into_iter().map(Some).chain([None]);
        bounds.zip(self.counts)
    }

    /// The number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all durations, microseconds.
    pub fn sum_micros(&self) -> u64 {
        self.sum_micros
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_part_of_its_bucket() {
        let mut times = Durations::default();
        for (micros, count) in [(0, 1), (50, 2), (51, 4), (10_000_000, 8), (10_000_001, 16)] {
            times.add(micros, count);
        }
        let filled: Vec<_> = times.buckets().filter(|(_, count)| *count > 0).collect();
        assert_eq!(filled, [(Some(50), 3), (Some(100), 4), (Some(10_000_000), 8), (None, 16)]);
        assert_eq!((times.count(), times.sum_micros()), (31, 240_000_320));
    }
}
