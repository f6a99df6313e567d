//! Evaluates a range: selects samples, and aggregates them by buckets.
//!
//! The samples come in the order of the reply, so `COUNT` ends the scan early. As in Redis, the
//! aggregators get them in that order too: in a reverse range, `first` is the latest value.

use std::ops::{self, ControlFlow};

use crate::aggregate::{Accumulator, on_line};
use crate::samples::Times;
use crate::{Aggregator, Buckets, Sample, Series, TIMESTAMP_MAX};

/// The arguments of `TS.RANGE` and its relatives.
#[derive(Debug)]
pub struct Range {
    pub(crate) times: Times,
    pub(crate) is_reverse: bool,
    /// Whether a destination also shows the open bucket of its source.
    pub wants_latest: bool,
    /// The only timestamps that pass, sorted.
    pub(crate) timestamps: Option<Vec<u64>>,
    /// The values that pass.
    pub(crate) values: Option<ops::RangeInclusive<f64>>,
    /// The most samples in the reply.
    pub(crate) count: usize,
    pub(crate) aggregation: Option<Aggregation>,
}

/// The aggregation of a range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Aggregation {
    pub(crate) aggregator: Aggregator,
    pub(crate) buckets: Buckets,
    /// The distance from the start of a bucket to its reported timestamp.
    pub(crate) offset_ms: u64,
    /// Whether empty buckets are reported too.
    pub(crate) has_empty: bool,
}

/// The work that reads may still do.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The samples that may be decoded.
    pub decoded: usize,
    /// The samples that may be returned.
    pub returned: usize,
}

/// A read has used up its [`Budget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exhausted {
    /// The read would decode too many samples.
    Decoded,
    /// The read would return too many samples.
    Returned,
}

impl Budget {
    /// A budget without limits.
    pub fn unlimited() -> Self {
        Self { decoded: usize::MAX, returned: usize::MAX }
    }

    pub(crate) fn decode(&mut self, samples: usize) -> Result<(), Exhausted> {
        self.decoded = self.decoded.checked_sub(samples).ok_or(Exhausted::Decoded)?;
        Ok(())
    }
}

impl Range {
    /// Returns the samples of the reply. `latest` is the open bucket of the series' source.
    pub fn evaluate(
        &self,
        series: &Series,
        latest: Option<Sample>,
        budget: &mut Budget,
    ) -> Result<Vec<Sample>, Exhausted> {
        let is_later = |it: &Sample| series.last().is_none_or(|last| last.timestamp < it.timestamp);
        let input = Input { range: self, series, latest: latest.filter(is_later) };
        let times = series.oldest().max(*self.times.start())..=*self.times.end();
        let len_max = self.count.min(budget.returned.saturating_add(1));
        let mut output = Output { samples: Vec::new(), len_max };
        match self.aggregation {
            None => input.scan(&times, self.is_reverse, budget, |sample| output.push(sample))?,
            Some(aggregation) => aggregate(input, &times, aggregation, budget, &mut output)?,
        }
        let left = budget.returned.checked_sub(output.samples.len());
        budget.returned = left.ok_or(Exhausted::Returned)?;
        Ok(output.samples)
    }

    #[inline]
    fn admits(&self, sample: Sample) -> bool {
        self.timestamps.as_ref().is_none_or(|it| it.binary_search(&sample.timestamp).is_ok())
            && self.values.as_ref().is_none_or(|it| it.contains(&sample.value))
    }
}

/// The samples of a series that pass the filters of a range.
#[derive(Clone, Copy)]
struct Input<'a> {
    range: &'a Range,
    series: &'a Series,
    /// A sample behind the last one.
    latest: Option<Sample>,
}

impl Input<'_> {
    #[inline]
    fn scan(
        self,
        times: &Times,
        is_reverse: bool,
        budget: &mut Budget,
        mut visit: impl FnMut(Sample) -> ControlFlow<()>,
    ) -> Result<(), Exhausted> {
        let mut visit = |sample| {
            if self.range.admits(sample) { visit(sample) } else { ControlFlow::Continue(()) }
        };
        let latest = self.latest.filter(|it| times.contains(&it.timestamp));
        let (ahead, behind) = if is_reverse { (latest, None) } else { (None, latest) };
        if ahead.into_iter().try_for_each(&mut visit).is_continue()
            && self.series.samples.scan(times, is_reverse, budget, &mut visit)?.is_continue()
        {
            _ = behind.map(visit);
        }
        Ok(())
    }

    /// The nearest samples before and behind these times.
    fn neighbours(self, times: &Times, budget: &mut Budget) -> Result<Neighbours, Exhausted> {
        let mut nearest = |times: Times, is_reverse| {
            let mut found = None;
            self.scan(&times, is_reverse, budget, |sample| {
                found = Some(sample);
                ControlFlow::Break(())
            })?;
            Ok(found)
        };
        let earlier = times.start().checked_sub(1).map(|last| self.series.oldest()..=last);
        let before = earlier.map_or(Ok(None), |times| nearest(times, true))?;
        Ok(Neighbours { before, after: nearest(times.end() + 1..=TIMESTAMP_MAX, false)? })
    }
}

