//! Buckets of time, and the aggregators that make one value of a bucket's samples.
//!
//! The state of each aggregator is the one that Redis stores for a rule, so that a rule goes on in
//! the middle of a bucket after an import or an export.

use std::ops::Range;

use crate::Sample;

/// A function of samples. The numbers are those of Redis's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregator {
    /// The lowest value.
    Min = 1,
    /// The highest value.
    Max,
    /// The sum.
    Sum,
    /// The arithmetic mean.
    Avg,
    /// The number of samples.
    Count,
    /// The earliest value.
    First,
    /// The latest value.
    Last,
    /// The highest value less the lowest.
    Range,
    /// The standard deviation of a population.
    StdP,
    /// The standard deviation of a sample.
    StdS,
    /// The variance of a population.
    VarP,
    /// The variance of a sample.
    VarS,
    /// The time-weighted average: the mean of the line through the samples.
    Twa,
}

/// The aggregators with their names, in the order of their numbers.
const AGGREGATORS: [(Aggregator, &str); 13] = [
    (Aggregator::Min, "min"),
    (Aggregator::Max, "max"),
    (Aggregator::Sum, "sum"),
    (Aggregator::Avg, "avg"),
    (Aggregator::Count, "count"),
    (Aggregator::First, "first"),
    (Aggregator::Last, "last"),
    (Aggregator::Range, "range"),
    (Aggregator::StdP, "std.p"),
    (Aggregator::StdS, "std.s"),
    (Aggregator::VarP, "var.p"),
    (Aggregator::VarS, "var.s"),
    (Aggregator::Twa, "twa"),
];

impl Aggregator {
    pub(crate) fn named(word: &[u8]) -> Option<Self> {
        let mut all = AGGREGATORS.into_iter();
        all.find(|(_, name)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(it, _)| it)
    }

    pub(crate) fn numbered(number: u64) -> Option<Self> {
        AGGREGATORS.into_iter().map(|(it, _)| it).find(|it| *it as u64 == number)
    }

    pub(crate) fn name(self) -> &'static str {
        AGGREGATORS[self as usize - 1].1
    }
}

/// A division of time into equal buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buckets {
    /// The length of a bucket, from 1 to [`TIMESTAMP_MAX`](crate::TIMESTAMP_MAX).
    pub duration_ms: u64,
    /// A timestamp at which a bucket begins.
    pub alignment: u64,
}

impl Buckets {
    /// The bucket of a timestamp. The first bucket is cut off at 0.
    #[inline]
    pub(crate) fn of(self, timestamp: u64) -> Range<u64> {
        let offset = timestamp as i64 - self.alignment as i64;
        let elapsed = offset.rem_euclid(self.duration_ms as i64) as u64;
        timestamp.saturating_sub(elapsed)..timestamp + (self.duration_ms - elapsed)
    }
}

/// The state of an aggregator within one bucket.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Accumulator {
    /// `Sum`, `Count` and `Last`.
    Plain(f64),
    First(Option<f64>),
    /// `Min`, `Max` and `Range`.
    Extremes {
        min: f64,
        max: f64,
    },
    /// Once the sum would overflow, `total` is the mean.
    Mean {
        total: f64,
        count: f64,
        is_mean: bool,
    },
    Moments {
        sum: f64,
        squares: f64,
        count: u64,
    },
    Area(Area),
}

impl Accumulator {
    /// The state before the first sample, where the bucket does not matter.
    pub(crate) fn new(aggregator: Aggregator) -> Self {
        Self::within(aggregator, (0, 0), None)
    }

    /// The state before the first sample. The samples run from the first edge of the bucket to the
    /// second, which may be the earlier one. `before` is the sample that precedes them.
    #[inline]
    pub(crate) fn within(
        aggregator: Aggregator,
        (start, end): (u64, u64),
        before: Option<Sample>,
    ) -> Self {
        use Aggregator::{Avg, Count, First, Last, Max, Min, StdP, StdS, Sum, Twa, VarP, VarS};
        match aggregator {
            Sum | Count | Last => Self::Plain(0.0),
            First => Self::First(None),
            Min | Max | Aggregator::Range => Self::Extremes { min: f64::MAX, max: f64::MIN },
            Avg => Self::Mean { total: 0.0, count: 0.0, is_mean: false },
            StdP | StdS | VarP | VarS => Self::Moments { sum: 0.0, squares: 0.0, count: 0 },
            Twa => Self::Area(Area { start, end, previous: before, ..Area::default() }),
        }
    }

