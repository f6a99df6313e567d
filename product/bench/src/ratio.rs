//! Compares two systems by the median ratio over pairs of runs, with a confidence interval.
//!
//! The two runs of a pair are consecutive, so the machine varies less within a pair than between
//! pairs. Both ends of the interval are measured ratios. Each ratio is above or below the true
//! median with equal probability, whatever the distribution, so the number of ratios on one side is
//! binomial [Thompson 1936].

use std::f64::consts::LN_2;

use serde::Serialize;

use super::row::Row;

/// The allowed probability that the true median lies beyond one end of the interval.
const TAIL: f64 = 0.025;

/// A ratio of one system to another.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Ratio {
    /// The number of pairs.
    pub(crate) pairs: usize,
    /// The median of the pairs' ratios.
    pub(crate) median: f64,
    /// The median's confidence interval of at least 95 %; `None` if there are too few pairs.
    pub(crate) interval: Option<[f64; 2]>,
}

impl Ratio {
    /// Compares two lists element by element. Returns `None` if no pair has two positive numbers.
    pub(crate) fn of_pairs(ours: &[f64], theirs: &[f64]) -> Option<Self> {
        let pairs = ours.iter().zip(theirs).filter(|&(&a, &b)| a > 0.0 && b > 0.0);
        // With logarithms, swapping the two systems gives the reciprocal median.
        let mut logs: Vec<f64> = pairs.map(|(ours, theirs)| (ours / theirs).ln()).collect();
        if logs.is_empty() {
            return None;
        }
        logs.sort_by(f64::total_cmp);
        let interval = ends(logs.len()).map(|ends| ends.map(|at| logs[at].exp()));
        Some(Self { pairs: logs.len(), median: median(logs).exp(), interval })
    }
}

/// The indexes of the interval's ends among `pairs` sorted ratios; `pairs` is at least 1. Returns
/// `None` below six pairs, where even the extremes give less than 95 %.
fn ends(pairs: usize) -> Option<[usize; 2]> {
    // The probability that exactly `below` pairs are below the true median, as a logarithm because
    // the probability underflows for many pairs.
    let mut log_chance = -LN_2 * pairs as f64;
    let mut below = 0;
    // The probability that at most `below` pairs are below the true median.
    let mut sum = log_chance.exp();
    while sum <= TAIL {
        below += 1;
        log_chance += ((pairs + 1 - below) as f64 / below as f64).ln();
        sum += log_chance.exp();
    }
    Some([below.checked_sub(1)?, pairs - below])
}

/// The median of at least one number.
pub(crate) fn median(mut numbers: Vec<f64>) -> f64 {
    numbers.sort_by(f64::total_cmp);
    let middle = numbers.len() / 2;
    if numbers.len() % 2 == 1 {
        numbers[middle]
    } else {
        f64::midpoint(numbers[middle - 1], numbers[middle])
    }
}

/// One system relative to another.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Ratios {
    /// The name of the other system.
    pub(crate) to: String,
    /// Higher is better. Meaningless in an open loop, where the offered rate sets the throughput.
    pub(crate) operations_per_second: Option<Ratio>,
    /// Lower is better, for this field and the following ones.
    pub(crate) p50: Option<Ratio>,
    pub(crate) p99: Option<Ratio>,
    pub(crate) p999: Option<Ratio>,
    /// The ratio of the servers' CPU time per operation.
    pub(crate) servers_cpu: Option<Ratio>,
    /// The same for the busiest server of each system.
    pub(crate) busiest_server_cpu: Option<Ratio>,
}

impl Ratios {
    /// Compares two lists of runs, paired by index.
    pub(crate) fn of_runs(ours: &[Row], theirs: &[Row]) -> Self {
        let ratio = |of: fn(&Row) -> Option<f64>| {
            // An unknown figure becomes 0, for which `of_pairs` skips the pair.
            let all = |rows: &[Row]| -> Vec<f64> {
                rows.iter().map(|row| of(row).unwrap_or_default()).collect()
            };
            Ratio::of_pairs(&all(ours), &all(theirs))
        };
        Self {
            to: theirs.first().map_or_default(|row| row.system.clone()),
            operations_per_second: ratio(|row| Some(row.operations_per_second)),
            p50: ratio(|row| Some(row.latency_micros.p50)),
            p99: ratio(|row| Some(row.latency_micros.p99)),
            p999: ratio(|row| Some(row.latency_micros.p999)),
            busiest_server_cpu: ratio(|row| row.cpu_micros_per_operation.busiest_server),
            servers_cpu: ratio(|row| row.cpu_micros_per_operation.servers),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_of_the_same_round() {
        let ratio = Ratio::of_pairs(&[2.0, 10.0, 3.0], &[1.0, 10.0, 2.0]).expect("three pairs");
        assert!((ratio.median - 1.5).abs() < 1e-9);
        assert_eq!((ratio.pairs, ratio.interval), (3, None));
        assert!(Ratio::of_pairs(&[], &[]).is_none());
        assert!(Ratio::of_pairs(&[1.0], &[0.0]).is_none());
    }

    #[test]
    fn the_interval_holds_the_median_and_grows_with_noise() {
        let pairs = |noise: f64| {
            let ours: Vec<f64> = (0..9).map(|at| 2.0 + noise * f64::from(at - 4)).collect();
            Ratio::of_pairs(&ours, &[1.0; 9]).expect("nine pairs")
        };
        let (calm, loud) = (pairs(0.01), pairs(0.1));
        for ratio in [calm, loud] {
            let [low, high] = ratio.interval.expect("there are enough");
            assert!(low < 2.0 && 2.0 < high, "{ratio:?}");
            assert!((ratio.median - 2.0).abs() < 1e-9);
        }
        let width = |ratio: Ratio| ratio.interval.map_or(0.0, |[low, high]| high - low);
        assert!(width(loud) > 5.0 * width(calm));
    }

    #[test]
    fn the_interval_holds_the_median_with_95_percent() {
        let all = [5, 6, 7, 8, 9, 20, 2_000].map(ends);
        let few = [None, Some([0, 5]), Some([0, 6]), Some([0, 7])];
        assert_eq!(all[..4], few);
        assert_eq!(all[4..], [Some([1, 7]), Some([5, 14]), Some([955, 1_044])]);
    }

    #[test]
    fn an_even_number_has_two_in_the_middle() {
        assert!((median(vec![4.0, 1.0, 3.0, 2.0]) - 2.5).abs() < 1e-12);
    }
}
