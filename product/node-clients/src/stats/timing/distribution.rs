//! The latencies of one command, as `LATENCY HISTOGRAM` and `INFO` report them.
//!
//! The crate `histogram` has the buckets: 16 for each power of two, so the memory does not grow
//! with the number of commands.

use flotilla_histogram::{Histogram, LogLinear};

/// Longer latencies are clamped to this one, microseconds: a day.
const MICROS_MAX: u64 = 86_400_000_000;

/// Counts of latencies in microseconds, accurate to a sixteenth.
#[derive(Clone, Debug, Default)]
pub(crate) struct Distribution(Histogram<LogLinear<4>>);

impl Distribution {
    /// Records `count` commands that took `micros`.
    pub(crate) fn add(&mut self, micros: u64, count: u64) {
        self.0.record(micros.min(MICROS_MAX), count);
    }

    /// The number of recorded commands.
    pub(crate) fn total(&self) -> u64 {
        self.0.count()
    }

    /// The latency at a quantile given in thousandths, microseconds; 0 without commands.
    pub(crate) fn percentile(&self, of_thousand: u64) -> u64 {
        self.0.value_at((self.total() * of_thousand).div_ceil(1_000)).unwrap_or(0)
    }

    /// Pairs of a power of two of microseconds, and the number of commands below it. Omits powers
    /// that add no commands.
    pub(crate) fn cumulative_counts(&self) -> Vec<(u64, u64)> {
        let mut below = Vec::new();
        for (micros, counted) in self.0.cumulative() {
            let power = (micros + 1).next_power_of_two();
            match below.last_mut() {
                Some((last, most)) if *last == power => *most = counted,
                _ => below.push((power, counted)),
            }
        }
        below
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_and_powers_of_two() {
        let mut times = Distribution::default();
        assert_eq!((times.percentile(500), times.cumulative_counts()), (0, Vec::new()));
        for (micros, count) in [(0, 1), (3, 8), (5, 90), (900, 1)] {
            times.add(micros, count);
        }
        assert_eq!(times.total(), 100);
        assert_eq!([1, 90, 500, 990, 999].map(|of| times.percentile(of)), [0, 3, 5, 5, 927]);
        assert_eq!(times.cumulative_counts(), [(1, 1), (4, 9), (8, 99), (1_024, 100)]);
    }
}