/// The samples around some buckets.
#[derive(Clone, Copy, Default)]
struct Neighbours {
    before: Option<Sample>,
    after: Option<Sample>,
}

struct Output {
    samples: Vec<Sample>,
    len_max: usize,
}

impl Output {
    /// Adds a sample, and breaks once the output is full.
    #[inline]
    fn push(&mut self, sample: Sample) -> ControlFlow<()> {
        self.samples.push(sample);
        if self.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn is_full(&self) -> bool {
        self.samples.len() >= self.len_max
    }
}

fn aggregate(
    input: Input<'_>,
    times: &Times,
    aggregation: Aggregation,
    budget: &mut Budget,
    output: &mut Output,
) -> Result<(), Exhausted> {
    if times.is_empty() {
        return Ok(());
    }
    let is_reverse = input.range.is_reverse;
    let is_weighted = aggregation.aggregator == Aggregator::Twa;
    // As in Redis, an open bucket outside the range is no neighbour.
    let stored = Input { latest: None, ..input };
    let outer = if is_weighted { stored.neighbours(times, budget)? } else { Neighbours::default() };
    let (entry, exit) =
        if is_reverse { (outer.after, outer.before) } else { (outer.before, outer.after) };
    let mut walk = Walk { aggregation, times, is_reverse, output, open: None, previous: entry };
    input.scan(times, is_reverse, budget, |sample| walk.add(sample))?;
    if !walk.output.is_full() {
        _ = walk.leave_bucket(exit);
    }
    Ok(())
}

/// A walk through the buckets of a range, in the order of the reply.
struct Walk<'a> {
    aggregation: Aggregation,
    times: &'a Times,
    is_reverse: bool,
    output: &'a mut Output,
    /// The present bucket and its state.
    open: Option<(ops::Range<u64>, Accumulator)>,
    /// The sample that the walk has met last.
    previous: Option<Sample>,
}

impl Walk<'_> {
    #[inline]
    fn add(&mut self, sample: Sample) -> ControlFlow<()> {
        let aggregator = self.aggregation.aggregator;
        match &mut self.open {
            Some((bucket, state)) if bucket.contains(&sample.timestamp) => {
                state.add(aggregator, sample);
            }
            _ => {
                self.leave_bucket(Some(sample))?;
                let bucket = self.aggregation.buckets.of(sample.timestamp);
                let ops::Range { start, end } = self.clipped(&bucket);
                let edges = if self.is_reverse { (end, start) } else { (start, end) };
                let mut state = Accumulator::within(aggregator, edges, self.previous);
                state.add(aggregator, sample);
                self.open = Some((bucket, state));
            }
        }
        self.previous = Some(sample);
        ControlFlow::Continue(())
    }

    /// Reports the present bucket, and the empty ones up to the walk's `next` sample.
    fn leave_bucket(&mut self, next: Option<Sample>) -> ControlFlow<()> {
        if let Some((bucket, state)) = self.open.take() {
            self.report(bucket.start, state.value(self.aggregation.aggregator, next))?;
        }
        match (self.previous, next) {
            (Some(previous), Some(next)) if self.aggregation.has_empty => {
                self.report_empty(previous, next)
            }
            _ => ControlFlow::Continue(()),
        }
    }

    /// Reports the buckets without a sample between two samples, as far as the range reaches.
    fn report_empty(&mut self, previous: Sample, next: Sample) -> ControlFlow<()> {
        let buckets = self.aggregation.buckets;
        let (before, after) = if self.is_reverse { (next, previous) } else { (previous, next) };
        let (&from, &to) = (self.times.start(), self.times.end());
        let start = if before.timestamp < from { from } else { buckets.of(before.timestamp).end };
        let end = if after.timestamp > to { to + 1 } else { buckets.of(after.timestamp).start };
        let mut gap = start..end;
        while !gap.is_empty() {
            let bucket = buckets.of(if self.is_reverse { gap.end - 1 } else { gap.start });
            let value = match self.aggregation.aggregator {
                Aggregator::Sum | Aggregator::Count => 0.0,
                Aggregator::Last => previous.value,
                Aggregator::Twa => {
                    let ops::Range { start, end } = self.clipped(&bucket);
                    on_line(before, after, start).value.midpoint(on_line(before, after, end).value)
                }
                _ => f64::NAN,
            };
            self.report(bucket.start, value)?;
            gap = if self.is_reverse { gap.start..bucket.start } else { bucket.end..gap.end };
        }
        ControlFlow::Continue(())
    }

    fn report(&mut self, start: u64, value: f64) -> ControlFlow<()> {
        self.output.push(Sample::new(start + self.aggregation.offset_ms, value))
    }

    /// The part of a bucket that a time-weighted average covers.
    fn clipped(&self, bucket: &ops::Range<u64>) -> ops::Range<u64> {
        bucket.start.max(*self.times.start())..bucket.end.min(*self.times.end())
    }
}
