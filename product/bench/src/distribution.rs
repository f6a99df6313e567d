//! The latencies of a run, in nanoseconds.
//!
//! There are 128 buckets between two powers of two, so a reported quantile is at most 0.8 % above
//! the recorded value, and never below it.
//!
//! A bucket stands for its upper bound, but never for more than the exact maximum. `tally.rs`
//! records the latencies, and the report, the chart and the HdrHistogram files read them.

use std::time::Duration;

use flotilla_histogram::{Histogram, LogLinear};

/// The number of requests per latency bucket, and the exact maximum.
#[derive(Clone, Debug, Default)]
pub(crate) struct Distribution {
    nanos: Histogram<LogLinear<7>>,
    max_nanos: u64,
}

impl Distribution {
    /// Records a latency for this number of requests.
    pub(crate) fn record(&mut self, latency: Duration, requests: u64) {
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.record(nanos, requests);
        self.max_nanos = self.max_nanos.max(nanos);
    }

    /// The number of recorded requests.
    pub(crate) fn count(&self) -> u64 {
        self.nanos.count()
    }

    /// Adds the counts of another histogram.
    pub(crate) fn add(&mut self, other: &Self) {
        self.nanos.merge(&other.nanos);
        self.max_nanos = self.max_nanos.max(other.max_nanos);
    }

    /// Every latency that was seen, in ascending order, with the number of requests that did not
    /// exceed it.
    pub(crate) fn steps(&self) -> impl Iterator<Item = (Duration, u64)> {
        let steps = self.nanos.cumulative();
        steps.map(|(nanos, seen)| (Duration::from_nanos(nanos.min(self.max_nanos)), seen))
    }

    /// The number of requests with a longer latency.
    #[cfg(test)]
    pub(crate) fn count_above(&self, latency: Duration) -> u64 {
        let within = self.steps().take_while(|&(step, _)| step <= latency).last();
        self.count() - within.map_or(0, |(_, seen)| seen)
    }

    /// The average of the buckets' bounds; zero without requests.
    pub(crate) fn mean(&self) -> Duration {
        let sum: f64 = (self.nanos.buckets())
            .map(|(nanos, requests)| nanos.min(self.max_nanos) as f64 * requests as f64)
            .sum();
        Duration::from_nanos((sum / self.count().max(1) as f64) as u64)
    }

    /// The longest latency.
    pub(crate) fn max(&self) -> Duration {
        Duration::from_nanos(self.max_nanos)
    }

    /// The latency that a share of all requests, from 0 to 1, did not exceed.
    pub(crate) fn quantile(&self, share: f64) -> Duration {
        let rank = ((share * self.count() as f64).ceil() as u64).max(1);
        self.steps().find(|&(_, seen)| seen >= rank).map_or(self.max(), |(latency, _)| latency)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_the_sorted_list() {
        let mut histogram = Distribution::default();
        for micros in 1..=10_000 {
            histogram.record(Duration::from_micros(micros), 1);
        }
        for (share, micros) in
            [(0.0, 1), (0.5, 5_000), (0.99, 9_900), (0.999, 9_990), (1.0, 10_000)]
        {
            let exact = Duration::from_micros(micros);
            let said = histogram.quantile(share);
            assert!(said >= exact && said <= exact.mul_f64(1.008), "{share}: {said:?}");
        }
        assert_eq!((histogram.count(), histogram.max()), (10_000, Duration::from_millis(10)));
    }

    #[test]
    fn two_added_are_one() {
        let (mut even, mut odd, mut all) =
            (Distribution::default(), Distribution::default(), Distribution::default());
        for micros in 1..=1_000 {
            let latency = Duration::from_micros(micros * 7);
            if micros % 2 == 0 { &mut even } else { &mut odd }.record(latency, 1);
            all.record(latency, 1);
        }
        even.add(&odd);
        assert!(even.steps().eq(all.steps()));
        assert_eq!((even.count(), even.max()), (all.count(), all.max()));
        assert_eq!(even.steps().last(), Some((all.max(), 1_000)));
        let tenth = all.count_above(all.quantile(0.9));
        assert!((92..=100).contains(&tenth), "less than a bucket is missing: {tenth}");
        let mean = all.mean().as_secs_f64() / Duration::from_nanos(3_503_500).as_secs_f64();
        assert!((1.0..1.008).contains(&mean), "{mean}");
    }

    #[test]
    fn a_reply_to_many_counts_as_many_and_none_is_zero() {
        let mut histogram = Distribution::default();
        assert_eq!(histogram.quantile(0.5), Duration::ZERO);
        histogram.record(Duration::from_nanos(10), 99);
        histogram.record(Duration::from_millis(1), 1);
        assert_eq!(histogram.quantile(0.99), Duration::from_nanos(10));
        assert_eq!(histogram.quantile(0.991), Duration::from_millis(1));
    }
}
