//! The request schedule of an open loop: a Poisson process, which models many clients that are
//! independent of each other and of the server's speed.
//!
//! In an *open loop* (`--rate`), requests are due at these times, whether or not earlier ones have
//! their replies. `generator.rs` sends them. A seed fixes the schedule, so compared systems at one
//! rate get the same times.

use std::str::FromStr;
use std::time::Duration;

use flotilla_raft::SplitMix64;

/// The offered load of an open loop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Rate {
    /// Operations per second.
    PerSecond(f64),
    /// A fraction, from 0 to 1, of the system's closed-loop throughput with the same connections.
    OfPeak(f64),
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || {
            "give operations per second (above 0) or a percentage of the peak, such as 50%"
                .to_owned()
        };
        let (number, is_share) = match text.strip_suffix('%') {
            Some(number) => (number, true),
            None => (text, false),
        };
        let number: f64 = number.parse().map_err(|_| wrong())?;
        // One thread can't send more than 1e8 per second, and a share can't exceed the peak.
        let most = if is_share { 100.0 } else { 1e8 };
        if !(0.01..=most).contains(&number) {
            return Err(wrong());
        }
        Ok(if is_share { Self::OfPeak(number / 100.0) } else { Self::PerSecond(number) })
    }
}

/// The end condition of a schedule.
#[derive(Clone, Copy, Debug)]
enum End {
    /// No request is due at this time or later.
    After(Duration),
    /// The number of requests that remain.
    Count(u64),
}

/// The times at which requests are due, relative to the start of the run, in ascending order.
#[derive(Clone, Debug)]
pub(crate) struct Arrivals {
    random: SplitMix64,
    /// The mean gap between two requests.
    mean_nanos: f64,
    /// The time of the next request.
    next_nanos: f64,
    end: End,
}

impl Arrivals {
    /// Schedules `rate` requests per second on average, for the duration `time`.
    pub(crate) fn within(time: Duration, rate: f64, seed: u64) -> Self {
        Self::new(rate, seed, End::After(time))
    }

    /// Schedules `count` requests, at `rate` per second on average.
    pub(crate) fn counted(count: u64, rate: f64, seed: u64) -> Self {
        Self::new(rate, seed, End::Count(count))
    }

    fn new(rate: f64, seed: u64, end: End) -> Self {
        let mut arrivals =
            Self { random: SplitMix64::new(seed), mean_nanos: 1e9 / rate, next_nanos: 0.0, end };
        arrivals.next_nanos = arrivals.gap();
        arrivals
    }

    /// The length of the schedule. For a counted schedule, draws all arrivals to find the last one.
    pub(crate) fn duration(&self) -> Duration {
        match self.end {
            End::After(time) => time,
            End::Count(count) => {
                let mut rest = self.clone();
                (1..count).for_each(|_| rest.advance());
                Duration::from_nanos(rest.next_nanos as u64)
            }
        }
    }

    /// The time at which the next request is due; `None` at the end of the schedule.
    pub(crate) fn due(&self) -> Option<Duration> {
        let next = Duration::from_nanos(self.next_nanos as u64);
        match self.end {
            End::After(end) => (next < end).then_some(next),
            End::Count(left) => (left > 0).then_some(next),
        }
    }

    /// Advances to the next request.
    pub(crate) fn advance(&mut self) {
        self.next_nanos += self.gap();
        if let End::Count(left) = &mut self.end {
            *left = left.saturating_sub(1);
        }
    }

    /// Draws the exponentially distributed gap between two requests, in nanoseconds.
    fn gap(&mut self) -> f64 {
        // A fraction may be 0 but never 1, so the logarithm is finite.
        -(1.0 - self.random.fraction()).ln() * self.mean_nanos
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(mut arrivals: Arrivals) -> Vec<Duration> {
        let mut seen = Vec::new();
        while let Some(due) = arrivals.due() {
            seen.push(due);
            arrivals.advance();
        }
        seen
    }

    #[test]
    fn arrivals_are_those_of_a_poisson_process() {
        let seen = all(Arrivals::within(Duration::from_secs(20), 5_000.0, 1));
        assert!((98_000..102_000).contains(&seen.len()), "{}", seen.len());
        assert!(seen.is_sorted() && seen.last() < Some(&Duration::from_secs(20)));
        // The variance of the count per time slice equals its mean.
        let mut slices = [0.0_f64; 2_000];
        for due in &seen {
            slices[(due.as_millis() / 10) as usize] += 1.0;
        }
        let mean = slices.iter().sum::<f64>() / 2_000.0;
        let variance = slices.iter().map(|n| (n - mean).powi(2)).sum::<f64>() / 2_000.0;
        assert!((mean - 50.0).abs() < 1.0, "{mean}");
        assert!((variance - 50.0).abs() < 6.0, "{variance}");
    }

    #[test]
    fn rates_are_numbers_or_shares() {
        let parse = |text: &str| text.parse::<Rate>();
        assert_eq!(parse("1e3"), Ok(Rate::PerSecond(1_000.0)));
        assert_eq!(parse("25%"), Ok(Rate::OfPeak(0.25)));
        for wrong in ["", "0", "-5", "101%", "%", "fast", "NaN", "inf"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn as_many_as_asked_for_come() {
        let arrivals = Arrivals::counted(100, 1_000.0, 1);
        let duration = arrivals.duration();
        let seen = all(arrivals);
        assert_eq!((seen.len(), seen.last()), (100, Some(&duration)));
    }
}