    /// Adds the bucket's next sample.
    #[inline]
    pub(crate) fn add(&mut self, aggregator: Aggregator, sample: Sample) {
        let value = sample.value;
        match self {
            Self::Plain(sum) if aggregator == Aggregator::Sum => *sum += value,
            Self::Plain(count) if aggregator == Aggregator::Count => *count += 1.0,
            Self::Plain(last) => *last = value,
            Self::First(first) => _ = first.get_or_insert(value),
            Self::Extremes { min, max } => {
                // Unlike `f64::min`, a comparison treats both zeros alike on all processors.
                if value < *min {
                    *min = value;
                }
                if value > *max {
                    *max = value;
                }
            }
            Self::Mean { total, count, is_mean } => {
                *count += 1.0;
                if *is_mean {
                    *total = *total * ((*count - 1.0) / *count) + value / *count;
                } else if (*total + value).is_infinite() {
                    *total = *total / *count + value / *count;
                    *is_mean = true;
                } else {
                    *total += value;
                }
            }
            Self::Moments { sum, squares, count } => {
                *sum += value;
                *squares += value * value;
                *count = count.saturating_add(1);
            }
            Self::Area(area) => area.add(sample),
        }
    }

    /// The value of a bucket with samples. `after` is the first sample behind the bucket.
    #[inline]
    pub(crate) fn value(&self, aggregator: Aggregator, after: Option<Sample>) -> f64 {
        match *self {
            Self::Plain(value) => value,
            Self::First(first) => first.unwrap_or(f64::NAN),
            Self::Extremes { min, .. } if aggregator == Aggregator::Min => min,
            Self::Extremes { max, .. } if aggregator == Aggregator::Max => max,
            Self::Extremes { min, max } => max - min,
            Self::Mean { total, is_mean: true, .. } => total,
            Self::Mean { total, count, .. } => total / count,
            Self::Moments { sum, squares, count } => spread(aggregator, sum, squares, count as f64),
            Self::Area(area) => area.mean(after),
        }
    }
}

/// The variance or the standard deviation.
fn spread(aggregator: Aggregator, sum: f64, squares: f64, count: f64) -> f64 {
    let mean = sum / count;
    let population = (squares - 2.0 * sum * sum / count + mean * mean * count) / count;
    let sample = if count > 1.0 { population * count / (count - 1.0) } else { 0.0 };
    match aggregator {
        Aggregator::VarP => population,
        Aggregator::StdP => population.sqrt(),
        Aggregator::VarS => sample,
        _ => sample.sqrt(),
    }
}

/// The area under the line through the samples, within one bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Area {
    pub(crate) sum: f64,
    /// The edges of the bucket, in the order of the samples.
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The time at which the area begins.
    pub(crate) since: u64,
    /// The number of samples in the bucket.
    pub(crate) count: u64,
    /// The last sample, which may precede the bucket.
    pub(crate) previous: Option<Sample>,
}

impl Area {
    fn add(&mut self, sample: Sample) {
        match self.previous {
            None => self.since = sample.timestamp,
            Some(previous) if self.count == 0 => {
                self.since = self.start;
                self.sum += trapezoid(on_line(previous, sample, self.start), sample);
            }
            Some(previous) => self.sum += trapezoid(previous, sample),
        }
        self.previous = Some(sample);
        self.count = self.count.saturating_add(1);
    }

    fn mean(&self, after: Option<Sample>) -> f64 {
        let Some(last) = self.previous else { return f64::NAN };
        let (area, until) = match after {
            Some(after) => (self.sum + trapezoid(last, on_line(last, after, self.end)), self.end),
            None => (self.sum, last.timestamp),
        };
        if until == self.since { last.value } else { area / until.abs_diff(self.since) as f64 }
    }
}

/// The point at a time on the line through two samples.
pub(crate) fn on_line(from: Sample, to: Sample, timestamp: u64) -> Sample {
    let elapsed = timestamp.abs_diff(from.timestamp) as f64;
    let rise = elapsed * (to.value - from.value) / to.timestamp.abs_diff(from.timestamp) as f64;
    Sample { timestamp, value: from.value + rise }
}

fn trapezoid(from: Sample, to: Sample) -> f64 {
    (from.value + to.value) * to.timestamp.abs_diff(from.timestamp) as f64 / 2.0
}
